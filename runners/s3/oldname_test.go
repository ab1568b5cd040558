package main

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// oldNameCase is what a program does after it has renamed "old/a" or "old" to "new", while the delete fails.
type oldNameCase struct {
	from   string
	script string
	want   map[string]string // all files and their contents, both before and after the delete
}

func oldNameCases() map[string]oldNameCase {
	type files = map[string]string
	return map[string]oldNameCase{
		"a file is not found":      {"old/a", `test ! -e old/a; test "$(ls old)" = sub`, files{"new": "a", "old/sub/b": "b"}},
		"a directory is not found": {"old", `test ! -e old; test ! -e old/sub/b; test "$(ls)" = new`, files{"new/a": "a", "new/sub/b": "b"}},
		"a copy is not taken for a duplicate": {
			"old", "if diff -r old new; then exit 1; fi", files{"new/a": "a", "new/sub/b": "b"},
		},
		"a file is created exclusively": {"old/a", "set -C; printf x >old/a", files{"new": "a", "old/a": "x", "old/sub/b": "b"}},
		"an append starts a new file":   {"old/a", "printf x >>old/a", files{"new": "a", "old/a": "x", "old/sub/b": "b"}},
		"a directory is created again": {
			"old", `mkdir old; test -z "$(ls old)"; mkdir old/sub; printf a >>old/a`, files{"new/a": "a", "new/sub/b": "b", "old/a": "a"},
		},
		"a directory is moved back": {"old", `mv new old; test "$(ls)" = old`, files{"old/a": "a", "old/sub/b": "b"}},
		"the parent is renamed":     {"old/a", "mv old other", files{"new": "a", "other/sub/b": "b"}},
	}
}

func TestStoresHideTheOldNameOfARenameUntilItIsDeleted(t *testing.T) {
	t.Run("fake", func(t *testing.T) { useTheOldName(t, fakeStore(t, func(*fakeS3, *http.Request) {})) })
	t.Run("fake without conditions", func(t *testing.T) { useTheOldName(t, fakeStore(t, ignoreConditions)) })
	forEachStore(t, useTheOldName)
}

func useTheOldName(t *testing.T, s *realStore) {
	// SeaweedFS allocates its volumes at the first upload, and can refuse concurrent ones meanwhile.
	must(t, s.newPrefix(t).upload("first", []byte("first")))
	runCases(t, oldNameCases(), func(t *testing.T, c oldNameCase) {
		p := s.newPrefix(t)
		must(t, errors.Join(p.upload("old/a", []byte("a")), p.upload("old/sub/b", []byte("b"))))
		var deletesWork atomic.Bool
		url := intercept(t, p.server, func(proxy *interceptor, w http.ResponseWriter, r *http.Request) {
			switch {
			case !deletesOldName(r) || deletesWork.Load():
				proxy.ServeHTTP(w, r)
			case c.from == "old":
				http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
			default: // a file's rename fails if its delete is denied
				http.Error(w, "Bad Gateway", http.StatusBadGateway)
			}
		})
		m := prepare(t, p.server, startEndpoint(t, p.Credentials), "--prefix", p.prefix, "--endpoint-url", url)
		m.command.Env = append(m.command.Env, shortDoubtVariable+"=1")
		m.begin()
		must(t, syscall.Rename(m.path(c.from), m.path("new")))
		must(t, m.shell(c.script))
		for name, content := range c.want {
			m.wantContent(name, content)
		}

		deletesWork.Store(true)
		m.stopAfterLastDeletes(t)
		p.wantFileKeys(slices.Sorted(maps.Keys(c.want))...)
		for name, content := range c.want {
			p.wantObject(name, content)
		}
	})
}

// stopAfterLastDeletes ends a mount, which then retries the deletes of its renames without a delay.
func (m *mount) stopAfterLastDeletes(t *testing.T) {
	t.Helper()
	must(t, m.command.Process.Signal(syscall.SIGTERM))
	if status := m.wait(testTimeout); status != 0 {
		t.Errorf("exit status %d", status)
	}
}

// A log directory is rotated while deletes fail, and the program opens its log again.
func TestAFileThatIsOpenUnderTheOldNameSurvivesTheRetriedDelete(t *testing.T) {
	f, m, _ := mountWithObjects(t, "old/a", "old/b")
	end := f.failDeletes(http.StatusForbidden, "AccessDenied")
	must(t, syscall.Rename(m.path("old"), m.path("new")))
	must(t, os.MkdirAll(m.path("old"), 0o755))
	log := m.openWith("old/a", os.O_WRONLY|os.O_CREATE|os.O_APPEND)
	_, err := log.WriteString("fresh")
	must(t, err)
	m.wantWarning(t, "1 rename(s) have not deleted the old name yet")
	end()
	m.wantWarning(t, "none is being retried now")
	must(t, log.Close())
	f.want(t, "old/a", []byte("fresh"))
	f.wantKeys(t, "new/", "new/a", "new/b", "old/", "old/a")
}

func TestADirectoryWithOnlyAnOldNameIsEmpty(t *testing.T) {
	runCases(t, map[string]string{
		"rmdir":          "rmdir old; test ! -e old",
		"rename onto it": `mkdir empty; mv -T empty old; test -z "$(ls old)"`,
	}, func(t *testing.T, script string) {
		f, m, _ := mountWithObjects(t, "old/a")
		f.intercept(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodDelete && strings.HasSuffix(r.URL.Path, "/old/a") {
				f.refuse(w, http.StatusInternalServerError, "InternalError")
				return
			}
			f.serve(w, r)
		})
		must(t, os.Rename(m.path("old/a"), m.path("new")))
		must(t, m.shell(script))
	})
}

// The rename back is refused, because a delete in doubt would match the copy. mv then copies the file itself.
func TestAFileIsMovedBackWhileItsDeleteIsInDoubt(t *testing.T) {
	s := startServer(t)
	s.put("old", []byte("work"))
	url, execute := deletesLate(t, s)
	m := start(t, s, startEndpoint(t, s.Credentials), "--endpoint-url", url)
	must(t, m.shell("mv old new; test ! -e old; mv new old"))
	execute()
	m.stopAfterLastDeletes(t)
	s.wantObject("old", "work")
}

func TestAFileCanHaveTheOldNameOfADirectory(t *testing.T) {
	f, m, _ := mountWithObjects(t, "old/a")
	end := f.failDeletes(http.StatusForbidden, "AccessDenied")
	must(t, syscall.Rename(m.path("old"), m.path("new")))
	m.write("old", "a file")
	m.wantTree("new new/a old")
	end()
	m.stopAfterLastDeletes(t)
	f.wantKeys(t, "new/", "new/a", "old")
}

// Both directories exceed one page of a listing, so the lookup asks for the name alone.
func TestALargeOldDirectoryIsHiddenInALargeParent(t *testing.T) {
	var keys []string
	for i := range objectstore.PageSize + 1 {
		keys = append(keys, fmt.Sprint("file", i), fmt.Sprint("old/", i))
	}
	f, m, _ := mountWithObjects(t, keys...)
	f.failDeletes(http.StatusForbidden, "AccessDenied")
	must(t, syscall.Rename(m.path("old"), m.path("new")))
	if _, err := os.Stat(m.path("old")); !errors.Is(err, syscall.ENOENT) {
		t.Errorf("stat: %v, want ENOENT", err)
	}
}

func TestAnotherPodsFileUnderTheOldNameIsVisibleAndKept(t *testing.T) {
	runCases(t, map[string]string{"other content": "other", "the same content": "work"}, func(t *testing.T, content string) {
		f, m, other := mountWithObjects(t, "old/a", "old/b")
		end := f.failDeletes(http.StatusForbidden, "AccessDenied")
		must(t, syscall.Rename(m.path("old"), m.path("new")))
		other.write("old/a", content)
		m.wantTree("new new/a new/b old old/a")
		m.wantContent("old/a", content)
		end()
		m.stopAfterLastDeletes(t)
		f.wantKeys(t, "new/", "new/a", "new/b", "old/a")
	})
}

func TestAFailedWriteDoesNotBringBackTheOldName(t *testing.T) {
	f, m, _ := mountWithObjects(t, "old", "other")
	f.intercept(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodDelete:
			f.refuse(w, http.StatusInternalServerError, "InternalError")
		case r.Method == http.MethodPut && !isCopy(r):
			f.refuse(w, http.StatusForbidden, "AccessDenied")
		default:
			f.serve(w, r)
		}
	})
	must(t, os.Rename(m.path("old"), m.path("new")))
	if os.WriteFile(m.path("old"), []byte("denied"), 0o644) == nil {
		t.Error("the upload succeeded")
	}
	must(t, os.Remove(m.path("old")))
	m.wantTree("new other")
	f.fault.Store(nil)
	m.stopAfterLastDeletes(t)
	f.wantKeys(t, "new", "other")
}

// The first attempt of each write gets no response, whether or not the server has executed it.
func TestTheOldNameIsWrittenDespiteALostResponse(t *testing.T) {
	runCases(t, map[string]bool{"executed": true, "not executed": false}, func(t *testing.T, isExecuted bool) {
		f, m, _ := mountWithObjects(t, "old/a")
		must(t, m.shell("mkdir old/sub"))
		f.failDeletes(http.StatusForbidden, "AccessDenied")
		must(t, syscall.Rename(m.path("old"), m.path("new")))
		var written sync.Map
		f.intercept(func(w http.ResponseWriter, r *http.Request) {
			if deletesOldName(r) {
				f.refuse(w, http.StatusForbidden, "AccessDenied")
				return
			}
			if _, isRetry := written.LoadOrStore(r.Method+r.URL.Path, true); isRetry || r.Method != http.MethodPut {
				f.serve(w, r)
				return
			}
			if isExecuted {
				f.serve(httptest.NewRecorder(), r)
			}
			panic(http.ErrAbortHandler)
		})
		must(t, m.shell("mkdir old old/sub; printf fresh >>old/a"))
		m.wantTree("new new/a new/sub old old/a old/sub")
		f.fault.Store(nil)
		m.stopAfterLastDeletes(t)
		f.want(t, "old/a", []byte("fresh"))
		f.wantKeys(t, "new/", "new/a", "new/sub/", "old/", "old/a", "old/sub/")
	})
}
