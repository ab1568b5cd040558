// Package s3test runs test/s3server, a real S3 server whose sessions end after
// seconds.
package s3test

import (
	"bufio"
	"crypto/md5"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/assets"
)

// Credentials are what a Secret of a bucket holds.
type Credentials struct {
	AccessKeyID     string `json:"access-key-id"`
	SecretAccessKey string `json:"secret-access-key"`
	SessionToken    string `json:"session-token,omitempty"`
	Expiration      string `json:"expiration,omitempty"`
}

// Data is the Secret's.
func (c Credentials) Data() map[string][]byte {
	data := map[string][]byte{"access-key-id": []byte(c.AccessKeyID), "secret-access-key": []byte(c.SecretAccessKey)}
	if c.SessionToken != "" {
		data["session-token"] = []byte(c.SessionToken)
	}
	if c.Expiration != "" {
		data["expiration"] = []byte(c.Expiration)
	}
	return data
}

// Server is a running server.
type Server struct {
	Endpoint string
	Control  string
	Region   string
	CA       string
	// Credentials never expire.
	Credentials Credentials
	// Dir has a directory for each bucket, and in it a file for each object.
	Dir string

	t testing.TB
}

// Start runs the server until the test ends, with the buckets that are
// named, empty.
func Start(t testing.TB, args []string, buckets ...string) *Server {
	t.Helper()
	s := &Server{t: t, Dir: t.TempDir()}
	for _, b := range buckets {
		if err := os.Mkdir(filepath.Join(s.Dir, b), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.Command(assets.Path(t, "s3server", "bin/s3server"), append([]string{"--dir", s.Dir}, args...)...)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		in.Close()
		_ = cmd.Wait()
	})
	line, err := bufio.NewReader(out).ReadBytes('\n')
	if err == nil {
		err = json.Unmarshal(line, s)
	}
	if err != nil {
		t.Fatalf("the S3 server did not start: %v", err)
	}
	return s
}

// Put makes an object or replaces one, in one step as S3 does.
func (s *Server) Put(bucket, key string, content []byte) {
	s.t.Helper()
	at := filepath.Join(s.Dir, bucket, key)
	f, err := os.CreateTemp(s.Dir, ".put-")
	if err != nil {
		s.t.Fatal(err)
	}
	defer f.Close()
	_, err = f.Write(content)
	// The server keeps an object's ETag there; without one no condition holds.
	tag := fmt.Appendf(nil, `"%x"`, md5.Sum(content))
	err = errors.Join(err, f.Chmod(0o644), unix.Fsetxattr(int(f.Fd()), "user.etag", tag, 0),
		os.MkdirAll(filepath.Dir(at), 0o755), os.Rename(f.Name(), at))
	if err != nil {
		s.t.Fatal(err)
	}
}

// Session makes credentials that end after ttl.
func (s *Server) Session(ttl time.Duration) Credentials {
	s.t.Helper()
	var c Credentials
	s.control(http.MethodPost, "/sessions?ttl="+url.QueryEscape(ttl.String()), &c)
	return c
}

// Limited makes credentials that end after ttl, and may do what a policy of IAM allows.
func (s *Server) Limited(ttl time.Duration, policy string) Credentials {
	s.t.Helper()
	var c Credentials
	s.control(http.MethodPost, "/sessions?ttl="+url.QueryEscape(ttl.String())+"&policy="+url.QueryEscape(policy), &c)
	return c
}

// Key makes credentials that never end.
func (s *Server) Key() Credentials {
	s.t.Helper()
	var c Credentials
	s.control(http.MethodPost, "/keys", &c)
	return c
}

// Fault makes the server fail in the given way, until ClearFaults.
func (s *Server) Fault(kind string) {
	s.t.Helper()
	s.control(http.MethodPost, "/fault?kind="+kind, nil)
}

// ClearFaults ends a fault.
func (s *Server) ClearFaults() {
	s.t.Helper()
	s.control(http.MethodDelete, "/fault", nil)
}

// Stats is how many requests of each kind the server has had: "get", "list", "put" and
// more.
func (s *Server) Stats() map[string]int {
	s.t.Helper()
	counts := map[string]int{}
	s.control(http.MethodGet, "/stats", &counts)
	return counts
}

func (s *Server) control(method, path string, result any) {
	s.t.Helper()
	req, err := http.NewRequestWithContext(s.t.Context(), method, s.Control+path, http.NoBody)
	if err != nil {
		s.t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode/100 != 2 {
		err = fmt.Errorf("%s: %s", resp.Status, body)
	}
	if err == nil && result != nil {
		err = json.Unmarshal(body, result)
	}
	if err != nil {
		s.t.Fatalf("%s %s: %v", method, path, err)
	}
}
