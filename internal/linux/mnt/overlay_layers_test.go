package mnt_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/test/await"
)

const firstID = 1 << 16

// imageVolume is an overlay as containerd mounts it. Layer N has the file "file-N", which belongs to the user N.
type imageVolume struct {
	snapshots string
	point     string
	lower     []string // relative to snapshots, from the top layer down
}

func newImageVolume(t *testing.T, layers int) imageVolume {
	t.Helper()
	root := newNode(t).Root
	v := imageVolume{snapshots: filepath.Join(root, "snapshots"), point: filepath.Join(root, "volume")}
	must(t, errors.Join(os.Mkdir(v.snapshots, 0o755), os.Mkdir(v.point, 0o755)))
	must(t, unix.Mount("disk", v.snapshots, "tmpfs", unix.MS_NOEXEC, ""))
	for i := range layers {
		layer := fmt.Sprint(i, "/fs")
		file := v.path(layer, fmt.Sprint("file-", i))
		must(t, errors.Join(os.MkdirAll(v.path(layer), 0o755), os.WriteFile(file, nil, 0o600), os.Chown(file, i, i)))
		v.lower = slices.Insert(v.lower, 0, layer)
	}
	must(t, errors.Join(os.MkdirAll(v.path("active/fs"), 0o755), os.Mkdir(v.path("active/work"), 0o755)))
	return v
}

func (v imageVolume) path(names ...string) string {
	return filepath.Join(v.snapshots, filepath.Join(names...))
}

// mount mounts the overlay, with prefix before the path of each lower layer.
func (v imageVolume) mount(t *testing.T, prefix string) {
	t.Helper()
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s", prefix+strings.Join(v.lower, ":"+prefix), v.path("active/fs"), v.path("active/work"))
	must(t, unix.Mount("overlay", v.point, "overlay", 0, options))
}

func (v imageVolume) clone(t *testing.T, flags mnt.Flags) (mnt.Detached, error) {
	t.Helper()
	root := openDir(t, v.point)
	defer root.Close()
	return mnt.IDMap{UID: firstID, GID: firstID, Size: 1 << 16}.CloneOverlay(root, "/proc/self/ns/mnt", flags)
}

// mustClone attaches a clone, and returns its mount point.
func (v imageVolume) mustClone(t *testing.T, flags mnt.Flags) string {
	t.Helper()
	clone, err := v.clone(t, flags)
	must(t, err)
	defer clone.Close()
	point, err := os.MkdirTemp(filepath.Dir(v.point), "clone")
	must(t, err)
	_, err = new(mnt.Kernel).Attach(clone, openDir(t, point))
	must(t, err)
	return point
}

// wantFilesOf checks that dir has exactly the files of these layers, with mapped owners.
func wantFilesOf(t *testing.T, dir string, layers ...int) {
	t.Helper()
	if entries, err := os.ReadDir(dir); len(entries) != len(layers) {
		t.Errorf("the clone has %v, %v; want the files of the layers %v", entries, err, layers)
	}
	for _, i := range layers {
		info, err := os.Stat(filepath.Join(dir, fmt.Sprint("file-", i)))
		must(t, err)
		if got := int(info.Sys().(*syscall.Stat_t).Uid); got != firstID+i {
			t.Errorf("%s belongs to the user %d, want %d", info.Name(), got, firstID+i)
		}
	}
}

func TestTheCloneOfAnOverlayHasMappedOwnersAndNoDeletedFiles(t *testing.T) {
	v := newImageVolume(t, 3)
	must(t, unix.Mknod(v.path("2/fs/file-1"), unix.S_IFCHR, 0)) // a whiteout
	v.mount(t, v.snapshots+"/")
	wantFilesOf(t, v.mustClone(t, 0), 0, 2)
}

func TestAnOverlayWithHundredsOfRelativeLayersIsCloned(t *testing.T) {
	layers := make([]int, 400)
	for i := range layers {
		layers[i] = i
	}
	v := newImageVolume(t, len(layers))
	t.Chdir(v.snapshots)
	v.mount(t, "")
	must(t, os.Chdir("/"))
	wantFilesOf(t, v.mustClone(t, 0), layers...)
}

func TestTheCloneOfAnOverlayIsReadOnlyAndLeavesNoOtherMount(t *testing.T) {
	for _, layers := range []int{1, 2} {
		for _, flags := range []mnt.Flags{0, mnt.NoExec} {
			v := newImageVolume(t, layers)
			v.mount(t, v.snapshots+"/")
			before, err := new(mnt.Kernel).List()
			must(t, err)
			point := v.mustClone(t, flags)
			after, err := new(mnt.Kernel).List()
			must(t, err)
			added := slices.DeleteFunc(after, func(m mnt.Mount) bool { return slices.Contains(before, m) })
			if len(added) != 1 || added[0].Point != point || added[0].Flags != flags|mnt.ReadOnly|mnt.NoSUID|mnt.NoDev {
				t.Errorf("with %d layers and the flags %s, the new mounts are %+v", layers, flags, added)
			}
		}
	}
}

// A read-only bind mount of a layer would let a tenant lock, lease and watch the files of all containers that have it.
func TestTheClonesOfAnOverlayShareNoInodeWithItsLayers(t *testing.T) {
	for _, layers := range []int{1, 2} {
		v := newImageVolume(t, layers)
		v.mount(t, v.snapshots+"/")
		var files []*os.File
		for _, dir := range []string{v.path("0/fs"), v.mustClone(t, 0), v.mustClone(t, 0)} {
			file, err := os.Open(dir + "/file-0")
			must(t, err)
			files = append(files, file)
			if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
				t.Errorf("with %d layers, locking %s: %v", layers, file.Name(), err)
			}
		}
		for _, file := range files {
			must(t, file.Close())
		}
	}
}

func TestAnOverlayIsNotClonedFromLayersThatMayHaveOtherFiles(t *testing.T) {
	for name, change := range map[string]func(t *testing.T, v imageVolume){
		"it has changes":       func(t *testing.T, v imageVolume) { must(t, os.WriteFile(v.point+"/new", nil, 0o644)) },
		"it is not an overlay": func(t *testing.T, v imageVolume) { must(t, unix.Mount("other", v.point, "tmpfs", 0, "")) },
		"its paths are gone":   func(t *testing.T, v imageVolume) { must(t, unix.Mount("other", v.snapshots, "tmpfs", 0, "")) },
		"a layer is gone":      func(t *testing.T, v imageVolume) { must(t, os.RemoveAll(v.path("0"))) },
		"its paths are another image's": func(t *testing.T, v imageVolume) {
			other := newImageVolume(t, 2)
			// The clock may not have ticked since the first image was created.
			await.Until(t, "another ctime", func() bool {
				return os.Chmod(other.path("active/fs"), 0o755) == nil && ctimeOf(t, other.path("active/fs")) != ctimeOf(t, v.point)
			})
			must(t, unix.Mount(other.snapshots, v.snapshots, "", unix.MS_BIND, ""))
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := newImageVolume(t, 2)
			v.mount(t, v.snapshots+"/")
			change(t, v)
			_, err := v.clone(t, 0)
			refused(t, "cloning", err, mnt.ErrNotIDMappable)
		})
	}
}

func ctimeOf(t *testing.T, path string) unix.Timespec {
	t.Helper()
	var stat unix.Stat_t
	must(t, unix.Stat(path, &stat))
	return stat.Ctim
}
