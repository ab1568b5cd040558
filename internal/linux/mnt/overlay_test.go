package mnt_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// attachOverlayOf attaches a new overlay of dir, and returns its mount point.
func attachOverlayOf(t *testing.T, dir string, flags mnt.Flags) string {
	t.Helper()
	kernel := new(mnt.Kernel)
	lower, err := kernel.Clone(openDir(t, dir), mnt.ReadOnly)
	must(t, err)
	defer lower.Close()
	root, err := lower.Root()
	must(t, err)
	defer root.Close()
	overlay, err := mnt.NewOverlay(root, flags)
	must(t, err)
	defer overlay.Close()
	point, err := os.MkdirTemp(filepath.Dir(dir), "overlay")
	must(t, err)
	_, err = kernel.Attach(overlay, openDir(t, point))
	must(t, err)
	return point
}

func TestANewOverlayIsReadOnlyAndLeavesNoOtherMount(t *testing.T) {
	v := newImageVolume(t, 2)
	v.mount(t, v.snapshots+"/")
	for _, flags := range []mnt.Flags{0, mnt.NoExec} {
		before, err := new(mnt.Kernel).List()
		must(t, err)
		point := attachOverlayOf(t, v.point, flags)
		after, err := new(mnt.Kernel).List()
		must(t, err)
		added := slices.DeleteFunc(after, func(m mnt.Mount) bool { return slices.Contains(before, m) })
		if len(added) != 1 || added[0].Point != point || added[0].Flags != flags|mnt.ReadOnly|mnt.NoSUID|mnt.NoDev {
			t.Errorf("with the flags %s, the new mounts are %+v", flags, added)
		}
	}
}

// git reads every file whose inode number differs from the 32 bits that its index has.
func TestTheFilesOfANewOverlayHaveItsDeviceAndTheInodeNumbersThatGitKnows(t *testing.T) {
	v := newImageVolume(t, 1)
	point := attachOverlayOf(t, v.path("0/fs"), 0)
	var original, root, file unix.Stat_t
	must(t, unix.Stat(v.path("0/fs/file-0"), &original))
	must(t, unix.Stat(point, &root))
	must(t, unix.Stat(point+"/file-0", &file))
	if file.Dev != root.Dev || file.Dev == original.Dev {
		t.Errorf("the file has the device %d, the root %d, and the original %d", file.Dev, root.Dev, original.Dev)
	}
	if uint32(file.Ino) != uint32(original.Ino) || file.Ctim != original.Ctim {
		t.Errorf("the file is %+v, and the original %+v", file, original)
	}
}
