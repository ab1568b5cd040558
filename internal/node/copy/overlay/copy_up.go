package overlay

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
)

// Overlayfs copies a lower file up when it is first opened for writing. Read-only mappings then keep the old bytes, so
// that LMDB and SQLite return outdated values, and the file's other hard links keep the old file. This file therefore
// copies up the inherited databases and hard links before the Pod gets the overlay.

const (
	// temporaryLink is in the root of the overlay while a name is being linked.
	temporaryLink = ".node-mounts-link"
	// maxCopyUps limits the files that are copied up, because overlayfs syncs each.
	maxCopyUps = 256
	// maxNamedFiles is how many files a warning names.
	maxNamedFiles = 3
)

// copyUp returns a warning that names the databases which are still shared, or "". Nothing else may write to the overlay.
// The files that it leaves out still work as on any overlay, so it fails no mount.
func (c *Copy) copyUp(ctx context.Context, root *os.Root, rec Record) (warning string) {
	files := slices.Concat(listCopyUps(rec.PinnedDir), listCopyUps(rec.SnapshotDir))
	var inImage []inheritedFile
	switch kind, _ := rec.Base.Kind.Info(); kind.Delivery {
	case grant.DeliveryMaterialize:
		files = append(files, c.copies.searchBase(c.join(baseDir), rec.Base, nil)...)
	case grant.DeliveryHolder: // an image's databases can be large, and are seldom written
		inImage = c.copies.searchBase(c.join(baseDir), rec.Base, strings.Fields(systemDirs))
	}
	if len(files)+len(inImage) == 0 {
		return ""
	}
	slices.SortStableFunc(files, compareByKind)
	upper, err := os.OpenRoot(c.join(diskDir, upperDir))
	if err == nil {
		defer upper.Close()
		err = c.newCopier(root, upper, rec).copyAll(ctx, files[:min(len(files), maxCopyUps)])
		warning = warnOfShared(root, upper, slices.Concat(files, inImage))
	}
	if err != nil {
		c.copies.cfg.Log.Warn("copying up databases and hard links", "copy", c.name, "error", err)
	}
	return warning
}

// copier copies files from the lower layers of an overlay to its upper directory.
type copier struct {
	root, upper *os.Root
	// room is the bytes that databases may still take, and linkRoom those that other files may.
	room, linkRoom int64
}

// newCopier leaves a sixteenth of the copy's size free. A database needs its copy for the first write anyway, whereas most
// hard links are never written, and so get at most a quarter of the size, and half of the free space.
func (c *Copy) newCopier(root, upper *os.Root, rec Record) *copier {
	disk := c.statfs(diskDir)
	free := int64(disk.Bavail)*blockSize - rec.Extra - upperdir.Slack(rec.Size)
	free = min(free, int64(disk.Ffree)*blockSize) // measure counts a block for each inode
	return &copier{root: root, upper: upper, room: free - rec.Size/16, linkRoom: min(rec.Size/4, free/2)}
}

func (c *copier) copyAll(ctx context.Context, files []inheritedFile) error {
	_ = c.root.Remove(temporaryLink) // a killed agent may have left it
	for _, file := range files {
		if err := errors.Join(c.copyIfItFits(file), ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

func (c *copier) copyIfItFits(file inheritedFile) error {
	room := c.room
	if !file.IsDatabase {
		room = min(room, c.linkRoom)
	}
	info, isShared := statShared(c.root, c.upper, file.Names[0])
	if !isShared || allocated(info) > room || !areAllNames(c.root, file.Names, info) {
		return nil
	}
	holes, bytes, err := measure(c.root, file.Names, info.Size())
	if err != nil || bytes > room {
		return err
	}
	c.room -= bytes
	if !file.IsDatabase {
		c.linkRoom -= bytes
	}
	return copyUpFile(c.root, file.Names, info, holes)
}

// statShared reports whether the overlay shows a regular file of a lower layer under this name.
func statShared(root, upper *os.Root, name string) (_ fs.FileInfo, isShared bool) {
	if _, err := upper.Lstat(name); err == nil {
		return nil, false
	}
	info, err := root.Lstat(name)
	return info, err == nil && info.Mode().IsRegular()
}

func warnOfShared(root, upper *os.Root, files []inheritedFile) string {
	var shared []string
	for _, file := range files {
		if !file.IsDatabase || slices.Contains(shared, file.Names[0]) {
			continue
		}
		if _, isShared := statShared(root, upper, file.Names[0]); isShared {
			shared = append(shared, file.Names[0])
		}
		if len(shared) > maxNamedFiles {
			break
		}
	}
	if len(shared) == 0 {
		return ""
	}
	return "a program that maps one of these inherited databases can miss later writes: " + NameFiles(shared) +
		"; run `touch` on each before you open it, and raise the size if that fails"
}

// NameFiles lists the first few of some paths that a tenant has chosen, for a warning.
func NameFiles(paths []string) string {
	var quoted []string
	for _, name := range paths[:min(len(paths), maxNamedFiles)] {
		quoted = append(quoted, fmt.Sprintf("%+.60q", name))
	}
	if len(paths) > maxNamedFiles {
		quoted = append(quoted, "...")
	}
	return strings.Join(quoted, ", ")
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
