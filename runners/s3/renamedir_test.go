package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

func isCopy(r *http.Request) bool { return r.Header.Get("X-Amz-Copy-Source") != "" }

func (m *mount) wantTree(want string) {
	m.t.Helper()
	if got := strings.Join(walk(m.t.(*testing.T), m.dir, "", false), " "); got != want {
		m.t.Errorf("the tree is %q, want %q", got, want)
	}
}

func TestRenamingADirectoryFollowsPOSIX(t *testing.T) {
	m, other := mountFakeS3(t, (*fakeS3).ServeHTTP, "tmp/a", "tmp/sub/b", "tmp.txt", "full/c")
	must(t, os.Mkdir(m.path("empty"), 0o755))
	rename := func(from, to string) error { return syscall.Rename(m.path(from), m.path(to)) }
	for to, want := range map[string]error{"full": syscall.ENOTEMPTY, "tmp.txt": syscall.ENOTDIR, "tmp/sub/in": syscall.EINVAL} {
		if err := rename("tmp", to); !errors.Is(err, want) {
			t.Errorf("to %s: %v, want %v", to, err, want)
		}
	}
	if err := unix.Renameat2(unix.AT_FDCWD, m.path("tmp"), unix.AT_FDCWD, m.path("empty"), unix.RENAME_NOREPLACE); !errors.Is(err, syscall.EEXIST) {
		t.Errorf("RENAME_NOREPLACE: %v", err)
	}
	must(t, errors.Join(rename("tmp", "empty"), os.Mkdir(m.path("new"), 0o755), rename("new", "full/hollow")))
	for _, m := range []*mount{m, other} {
		m.wantTree("empty empty/a empty/sub empty/sub/b full full/c full/hollow tmp.txt")
		m.wantContent("empty/sub/b", "work")
	}
}

func TestWritersFollowARenamedDirectory(t *testing.T) {
	m, other := mountFakeS3(t, (*fakeS3).ServeHTTP, "0/sub/old")
	dir, err := os.OpenRoot(m.path("0/sub"))
	must(t, err)
	defer dir.Close()
	log, err := dir.Create("log")
	must(t, err)
	var writers errgroup.Group
	writers.Go(func() (err error) {
		for i := 0; i < 50 && err == nil; i++ {
			_, err = log.WriteString("x")
			err = errors.Join(err, dir.WriteFile(fmt.Sprint(i), []byte("y"), 0o644))
		}
		return err
	})
	for i := range 10 {
		must(t, os.Rename(m.path(fmt.Sprint(i)), m.path(fmt.Sprint(i+1))))
	}
	must(t, errors.Join(writers.Wait(), log.Close()))
	if got := other.names(""); got != "10" {
		t.Errorf("the root has %q", got)
	}
	other.wantContent("10/sub/log", strings.Repeat("x", 50))
	for i := range 50 {
		other.wantContent(fmt.Sprint("10/sub/", i), "y")
	}
}

func TestAFailedDirectoryRenameDeletesNothing(t *testing.T) {
	m, other := mountFakeS3(t, func(f *fakeS3, w http.ResponseWriter, r *http.Request) {
		if isCopy(r) && strings.HasSuffix(r.URL.Path, "/b") {
			f.refuse(w, http.StatusForbidden, "AccessDenied")
			return
		}
		f.ServeHTTP(w, r)
	}, "old/a", "old/b")
	must(t, m.shell("mkdir old/sub; echo >old/sub/c"))
	if err := os.Rename(m.path("old"), m.path("new")); !errors.Is(err, syscall.EACCES) {
		t.Errorf("rename: %v", err)
	}
	other.wantTree("new new/a new/sub old old/a old/b old/sub old/sub/c")
}

func TestTheCopiesThatAFailedRenameLeavesInAnExistingDirectoryAreVisibleAtOnce(t *testing.T) {
	copying := make(chan struct{})
	m, _ := mountFakeS3(t, func(f *fakeS3, w http.ResponseWriter, r *http.Request) {
		switch {
		case isCopy(r) && strings.HasSuffix(r.URL.Path, "/existing/b"):
			<-copying
			f.refuse(w, http.StatusForbidden, "AccessDenied")
			return
		case isCopy(r) && strings.HasSuffix(r.URL.Path, "/existing/a"):
			close(copying)
		}
		f.ServeHTTP(w, r)
	}, "old/a", "old/b")
	must(t, os.Mkdir(m.path("existing"), 0o755))
	if err := syscall.Rename(m.path("old"), m.path("existing")); !errors.Is(err, syscall.EACCES) {
		t.Errorf("rename: %v", err)
	}
	m.wantContent("existing/a", "work")
}

func TestADirectoryRenameKeepsWhatAnotherPodWritesMeanwhile(t *testing.T) {
	var once sync.Once
	m, other := mountFakeS3(t, func(f *fakeS3, w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete {
			once.Do(func() {
				f.mu.Lock()
				defer f.mu.Unlock()
				f.put("old/a", []byte("newer"), "")
				f.put("old/late", []byte("late"), "")
			})
		}
		f.ServeHTTP(w, r)
	}, "old/a", "old/b")
	must(t, os.Rename(m.path("old"), m.path("new")))
	m.wantTree("new new/a new/b old old/a old/late")
	other.wantContent("old/a", "newer")
}

//soak:also filesystems
func TestTwoPodsThatRenameOneDirectoryLoseNoFile(t *testing.T) {
	a, b := mountFakeS3(t, (*fakeS3).ServeHTTP)
	for round := range sample(50) {
		from, to := fmt.Sprint("tmp", round), fmt.Sprint("final", round)
		must(t, a.shell(fmt.Sprintf("mkdir %[1]s; for i in 1 2 3 4 5; do echo $i >%[1]s/$i; done", from)))
		b.names("")
		var ranks sync.WaitGroup
		for _, m := range []*mount{a, b} {
			ranks.Go(func() { _ = syscall.Rename(m.path(from), m.path(to)) })
		}
		ranks.Wait()
		must(t, a.shell(fmt.Sprintf("ls . >/dev/null; for i in 1 2 3 4 5; do grep -q $i %s/$i || grep -q $i %s/$i; done", to, from)))
	}
}

func TestADirectoryWithTooManyObjectsIsLeftToMv(t *testing.T) {
	keys := make([]string, maxRenamedObjects+1)
	for i := range keys {
		keys[i] = fmt.Sprint("old/", i)
	}
	m, _ := mountFakeS3(t, (*fakeS3).ServeHTTP, keys...)
	if err := os.Rename(m.path("old"), m.path("new")); !errors.Is(err, syscall.EXDEV) || m.names("") != "old" {
		t.Errorf("rename: %v", err)
	}
}

func TestAServerThatIgnoresConditionsIsReportedAndCompared(t *testing.T) {
	s, f := startFakeS3(t)
	var ignore http.HandlerFunc = func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			r.Header.Del("If-Match")
			r.Header.Del("If-None-Match")
		}
		f.serve(w, r)
	}
	e := startEndpoint(t, s.Credentials)
	if strict := start(t, s, e); strings.Contains(strict.stderr.String(), "does not enforce") {
		t.Errorf("a server that enforces them: %s", strict.stderr)
	}
	f.fault.Store(&ignore)
	a, b := start(t, s, e), start(t, s, e)
	a.wantWarning(t, "does not enforce")
	if want := "conditions on: PutObject, CompleteMultipartUpload, CopyObject, DeleteObject, directory markers, deleted objects\n"; !strings.HasSuffix(a.stderr.String(), want) || len(f.keys(""))+f.openUploads() > 0 {
		t.Errorf("it leaves %d objects, and reports %q", len(f.keys("")), a.stderr)
	}
	b.names("")
	if first, second := os.Mkdir(a.path("lock"), 0o755), os.Mkdir(b.path("lock"), 0o755); first != nil || !errors.Is(second, syscall.EEXIST) {
		t.Errorf("mkdir: %v and %v", first, second)
	}
}

func TestASlowProbeFinishesAfterTheMountHasStarted(t *testing.T) {
	probeMayRun, finishProbe := context.WithCancel(t.Context())
	s := fakeStore(t, func(f *fakeS3, r *http.Request) {
		if isProbeKey(path.Base(r.URL.Path)) {
			<-probeMayRun.Done()
		}
		ignoreConditions(f, r)
	})
	defer finishProbe()
	m := prepare(t, s.server, startEndpoint(t, s.Credentials))
	m.command.Env = append(m.command.Env, shortProbeWaitVariable+"=1")
	m.begin()
	m.write("file", "content")
	m.wantWarning(t, "it is unknown whether it enforces conditional writes")
	finishProbe()
	m.wantWarning(t, "does not enforce")
	m.wantContent("file", "content")
}

func TestAMarkerWithContentIsNotReplacedByAnEmptyOne(t *testing.T) {
	m, _ := mountFakeS3(t, (*fakeS3).ServeHTTP, "old/file", "old/sub/")
	if err := os.Rename(m.path("old"), m.path("new")); !errors.Is(err, syscall.EXDEV) {
		t.Errorf("rename: %v", err)
	}
}

// putCheckpoint stores 40 parts and then a commit file in "tmp", all within one second. Their ETags are not
// those of their copies, as with SSE-KMS.
func (f *fakeS3) putCheckpoint(partName, commit string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	second := time.Now().Truncate(time.Second)
	for i := range 40 {
		f.objects[fmt.Sprintf("tmp/"+partName, i)] = fakeObject{content: []byte("part"), etag: fmt.Sprintf(`"%d"`, i), at: second}
	}
	f.objects["tmp/"+commit] = fakeObject{content: []byte("40 parts"), etag: `"commit"`, at: second}
}

// wantCommitImpliesParts checks after each request that a directory with the commit file has all parts.
func (f *fakeS3) wantCommitImpliesParts(t *testing.T, commit string) {
	f.intercept(func(w http.ResponseWriter, r *http.Request) {
		f.serve(w, r)
		for _, dir := range []string{"tmp/", "final/"} {
			files := slices.DeleteFunc(f.keys(dir), func(key string) bool { return strings.HasSuffix(key, "/") })
			if slices.Contains(files, dir+commit) && len(files) <= 40 {
				t.Errorf("%s has %s among %d files", dir, commit, len(files))
			}
		}
	})
}

func TestACommitFileIsCopiedLastAndDeletedFirst(t *testing.T) {
	for commit, partName := range map[string]string{"_SUCCESS": "part-%d", ".metadata": "__%d_0.distcp", "index": "shard%d/data"} {
		s, f := startFakeS3(t)
		f.putCheckpoint(partName, commit)
		f.wantCommitImpliesParts(t, commit)
		must(t, start(t, s, startEndpoint(t, s.Credentials)).shell("mv tmp final"))
	}
}

func TestTheFileThatAMountWroteLastWithinASecondIsCopiedLast(t *testing.T) {
	s, f := startFakeS3(t)
	m := start(t, s, startEndpoint(t, s.Credentials))
	must(t, m.shell("mkdir tmp; for i in $(seq 40); do echo >tmp/part$i; done; echo all parts >tmp/a"))
	f.mu.Lock()
	for key, o := range f.objects {
		o.at = time.Unix(1e9, 0)
		f.objects[key] = o
	}
	f.mu.Unlock()
	f.wantCommitImpliesParts(t, "a")
	must(t, m.shell("mv tmp final"))
}

// killDuringRename kills a runner at the nth request of a kind while it renames "tmp" to "final", and returns
// another mount.
func killDuringRename(t *testing.T, counts func(*http.Request) bool, nth int32) (*fakeS3, *mount) {
	t.Helper()
	s, f := startFakeS3(t)
	f.putCheckpoint("part-%02d", "_SUCCESS")
	e := startEndpoint(t, s.Credentials)
	m := start(t, s, e)
	var seen atomic.Int32
	f.intercept(func(w http.ResponseWriter, r *http.Request) {
		if counts(r) && seen.Add(1) >= nth {
			_ = m.command.Process.Kill()
			<-m.ended
			return
		}
		f.serve(w, r)
	})
	if os.Rename(m.path("tmp"), m.path("final")) == nil {
		t.Fatal("the rename was not interrupted")
	}
	f.wantCommitImpliesParts(t, "_SUCCESS")
	return f, start(t, s, e)
}

func TestRepeatingAnInterruptedRenameCompletesIt(t *testing.T) {
	isDelete := func(r *http.Request) bool { return r.Method == http.MethodDelete }
	for _, phase := range []func(*http.Request) bool{isCopy, isDelete} {
		for _, nth := range []int32{1, 10, 41} {
			f, m := killDuringRename(t, phase, nth)
			must(t, syscall.Rename(m.path("tmp"), m.path("final")))
			if all := f.keys(""); len(all) != 42 || !slices.Equal(all, f.keys("final/")) {
				t.Errorf("the bucket has %q", all)
			}
			m.wantContent("final/part-07", "part")
		}
	}
}

func TestOnlyTheSameRenameIsResumed(t *testing.T) {
	for _, change := range []string{"printf mine >final/part-07", "echo >final/other", "printf next >tmp/part-07", "rm tmp/_SUCCESS"} {
		f, m := killDuringRename(t, isCopy, 41)
		must(t, m.shell(change))
		before := f.keys("")
		if err := syscall.Rename(m.path("tmp"), m.path("final")); !errors.Is(err, syscall.ENOTEMPTY) || !slices.Equal(f.keys(""), before) {
			t.Errorf("after %q: %v, and the bucket has %q", change, err, f.keys(""))
		}
	}
	m, _ := mountFakeS3(t, (*fakeS3).ServeHTTP, "tmp/equal", "final/equal")
	if err := syscall.Rename(m.path("tmp"), m.path("final")); !errors.Is(err, syscall.ENOTEMPTY) {
		t.Errorf("onto an equal directory: %v", err)
	}
}

func TestACommitFileInASubdirectoryIsCopiedAfterItsData(t *testing.T) {
	s, f := startFakeS3(t)
	names := []string{"a/p0", "a/p1", "a/_delta_log/0.json", "b/p0", "b/p1", "b/_delta_log/0.json"}
	for i, name := range names {
		f.objects["tmp/"+name] = fakeObject{etag: `"1"`, at: time.Unix(int64(i), 0)}
	}
	f.intercept(func(w http.ResponseWriter, r *http.Request) {
		if isCopy(r) && strings.HasSuffix(r.URL.Path, names[2]) && len(f.keys("final/a/p")) < 2 {
			t.Error("the log is copied before its data")
		}
		f.serve(w, r)
	})
	must(t, start(t, s, startEndpoint(t, s.Credentials)).shell("mv tmp final"))
}
