package main

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
	"github.com/datalayer/node-mounts/test/await"
)

// wantWarning waits until the last warning of a mount, which the Pod gets, contains a text.
func (m *mount) wantWarning(t *testing.T, text string) {
	t.Helper()
	await.NoError(t, "it warns", func() error {
		warnings := strings.Split(m.stderr.String(), "warning: ")
		if last, _, _ := strings.Cut(warnings[len(warnings)-1], "\n"); len(warnings) == 1 || !strings.Contains(last, text) {
			return fmt.Errorf("the last warning lacks %q: %s", text, m.stderr)
		}
		return nil
	})
}

// deletesOldName reports whether a request is a DELETE, but not that of a rename's intent. That one is not retried if
// it is denied, and a background retry sends it as soon as a test has replaced all old names.
func deletesOldName(r *http.Request) bool {
	return r.Method == http.MethodDelete && !strings.Contains(r.URL.Path, objectstore.TempDir+"/rename-")
}

// failDeletes responds to deletes of old names with a status and code, until the returned function is called.
func (f *fakeS3) failDeletes(status int, code string) (end func()) {
	f.intercept(func(w http.ResponseWriter, r *http.Request) {
		if deletesOldName(r) {
			f.refuse(w, status, code)
			return
		}
		f.serve(w, r)
	})
	return func() { f.fault.Store(nil) }
}

func (f *fakeS3) wantKeys(t *testing.T, want ...string) {
	t.Helper()
	if got := f.keys(""); !slices.Equal(got, want) {
		t.Errorf("the bucket has %q, want %q", got, want)
	}
}

func mountWithObjects(t *testing.T, keys ...string) (f *fakeS3, m, other *mount) {
	t.Helper()
	s, f := startFakeS3(t)
	for _, key := range keys {
		f.put(key, []byte("work"), "")
		object := f.objects[key]
		object.at = time.Unix(1e9, 0) // a new object is certainly newer
		f.objects[key] = object
	}
	e := startEndpoint(t, s.Credentials)
	return f, start(t, s, e), start(t, s, e)
}

func TestStoresHaveNoOldNameAfterARenameWithOneFailedDelete(t *testing.T) {
	forEachStore(t, func(t *testing.T, s *realStore) {
		p := s.newPrefix(t)
		must(t, errors.Join(p.upload("file", []byte("work")), p.upload("dir/inner", []byte("work"))))
		var deletes atomic.Int32
		m := p.mount("--endpoint-url", intercept(t, p.server, func(proxy *interceptor, w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodDelete && deletes.Add(1)%2 == 1 {
				http.Error(w, "Bad Gateway", http.StatusBadGateway)
				return
			}
			proxy.ServeHTTP(w, r)
		}))
		must(t, m.shell("mv file new-file; mv dir new-dir"))
		p.wantFileKeys("new-dir/inner", "new-file")
	})
}

func TestTheOldNameOfARenameIsReportedUntilItIsDeleted(t *testing.T) {
	type rename struct {
		from   string
		status int
		code   string
		want   []string
	}
	runCases(t, map[string]rename{
		"a file, in doubt":      {"old/a", http.StatusInternalServerError, "InternalError", []string{"new", "old/", "old/b"}},
		"a directory, in doubt": {"old", http.StatusInternalServerError, "InternalError", []string{"new/", "new/a", "new/b"}},
		"a directory, denied":   {"old", http.StatusForbidden, "AccessDenied", []string{"new/", "new/a", "new/b"}},
	}, func(t *testing.T, c rename) {
		f, m, _ := mountWithObjects(t, "old/a", "old/b")
		end := f.failDeletes(c.status, c.code)
		must(t, syscall.Rename(m.path(c.from), m.path("new")))
		m.wantWarning(t, "1 rename(s) have not deleted the old name yet")
		end()
		m.wantWarning(t, "none is being retried now")
		f.wantKeys(t, c.want...)
	})
}

func TestTheOldNameOfARenameIsDeletedAtShutdown(t *testing.T) {
	f, m, _ := mountWithObjects(t, "old")
	end := f.failDeletes(http.StatusInternalServerError, "InternalError")
	must(t, os.Rename(m.path("old"), m.path("new")))
	end()
	m.stopAfterLastDeletes(t)
	f.wantKeys(t, "new")
}

// The new object has the content of the old one, and so its ETag.
func TestARetriedDeleteKeepsALaterObjectOfTheOldName(t *testing.T) {
	write := func(m *mount) error { return m.shell("mkdir -p old; printf work >old/a") }
	type story struct {
		from      string
		then      func(m, other *mount) error
		keepsTime bool
	}
	runCases(t, map[string]story{
		"a file, this Pod":         {"old/a", func(m, _ *mount) error { return write(m) }, false},
		"a file, another Pod":      {"old/a", func(_, other *mount) error { return write(other) }, false},
		"a directory, this Pod":    {"old", func(m, _ *mount) error { return write(m) }, false},
		"a directory, another Pod": {"old", func(_, other *mount) error { return write(other) }, false},
		// Neither its time nor its writer distinguishes the object from the old one.
		"moved back within a second": {"old", func(m, _ *mount) error { return m.shell("mkdir old; mv new/a old/a") }, true},
	}, func(t *testing.T, c story) {
		f, m, other := mountWithObjects(t, "old/a", "old/b")
		var isWritten atomic.Bool
		var compared sync.Map // the paths that were looked up afterwards; an earlier retry races with the write
		f.intercept(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodHead && isWritten.Load() {
				compared.Store(r.URL.Path, true)
			}
			_, isCompared := compared.Load(r.URL.Path)
			switch {
			case r.Method != http.MethodDelete || isCompared || !strings.Contains(r.URL.Path, "/old/"):
				f.serve(w, r)
			case c.from == "old":
				f.refuse(w, http.StatusForbidden, "AccessDenied")
			default: // a file's rename fails if its delete is denied
				f.refuse(w, http.StatusInternalServerError, "InternalError")
			}
		})
		must(t, syscall.Rename(m.path(c.from), m.path("new")))
		m.wantWarning(t, "rename(s) have not deleted the old name yet")
		must(t, c.then(m, other))
		if c.keepsTime {
			f.mu.Lock()
			object := f.objects["old/a"]
			object.at = f.objects["old/b"].at
			f.objects["old/a"] = object
			f.mu.Unlock()
		}
		isWritten.Store(true)
		m.wantWarning(t, "none is being retried now")
		f.want(t, "old/a", []byte("work"))
	})
}

// One node releases a lock by renaming it, and another takes it at once.
func TestALockIsNotRenamedAwayTwiceAfterALostResponse(t *testing.T) {
	s := startServer(t)
	e := startEndpoint(t, s.Credentials)
	lock, b := locks["a file"], start(t, s, e)
	a := start(t, s, e, "--endpoint-url", dropsResponse(t, s, isMethod("DELETE"), func() { must(t, lock(b.path("lock"))) }))
	must(t, lock(a.path("lock")))
	must(t, os.Rename(a.path("lock"), a.path("released")))
	if !s.has("lock") {
		t.Error("the other node's lock is gone")
	}
}
