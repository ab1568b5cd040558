package overlay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/loop"
)

// This file notices that ext4 has found a copy's filesystem damaged, and keeps the rest of it readable
// (docs/design/store.md#a-failed-copy).

var errFailed = refuse(grant.CodeSaveFailed, "the filesystem of the workspace's copy on the node is damaged")

// HasFailed reports whether a save has found the copy's filesystem damaged. Such a copy is only read from then on.
func (d directory) HasFailed() bool {
	_, err := os.Lstat(d.join(failedFile))
	return err == nil
}

func (d directory) markFailed() error {
	if err := os.WriteFile(d.join(failedFile), nil, 0o600); err != nil {
		return fmt.Errorf("marking the copy as failed: %w", err)
	}
	return nil
}

// refusesWrites reports whether the image is mounted, and an error has made its filesystem read-only or has shut it down.
// It attempts no write, which a freeze would block.
func (d directory) refusesWrites() bool {
	disk, err := d.statMount(diskDir)
	if err != nil {
		return false
	}
	// Linux 6.15 and later show the state only among these options.
	device, _ := loop.Name(disk.Dev.Minor)
	options, _ := os.ReadFile("/proc/fs/ext4/" + device + "/options")
	return d.statfs(diskDir).Flags&unix.ST_RDONLY != 0 || bytes.Contains(options, []byte("emergency_ro")) || d.isShutDown()
}

// isShutDown reports whether the filesystem refuses reads too. Otherwise ext4 reports that there is no such attribute.
func (d directory) isShutDown() bool {
	_, err := unix.Getxattr(d.join(diskDir), "user.absent", nil)
	return errors.Is(err, unix.EIO)
}

// noticeFailure marks the copy if its filesystem has failed. No CutOff may be in progress.
func (d directory) noticeFailure() error {
	if d.HasFailed() || !d.refusesWrites() {
		return nil
	}
	return d.markFailed()
}

// mountDiskForSave mounts the image so that as much as possible can be read. It requires the copy's lock.
func (c *Copy) mountDiskForSave(ctx context.Context) error {
	if err := c.completeCutOff(ctx); err != nil {
		return err
	}
	err := c.mountDisk(ctx)
	isDamaged := errors.Is(err, unix.EUCLEAN) || errors.Is(err, unix.EBADMSG) || errors.Is(err, unix.EINVAL)
	if isDamaged {
		return errors.Join(err, c.markFailed())
	}
	if err != nil {
		return err
	}
	if err := c.noticeFailure(); err != nil || !c.isShutDown() {
		return err
	}
	// Linux 6.6 to 6.14 shut the filesystem down after an error. The Pod may still hold it, as before a CutOff.
	disk, err := c.statMount(diskDir)
	if err != nil {
		return err
	}
	if err := loop.PrepareFence(disk.Dev.Minor); err != nil {
		return fmt.Errorf("preparing the fence of the copy's loop device: %w", err)
	}
	return c.completeCutOff(ctx)
}
