package main

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/race"
	"github.com/datalayer/node-mounts/test/soak"
)

// sessions returns the lifetime of a session, and how often it is renewed while a file is read. Renewal
// at half of the lifetime leaves the runner seconds to fetch it; with less, a busy machine uses an expired one.
func sessions() (ttl time.Duration, count int) {
	return soak.Size(4*time.Second, 12*time.Second), soak.Size(5, 20)
}

//soak:also filesystems
func TestAnOpenDescriptorOutlivesSessions(t *testing.T) {
	ttl, count := sessions()
	s := startServer(t)
	content := pattern(256 << 20) // more than the block cache keeps
	s.put("file", content)
	// A long session, until everything has started.
	e := startEndpoint(t, s.session(time.Hour))
	m := start(t, s, e, "--cache-size", "1048576")
	before, err := os.Stat(m.dir)
	must(t, err)
	f, err := os.Open(m.path("file"))
	must(t, err)
	defer f.Close()

	stop := make(chan struct{})
	var reads atomic.Int64
	var failed atomic.Pointer[error]
	var readers sync.WaitGroup
	for reader := range 4 {
		readers.Go(func() {
			for i := reader; ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				off := i * 7_340_033 % (len(content) - 1<<20)
				// Otherwise the page cache would serve the read.
				_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
				if err := readAt(f, content[off:off+1<<20], int64(off)); err != nil {
					failed.CompareAndSwap(nil, &err)
				}
				reads.Add(1)
			}
		})
	}
	for range count {
		e.set(s.session(ttl))
		await.Expiry(ttl / 2) // the Secret is renewed in time
	}
	close(stop)
	readers.Wait()
	if err := failed.Load(); err != nil {
		t.Errorf("a read failed: %v", *err)
	}
	after, err := os.Stat(m.dir)
	must(t, err)
	if before.Sys().(*syscall.Stat_t).Dev != after.Sys().(*syscall.Stat_t).Dev {
		t.Error("it was mounted again")
	}
	var counts map[string]int
	s.control("GET", "/stats", &counts)
	t.Logf("%d reads, the server counted %v", reads.Load(), counts)
	if counts["get"] < 10*count {
		t.Errorf("the server got only %d requests: nothing was proven", counts["get"])
	}
	if counts["refused"] != 0 {
		t.Errorf("%d requests with an expired session", counts["refused"])
	}
}

func TestAnExpiredSessionFailsAtOnceAndTheNextWorksAtOnce(t *testing.T) {
	s := startServer(t)
	content := pattern(32 << 20)
	s.put("file", content)
	s.put("other/file", []byte("x"))
	// The runner starts, and opens the file, with a session that lasts.
	e := startEndpoint(t, s.session(time.Hour))
	m := start(t, s, e)
	f, err := os.Open(m.path("file"))
	must(t, err)
	defer f.Close()
	must(t, readAt(f, content[:4096], 0))
	short := s.session(time.Second)
	e.set(short)
	await.NoError(t, "the runner has the short session", func() error {
		_ = os.WriteFile(m.path("before"), []byte("x"), 0o644) // on a slow machine its time is over already
		if e.served() == 0 {
			return errors.New("it has not been requested")
		}
		return nil
	})
	waitExpired(t, short)

	off := int64(20 << 20)
	err = within(t, 10*time.Second, "a read", func() error { return readAt(f, content[off:off+4096], off) })
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("read: got %v", err)
	}
	err = within(t, 10*time.Second, "a listing", func() error { _, err := os.ReadDir(m.path("other")); return err })
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("readdir: got %v", err)
	}
	err = within(t, 30*time.Second, "a write", func() error { return os.WriteFile(m.path("new"), []byte("x"), 0o644) })
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("write: got %v", err)
	}
	if s.has("new") {
		t.Error("an expired session wrote")
	}
	e.set(s.session(time.Hour))
	if err := within(t, objectstore.CredentialBackoff, "a read", func() error { return readAt(f, content[off:off+4096], off) }); err != nil {
		t.Errorf("after the refresh: %v", err)
	}
	m.wantContent("other/file", "x")
	m.write("new", "y")
	if got := string(s.object("new")); got != "y" {
		t.Errorf("got %q", got)
	}
	if strings.Contains(m.stderr.String(), e.have.SecretAccessKey) || strings.Contains(m.stderr.String(), e.have.SessionToken) {
		t.Error("a secret was written to stderr")
	}
}

func waitExpired(t *testing.T, c credentials) {
	t.Helper()
	ends, err := time.Parse(time.RFC3339, c.Expiration)
	must(t, err)
	await.Expiry(time.Until(ends) + 100*time.Millisecond)
}

func TestPermanentKeysAreReplaced(t *testing.T) {
	s := startServer(t)
	var first, second credentials
	s.control("POST", "/keys", &first)
	s.control("POST", "/keys", &second)
	e := startEndpoint(t, first)
	m := start(t, s, e)
	m.write("file", "one")
	e.set(second)
	await.NoError(t, "the new key is used", func() error {
		s.control("DELETE", "/keys/"+first.AccessKeyID, nil)
		err := os.WriteFile(m.path("file"), []byte("two"), 0o644)
		if err != nil {
			s.control("POST", "/keys", &first) // for the next attempt to revoke
		}
		return err
	})
	if got := string(s.object("file")); got != "two" {
		t.Errorf("got %q", got)
	}
}

// testTimeout is how long a test waits for what takes milliseconds.
const testTimeout = time.Minute * race.TimeFactor

func TestAnUnresponsiveEndpointCausesNoDelayWhileTheSessionIsValid(t *testing.T) {
	s := startServer(t)
	content := pattern(32 << 20)
	s.put("file", content)
	e := startEndpoint(t, s.session(time.Minute))
	m := start(t, s, e)
	f, err := os.Open(m.path("file"))
	must(t, err)
	defer f.Close()
	until := make(chan struct{})
	e.silence(until)
	defer close(until)
	// One read waits for the endpoint, and not each.
	err = within(t, 5*objectstore.CredentialTimeout, "ten reads", func() (err error) {
		for off := int64(0); off < 30<<20 && err == nil; off += 3 << 20 {
			err = readAt(f, content[off:off+4096], off)
		}
		return err
	})
	if err != nil {
		t.Errorf("got %v", err)
	}
}

// A new agent accepts requests as soon as it has adopted its first process, and knows no other token yet.
func TestTheSessionOutlastsAnAgentThatDoesNotKnowTheTokenYet(t *testing.T) {
	s := startServer(t)
	e := startEndpoint(t, s.session(time.Hour))
	m := start(t, s, e)
	e.refuse(http.StatusForbidden)
	await.NoError(t, "the endpoint gets a request", func() error {
		m.write("new", "x")
		e.mu.Lock()
		defer e.mu.Unlock()
		if e.refused == 0 {
			return errors.New("the credentials are still cached")
		}
		return nil
	})
}

func TestARefusedSecretEndsTheSession(t *testing.T) {
	s := startServer(t)
	s.put("file", []byte("x"))
	e := startEndpoint(t, s.session(time.Hour))
	m := start(t, s, e)
	e.refuse(404)
	await.NoError(t, "the session is not used any more", func() error {
		if err := os.WriteFile(m.path("new"), []byte("x"), 0o644); !errors.Is(err, syscall.EIO) {
			return fmt.Errorf("got %v", err) //nolint:errorlint // it may be nil
		}
		return nil
	})
	e.set(s.session(time.Hour))
	m.wantContent("file", "x")
}

func TestAnEndpointOfS3ThatIsDown(t *testing.T) {
	for _, kind := range []string{"refuse", "hang", "stall", "unavailable"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			content := pattern(64 << 20)
			s.put("file", content)
			s.put("dir/file", []byte("x"))
			m := start(t, s, startEndpoint(t, s.Credentials))
			f, err := os.Open(m.path("file"))
			must(t, err)
			defer f.Close()
			must(t, readAt(f, content[:4096], 0))
			s.fault(kind)
			off := int64(50 << 20)
			err = within(t, 2*idleTimeout, "a read", func() error { return readAt(f, content[off:off+4096], off) })
			if !errors.Is(err, syscall.EIO) {
				t.Errorf("read: got %v", err)
			}
			err = within(t, 2*idleTimeout, "a listing", func() error { _, err := os.ReadDir(m.path("dir")); return err })
			if !errors.Is(err, syscall.EIO) {
				t.Errorf("readdir: got %v", err)
			}
			for i := range 8 { // of which none waits for the one before it
				if err := within(t, idleTimeout+5*time.Second, fmt.Sprintf("listing %d", i), func() error { _, err := os.ReadDir(m.path("dir")); return err }); !errors.Is(err, syscall.EIO) {
					t.Errorf("readdir %d: got %v", i, err)
				}
			}
			// Without the server, open cannot check that the object is unchanged.
			if err := within(t, callLimit, "open", func() error { _, err := os.Open(m.path("file")); return err }); !errors.Is(err, syscall.EIO) {
				t.Errorf("open: got %v", err)
			}
			s.clearFaults()
			if err := within(t, 2*idleTimeout, "a read", func() error { return readAt(f, content[off:off+4096], off) }); err != nil {
				t.Errorf("after it: %v", err)
			}
			await.NoError(t, "a listing", func() error { _, err := os.ReadDir(m.path("dir")); return err })
			m.wantContent("dir/file", "x")
			again, err := os.Open(m.path("file"))
			must(t, err)
			defer again.Close()
			must(t, readAt(again, content[off:off+4096], off))
		})
	}
}

func TestCloseFailsIfTheUploadFails(t *testing.T) {
	s, m := mountBucket(t)
	m.write("file", "old")
	s.control("POST", "/fault?kind=unavailable&operation=put", nil)
	f, err := os.OpenFile(m.path("file"), os.O_WRONLY|os.O_TRUNC, 0)
	must(t, err)
	_, err = f.WriteString("new content")
	must(t, err)
	if err := within(t, time.Minute, "close", f.Close); !errors.Is(err, syscall.EIO) {
		t.Errorf("got %v", err)
	}
	if got := string(s.object("file")); got != "old" {
		t.Errorf("the object is %q", got)
	}
	s.clearFaults()
	// The content is not lost while the runner lives: the next close stores it.
	f, err = os.OpenFile(m.path("file"), os.O_WRONLY|os.O_APPEND, 0)
	must(t, err)
	_, err = f.WriteString(", stored")
	must(t, err)
	must(t, f.Close())
	if got := string(s.object("file")); got != "new content, stored" {
		t.Errorf("the object is %q", got)
	}
}

func TestOneRefusedUploadIsRetried(t *testing.T) {
	s := startServer(t)
	m := prepare(t, s, startEndpoint(t, s.Credentials))
	m.command.Env = append(m.command.Env, fullBackoffVariable+"=1")
	m.begin()
	m.write("file", "old")
	s.control("POST", "/fault?kind=unavailable&operation=put&times=1", nil)
	m.write("file", "new")
	s.wantObject("file", "new")
}

// Many programs need credentials after the session has expired, and the endpoint does not respond.
func TestConcurrentRequestsShareOneWaitForAnUnresponsiveEndpoint(t *testing.T) {
	s := startServer(t)
	const calls = 10
	for i := range calls {
		s.put(fmt.Sprint("f", i), []byte("x"))
	}
	e := startEndpoint(t, s.session(time.Hour))
	m := start(t, s, e)
	session := s.session(4 * time.Second)
	e.set(session)
	await.Until(t, "the runner has the short session", func() bool {
		_, _ = os.ReadDir(m.dir) // on a slow machine it has expired already
		return e.served() > 0
	})
	until := make(chan struct{})
	defer close(until)
	e.silence(until)
	waitExpired(t, session)
	var all sync.WaitGroup
	for i := range calls {
		all.Go(func() {
			_ = within(t, 4*objectstore.CredentialTimeout, "open", func() error { _, err := os.ReadFile(m.path(fmt.Sprint("f", i))); return err })
		})
	}
	all.Wait()
}
