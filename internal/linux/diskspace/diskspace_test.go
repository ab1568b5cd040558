package diskspace_test

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/diskspace"
)

const mebibyte, gibibyte = 1 << 20, 1 << 30

// newDisk mounts a tmpfs that only the test's goroutine sees. Its thread ends with the test.
func newDisk(t *testing.T, bytes, inodes int64) string {
	t.Helper()
	runtime.LockOSThread()
	dir := t.TempDir()
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d,nr_inodes=%d", bytes, inodes)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

func TestTheMarginFitsSmallAndHugeDisks(t *testing.T) {
	for _, c := range []struct{ size, admission, writes float64 }{ // in GiB
		{4, 1.6, 1.1}, {10, 3.5, 2.5}, {100, 30, 22.5}, {10_000, 1600, 1550},
	} {
		dir := newDisk(t, int64(c.size*gibibyte), 1000)
		for class, want := range map[diskspace.Class]float64{diskspace.Admission: c.admission, diskspace.Writes: c.writes} {
			state, err := diskspace.DefaultThreshold.Stat(dir, class)
			if got := float64(state.Floor.Bytes) / gibibyte; err != nil || got < want-0.01 || got > want+0.01 {
				t.Errorf("of %g GiB, class %d leaves %g, want %g: %v", c.size, class, got, want, err)
			}
		}
	}
}

func TestAFilesystemWithoutAnInodeCountHasRoom(t *testing.T) {
	disk := diskspace.Disk{Dir: newDisk(t, gibibyte, 0), Threshold: diskspace.DefaultThreshold}
	if err := disk.NewReservation().Set(diskspace.Admission, diskspace.Amount{Bytes: 1, Inodes: 1_000_000}); err != nil {
		t.Error(err)
	}
}

func TestTwoWritersCannotCountOnTheSameSpace(t *testing.T) {
	disk := diskspace.Disk{Dir: newDisk(t, 10*mebibyte, 1000), Threshold: diskspace.DefaultThreshold}
	for reason, need := range map[string]diskspace.Amount{
		"no room for 4 MiB more: 60% of 10 MiB is free, and 4 MiB must stay free": {Bytes: 4 * mebibyte},
		"too few inodes: 49% of 1000 are free, and 200 must stay free":            {Inodes: 500},
	} {
		first, second := disk.NewReservation(), disk.NewReservation()
		if err := errors.Join(first.Set(diskspace.Admission, need), first.Set(diskspace.Admission, need)); err != nil {
			t.Fatal(err)
		}
		if err := second.Set(diskspace.Admission, need); !errors.Is(err, unix.ENOSPC) || !strings.Contains(err.Error(), reason) {
			t.Errorf("got %v, want %q", err, reason)
		}
		first.Release()
		if err := second.Set(diskspace.Admission, need); err != nil {
			t.Errorf("after a release: %v", err)
		}
		second.Release()
	}
	space := disk.NewReservation()
	err := errors.Join(space.Set(diskspace.Admission, diskspace.Amount{Bytes: 3 * mebibyte}),
		space.Commit(func() error { return os.WriteFile(disk.Dir+"/file", make([]byte, 3*mebibyte), 0o600) }),
		disk.NewReservation().Set(diskspace.Admission, diskspace.Amount{Bytes: 2 * mebibyte}))
	if err != nil {
		t.Errorf("committed space is counted twice: %v", err)
	}
}
