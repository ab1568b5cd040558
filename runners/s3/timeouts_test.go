package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
	"github.com/datalayer/node-mounts/test/await"
)

// callLimit is the longest that a call may take while the server does not respond. It includes the calls
// that the kernel runs first because they change the same directory; see README.md.
var callLimit = idleTimeout + objectstore.HealthTimeout + callsBefore*objectstore.ReprobeTimeout

const callsBefore = 10

// A hanging call holds no lock that another call waits for without a timeout.
//
//soak:also filesystems
func TestEveryCallTimesOutIfTheServerHangs(t *testing.T) { wantTimeouts(t, "hang") }

//soak:also filesystems
func TestEveryCallTimesOutIfTheServerStalls(t *testing.T) { wantTimeouts(t, "stall") }

func wantTimeouts(t *testing.T, fault string) {
	s := startServer(t)
	content := pattern(48 << 20)
	for _, name := range []string{"written", "other", "read", "cut", "moved", "removed"} {
		s.put(name, content)
	}
	m := start(t, s, startEndpoint(t, s.Credentials))
	write := func(name string) *os.File {
		f, err := os.OpenFile(m.path(name), os.O_RDWR, 0)
		must(t, err)
		t.Cleanup(func() { _ = f.Close() })
		_, err = f.WriteAt([]byte("new"), 10)
		must(t, err)
		return f
	}
	read, err := os.Open(m.path("read"))
	must(t, err)
	defer read.Close()
	must(t, readAt(read, content[:4096], 0))
	written, other, again, third := write("written"), write("other"), write("written"), write("written")
	m.names("")
	s.fault(fault)
	const off = 40 << 20
	at := func(f *os.File) func() error {
		return func() error { return readAt(f, content[off:off+4096], off) }
	}
	var calls sync.WaitGroup
	for what, do := range map[string]func() error{
		"a read":                      at(read),
		"a read of what is written":   at(written),
		"fsync":                       written.Sync,
		"a write beside fsync":        func() error { _, err := again.WriteAt([]byte("x"), 0); return err },
		"close of the same beside it": third.Close,
		"close":                       other.Close,
		"truncate":                    func() error { return os.Truncate(m.path("cut"), 5) },
		"unlink":                      func() error { return os.Remove(m.path("removed")) },
		"rename":                      func() error { return os.Rename(m.path("moved"), m.path("elsewhere")) },
		"mkdir":                       func() error { return os.Mkdir(m.path("dir"), 0o755) },
	} {
		calls.Go(func() {
			err := within(t, promised(callLimit), what, do)
			// What is written to is on this machine, and a write may have come before the
			// fsync that it would wait for.
			isHere := what == "a read of what is written" || what == "a write beside fsync"
			if !errors.Is(err, syscall.EIO) && (err != nil || !isHere) {
				t.Errorf("%s: got %v", what, err)
			}
		})
	}
	calls.Wait()
	// Objects cannot be validated without the server, but buffered writes stay readable.
	for name, flags := range map[string]int{"read": os.O_RDONLY, "written": os.O_RDWR, "other": os.O_RDONLY} {
		err := within(t, promised(callLimit), "open and read of the file "+name, func() error {
			f, err := os.OpenFile(m.path(name), flags, 0)
			if err == nil {
				err = errors.Join(at(f)(), f.Close())
			}
			return err
		})
		if name == "other" && err != nil || name != "other" && !errors.Is(err, syscall.EIO) {
			t.Errorf("the file %s: got %v", name, err)
		}
	}
	must(t, within(t, promised(time.Second), "stat of the root", func() error { _, err := os.Stat(m.dir); return err }))

	s.clearFaults()
	await.NoError(t, "everything works", func() error {
		return within(t, promised(3*callLimit), "a read and two writes", func() error {
			return errors.Join(at(read)(), os.WriteFile(m.path("written"), []byte("whole"), 0o644), os.WriteFile(m.path("new"), []byte("whole"), 0o644))
		})
	})
	for _, name := range []string{"written", "new"} {
		if got := string(s.object(name)); got != "whole" {
			t.Errorf("%s is %.40q", name, got)
		}
	}
}

// A large object takes its time to be stored, and the caller waits for it.
func TestASlowServerDoesNotTimeOut(t *testing.T) {
	s, m := mountBucket(t)
	s.control("POST", "/fault?kind=hang&operation=put", nil)
	result := make(chan error, 1)
	go func() { result <- os.WriteFile(m.path("slow"), []byte("x"), 0o644) }()
	select {
	case err := <-result:
		t.Errorf("close(2) did not wait for a server that responds to other requests: %v", err)
	case <-time.After(callLimit):
	}
	s.clearFaults()
	if err := <-result; err != nil {
		t.Errorf("stored in the end: %v", err)
	}
}

// A server with a latency of more than a second times out once, and then recovers.
func TestASlowServerIsUsedAgainAfterAnOutage(t *testing.T) {
	s := startServer(t)
	s.put("file", []byte("x"))
	var wait atomic.Int64
	url := intercept(t, s, func(p *interceptor, w http.ResponseWriter, r *http.Request) {
		await.SimulatedLatency(time.Duration(wait.Load()))
		p.ServeHTTP(w, r)
	})
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	wait.Store(int64(idleTimeout + objectstore.HealthTimeout + 3*time.Second))
	if _, err := os.ReadFile(m.path("file")); err == nil {
		t.Error("it was read")
	}
	wait.Store(int64(objectstore.ReprobeTimeout * 3 / 2))
	await.NoError(t, "it is read", func() error { _, err := os.ReadFile(m.path("file")); return err })
}

// Python calls getcwd, which fails if the kernel has dropped the directory's dentry.
func TestAWorkingDirectorySurvivesAnOutage(t *testing.T) {
	s := startServer(t)
	m := startWithShortTTL(t, s)
	must(t, os.Mkdir(m.path("home"), 0o755))
	cwd, err := os.Open(m.path("home"))
	must(t, err)
	defer cwd.Close()
	s.fault("refuse")
	await.Expiry(afterTTL)
	_, _ = os.Stat(m.path("home"))
	s.clearFaults()
	if now, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", cwd.Fd())); err != nil || now != m.path("home") {
		t.Errorf("it is in %q now: %v", now, err)
	}
}

// BusyBox does not look at what readdir returns: its mv copies nothing then, and removes all.
func TestADirectoryThatCannotBeReadCannotBeOpened(t *testing.T) {
	s := startServer(t)
	s.put("dir/file", []byte("x"))
	m := start(t, s, startEndpoint(t, s.Credentials))
	must(t, statfs(m.path("dir")))
	s.fault("refuse")
	if dir, err := openDir(m.path("dir")); err == nil {
		_, err = dir.ReadDir(-1)
		t.Errorf("it was opened, and reading it returned %v", err)
	}
	s.clearFaults()
	await.NoError(t, "it is read", func() error {
		entries, err := os.ReadDir(m.path("dir"))
		if err == nil && len(entries) != 1 {
			t.Errorf("it has %d names", len(entries))
		}
		return err
	})
}

func TestOneStalledRequestIsRetried(t *testing.T) {
	isGet := func(r *http.Request) bool { return r.Header.Get("Range") != "" }
	isList := func(r *http.Request) bool { return r.URL.Query().Get("prefix") == "dir/" }
	isPut := func(r *http.Request) bool { return r.Method == http.MethodPut }
	var cases sync.WaitGroup // they only wait, so -test.parallel need not limit them
	defer cases.Wait()
	for name, c := range map[string]struct {
		stalls func(*http.Request) bool
		inBody bool
		script string
	}{
		"GetObject":             {isGet, false, "grep -q work dir/file"},
		"the body of an object": {isGet, true, "grep -q work dir/file"},
		"ListObjects":           {isList, false, "ls dir"},
		"the body of a listing": {isList, true, "ls dir"},
		"HeadObject":            {func(r *http.Request) bool { return r.Method == http.MethodHead }, false, "mkdir new"},
		"PutObject":             {isPut, false, "cp dir/file new"},
		"UploadPart":            {isPut, false, "dd if=/dev/zero of=new bs=1M count=5"},
		"CopyObject":            {isCopy, false, "mv dir/file dir/new"},
		"the result of a copy":  {isCopy, true, "mv dir new"},
	} {
		s, f := startFakeS3(t)
		f.put("dir/file", []byte("work"), "")
		m := startWithSmallParts(t, s, startEndpoint(t, s.Credentials), streamCache, cacheDir(t), shortTimeoutVariable+"=1")
		var stalled atomic.Bool
		f.intercept(func(w http.ResponseWriter, r *http.Request) {
			if !c.stalls(r) || stalled.Swap(true) {
				f.serve(w, r)
				return
			}
			if c.inBody {
				response := httptest.NewRecorder()
				f.serve(response, r)
				maps.Copy(w.Header(), response.Header())
				w.WriteHeader(response.Code)
				_, _ = w.Write(response.Body.Next(2))
				_ = http.NewResponseController(w).Flush()
			}
			_, _ = io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
		})
		cases.Go(func() {
			if err := m.shell(c.script); err != nil || !stalled.Load() {
				t.Errorf("%s: %v; stalled: %t", name, err, stalled.Load())
			}
		})
	}
}

func TestALargeFileIsRenamedInShortRequests(t *testing.T) {
	s, f := startFakeS3(t)
	content := []byte(aperiodic(33 << 20))
	f.put("export.tmp", content, "")
	m := startWithSmallParts(t, s, startEndpoint(t, s.Credentials), streamCache, cacheDir(t))
	f.intercept(func(w http.ResponseWriter, r *http.Request) {
		if isCopy(r) && !r.URL.Query().Has("uploadId") {
			t.Error("the whole object is copied in one request, which can take longer than the idle timeout")
		}
		f.serve(w, r)
	})
	must(t, os.Rename(m.path("export.tmp"), m.path("export")))
	f.want(t, "export", content)
}
