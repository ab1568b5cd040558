package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
)

// dropsResponse is a proxy that forwards the first matching request, calls then, and closes the
// connection instead of responding.
func dropsResponse(t *testing.T, s *server, matches func(*http.Request) bool, then func()) (url string) {
	t.Helper()
	return replacesResponse(t, s, matches, func(w http.ResponseWriter) {
		then()
		if conn, _, err := w.(http.Hijacker).Hijack(); err == nil {
			_ = conn.Close()
		}
	})
}

// replacesResponse is a proxy that forwards all requests, but lets do write the response to the first
// matching one.
func replacesResponse(t *testing.T, s *server, matches func(*http.Request) bool, do func(http.ResponseWriter)) (url string) {
	t.Helper()
	var once sync.Once
	return intercept(t, s, func(p *interceptor, w http.ResponseWriter, r *http.Request) {
		isTarget := false
		if matches(r) {
			once.Do(func() { isTarget = true })
		}
		if !isTarget {
			p.ServeHTTP(w, r)
			return
		}
		p.ServeHTTP(httptest.NewRecorder(), r)
		do(w)
	})
}

func isMethod(method string) func(*http.Request) bool {
	return func(r *http.Request) bool { return r.Method == method }
}

// A node releases a lock without getting a response, and takes it again just when another node does.
func TestALockIsTakenOnceAfterAnInDoubtDelete(t *testing.T) {
	s := startServer(t)
	e := startEndpoint(t, s.Credentials)
	a, b := start(t, s, e, "--endpoint-url", dropsResponse(t, s, isMethod("DELETE"), func() {})), start(t, s, e)
	a.write("lock", "")
	must(t, os.Remove(a.path("lock")))
	mine, err := os.OpenFile(a.path("lock"), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	must(t, err)
	must(t, b.add("lock", "", os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0))
	if err := mine.Close(); !errors.Is(err, syscall.EEXIST) {
		t.Errorf("the other has the lock, and close returned %v", err)
	}
}

// executesLate is a proxy that closes the connection of the first matching request. The server gets
// that request when execute is called.
func executesLate(t *testing.T, s *server, matches func(*http.Request) bool) (url string, execute func() *httptest.ResponseRecorder) {
	t.Helper()
	p := newInterceptor(s)
	late := make(chan *http.Request, 1)
	var once sync.Once
	proxy := httptest.NewServer(p.exceptProbes(func(w http.ResponseWriter, r *http.Request) {
		isTarget := false
		if matches(r) {
			once.Do(func() { isTarget = true })
		}
		if !isTarget {
			p.ServeHTTP(w, r)
			return
		}
		body, err := io.ReadAll(r.Body)
		must(t, err)
		kept := r.Clone(context.Background())
		kept.Body = io.NopCloser(bytes.NewReader(body))
		late <- kept
		if conn, _, err := w.(http.Hijacker).Hijack(); err == nil {
			_ = conn.Close()
		}
	}))
	t.Cleanup(proxy.Close)
	return proxy.URL, func() *httptest.ResponseRecorder {
		t.Helper()
		await.Until(t, "the request that is to be executed late has been sent", func() bool { return len(late) > 0 })
		resp := httptest.NewRecorder()
		p.ServeHTTP(resp, <-late)
		return resp
	}
}

// deniesFurtherDeletes is a proxy that denies the DELETE requests between the first one and the next PUT
// request, so that a rename's retries leave the old name.
func deniesFurtherDeletes(t *testing.T, s *server) (url string) {
	t.Helper()
	var hasDeleted, hasPut atomic.Bool
	return intercept(t, s, func(p *interceptor, w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut && hasDeleted.Load() {
			hasPut.Store(true)
		}
		if r.Method == http.MethodDelete && hasDeleted.Swap(true) && !hasPut.Load() {
			http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
			return
		}
		p.ServeHTTP(w, r)
	})
}

// deletesLate starts a proxy that holds back the first DELETE request until execute is called, and denies its retries.
func deletesLate(t *testing.T, s *server) (url string, execute func() *httptest.ResponseRecorder) {
	t.Helper()
	between := *s
	between.Endpoint, execute = executesLate(t, s, isMethod("DELETE"))
	return deniesFurtherDeletes(t, &between), execute
}

// A proxy closes the connection at once, and the server executes the upload later. Its condition names
// an empty file, and another empty file has replaced that by then.
func TestAnUploadWithoutAConnectionReplacesNoNewerFile(t *testing.T) {
	s := startServer(t)
	s.put("y", nil)
	url, execute := executesLate(t, s, isMethod("PUT"))
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	_ = os.WriteFile(m.path("y"), []byte("old"), 0o644) // the upload is in doubt
	must(t, m.shell("true >y"))
	s.wantObject("y", "")
	if resp := execute(); resp.Code != http.StatusPreconditionFailed {
		t.Errorf("the late request gets %d %s", resp.Code, resp.Body)
	}
	s.wantObject("y", "")
}

// A removal is executed late, while programs write to the file that the user still has, or to a
// new one of that name.
func TestALateDeleteRemovesNoNewerWrite(t *testing.T) {
	for what, c := range map[string]struct {
		remove func(*mount) error
		flags  int
		want   string
	}{
		"unlink, a part":              {func(m *mount) error { return os.Remove(m.path("y")) }, 0, "new content"},
		"unlink, from scratch":        {func(m *mount) error { return os.Remove(m.path("y")) }, os.O_TRUNC, "new"},
		"rename, another of its name": {func(m *mount) error { _ = os.Rename(m.path("y"), m.path("z")); return syscall.EIO }, os.O_CREATE | os.O_TRUNC, "new"},
		"rename, without truncating":  {func(m *mount) error { _ = os.Rename(m.path("y"), m.path("z")); return syscall.EIO }, os.O_CREATE, "new"},
	} {
		for _, isLate := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, late %t", what, isLate), func(t *testing.T) {
				s := startServer(t)
				s.put("y", []byte("old content"))
				url, execute := deletesLate(t, s)
				m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
				if c.remove(m) == nil {
					t.Error("unlink returned 0, although the delete is in doubt")
				}
				f, err := os.OpenFile(m.path("y"), os.O_WRONLY|c.flags, 0o644)
				must(t, err)
				writeAt(t, f, "new", 0)
				other, err := os.OpenFile(m.path("y"), os.O_WRONLY, 0)
				must(t, err)
				if isLate {
					execute()
				}
				if err := f.Close(); err != nil {
					t.Errorf("close: %v", err)
				}
				if err := other.Close(); err != nil {
					t.Errorf("the other's close: %v", err)
				}
				if !isLate {
					execute()
				}
				s.wantObject("y", c.want)
			})
		}
	}
}

// The file that was renamed is still in the bucket under its old name too, when a new one of that name is
// stored at the second try.
func TestTheSourceOfARenameWithALateDeleteCanBeOverwritten(t *testing.T) {
	s := startServer(t)
	s.put("y", []byte("old content"))
	url, _ := deletesLate(t, s)
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	must(t, os.Rename(m.path("y"), m.path("z")))
	s.control("POST", "/fault?kind=unavailable&operation=put", nil)
	if os.WriteFile(m.path("y"), []byte("new"), 0o644) == nil {
		t.Error("the upload succeeded")
	}
	s.clearFaults()
	s.eventuallyHas(t, "y", "new") // a retry of the delete may come first
	s.wantObject("z", "old content")
}

// A program saves its state again and again, by a new file that it renames. Something on the way ends a
// connection at the end of one save, and another one in the next.
func TestASaveFollowsOneWhoseOldNameIsStillThere(t *testing.T) {
	s := startServer(t)
	var second atomic.Bool
	between := *s
	between.Endpoint, _ = deletesLate(t, s)
	url, _ := executesLate(t, &between, func(r *http.Request) bool {
		return second.Load() && r.Method == http.MethodPut && strings.HasSuffix(r.URL.Path, "/state.new")
	})
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	for _, state := range []string{"first", "second"} {
		m.write("state.new", state)
		must(t, os.Rename(m.path("state.new"), m.path("state")))
		s.wantObject("state", state)
		second.Store(true)
	}
}

// rm -f out; make >out; mv out final
func TestAFileIsRenamedAfterALateRemovalOfTheOneBefore(t *testing.T) {
	s := startServer(t)
	s.put("out", []byte("old"))
	url, execute := executesLate(t, s, isMethod("DELETE"))
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	if os.Remove(m.path("out")) == nil {
		t.Error("unlink returned 0, although the delete is in doubt")
	}
	s.control("POST", "/fault?kind=unavailable&operation=put", nil)
	if os.WriteFile(m.path("out"), []byte("new"), 0o644) == nil {
		t.Error("the upload succeeded")
	}
	execute()
	s.clearFaults()
	must(t, os.Rename(m.path("out"), m.path("final")))
	s.wantObject("final", "new")
}

// A removal is executed late, just when the file is as it was when it was to be removed, and
// then the server takes no more.
func TestALateDeleteDoesNotMatchAFileTruncatedAgain(t *testing.T) {
	s := startServer(t)
	s.put("y", nil)
	var late *http.Request
	url := intercept(t, s, func(p *interceptor, w http.ResponseWriter, r *http.Request) {
		switch truncates := r.Method == http.MethodPut && r.ContentLength == 0; {
		case r.Method == http.MethodDelete && late == nil:
			late = r.Clone(context.Background())
			if conn, _, err := w.(http.Hijacker).Hijack(); err == nil {
				_ = conn.Close()
			}
		case truncates || r.Method == http.MethodPost:
			p.ServeHTTP(w, r)
			p.ServeHTTP(httptest.NewRecorder(), late)
			p.serveErrorPages(http.MethodPut, http.MethodPost)
		default:
			p.ServeHTTP(w, r)
		}
	})
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	if os.Remove(m.path("y")) == nil {
		t.Error("unlink returned 0, although the delete is in doubt")
	}
	m.write("y", "content")
	t.Logf("truncate: %v", os.Truncate(m.path("y"), 0))
	if !s.has("y") {
		t.Error("the file is gone")
	}
}

// An empty file can be uploaded in two ways, each with its own ETag. Here an in-doubt request has a
// condition for each of them.
func TestAnUnsafeUploadFailsWithoutBlockingOthers(t *testing.T) {
	s := startServer(t)
	s.put("y", nil)
	url := intercept(t, s, func(p *interceptor, w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPut || r.ContentLength != int64(len("lost")) {
			p.ServeHTTP(w, r)
		} else if conn, _, err := w.(http.Hijacker).Hijack(); err == nil {
			_ = conn.Close()
		}
	})
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	var err error
	for range 2 {
		must(t, err)
		if os.WriteFile(m.path("y"), []byte("lost"), 0o644) == nil {
			t.Error("what is lost is stored")
		}
		err = os.WriteFile(m.path("y"), nil, 0o644)
	}
	if err == nil {
		t.Error("an empty file is stored, and may be replaced")
	}
	must(t, os.Remove(m.path("y")))
	f, err := os.OpenFile(m.path("y"), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	must(t, err)
	if f.Close() == nil {
		t.Error("a new one is stored, and may be replaced")
	}
	other, err := os.Create(m.path("x"))
	must(t, err)
	writeAt(t, other, "other", 0)
	must(t, os.Rename(m.path("x"), m.path("y")))
	defer other.Close()
	again, err := os.OpenFile(m.path("y"), os.O_RDWR, 0)
	must(t, err)
	defer again.Close()
	must(t, other.Sync())
	s.wantObject("y", "other")
}

func TestAnAppliedWriteSucceedsDespiteALostResponse(t *testing.T) {
	for what, c := range map[string]struct {
		matches func(*http.Request) bool
		do      func(m *mount) error
		want    string
	}{
		"store":  {isMethod("PUT"), func(m *mount) error { return os.WriteFile(m.path("b"), []byte("content"), 0o644) }, "a b"},
		"mkdir":  {isMethod("PUT"), func(m *mount) error { return os.Mkdir(m.path("b"), 0o755) }, "a b"},
		"unlink": {isMethod("DELETE"), func(m *mount) error { return os.Remove(m.path("a")) }, ""},
		"mv -n": {func(r *http.Request) bool { return r.Header.Get("X-Amz-Copy-Source") != "" }, func(m *mount) error {
			return unix.Renameat2(unix.AT_FDCWD, m.path("a"), unix.AT_FDCWD, m.path("b"), unix.RENAME_NOREPLACE)
		}, "b"},
		"the end of mv": {isMethod("DELETE"), func(m *mount) error { return os.Rename(m.path("a"), m.path("b")) }, "b"},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			s.put("a", []byte("content"))
			m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", dropsResponse(t, s, c.matches, func() {}))
			if err := c.do(m); err != nil {
				t.Error(err)
			}
			if got := m.names(""); got != c.want {
				t.Errorf("there is %q, want %q", got, c.want)
			}
		})
	}
}

// The second half of a rename is executed late, and the user has cleaned up by then.
func TestARenamedFileSurvivesALateDeleteOfItsOldName(t *testing.T) {
	s := startServer(t)
	p, url := startInterceptor(t, s)
	m := prepare(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	m.command.Env = append(m.command.Env, shortTimeoutVariable+"=1")
	m.begin()
	m.write("thesis", "the work of a year")
	late := p.hold(t, "DELETE")
	if err := os.Rename(m.path("thesis"), m.path("thesis.old")); err != nil {
		t.Errorf("after this error, a user would remove one of the two names: %v", err)
	}
	p.pass()
	late.wake()
	s.wantObject("thesis.old", "the work of a year")
}

// Uploads hang, and all other requests succeed.
func TestAFileThatCannotBeUploadedCanBeRemoved(t *testing.T) {
	s := startServer(t)
	m := prepare(t, s, startEndpoint(t, s.Credentials))
	m.command.Env = append(m.command.Env, shortTimeoutVariable+"=1")
	m.begin()
	m.names("")
	s.control("POST", "/fault?kind=hang&operation=put", nil)
	if err := os.WriteFile(m.path("file"), []byte("x"), 0o644); err == nil {
		t.Error("the upload succeeded")
	}
	s.waitFor("put", s.countOf("put")+1) // a retry hangs too
	must(t, within(t, callTime, "unlink", func() error { return os.Remove(m.path("file")) }))
}

// A listing completes between the copy and the delete of a rename.
func TestAFileStaysWritableAfterItsRenameDespiteLookups(t *testing.T) {
	s := startServer(t)
	s.put("other", []byte("x"))
	var m *mount
	url := intercept(t, s, func(p *interceptor, w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete {
			resp := httptest.NewRecorder()
			p.ServeHTTP(resp, r)
			_, _ = os.Stat(m.path("other"))
			w.WriteHeader(resp.Code)
			return
		}
		p.ServeHTTP(w, r)
	})
	m = prepare(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	m.command.Env = append(m.command.Env, shortTTLVariable+"=1")
	m.begin()
	m.names("")
	f, err := os.Create(m.path("tmp"))
	must(t, err)
	defer f.Close()
	writeAt(t, f, "one\n", 0)
	must(t, f.Sync())
	await.Expiry(2 * afterTTL)
	must(t, os.Rename(m.path("tmp"), m.path("final")))
	writeAt(t, f, "two\n", 4)
	must(t, f.Sync())
	s.wantObject("final", "one\ntwo\n")
}

func TestAReadOnlyTruncatingOpenReportsUploadErrors(t *testing.T) {
	s := startServer(t)
	s.put("f", []byte("content"))
	m := start(t, s, startEndpoint(t, s.Credentials))
	s.control("POST", "/fault?kind=unavailable&operation=put", nil)
	fd, err := syscall.Open(m.path("f"), syscall.O_RDONLY|syscall.O_TRUNC, 0)
	must(t, err)
	if err := syscall.Close(fd); err == nil {
		t.Errorf("close returned 0, and the object is %q", s.object("f"))
	}
}

// A change through a mapping that cannot be uploaded is not visible to other readers.
func TestAFailedWriteIsNeverRead(t *testing.T) {
	s := startServer(t)
	content := pattern(3 << 20)
	s.put("f", content)
	m := start(t, s, startEndpoint(t, s.Credentials), "--cache-size", fmt.Sprint(1<<20))
	f, err := os.OpenFile(m.path("f"), os.O_RDWR, 0)
	must(t, err)
	data, err := unix.Mmap(int(f.Fd()), 0, len(content), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	copy(data, "NEW")
	if err := unix.Msync(data, unix.MS_SYNC); err == nil {
		t.Error("the write succeeded despite a full cache")
	}
	must(t, unix.Munmap(data))
	_ = f.Close()
	m.wantContent("f", string(content))
}
