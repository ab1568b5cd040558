package layer_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack/packtest"
)

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return b
}

func randomText(n int) string { return fmt.Sprintf("%x", randomBytes(n))[:n] }

func writeBlock(path string, offset int64, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, offset)
	return errors.Join(err, f.Close())
}

// usedBytes returns what the blocks and the inodes in use take of a filesystem from newDisk.
func usedBytes(t *testing.T, disk *beneath.Dir) int64 {
	t.Helper()
	var st unix.Statfs_t
	syncDisk(t, disk)
	check(t, unix.Fstatfs(disk.Fd(), &st))
	return int64(st.Blocks-st.Bfree)*4096 + int64(st.Files-st.Ffree)*256
}

// costlyContent has the steps that create what takes the most in a tree, for what it takes on ext4.
func costlyContent() map[string]func(dir string, i int) error {
	var sharedValue []byte
	links := func(nameLength int, createFirst func(path string) error) func(string, int) error {
		return func(dir string, i int) error {
			if i < 3 {
				return createFirst(fmt.Sprint(dir, "/first", i))
			}
			return unix.Link(fmt.Sprint(dir, "/first", i%3), fmt.Sprintf("%s/%04x%s", dir, i, randomText(nameLength-4)))
		}
	}
	longSymlink := func(path string) error { return os.Symlink(randomText(4095), path) }
	withXattr := func(path string) error {
		return errors.Join(writeAt(path, 0, 0), unix.Setxattr(path, "user.a", randomBytes(3900), 0))
	}
	return map[string]func(string, int) error{
		"short names of long symlinks": links(4, longSymlink),
		"long names of attributes":     links(244, withXattr),
		"long symlinks":                func(dir string, i int) error { return longSymlink(fmt.Sprint(dir, "/", i)) },
		"attributes":                   func(dir string, i int) error { return withXattr(fmt.Sprint(dir, "/", i)) },
		"empty directories":            func(dir string, i int) error { return os.Mkdir(fmt.Sprint(dir, "/", i), 0o755) },
		"alternate blocks":             func(dir string, i int) error { return writeBlock(dir+"/f", int64(i)<<13, randomBytes(4096)) },
		"distant blocks":               func(dir string, i int) error { return writeBlock(dir+"/f", int64(i)<<32, randomBytes(4096)) },
		"a block after a hole":         func(dir string, i int) error { return writeBlock(fmt.Sprint(dir, "/", i), 1<<40, randomBytes(4096)) },
		"whiteouts": func(dir string, i int) error {
			if i == 0 {
				return unix.Mknod(dir+"/first", unix.S_IFCHR, 0)
			}
			return unix.Link(dir+"/first", fmt.Sprintf("%s/%04x", dir, i))
		},
		// ext4 has one block for the last attributes of two files, of which only one has another in its inode.
		"a shared block of attributes": func(dir string, i int) error {
			if i%2 == 0 {
				sharedValue = randomBytes(3900)
			}
			path := fmt.Sprint(dir, "/", i)
			err := errors.Join(writeAt(path, 0, 0), unix.Setxattr(path, "user.own", randomBytes(68), 0),
				unix.Setxattr(path, "user.a", make([]byte, 50), 0), unix.Setxattr(path, "user.large", sharedValue, 0))
			if i%2 == 0 {
				return errors.Join(err, unix.Removexattr(path, "user.own"))
			}
			return err
		},
	}
}

// A large filesystem has little overhead beyond the slack and the table of inodes. So the limit here is what the content
// takes with those, and compression does not count.
func TestWhateverATenantCreatesTakesNoMoreInTheStoreOrOnANodeThanIsCharged(t *testing.T) {
	for name, step := range costlyContent() {
		t.Run(name, func(t *testing.T) {
			disk := newDisk(t, "32M")
			before := usedBytes(t, disk)
			create(t, disk.Path(), "upper/", "restored/")
			for i := range 800 {
				check(t, step(disk.Path()+"/upper", i))
			}
			used := usedBytes(t, disk) - before
			var chunks packtest.Memory
			tree, header := saveDirectory(t, &chunks, disk.Path()+"/upper")
			if chunks.Bytes() > used+upperdir.Slack(used) {
				t.Errorf("%d bytes take %d in the store", used, chunks.Bytes())
			}

			before = usedBytes(t, disk)
			charged, err := upperdir.Restore(t.Context(), tree, upperdir.Stack{Upper: openRoot(t, disk.Path()+"/restored")}, upperdir.RestoreOptions{})
			check(t, err)
			if used := usedBytes(t, disk) - before; used > charged || charged != header.DiskBytes {
				t.Errorf("the restore took %d bytes and returned %d, and the header has %d", used, charged, header.DiskBytes)
			}
			if restored, _ := saveDirectory(t, &chunks, disk.Path()+"/restored"); restored.Root != tree.Root {
				t.Error("the restored files have another tree")
			}
		})
	}
}

func TestARenamedDirectorySharesItsTreeAlsoWithHardLinks(t *testing.T) {
	dir := t.TempDir()
	for i := range 300 {
		name := fmt.Sprint(i, strings.Repeat("n", 50))
		create(t, dir, "old/files/"+name, "old/links/")
		check(t, os.Link(dir+"/old/files/"+name, dir+"/old/links/"+name))
	}
	var chunks packtest.Memory
	saveDirectory(t, &chunks, dir)
	before := chunks.Bytes()
	create(t, dir, "a")
	check(t, errors.Join(os.Link(dir+"/a", dir+"/b"), os.Rename(dir+"/old", dir+"/new")))
	saveDirectory(t, &chunks, dir)
	if added := chunks.Bytes() - before; added > 1000 {
		t.Errorf("the rename stored %d bytes", added)
	}
}

func syncDisk(t *testing.T, disk *beneath.Dir) {
	t.Helper()
	f, err := os.Open(disk.Path())
	check(t, err)
	defer f.Close()
	check(t, unix.Syncfs(int(f.Fd())))
}

func TestAnEnlargedFilesystemLeavesItsSavesOnlyTheRestOfTheCharge(t *testing.T) {
	v := newOverlay(t)
	create(t, v.path, "file")
	v.stack.Oversize = 32 << 20 // which has doubled it
	if result := v.saveWith(v.options()); !errors.Is(result.IndexErr, upperdir.ErrNodeLimit) {
		t.Errorf("the save is %+v", result)
	}
	v.wantResumable()
}
