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
	"time"

	"golang.org/x/sys/unix"
)

// dropsResponse is a proxy that loses the answer to the first request that is meant, after it
// has had something done.
func dropsResponse(t *testing.T, s *server, means func(*http.Request) bool, then func()) (url string) {
	t.Helper()
	return replacesResponse(t, s, means, func(w http.ResponseWriter) {
		then()
		if conn, _, err := w.(http.Hijacker).Hijack(); err == nil {
			_ = conn.Close()
		}
	})
}

// replacesResponse is a proxy that passes on everything, and does something else in place of
// the answer to the first request that is meant.
func replacesResponse(t *testing.T, s *server, means func(*http.Request) bool, do func(http.ResponseWriter)) (url string) {
	t.Helper()
	p := &interceptor{to: strings.TrimPrefix(s.Endpoint, "http://"), pages: map[string]bool{}, holds: map[string]*held{}}
	var once sync.Once
	proxy := httptest.NewServer(p.exceptProbes(func(w http.ResponseWriter, r *http.Request) {
		isMeant := false
		if means(r) {
			once.Do(func() { isMeant = true })
		}
		if !isMeant {
			p.ServeHTTP(w, r)
			return
		}
		p.ServeHTTP(httptest.NewRecorder(), r)
		do(w)
	}))
	t.Cleanup(proxy.Close)
	return proxy.URL
}

func isMethod(method string) func(*http.Request) bool {
	return func(r *http.Request) bool { return r.Method == method }
}

// One node lets go of a lock, and another takes it at once.
func TestALockIsNotRemovedTwice(t *testing.T) {
	for what, lock := range locks {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			e := startEndpoint(t, s.Credentials)
			b := start(t, s, e)
			url := dropsResponse(t, s, isMethod("DELETE"), func() {
				eventually(t, "the lock is taken", func() error { return lock(b.path("lock")) }, nil)
			})
			a := start(t, s, e, "--endpoint-url", url)
			must(t, lock(a.path("lock")))
			_ = os.Remove(a.path("lock"))
			if !s.has("lock") {
				t.Error("the other node's lock is gone")
			}
		})
	}
}

// A node lets go of a lock without an answer and takes it again, just when another one does.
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

// executesLate is a proxy that ends the connection of the first request that is meant. The
// server gets that request when execute is called.
func executesLate(t *testing.T, s *server, means func(*http.Request) bool) (url string, execute func() *httptest.ResponseRecorder) {
	t.Helper()
	p := &interceptor{to: strings.TrimPrefix(s.Endpoint, "http://"), pages: map[string]bool{}, holds: map[string]*held{}}
	late := make(chan *http.Request, 1)
	var once sync.Once
	proxy := httptest.NewServer(p.exceptProbes(func(w http.ResponseWriter, r *http.Request) {
		isMeant := false
		if means(r) {
			once.Do(func() { isMeant = true })
		}
		if !isMeant {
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
		answer := httptest.NewRecorder()
		p.ServeHTTP(answer, <-late)
		return answer
	}
}

// Something on the way ends the connection at once, and the server does what it was asked
// later: for an empty file, and there is another one by then.
func TestAnUploadWithoutAConnectionReplacesNoNewerFile(t *testing.T) {
	s := startServer(t)
	s.put("y", nil)
	url, execute := executesLate(t, s, isMethod("PUT"))
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	_ = os.WriteFile(m.path("y"), []byte("old"), 0o644) // whether it is stored nobody knows
	must(t, m.shell("true >y"))
	s.wantObject("y", "")
	if answer := execute(); answer.Code != http.StatusPreconditionFailed {
		t.Errorf("the late request is answered with %d %s", answer.Code, answer.Body)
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
		"rename, what is still there": {func(m *mount) error { _ = os.Rename(m.path("y"), m.path("z")); return syscall.EIO }, os.O_CREATE, "new content"},
	} {
		for _, isLate := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, late %t", what, isLate), func(t *testing.T) {
				s := startServer(t)
				s.put("y", []byte("old content"))
				url, execute := executesLate(t, s, isMethod("DELETE"))
				m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
				if c.remove(m) == nil {
					t.Error("it is removed, and nobody can know")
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

// The file that was renamed is still there under its old name too, when a new one of that name is
// stored at the second try.
func TestANewFileReplacesTheSourceOfARenameWithALateDelete(t *testing.T) {
	s := startServer(t)
	s.put("y", []byte("old content"))
	url, _ := executesLate(t, s, isMethod("DELETE"))
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	must(t, os.Rename(m.path("y"), m.path("z")))
	s.control("POST", "/fault?kind=unavailable&operation=put", nil)
	if os.WriteFile(m.path("y"), []byte("new"), 0o644) == nil {
		t.Error("it was stored")
	}
	s.clearFaults()
	eventually(t, "it is stored", func() error {
		if got := string(s.object("y")); got != "new" {
			return fmt.Errorf("y is %q", got)
		}
		return nil
	}, nil)
	s.wantObject("z", "old content")
}

// A program saves its state again and again, by a new file that it renames. Something on the way ends a
// connection at the end of one save, and another one in the next.
func TestASaveFollowsOneWhoseOldNameIsStillThere(t *testing.T) {
	s := startServer(t)
	var second atomic.Bool
	between := *s
	between.Endpoint, _ = executesLate(t, s, isMethod("DELETE"))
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
		t.Error("it is removed, and nobody can know")
	}
	s.control("POST", "/fault?kind=unavailable&operation=put", nil)
	if os.WriteFile(m.path("out"), []byte("new"), 0o644) == nil {
		t.Error("it was stored")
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
	p := &interceptor{to: strings.TrimPrefix(s.Endpoint, "http://"), pages: map[string]bool{}, holds: map[string]*held{}}
	var late *http.Request
	proxy := httptest.NewServer(p.exceptProbes(func(w http.ResponseWriter, r *http.Request) {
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
	}))
	t.Cleanup(proxy.Close)
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", proxy.URL)
	if os.Remove(m.path("y")) == nil {
		t.Error("it is removed, and nobody can know")
	}
	m.write("y", "content")
	t.Logf("truncate: %v", os.Truncate(m.path("y"), 0))
	if !s.has("y") {
		t.Error("the file is gone")
	}
}

// An empty file can be stored in two ways, and a change that may still come is for each of
// them.
func TestAnUnsafeUploadFailsWithoutBlockingOthers(t *testing.T) {
	s := startServer(t)
	s.put("y", nil)
	p := &interceptor{to: strings.TrimPrefix(s.Endpoint, "http://"), pages: map[string]bool{}, holds: map[string]*held{}}
	proxy := httptest.NewServer(p.exceptProbes(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPut || r.ContentLength != int64(len("lost")) {
			p.ServeHTTP(w, r)
		} else if conn, _, err := w.(http.Hijacker).Hijack(); err == nil {
			_ = conn.Close()
		}
	}))
	t.Cleanup(proxy.Close)
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", proxy.URL)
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

func TestAnAppendAfterAnInDoubtUploadStays(t *testing.T) {
	s := startServer(t)
	e := startEndpoint(t, s.Credentials)
	b := start(t, s, e)
	url := dropsResponse(t, s, isMethod("PUT"), func() {
		eventually(t, "the line is appended", func() error { return b.add("log", "line of b\n", os.O_WRONLY|os.O_APPEND, 0) }, nil)
	})
	a := start(t, s, e, "--endpoint-url", url)
	if err := os.WriteFile(a.path("log"), []byte("line of a\n"), 0o644); err == nil {
		t.Error("it returned 0, and nobody can know")
	}
	s.wantObject("log", "line of a\nline of b\n")
}

func TestAnAppliedWriteSucceedsDespiteALostResponse(t *testing.T) {
	for what, c := range map[string]struct {
		means func(*http.Request) bool
		do    func(m *mount) error
		want  string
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
			m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", dropsResponse(t, s, c.means, func() {}))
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
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	m.write("thesis", "the work of a year")
	late := p.hold(t, "DELETE")
	if err := os.Rename(m.path("thesis"), m.path("thesis.old")); err != nil {
		t.Errorf("who is told so removes one of the two: %v", err)
	}
	p.pass()
	late.wake()
	s.wantObject("thesis.old", "the work of a year")
}

// The server does not answer uploads, and everything else.
func TestAFileThatCannotBeUploadedCanBeRemoved(t *testing.T) {
	s := startServer(t)
	m := prepare(t, s, startEndpoint(t, s.Credentials))
	m.command.Env = append(m.command.Env, hurriesVariable+"=1")
	m.begin()
	m.names("")
	s.control("POST", "/fault?kind=hang&operation=put", nil)
	if err := os.WriteFile(m.path("file"), []byte("x"), 0o644); err == nil {
		t.Error("it was stored")
	}
	<-time.After(2 * writebackInterval) // it is tried again and again
	must(t, within(t, idleTimeout+testTimeout/2, "unlink", func() error { return os.Remove(m.path("file")) }))
}

// A listing is answered between the two halves of a rename.
func TestAFileStaysWritableAfterItsRenameDespiteLookups(t *testing.T) {
	s := startServer(t)
	s.put("other", []byte("x"))
	var m *mount
	p := &interceptor{to: strings.TrimPrefix(s.Endpoint, "http://"), pages: map[string]bool{}, holds: map[string]*held{}}
	proxy := httptest.NewServer(p.exceptProbes(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete {
			answer := httptest.NewRecorder()
			p.ServeHTTP(answer, r)
			_, _ = os.Stat(m.path("other"))
			w.WriteHeader(answer.Code)
			return
		}
		p.ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)
	m = prepare(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", proxy.URL)
	m.command.Env = append(m.command.Env, forgetsVariable+"=1")
	m.begin()
	m.names("")
	f, err := os.Create(m.path("tmp"))
	must(t, err)
	defer f.Close()
	writeAt(t, f, "one\n", 0)
	must(t, f.Sync())
	<-time.After(2 * forgotten)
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

// What a program changes through a mapping, and cannot be stored, nobody else reads.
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
		t.Error("there was room")
	}
	must(t, unix.Munmap(data))
	_ = f.Close()
	m.wantContent("f", string(content))
}
