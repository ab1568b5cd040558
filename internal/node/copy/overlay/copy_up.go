package overlay

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
)

// Overlayfs copies a lower file up when it is first opened for writing. Read-only mappings then keep the old bytes, so
// that LMDB and SQLite return outdated values, and the file's other hard links keep the old file. This file therefore
// copies up the databases and hard links of the stored layers before the Pod gets the overlay.

// temporaryLink is in the root of the overlay while a name is being linked.
const temporaryLink = ".node-mounts-link"

// copyUp takes at most a quarter of the copy's size, and half of its free space. Nothing else may write to the overlay.
// The files that it leaves out still work as on any overlay, so it fails no mount.
func (c *Copy) copyUp(ctx context.Context, overlay mnt.Detached, rec Record) {
	files := slices.Concat(listCopyUps(rec.PinnedDir), listCopyUps(rec.SnapshotDir))
	if len(files) == 0 {
		return
	}
	disk := c.statfs(diskDir)
	free := int64(disk.Bavail)*blockSize - rec.Extra - upperdir.Slack(rec.Size)
	free = min(free, int64(disk.Ffree)*blockSize) // measure counts a block for each inode
	if err := copyUpWithin(ctx, overlay, files, min(rec.Size/4, free/2)); err != nil {
		c.copies.cfg.Log.Warn("copying up databases and hard links", "copy", c.name, "error", err)
	}
}

func copyUpWithin(ctx context.Context, overlay mnt.Detached, files [][]string, room int64) error {
	dir, err := overlay.Root()
	if err != nil {
		return err
	}
	defer dir.Close()
	root, err := os.OpenRoot(fdPath(dir))
	if err != nil {
		return err
	}
	defer root.Close()
	_ = root.Remove(temporaryLink) // a killed agent may have left it
	for _, names := range files {
		info, err := root.Lstat(names[0])
		isFile := err == nil && info.Mode().IsRegular()
		if !isFile || allocated(info) > room || !areAllNames(root, names, info) {
			continue
		}
		holes, bytes, err := measure(root, names, info.Size())
		if err == nil && bytes <= room {
			room -= bytes
			err = copyUpFile(root, names, info, holes)
		}
		if err := errors.Join(err, ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

// areAllNames reports whether a file has exactly these names. If it may have another one, as in a directory that a higher
// layer has renamed, the copy-up itself would separate them.
func areAllNames(root *os.Root, names []string, file fs.FileInfo) bool {
	isOtherFile := func(name string) bool {
		info, err := root.Lstat(name)
		return err != nil || !os.SameFile(file, info)
	}
	return len(names) == int(file.Sys().(*syscall.Stat_t).Nlink) && !slices.ContainsFunc(names[1:], isOtherFile)
}

// measure returns the holes of a file, and the most that its copy-up takes with the directories of its names.
func measure(root *os.Root, names []string, size int64) (holes []hole, bytes int64, _ error) {
	const filledBytes = 1 << 20 // overlayfs fills up to this much of each hole
	f, err := root.Open(names[0])
	if err != nil {
		return nil, 0, err
	}
	defer f.Close()
	bytes = size
	for _, name := range names {
		bytes += int64(2+strings.Count(name, "/")) * blockSize
	}
	holes, err = holesOf(f, size)
	for _, h := range holes {
		bytes -= max(0, h.end-h.start-filledBytes)
	}
	return holes, bytes, err
}

// copyUpFile changes nothing if the file is in the upper layer.
func copyUpFile(root *os.Root, names []string, old fs.FileInfo, holes []hole) error {
	f, err := root.OpenFile(names[0], os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	copied, err := f.Stat()
	if err != nil {
		return err
	}
	if hasFilledHoles := allocated(copied) > allocated(old); hasFilledHoles {
		defer keepModTime(root, names[0])()
		punch(f, holes)
	}
	if os.SameFile(old, copied) { // a copy-up gives a file with hard links another inode number
		return nil
	}
	for _, name := range names[1:] {
		if err := relink(root, names[0], name); err != nil {
			return err
		}
	}
	return nil
}

// keepModTime returns a function that restores the present modification time of a file.
func keepModTime(root *os.Root, name string) (restore func()) {
	info, err := root.Stat(name)
	if err != nil {
		return func() {}
	}
	return func() { _ = root.Chtimes(name, time.Time{}, info.ModTime()) }
}

// relink atomically replaces name by a link to first.
func relink(root *os.Root, first, name string) error {
	defer keepModTime(root, ".")()
	defer keepModTime(root, path.Dir(name))()
	if err := root.Link(first, temporaryLink); err != nil {
		return err
	}
	if err := root.Rename(temporaryLink, name); err != nil {
		return errors.Join(err, root.Remove(temporaryLink))
	}
	return nil
}
