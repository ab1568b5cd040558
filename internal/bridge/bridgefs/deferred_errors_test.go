package bridgefs_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
)

// fullDisk is a network filesystem that is full. As on NFS or a bucket, writes fail only at close.
type fullDisk struct{ *fs.LoopbackNode }

func (fullDisk) Flush(context.Context, fs.FileHandle) syscall.Errno { return syscall.EDQUOT }

func (fullDisk) WrapChild(_ context.Context, child fs.InodeEmbedder) fs.InodeEmbedder {
	return fullDisk{child.(*fs.LoopbackNode)}
}

// writeOnFullDisk shares a folder on a fullDisk, and returns an open file that was written through the mount.
func writeOnFullDisk(t *testing.T) (*chain, *os.File) {
	t.Helper()
	disk := t.TempDir()
	root, err := fs.NewLoopbackRoot(t.TempDir())
	must(t, err)
	_, err = fs.Mount(disk, fullDisk{root.(*fs.LoopbackNode)}, &fs.Options{MountOptions: fuse.MountOptions{DirectMount: true}})
	must(t, err)
	t.Cleanup(func() { _ = unix.Unmount(disk, unix.MNT_DETACH) })
	c := startIn(t, disk, 0, stallTimeout(0))
	f := c.create(t, "thesis")
	_, err = f.WriteString("a year of work")
	must(t, err)
	return c, f
}

func TestACloseThatFailsOnTheLaptopFailsInTheSandbox(t *testing.T) {
	_, f := writeOnFullDisk(t)
	if f.Close() == nil {
		t.Error("close returned 0, and the laptop's disk has not kept the file")
	}
}

func TestAnFsyncThatFailsOnTheLaptopFailsInTheSandboxEachTime(t *testing.T) {
	_, f := writeOnFullDisk(t)
	first, second := f.Sync(), f.Sync()
	if first == nil || second == nil || f.Close() == nil {
		t.Error("fsync or close returned 0, and the laptop's disk has not kept the file")
	}
}

// The laptop closes its files when the link breaks, and cannot report the result at that time.
func TestACloseThatFailsWhileDisconnectedIsReportedLater(t *testing.T) {
	c, f := writeOnFullDisk(t)
	_, err := f.Stat() // waits until the laptop has acknowledged the write
	must(t, err)
	c.endSession(t)
	c.near.Restore()
	await.NoError(t, "the mount has reconnected", func() error { _, err := os.Stat(filepath.Join(c.mount, "thesis")); return err })
	if f.Close() == nil {
		t.Error("close returned 0, and the laptop's disk has not kept the file")
	}
}

// loseNote writes a file that never reaches the laptop, and then restores the link.
func loseNote(t *testing.T) *chain {
	t.Helper()
	c := start(t, 20*time.Millisecond, stallTimeout(0))
	f := c.create(t, "note")
	c.near.Freeze()
	_, err := f.WriteString("important")
	must(t, err)
	c.near.Cut()
	if f.Close() == nil {
		t.Fatal("close worked without a link")
	}
	c.endSession(t)
	if _, err = os.Stat(filepath.Join(c.mount, "note")); err == nil { // the kernel forgets the file
		t.Fatal("stat worked without a link")
	}
	c.near.Restore()
	await.NoError(t, "the mount has reconnected", func() error { _, err := os.Stat(c.mount); return err })
	return c
}

// Shells, and Python at exit, ignore the result of close.
func TestSyncReportsAnEarlierFailedClose(t *testing.T) {
	c := loseNote(t)
	for _, programs := range []string{"cat", "sync"} {
		f, err := os.Open(filepath.Join(c.mount, "note"))
		must(t, err)
		if programs == "sync" && f.Sync() == nil {
			t.Error("fsync returned 0, and the laptop has nothing")
		}
		if err := f.Close(); programs == "cat" && err != nil {
			t.Errorf("a reader's close failed: %v", err)
		}
	}
}

func TestTruncatingAFileClearsItsWriteError(t *testing.T) {
	c := loseNote(t)
	f := c.create(t, "note")
	_, err := f.WriteString("once more")
	must(t, err)
	must(t, f.Sync())
	must(t, f.Close())
}

// Linux 7.3 keeps the bytes of a failed write in its pages; 6.18 drops them itself.
func TestTheBytesOfAFailedWriteDoNotStay(t *testing.T) {
	c := start(t, 0, stallTimeout(0))
	page := make([]byte, os.Getpagesize())
	c.writeOnLaptop(t, "file", string(page))
	f, err := os.OpenFile(filepath.Join(c.mount, "file"), os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	c.endSession(t)
	page[0] = 1
	if _, err := f.WriteAt(page, 0); err == nil && f.Sync() == nil {
		t.Fatal("it was written without a link")
	}
	c.near.Restore()
	await.NoError(t, "the mount has reconnected", func() error {
		if _, err := f.ReadAt(page, 0); err != nil || page[0] == 0 {
			return err
		}
		return errors.New("the sandbox reads what the laptop does not have")
	})
}
