package bridgefs_test

import (
	"context"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

// foreignFS is a world-writable filesystem whose files belong to another user, like a data partition or a
// NAS that /etc/fstab mounts without a uid. Opening a file takes a while.
type foreignFS struct {
	*fs.LoopbackNode
	fetching time.Duration
}

func (f *foreignFS) WrapChild(_ context.Context, child fs.InodeEmbedder) fs.InodeEmbedder {
	return &foreignFS{child.(*fs.LoopbackNode), f.fetching}
}

func (f *foreignFS) Setattr(ctx context.Context, h fs.FileHandle, in *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	if in.Valid&fuse.FATTR_MODE != 0 || in.Valid&fuse.FATTR_MTIME != 0 && in.Valid&fuse.FATTR_MTIME_NOW == 0 {
		return syscall.EPERM
	}
	return f.LoopbackNode.Setattr(ctx, h, in, out)
}

func (f *foreignFS) Open(ctx context.Context, flags uint32) (fs.FileHandle, uint32, syscall.Errno) {
	await.SimulatedLatency(f.fetching)
	return f.LoopbackNode.Open(ctx, flags)
}

// startOnForeignFS shares and mounts a folder that is on a foreignFS.
func startOnForeignFS(t *testing.T, fetching time.Duration) *chain {
	t.Helper()
	root, err := fs.NewLoopbackRoot(t.TempDir())
	must(t, err)
	disk := t.TempDir()
	_, err = fs.Mount(disk, &foreignFS{root.(*fs.LoopbackNode), fetching}, &fs.Options{MountOptions: fuse.MountOptions{DirectMount: true}})
	must(t, err)
	t.Cleanup(func() { _ = unix.Unmount(disk, unix.MNT_DETACH) })
	return startIn(t, disk, 0)
}

func TestFilesCanBeCreatedOnAFilesystemOwnedByAnotherUser(t *testing.T) {
	c := startOnForeignFS(t, 0)
	sh(t, c.mount, "echo one >f; mkdir d; echo two >d/f; touch f")
	if text, err := os.ReadFile(filepath.Join(c.laptop, "d/f")); err != nil || string(text) != "two\n" {
		t.Errorf("the laptop has %q, %v", text, err)
	}
}

// iCloud and OneDrive keep placeholders on a laptop, and download a file when it is read. In make soak,
// that takes longer than the timeout for a disk.
//
//soak:also filesystems
func TestAFileThatIsSlowToDownloadFromCloudStorageIsRead(t *testing.T) {
	t.Parallel()
	fetching := soak.Size(100*time.Millisecond, 40*time.Second)
	c := startOnForeignFS(t, fetching)
	c.onLaptop(t, "echo one >f")
	c.waitForName(t, "f")
	if got := sh(t, c.mount, "cat f"); got != "one\n" {
		t.Errorf("it is %q", got)
	}
}
