package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	smithyhttp "github.com/aws/smithy-go/transport/http"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
	"github.com/datalayer/node-mounts/test/await"
)

func (m *mount) statfs() error { return statfs(m.dir) }

func statfs(name string) error {
	var is unix.Statfs_t
	if err := unix.Statfs(name, &is); err != nil {
		return err
	}
	if is.Blocks == 0 || is.Bavail != is.Blocks {
		return errors.New("there is no room")
	}
	return nil
}

// awaitStatfs calls statfs until it returns want.
func (m *mount) awaitStatfs(want error) {
	m.t.Helper()
	await.Within(promised(3*healthTTL)).NoError(m.t, fmt.Sprintf("statfs returns %v", want), func() error {
		if err := within(m.t, promised(2*objectstore.HealthTimeout), "statfs", m.statfs); !errors.Is(err, want) {
			return fmt.Errorf("got %v", err) //nolint:errorlint // it may be nil
		}
		return nil
	})
}

func (s *server) requests() (sum int) {
	s.t.Helper()
	var counts map[string]int
	s.control("GET", "/stats", &counts)
	for _, n := range counts {
		sum += n
	}
	return sum
}

//soak:also filesystems
func TestStatfsReportsWhetherTheServerResponds(t *testing.T) {
	s := startServer(t)
	e := startEndpoint(t, s.Credentials)
	m := start(t, s, e)
	must(t, m.statfs())
	m.write("file", "x")
	must(t, statfs(m.path("file")))
	before, began := s.requests(), time.Now()
	for range 1000 {
		must(t, m.statfs())
		_, err := os.Stat(m.dir)
		must(t, err)
	}
	took := time.Since(began)
	if got, limit := s.requests()-before, 1+int(took/healthTTL); got > limit {
		t.Errorf("1000 calls of statfs and stat were %d requests in %s, at most %d are wanted", got, took, limit)
	}
	for _, kind := range []string{"refuse", "hang", "unavailable"} {
		s.fault(kind)
		m.awaitStatfs(syscall.EIO)
		must(t, within(t, promised(objectstore.HealthTimeout), "stat of the root", func() error { _, err := os.Stat(m.dir); return err }))
		if err := m.statfs(); !errors.Is(err, syscall.EIO) {
			t.Errorf("%s: got %v", kind, err)
		}
		s.clearFaults()
		m.awaitStatfs(nil)
	}
	must(t, os.Rename(s.dir, s.dir+"-gone"))
	m.awaitStatfs(syscall.EIO)
	must(t, os.Rename(s.dir+"-gone", s.dir))
	m.awaitStatfs(nil)
	e.refuse(404)
	m.awaitStatfs(syscall.EIO)
	e.set(s.Credentials)
	m.awaitStatfs(nil)
}

func TestFileNamesAreNotLogged(t *testing.T) {
	const name = "name-of-a-tenant"
	for _, kind := range []string{"refuse", "unavailable"} {
		s := startServer(t)
		s.put(name+"/"+name, []byte("x"))
		m := start(t, s, startEndpoint(t, s.Credentials))
		if got := m.names(name); got != name {
			t.Fatalf("got %q", got)
		}
		f, err := os.Create(m.path(name + "/new-" + name))
		must(t, err)
		_, err = f.WriteString("content")
		must(t, err)
		s.fault(kind)
		if err := f.Close(); !errors.Is(err, syscall.EIO) {
			t.Errorf("%s: close: got %v", kind, err)
		}
		must(t, m.command.Process.Kill())
		<-m.ended
		if detail := m.stderr.String(); !strings.Contains(detail, "upload failed: ") || strings.Contains(detail, name) || strings.Contains(detail, "unclassified") {
			t.Errorf("%s: stderr is %q", kind, detail)
		}
	}
}

// net/http has no type for these errors. It returns one if the server closes a connection just as it is reused.
func TestEveryFailedConnectionIsDescribed(t *testing.T) {
	for _, cause := range []error{errors.New("http: server closed idle connection"), net.ErrClosed} {
		err := &smithyhttp.RequestSendError{Err: cause}
		if detail := objectstore.Redact(err); detail != "the connection to the server failed" {
			t.Errorf("%v: redacted to %q", cause, detail)
		}
	}
}

func TestErrorsAreRedacted(t *testing.T) {
	const name = "name-of-a-tenant"
	for _, err := range []error{
		errors.New(name),
		errors.Join(errors.New(name), &os.PathError{Op: "open", Path: name, Err: syscall.EACCES}),
		&os.PathError{Op: "open", Path: name, Err: errors.New(name)},
	} {
		if detail := objectstore.Redact(err); detail == "" || strings.Contains(detail, name) {
			t.Errorf("%v: redacted to %q", err, detail)
		}
	}
}
