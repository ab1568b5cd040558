package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/race"
	"github.com/datalayer/node-mounts/test/soak"
)

// Each short session has a successor that lasts, so no read depends on how soon a slow machine renews it.
//
//soak:also filesystems
func TestAnOpenDescriptorOutlivesSessions(t *testing.T) {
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

	var reads atomic.Int64
	outliveSession := func() {
		ctx, stop := context.WithCancel(t.Context())
		readers, ctx := errgroup.WithContext(ctx)
		defer func() {
			stop()
			must(t, readers.Wait())
		}()
		for range 4 {
			readers.Go(func() (err error) {
				for err == nil && ctx.Err() == nil {
					off := reads.Add(1) * 7_340_033 % int64(len(content)-1<<20)
					// Otherwise the page cache would serve the read.
					_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
					err = readAt(f, content[off:off+1<<20], off)
				}
				return err
			})
		}
		short := s.session(2 * objectstore.CredentialTTL)
		isTaken := e.setOnce(short, s.session(time.Hour))
		await.Until(t, "the runner has the short session", func() bool { return isTaken() || ctx.Err() != nil })
		waitExpired(t, short)
		before := s.countOf("get")
		await.Until(t, "it downloads after the end of that", func() bool { return s.countOf("get") >= before+10 || ctx.Err() != nil })
	}
	for range soak.Size(2, 50) {
		outliveSession()
	}
	after, err := os.Stat(m.dir)
	must(t, err)
	if before.Sys().(*syscall.Stat_t).Dev != after.Sys().(*syscall.Stat_t).Dev {
		t.Error("it was mounted again")
	}
}

func TestASessionThatExpiresWhileItIsCachedIsNotSent(t *testing.T) {
	s := startServer(t)
	e := startEndpoint(t, s.session(time.Hour))
	m := start(t, s, e)
	await.Expiry(objectstore.CredentialTTL) // the next request fetches credentials
	short := s.session(objectstore.CredentialTTL / 2)
	isTaken := e.setOnce(short, s.session(time.Hour))
	await.Until(t, "the runner has the short session", func() bool {
		m.write("file", "before")
		return isTaken()
	})
	waitExpired(t, short)
	before := s.countOf("refused")
	m.write("file", "after")
	if refused := s.countOf("refused") - before; refused > 0 {
		t.Errorf("%d requests with an expired session", refused)
	}
}

//soak:also filesystems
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
	err = within(t, promised(10*time.Second), "a read", func() error { return readAt(f, content[off:off+4096], off) })
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("read: got %v", err)
	}
	err = within(t, promised(10*time.Second), "a listing", func() error { _, err := os.ReadDir(m.path("other")); return err })
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("readdir: got %v", err)
	}
	err = within(t, promised(30*time.Second), "a write", func() error { return os.WriteFile(m.path("new"), []byte("x"), 0o644) })
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("write: got %v", err)
	}
	if s.has("new") {
		t.Error("an expired session wrote")
	}
	e.set(s.session(time.Hour))
	if err := within(t, promised(objectstore.CredentialBackoff), "a read", func() error { return readAt(f, content[off:off+4096], off) }); err != nil {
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

// promised returns the limit for a call that the daemon promises to end within a time. Only the soak, which has an idle
// machine, checks the promise. On every change, the limit only ends a hang.
func promised(limit time.Duration) time.Duration { return soak.Size(max(limit, callTime), limit) }

// wantSharedWaits checks that calls ask a silent endpoint, but only once in each period.
func (e *endpoint) wantSharedWaits(t *testing.T, period time.Duration, calls func()) {
	t.Helper()
	began := time.Now()
	calls()
	await.Until(t, "the endpoint is asked", func() bool { return e.ignoredRequests() > 0 })
	if got, limit := e.ignoredRequests(), 1+int(time.Since(began)/period); got > limit {
		t.Errorf("the endpoint got %d requests, want at most %d", got, limit)
	}
}

// startWithCredentialTimeout starts a runner that gives the endpoint only the usual time.
func startWithCredentialTimeout(t *testing.T, s *server, e *endpoint) *mount {
	t.Helper()
	m := prepare(t, s, e)
	m.command.Env = append(m.command.Env, shortCredentialTimeoutVariable+"=1")
	m.begin()
	m.names("") // waits until it serves
	return m
}

func TestAMountStartsAlthoughTheAgentIsBusy(t *testing.T) {
	s := startServer(t)
	s.put("file", []byte("x"))
	e := startEndpoint(t, s.Credentials)
	busy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		await.SimulatedLatency(objectstore.CredentialTimeout * 5 / 4)
		e.ServeHTTP(w, r)
	}))
	t.Cleanup(busy.Close)
	startWithCredentialTimeout(t, s, &endpoint{url: busy.URL + "/credentials"}).wantContent("file", "x")
}

func TestAnUnresponsiveEndpointCausesNoDelayWhileTheSessionIsValid(t *testing.T) {
	s := startServer(t)
	content := pattern(32 << 20)
	s.put("file", content)
	e := startEndpoint(t, s.session(time.Hour))
	m := startWithCredentialTimeout(t, s, e)
	f, err := os.Open(m.path("file"))
	must(t, err)
	defer f.Close()
	until := make(chan struct{})
	e.silence(until)
	defer close(until)
	e.wantSharedWaits(t, objectstore.CredentialBackoff, func() {
		for off := int64(0); off < 30<<20; off += 10 << 20 {
			await.Expiry(objectstore.CredentialTTL)
			must(t, within(t, callTime, "a read", func() error { return readAt(f, content[off:off+4096], off) }))
		}
	})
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

//soak:also filesystems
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
			err = within(t, promised(2*idleTimeout), "a read", func() error { return readAt(f, content[off:off+4096], off) })
			if !errors.Is(err, syscall.EIO) {
				t.Errorf("read: got %v", err)
			}
			err = within(t, promised(2*idleTimeout), "a listing", func() error { _, err := os.ReadDir(m.path("dir")); return err })
			if !errors.Is(err, syscall.EIO) {
				t.Errorf("readdir: got %v", err)
			}
			for i := range 8 { // of which none waits for the one before it
				if err := within(t, promised(idleTimeout+5*time.Second), fmt.Sprintf("listing %d", i), func() error { _, err := os.ReadDir(m.path("dir")); return err }); !errors.Is(err, syscall.EIO) {
					t.Errorf("readdir %d: got %v", i, err)
				}
			}
			heads := s.countOf("head")
			// Without the server, open cannot check that the object is unchanged.
			if err := within(t, promised(callLimit), "open", func() error { _, err := os.Open(m.path("file")); return err }); !errors.Is(err, syscall.EIO) {
				t.Errorf("open: got %v", err)
			}
			if timesOut := kind == "hang" || kind == "stall"; timesOut && s.countOf("head") > heads {
				t.Error("open has waited for its own request, although the server is known not to respond")
			}
			s.clearFaults()
			// Until a probe gets its response, a call waits for that only briefly.
			await.NoError(t, "a listing", func() error { _, err := os.ReadDir(m.path("dir")); return err })
			if err := within(t, promised(2*idleTimeout), "a read", func() error { return readAt(f, content[off:off+4096], off) }); err != nil {
				t.Errorf("after it: %v", err)
			}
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
	if err := within(t, callTime, "close", f.Close); !errors.Is(err, syscall.EIO) {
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
	m := startWithCredentialTimeout(t, s, e)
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
	e.wantSharedWaits(t, objectstore.CredentialTimeout+objectstore.CredentialTTL, func() {
		var all sync.WaitGroup
		for i := range calls {
			all.Go(func() {
				_ = within(t, callTime, "open", func() error { _, err := os.ReadFile(m.path(fmt.Sprint("f", i))); return err })
			})
		}
		all.Wait()
	})
}
