package main

import (
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
	"github.com/datalayer/node-mounts/test/await"
)

// interruption reports whether the store denies a request of a rename of "old" to "new".
type interruption func(*http.Request) bool

// whileCopying leaves old/a, old/sub/b and new/a.
func whileCopying(r *http.Request) bool {
	return isCopy(r) && strings.HasSuffix(r.URL.Path, "/new/sub/b")
}

// whileDeleting leaves old/a, new/a and new/sub/b.
func whileDeleting(r *http.Request) bool {
	return r.Method == http.MethodDelete && strings.HasSuffix(r.URL.Path, "/old/a")
}

// beforeTheLastDelete leaves the empty directory "old", new/a and new/sub/b.
func beforeTheLastDelete(r *http.Request) bool {
	return r.Method == http.MethodDelete && strings.HasSuffix(r.URL.Path, "/old/")
}

// afterTheLastDelete leaves new/a and new/sub/b, and the intent of a rename that is complete.
func afterTheLastDelete(r *http.Request) bool {
	return r.Method == http.MethodDelete && strings.Contains(r.URL.Path, objectstore.TempDir)
}

const createOld = "mkdir old old/sub; printf A >old/a; printf B >old/sub/b"

// interruptRename creates "old", starts to rename it to "new" in a mount that then ends, and returns another mount.
func (p storePrefix) interruptRename(isDenied interruption) *mount {
	p.t.Helper()
	var wasDenied atomic.Bool
	m := p.mount("--endpoint-url", intercept(p.t, p.server, func(proxy *interceptor, w http.ResponseWriter, r *http.Request) {
		if isDenied(r) {
			wasDenied.Store(true)
			http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	must(p.t, m.shell(createOld))
	err := syscall.Rename(m.path("old"), m.path("new"))
	if !wasDenied.Load() {
		p.t.Fatalf("the rename was not interrupted, and returned %v", err)
	}
	must(p.t, m.command.Process.Kill())
	<-m.ended
	return p.mount()
}

// forEachStoreAndFake runs a test on the real stores, and on a flat bucket like those of AWS.
func forEachStoreAndFake(t *testing.T, test func(*testing.T, *realStore)) {
	t.Run("fake", func(t *testing.T) { test(t, fakeStore(t, func(*fakeS3, *http.Request) {})) })
	forEachStore(t, func(t *testing.T, s *realStore) {
		// SeaweedFS allocates its volumes at the first upload, and can refuse concurrent ones meanwhile.
		must(t, s.newPrefix(t).upload("first", []byte("first")))
		test(t, s)
	})
}

// hasDirectoryIDs reports whether a store keeps the metadata of directory markers.
func (s *realStore) hasDirectoryIDs() bool { return s.name != "SeaweedFS" }

func wantNotEmpty(t *testing.T, renameErr error) {
	t.Helper()
	if !errors.Is(renameErr, syscall.ENOTEMPTY) {
		t.Errorf("rename: %v, want ENOTEMPTY", renameErr)
	}
}

func TestStoresResumeAnInterruptedRename(t *testing.T) {
	cases := map[string]interruption{
		"while copying": whileCopying, "while deleting": whileDeleting, "before the last delete": beforeTheLastDelete,
	}
	forEachStoreAndFake(t, func(t *testing.T, s *realStore) {
		runCases(t, cases, func(t *testing.T, interrupt interruption) {
			p := s.newPrefix(t)
			m := p.interruptRename(interrupt)
			err := syscall.Rename(m.path("old"), m.path("new"))
			if err != nil && !s.hasDirectoryIDs() && m.names("old") == "" {
				wantNotEmpty(t, err) // it could be a new directory
			} else {
				must(t, err)
				p.wantFileKeys("new/a", "new/sub/b") // and no intent
			}
			p.wantEverywhere("new/a", "A", m)
			p.wantEverywhere("new/sub/b", "B", m)
		})
	})
}

// An intent stays in the bucket if no Pod repeats its rename, or if its delete fails. Programs use the same
// directories and file names again, and rely on ENOTEMPTY to learn that another process was first.
func TestStoresDoNotLetAStaleIntentMergeTwoDirectories(t *testing.T) {
	type story struct {
		interrupt interruption
		then      string // a script that runs before the next rename
		// isOnlyNewer means that the files differ from those of the first rename only in their times.
		isOnlyNewer bool
	}
	cases := map[string]story{
		"an empty directory has the old name":     {afterTheLastDelete, "mkdir old", false},
		"an equal directory has the old name":     {afterTheLastDelete, createOld, false},
		"part of it has the old name":             {afterTheLastDelete, "mkdir old; printf A >old/a", false},
		"both directories are created again":      {whileCopying, "rm -r old new; " + createOld + "; mkdir new; printf A >new/a", false},
		"the target has the missing file's name":  {whileCopying, "rm old/sub/b; printf X >new/sub/b", false},
		"a file is removed after it was copied":   {whileCopying, "rm old/a", false},
		"the target gets a directory":             {whileCopying, "mkdir new/lock", false},
		"a moved file is replaced":                {whileDeleting, "printf X >new/sub/b", false},
		"a copy is removed":                       {whileDeleting, "rm new/a", false},
		"the source is written again, copying":    {whileCopying, "printf A >old/a", true},
		"the source is written again, deleting":   {whileDeleting, "printf A >old/a", true},
		"the target is written again, at the end": {beforeTheLastDelete, "printf A >new/a", true},
	}
	forEachStoreAndFake(t, func(t *testing.T, s *realStore) {
		cases := maps.Clone(cases)
		if s.hasDirectoryIDs() { // nothing else distinguishes this target from the one that the rename has left
			cases["the target is created again"] = story{whileCopying, "rm -r new; mkdir new; printf A >new/a", false}
		}
		runCases(t, cases, func(t *testing.T, c story) {
			p := s.newPrefix(t)
			m := p.interruptRename(c.interrupt)
			if c.isOnlyNewer || !s.hasDirectoryIDs() {
				await.Expiry(time.Second) // the resolution of S3's times
			}
			must(t, m.shell(c.then))
			before := p.listKeys()
			wantNotEmpty(t, syscall.Rename(m.path("old"), m.path("new")))
			if after := p.listKeys(); !slices.Equal(after, before) {
				t.Errorf("the bucket had %q, and now has %q", before, after)
			}
		})
	})
}

// Two Pods take a lock by renaming equal directories to one name. Both find that name free.
func TestTheLoserOfARenameRaceCannotResumeIntoTheWinnersDirectory(t *testing.T) {
	f, loser, winner := mountWithObjects(t, "first/held", "second/held")
	var hasRaced atomic.Bool
	f.intercept(func(w http.ResponseWriter, r *http.Request) {
		createsLock := r.Method == http.MethodPut && strings.HasSuffix(r.URL.Path, "/lock/")
		if createsLock && !hasRaced.Swap(true) {
			if err := syscall.Rename(winner.path("first"), winner.path("lock")); err != nil {
				t.Errorf("the winner's rename: %v", err)
			}
		}
		f.serve(w, r)
	})
	if err := syscall.Rename(loser.path("second"), loser.path("lock")); !errors.Is(err, syscall.EEXIST) {
		t.Errorf("the loser's rename: %v, want EEXIST", err)
	}
	wantNotEmpty(t, syscall.Rename(loser.path("second"), loser.path("lock")))
	f.wantKeys(t, "lock/", "lock/held", "second/held")
}
