package cache

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// disk is an ext4 filesystem on a loop device, which is detached when it is unmounted.
type disk struct {
	t            *testing.T
	image, point string
}

func newFixtureOnDisk(t *testing.T) (*fixture, disk) {
	t.Helper()
	d := disk{t, filepath.Join(t.TempDir(), "image"), t.TempDir()}
	d.run("mkfs.ext4", "-q", d.image, "16M")
	d.mount()
	t.Cleanup(func() { _ = unix.Unmount(d.point, unix.MNT_DETACH) })
	f := &fixture{t: t, root: filepath.Join(d.point, "cache")}
	f.restart("boot 1")
	f.Recover(nil)
	return f, d
}

func (d disk) run(name string, args ...string) {
	d.t.Helper()
	if out, err := exec.CommandContext(d.t.Context(), name, args...).CombinedOutput(); err != nil {
		d.t.Fatalf("%s: %v: %s", name, err, out)
	}
}

// mount disables periodic journal commits, so that only what was synced reaches the disk.
func (d disk) mount() { d.run("mount", "-o", "loop,commit=600", d.image, d.point) }

// cutPower discards everything that has not been written to the disk, and boots again.
func (d disk) cutPower(f *fixture, boot string) {
	d.t.Helper()
	const shutdown, noLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
	dir, err := os.Open(d.point)
	must(d.t, err)
	must(d.t, errors.Join(unix.IoctlSetPointerInt(int(dir.Fd()), shutdown, noLogFlush), dir.Close()))
	f.Close()
	must(d.t, unix.Unmount(d.point, 0))
	d.mount()
	f.restart(boot)
	f.awaitCleanup()
}

func TestOnlyPersistedEntriesSurviveAPowerCut(t *testing.T) {
	f, d := newFixtureOnDisk(t)
	f.add("before")
	dir := f.add("persisted")
	var all sync.WaitGroup
	for range 3 {
		all.Go(func() {
			if err := f.Persist("persisted"); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	f.add("after")
	for _, boot := range []string{"boot 2", "boot 3"} {
		d.cutPower(f, boot)
		f.expectOnDisk("[persisted]")
		expectContent(t, dir, "persisted")
	}
	if err := f.Persist("before"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Persist of an absent entry returned %v", err)
	}
}

func TestAnEvictedEntryDoesNotReappearAfterAPowerCut(t *testing.T) {
	f, d := newFixtureOnDisk(t)
	f.add("k")
	must(t, f.Persist("k"))
	f.Release("k")
	f.Evict(t.Context(), 0)
	d.cutPower(f, "boot 2")
	f.expectOnDisk("[]")
}

func TestPersistingAgainDoesNotSyncTheFilesystem(t *testing.T) {
	f, d := newFixtureOnDisk(t)
	f.add("k")
	must(t, f.Persist("k"))
	unsynced := filepath.Join(d.point, "file")
	must(t, os.WriteFile(unsynced, []byte("unsynced"), 0o600))
	must(t, f.Persist("k"))
	d.cutPower(f, "boot 2")
	if got, _ := os.ReadFile(unsynced); string(got) == "unsynced" {
		t.Error("an unrelated file was synced")
	}
}
