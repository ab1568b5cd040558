// Package storetest starts real servers for tests of a store in a bucket, and a front that makes them slow or
// unreliable. It links no cloud SDK, so it adds nothing to the time in which a test compiles.
package storetest

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/textlog"
)

const (
	// Bucket is the name of each server's bucket, which is empty at first.
	Bucket = "store"

	startTimeout = 2 * time.Minute
	pollInterval = 50 * time.Millisecond
)

// Server is a running server with one bucket. It stops when its test ends.
type Server struct {
	// Endpoint is on the loopback interface. A Front makes it reachable from elsewhere.
	Endpoint string

	url    func(endpoint, prefix string) string
	secret map[string]string
}

// URL returns the URL of a store in the bucket. prefix may be empty.
func (s *Server) URL(prefix string) string { return s.url(s.Endpoint, prefix) }

// Secret returns the data of a Secret with all rights.
func (s *Server) Secret() map[string]string { return maps.Clone(s.secret) }

// Env returns Secret as environment variables, in which the CLI finds it.
func (s *Server) Env() (env []string) {
	for key, value := range s.secret {
		env = append(env, key+"="+value)
	}
	return env
}

// CredentialsDir returns a new directory in which Secret is mounted, or "" if the server needs no credentials.
func (s *Server) CredentialsDir(t testing.TB) string {
	t.Helper()
	if s.secret == nil {
		return ""
	}
	dir := t.TempDir()
	WriteSecret(t, dir, s.secret)
	return dir
}

// WriteSecret replaces all keys in a directory in one step, as kubelet does in the volume of a Secret.
func WriteSecret(t testing.TB, dir string, data map[string]string) {
	t.Helper()
	version := "..version-" + rand.Text()
	must(t, os.Mkdir(filepath.Join(dir, version), 0o755))
	for key, value := range data {
		must(t, os.WriteFile(filepath.Join(dir, version, key), []byte(value), 0o644))
		if err := os.Symlink(filepath.Join("..data", key), filepath.Join(dir, key)); !errors.Is(err, fs.ErrExist) {
			must(t, err)
		}
	}
	must(t, os.Symlink(version, filepath.Join(dir, "..data_tmp")))
	must(t, os.Rename(filepath.Join(dir, "..data_tmp"), filepath.Join(dir, "..data")))
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// command returns a command that keeps its files in dir, and dies with the test binary.
func command(dir, program string, args ...string) *exec.Cmd {
	c := exec.Command(program, args...)
	c.Dir = dir
	c.Env = []string{"HOME=" + dir, "TMPDIR=" + dir, "PATH=" + os.Getenv("PATH")}
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return c
}

// start runs a command until the test ends, and shows the end of its output if the test fails.
func start(t testing.TB, c *exec.Cmd) {
	t.Helper()
	output := &textlog.Log{}
	c.Stdout, c.Stderr = output, output
	started, stopped := make(chan error), make(chan struct{})
	t.Cleanup(func() { close(stopped) })
	go func() {
		// Pdeathsig is sent when the forking thread exits, so no goroutine that ends its thread may get this one.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		started <- c.Start()
		<-stopped
	}()
	must(t, <-started)
	t.Cleanup(func() {
		_ = c.Process.Kill()
		_ = c.Wait()
		if text := output.String(); t.Failed() {
			t.Logf("the end of the log of %s:\n%s", filepath.Base(c.Path), text[max(0, len(text)-2000):])
		}
	})
}

// send returns the body of a successful response. Errors: fs.ErrNotExist.
func send(request *http.Request) ([]byte, error) {
	client := http.Client{Timeout: startTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	switch {
	case err != nil:
		return nil, err
	case response.StatusCode == http.StatusNotFound:
		return nil, fmt.Errorf("%s %s: %w: %s", request.Method, request.URL.Path, fs.ErrNotExist, body)
	case response.StatusCode/100 != 2:
		return nil, fmt.Errorf("%s %s: %s: %s", request.Method, request.URL.Path, response.Status, body)
	}
	return body, nil
}
