package cache

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/lockfile"
)

func TestIdleEntriesAreEvictedLeastRecentlyUsedFirstAcrossRestarts(t *testing.T) {
	f := newFixture(t)
	f.add("a", "b", "c", "used")
	for _, consumer := range []string{"c", "b", "a"} {
		f.advance(time.Minute)
		f.Release(consumer)
	}
	if inUse, idle := f.Usage(); inUse != 100 || idle != 300 {
		t.Errorf("%d bytes in use and %d idle", inUse, idle)
	}
	if freed := f.Evict(t.Context(), 200); freed != 100 {
		t.Errorf("freed %d bytes", freed)
	}
	f.expectOnDisk("[a b used]")

	f.restart("boot 1")
	if f.Evict(t.Context(), 0)+f.EvictIdleFor(t.Context(), 0) != 0 || f.EvictOldest() {
		t.Error("an entry was evicted before Recover")
	}
	if missing := f.Recover(map[string]string{"1": "used", "2": "c"}); fmt.Sprint(missing) != "[2]" {
		t.Errorf("missing: %v", missing)
	}
	f.Evict(t.Context(), 100)
	f.expectOnDisk("[a used]")
}

func TestAnEntryIsIdleFromTheReleaseByItsLastConsumer(t *testing.T) {
	f := newFixture(t)
	f.add("a", "b")
	f.Acquire("a", "second")
	f.Release("a")
	f.advance(time.Hour)
	if _, ok := f.Acquire("absent", "second"); ok {
		t.Error("an absent entry was acquired")
	}
	f.Acquire("b", "second") // releases a
	f.advance(time.Hour - 1)
	if freed := f.EvictIdleFor(t.Context(), time.Hour); freed != 0 {
		t.Errorf("freed %d bytes early", freed)
	}
	f.advance(1)
	f.EvictIdleFor(t.Context(), time.Hour)
	f.expectOnDisk("[b]")
}

func TestOnlyOneCacheUsesADirectory(t *testing.T) {
	t.Parallel() // Open waits for the holder to exit
	if _, err := Open(Config{Root: newFixture(t).root, BootID: "boot 1"}); !errors.Is(err, lockfile.ErrLocked) {
		t.Errorf("the second Open returned %v", err)
	}
}

func TestOpenRemovesWhatIsIncomplete(t *testing.T) {
	f := newFixture(t)
	f.add("complete", "no-record", "no-tree")
	_, err := f.TempDir()
	must(t, errors.Join(err, os.Truncate(f.path(readyDir, "no-record", recordFile), 0), os.RemoveAll(f.path(readyDir, "no-tree", treeDir))))
	f.restart("boot 1")
	f.awaitCleanup()
	f.expectOnDisk("[complete]")
}

func TestAHostileTreeIsRemovedWithFewDescriptors(t *testing.T) {
	f, outside := newFixture(t), t.TempDir()
	must(t, os.WriteFile(filepath.Join(outside, "file"), []byte("precious"), 0o600))
	fd, err := unix.Open(f.add("k"), unix.O_DIRECTORY, 0)
	must(t, err)
	for range 2500 { // longer than PATH_MAX
		must(t, errors.Join(unix.Mkdirat(fd, "d", 0), unix.Symlinkat(outside, fd, "link")))
		below, err := unix.Openat(fd, "d", unix.O_DIRECTORY, 0)
		must(t, errors.Join(err, unix.Close(fd)))
		fd = below
	}
	must(t, errors.Join(unix.Mkfifoat(fd, "fifo", 0), unix.Close(fd)))
	var limit unix.Rlimit
	must(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &limit))
	must(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 100, Max: limit.Max}))
	defer func() { must(t, unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)) }()
	f.Release("k")
	f.Evict(t.Context(), 0)
	f.expectOnDisk("[]")
	expectContent(t, outside, "precious")
}

func TestRemovalStopsAtABindMountAndIsRetriedByOpen(t *testing.T) {
	f, outside := newFixture(t), t.TempDir()
	must(t, os.WriteFile(filepath.Join(outside, "file"), []byte("precious"), 0o600))
	point := filepath.Join(f.add("k"), "mounted")
	must(t, errors.Join(os.Mkdir(point, 0o755), unix.Mount(outside, point, "", unix.MS_BIND, "")))
	f.Release("k")
	f.Evict(t.Context(), 0)
	expectContent(t, outside, "precious")
	moved, err := filepath.Glob(f.path(jobsDir, "*", treeDir, "mounted"))
	if err != nil || len(moved) != 1 {
		t.Fatalf("the mount point is at %v: %v", moved, err)
	}
	must(t, unix.Unmount(moved[0], 0))
	f.restart("boot 1")
	f.awaitCleanup()
}
