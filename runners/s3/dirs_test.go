package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
	"github.com/datalayer/node-mounts/test/await"
)

// mountFakeS3 mounts a flat bucket twice. Its keys have the content "work". The first mount's
// requests are handled by serve.
func mountFakeS3(t *testing.T, serve func(*fakeS3, http.ResponseWriter, *http.Request), keys ...string) (m, other *mount) {
	t.Helper()
	s, f := startFakeS3(t)
	for _, key := range keys {
		f.put(key, []byte("work"), "")
	}
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, objectstore.ProbePrefix) {
			f.ServeHTTP(w, r)
		} else {
			serve(f, w, r)
		}
	}))
	t.Cleanup(proxy.Close)
	e := startEndpoint(t, s.Credentials)
	return start(t, s, e, "--endpoint-url", proxy.URL), start(t, s, e)
}

// openDir opens a directory as opendir(3) does.
func openDir(name string) (*os.File, error) {
	return os.OpenFile(name, os.O_RDONLY|syscall.O_DIRECTORY, 0)
}

func TestAFileThatIsBeingRenamedMovesWithItsDirectory(t *testing.T) {
	copying, renamed := make(chan struct{}), make(chan error, 1)
	m, _ := mountFakeS3(t, func(f *fakeS3, w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Amz-Copy-Source") != "" {
			close(copying)
			await.SimulatedLatency(negativeTTL / 2) // it is large
		}
		f.ServeHTTP(w, r)
	}, "dir/a")
	go func() { renamed <- os.Rename(m.path("dir/a"), m.path("dir/b")) }()
	<-copying
	to := t.TempDir()
	must(t, errors.Join(m.shell("mv dir "+to), <-renamed))
	_, err := os.Stat(filepath.Join(to, "dir/b"))
	must(t, err)
}

func TestReaddirIncludesEntriesCreatedAfterOpendir(t *testing.T) {
	m, other := mountFakeS3(t, (*fakeS3).ServeHTTP)
	for _, c := range []struct {
		name  string
		by    *mount
		after time.Duration
	}{{"ours", m, 0}, {"theirs", other, negativeTTL}} {
		dir, err := openDir(m.dir)
		must(t, err)
		c.by.write(c.name, "x")
		await.Expiry(c.after)
		if names, err := dir.Readdirnames(-1); !slices.Contains(names, c.name) {
			t.Errorf("%s is not among %q, %v", c.name, names, err)
		}
		must(t, dir.Close())
	}
}

// BusyBox would take it for empty.
func TestAnOpenedDirectoryIsReadOnceWithoutTheServer(t *testing.T) {
	s := startServer(t)
	s.put("file", []byte("x"))
	dir, err := openDir(start(t, s, startEndpoint(t, s.Credentials)).dir)
	must(t, err)
	defer dir.Close()
	s.fault("refuse")
	await.Expiry(negativeTTL)
	if names, err := dir.Readdirnames(-1); len(names) != 1 || err != nil {
		t.Errorf("it has %q, %v", names, err)
	}
	_, err = dir.Seek(0, io.SeekStart)
	must(t, err)
	if names, err := dir.Readdirnames(-1); !errors.Is(err, syscall.EIO) {
		t.Errorf("the second time it has %q, %v", names, err)
	}
}

// SQLite does so at each commit, and the directory may be large.
func TestADirectoryThatIsOpenedOnlyToSyncItIsNotListed(t *testing.T) {
	var requests atomic.Int32
	m, _ := mountFakeS3(t, func(f *fakeS3, w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		f.ServeHTTP(w, r)
	})
	requests.Store(0)
	must(t, m.shell("sync ."))
	if n := requests.Load(); n > 0 {
		t.Errorf("it took %d request(s)", n)
	}
}

func TestADirectoryThatTwoPodsEmptyStays(t *testing.T) {
	a, b := mountFakeS3(t, (*fakeS3).ServeHTTP, "inbox/1", "inbox/2")
	a.names("inbox")
	b.names("inbox")
	must(t, errors.Join(os.Remove(a.path("inbox/1")), os.Remove(b.path("inbox/2"))))
	if got := b.names(""); got != "inbox" {
		t.Errorf("there are %q", got)
	}
}

func TestADirectoryWhoseLastFileWasNeverUploadedStays(t *testing.T) {
	m, _ := mountFakeS3(t, (*fakeS3).ServeHTTP, "inbox/1")
	lock, err := os.Create(m.path("inbox/lock"))
	must(t, err)
	must(t, errors.Join(os.Remove(m.path("inbox/1")), os.Remove(lock.Name()), lock.Close()))
	if got := m.names(""); got != "inbox" {
		t.Errorf("there are %q", got)
	}
}

func TestADirectoryThatOthersHaveRemovedAndFilledAgainStays(t *testing.T) {
	s, f := startFakeS3(t)
	f.reset("inbox/1")
	m := start(t, s, startEndpoint(t, s.Credentials))
	must(t, os.Remove(m.path("inbox/1")))
	f.reset("inbox/2")
	must(t, m.shell("rm inbox/*"))
	if got := m.names(""); got != "inbox" {
		t.Errorf("there are %q", got)
	}
}

func TestAnEmptyPageIsNotTheEndOfAListing(t *testing.T) {
	m, _ := mountFakeS3(t, func(f *fakeS3, w http.ResponseWriter, r *http.Request) {
		if q := r.URL.Query(); q.Has("list-type") && !q.Has("continuation-token") {
			fmt.Fprint(w, "<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>a</NextContinuationToken></ListBucketResult>")
			return
		}
		f.ServeHTTP(w, r)
	}, "dir/sub.csv", "dir/sub/file")
	m.wantContent("dir/sub/file", "work")
	must(t, os.Remove(m.path("dir/sub/file")))
	if got := m.names("dir"); got != "sub sub.csv" {
		t.Errorf("there are %q", got)
	}
}

// Another Pod creates a file between the store's responses to two listings. The second response arrives
// last, whichever request the store handled first.
func TestListingsThatOverlapMissNoFile(t *testing.T) {
	for _, overtaken := range []bool{false, true} {
		var holds atomic.Int32
		came := make(chan chan struct{})
		hold := func() {
			goOn := make(chan struct{})
			came <- goOn
			<-goOn
		}
		m, other := mountFakeS3(t, func(f *fakeS3, w http.ResponseWriter, r *http.Request) {
			if left := holds.Add(-1); left == 1 && overtaken {
				hold()
			} else if left >= 0 {
				defer hold() // a short response is buffered until the handler returns
			}
			f.ServeHTTP(w, r)
		}, "result")
		list := func() (finish func() string) {
			names := make(chan string)
			go func() { names <- m.names("") }()
			goOn := <-came
			return func() string { close(goOn); return <-names }
		}
		must(t, os.Remove(other.path("result")))
		holds.Store(2)
		first := list()
		if !overtaken {
			other.write("result", "new")
		}
		second := list()
		if overtaken {
			other.write("result", "new")
		}
		first()
		if got := second(); got != "result" {
			t.Errorf("overtaken %t: there are %q", overtaken, got)
		}
	}
}

func TestALockThatAnotherPodReleasedIsFreeAfterASecond(t *testing.T) {
	for name, lock := range locks {
		t.Run(name, func(t *testing.T) {
			m, other := mountFakeS3(t, (*fakeS3).ServeHTTP)
			must(t, lock(other.path("lock")))
			await.Expiry(negativeTTL)
			if err := lock(m.path("lock")); !errors.Is(err, os.ErrExist) {
				t.Fatalf("the second Pod got %v", err)
			}
			must(t, os.Remove(other.path("lock")))
			await.Expiry(negativeTTL)
			must(t, lock(m.path("lock")))
		})
	}
}

func numberedObjects(count int) map[string][]byte {
	objects := map[string][]byte{}
	for i := range count {
		objects[fmt.Sprint("data/", i)] = []byte("old")
	}
	return objects
}

func TestOpeningManyFilesOfALargeDirectoryByNameListsIt(t *testing.T) {
	for _, readOnly := range []bool{true, false} {
		f, m, counts := mountCounted(t, numberedObjects(2500), fmt.Sprint("--read-only=", readOnly))
		for i := range 400 {
			m.wantContent(fmt.Sprint("data/", i*6), "old")
		}
		if got := counts.lists.Load(); got > 40 {
			t.Errorf("read-only %t: %d LIST requests", readOnly, got)
		}
		if readOnly {
			continue
		}
		f.reset("data/1") // listed, but never opened
		m.wantContent("data/1", "")
		if _, err := os.ReadFile(m.path("data/2")); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("a deleted file: %v", err)
		}
	}
}

func TestLookupsListABoundedPartOfAnEndlessDirectory(t *testing.T) {
	var pages atomic.Int64
	m, _ := mountFakeS3(t, func(f *fakeS3, w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("prefix") != "data/" {
			f.ServeHTTP(w, r)
			return
		}
		fmt.Fprintf(w, "<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>%d</NextContinuationToken></ListBucketResult>", pages.Add(1))
	}, slices.Collect(maps.Keys(numberedObjects(400)))...)
	for i := range int64(400) {
		_, err := os.Stat(m.path(fmt.Sprint("data/", i)))
		must(t, err)
		if got := pages.Load(); got > 1+i/4 {
			t.Fatalf("%d lookups have listed %d pages", i+1, got)
		}
	}
}
