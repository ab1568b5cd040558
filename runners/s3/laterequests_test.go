package main

import (
	"errors"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

func TestStoresKeepWhatIsWrittenAfterALateRequest(t *testing.T) {
	t.Run("fake", func(t *testing.T) { writeAfterALateRequest(t, fakeStore(t, ignoreConditions)) })
	forEachStore(t, writeAfterALateRequest)
}

// lateRequestCase is a call whose first request of a method is executed late, and a call that follows it.
type lateRequestCase struct {
	method        string
	first, second func(*mount) error
	key, want     string // the object of the late request, and what second leaves in it
}

func lateRequestCases() map[string]lateRequestCase {
	write := func(name, text string) func(*mount) error {
		return func(m *mount) error { return m.writeWith(name, os.O_CREATE|os.O_TRUNC, text) }
	}
	rename := func(from, to string) func(*mount) error {
		return func(m *mount) error { return syscall.Rename(m.path(from), m.path(to)) }
	}
	unlink := func(m *mount) error { return syscall.Unlink(m.path("dir/file")) }
	rmdir := func(m *mount) error { return m.shell("mkdir lock; rmdir lock") }
	var appended *os.File
	unlinkAndAppend := func(m *mount) error {
		unlinkErr := unlink(m)
		appended = m.openWith("dir/file", os.O_WRONLY|os.O_APPEND)
		_, err := appended.WriteString(" new")
		must(m.t, err)
		return unlinkErr
	}
	large := aperiodic(multipartFileSize)
	recreateDir := func(m *mount) error {
		if err := os.MkdirAll(m.path("dir"), 0o755); err != nil {
			return err
		}
		return write("dir/file", "new")(m)
	}
	return map[string]lateRequestCase{
		"unlink and write":           {"DELETE", unlink, write("dir/file", "new"), "dir/file", "new"},
		"unlink and write in parts":  {"DELETE", unlink, write("dir/file", large), "dir/file", large},
		"unlink and append":          {"DELETE", unlinkAndAppend, func(*mount) error { return appended.Close() }, "dir/file", "old new"},
		"unlink and rename onto it":  {"DELETE", unlink, rename("other", "dir/file"), "dir/file", "other"},
		"rename and write":           {"DELETE", rename("dir/file", "moved"), write("dir/file", "new"), "dir/file", "new"},
		"rename a directory, refill": {"DELETE", rename("dir", "moved"), recreateDir, "dir/file", "new"},
		"rmdir and mkdir":            {"DELETE", rmdir, func(m *mount) error { return m.shell("rm -rf lock; mkdir lock") }, "lock/", ""},
		"write twice":                {"PUT", write("dir/file", "first"), write("dir/file", "new"), "dir/file", "new"},
		"copy and write":             {"PUT", renameAndRestore, write("dir/file", "new"), "dir/file", "new"},
	}
}

// renameAndRestore leaves the source that a late copy needs.
func renameAndRestore(m *mount) error {
	return m.shell("mv other dir/file; printf other >other")
}

func writeAfterALateRequest(t *testing.T, s *realStore) {
	runCases(t, lateRequestCases(), func(t *testing.T, c lateRequestCase) {
		p := s.newPrefix(t)
		must(t, errors.Join(p.upload("dir/file", []byte("old")), p.upload("other", []byte("other"))))
		var sent atomic.Pointer[time.Time]
		url, execute := executesLate(t, p.server, func(r *http.Request) bool {
			matches := r.Method == c.method && strings.HasSuffix(r.URL.Path, "/"+c.key)
			if matches {
				sent.CompareAndSwap(nil, new(time.Now()))
			}
			return matches
		})
		m := prepare(t, p.server, startEndpoint(t, p.Credentials), "--prefix", p.prefix, "--endpoint-url", url)
		m.command.Env = append(m.command.Env, shortDoubtVariable+"=1")
		m.begin()
		t.Logf("the first call: %v", c.first(m))
		result := make(chan error, 1)
		go func() { result <- c.second(m) }()
		select { // the request arrives after the second call, unless that waits for it
		case err := <-result:
			result <- err
		case <-time.After(shortDoubtWindow / 4):
		}
		// Nothing protects a file from a request that is later than the window, so a slow machine drops it.
		if at := sent.Load(); at != nil && time.Since(*at) > shortDoubtWindow/2 {
			t.Log("the request is too late to be executed")
		} else {
			execute()
		}
		err := <-result
		if err != nil && c.key == "lock/" && !slices.Contains(m.warnedOperations(), "DeleteObject") {
			// Only a multipart upload gives a marker an ETag that the late condition misses, and a store may refuse it.
			t.Logf("mkdir has not claimed the lock: %v", err)
			return
		}
		must(t, err)
		p.wantObject(c.key, c.want)
	})
}
