package bridgefs_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/await"
)

// These are lifetimes of the code under test.
const (
	// kernelCacheTTL is how long the kernel caches a name or attributes without asking the mount.
	kernelCacheTTL = 20 * time.Millisecond
	// racyPeriod is how long after a change a file's content is not cached, because another change could get the
	// same timestamp.
	racyPeriod = 20 * time.Millisecond
)

// awaitNotifications returns once the mount has applied all earlier changes on the laptop. Notifications arrive in
// order, so it makes one more change and waits for that. The mount may learn of the marker's creation from a new
// listing, but it learns of the removal only from a notification.
func (c *chain) awaitNotifications(t *testing.T) {
	t.Helper()
	const marker = "barrier"
	isVisible := func() bool {
		_, err := os.Lstat(filepath.Join(c.mount, marker))
		if !errors.Is(err, fs.ErrNotExist) {
			must(t, err)
		}
		return err == nil
	}
	must(t, syscall.Mknod(filepath.Join(c.laptop, marker), syscall.S_IFREG|0o644, 0))
	await.Until(t, "the marker appears", isVisible)
	must(t, os.Remove(filepath.Join(c.laptop, marker)))
	await.Until(t, "the marker disappears", func() bool { return !isVisible() })
	await.Expiry(max(kernelCacheTTL, racyPeriod))
}

// writeOnLaptop writes a file on the laptop, and waits until the mount knows of it.
func (c *chain) writeOnLaptop(t *testing.T, name, content string) {
	t.Helper()
	write(t, filepath.Join(c.laptop, name), content)
	c.awaitNotifications(t)
}

// endSession cuts the link of a chain without a stall timeout, and waits until both ends have given up: the mount's
// calls fail, and the laptop has closed the mount's files.
func (c *chain) endSession(t *testing.T) {
	t.Helper()
	c.near.Cut()
	c.awaitDisconnected(t)
	await.NoError(t, "the laptop has closed its files", c.checkNoFileIsOpen)
}

// awaitDisconnected waits until both ends have noticed a cut, and the kernel asks the mount again.
func (c *chain) awaitDisconnected(t *testing.T) {
	t.Helper()
	await.Until(t, "the mount is disconnected", func() bool { return syscall.Statfs(c.mount, &syscall.Statfs_t{}) != nil })
	await.Until(t, "the laptop is disconnected", func() bool { return c.folder.Activity().Mounts == 0 })
	await.Expiry(kernelCacheTTL)
}

// checkNoFileIsOpen fails if this process, which runs the laptop's end, has a regular file of the folder open.
func (c *chain) checkNoFileIsOpen() error {
	descriptors, err := filepath.Glob("/proc/self/fd/*")
	if err != nil {
		return err
	}
	for _, descriptor := range descriptors {
		path, err := os.Readlink(descriptor)
		if err != nil || !strings.HasPrefix(path, c.laptop+"/") {
			continue
		}
		if info, err := os.Stat(descriptor); err == nil && info.Mode().IsRegular() {
			return fmt.Errorf("%s is open", path)
		}
	}
	return nil
}
