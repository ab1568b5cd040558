//go:build linux

package layer

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// Update changes an upper directory whose content is the tree from into what [Restore] would create for the tree to. It
// reads the listings of both trees, but only the data of the files that differ. It removes all that differs before it
// creates anything, so it needs no more space than the larger of the two. It does not sync the files.
//
// The overlay must be unmounted, and nothing else may use dir. After an error its content is undefined, and the caller
// discards it. o.OnDamage is ignored: Update never leaves anything out. Of o.Lower, it uses only the limits
// on memory.
//
// Errors: ErrDamaged, ErrUnsavedEntries, and those of the chunks and the disk.
func Update(ctx context.Context, from, to Tree, dir *beneath.Dir, o RestoreOptions) error {
	o.OnDamage = nil
	// A default ACL of the root must not reach the directory for hard links.
	if err := clearXattrs(dir.Fd()); err != nil {
		return pathError("update", "", err)
	}
	r, err := newRestorer(dir, o)
	if err != nil {
		return err
	}
	defer r.close()

	old, err := compareTrees(ctx, from, to, o)
	if err != nil {
		return err
	}
	if err := r.removeChanged(old.entries(ctx)); err != nil {
		return err
	}
	wanted, err := compareTrees(ctx, to, from, o)
	if err != nil {
		return err
	}
	if err := r.restore(ctx, wanted.tree.header, wanted.entries); err != nil {
		return err
	}
	return checkIsRestored(ctx, Stack{Upper: dir, Tables: o.Lower.Tables, ListingSlots: o.Lower.ListingSlots}, to)
}

// ErrUnsavedEntries means that an upper directory has entries that no tree can have, such as devices. An update cannot
// know of those, so only a restore into an empty directory gets rid of them.
var ErrUnsavedEntries = errors.New("the directory has entries that its save has left out")

// checkIsRestored compares the names and types in an upper directory with those of a tree.
func checkIsRestored(ctx context.Context, s Stack, t Tree) error {
	hasOmissions := false
	upper := newUpper(s)
	upper.omitted = func(string, Reason) { hasOmissions = true }
	err := indexRestored(ctx, upper, t, &indexWriter{})
	if hasOmissions || errors.Is(err, errNotRestored) {
		return ErrUnsavedEntries
	}
	return err
}

// CheckUpdate reads all chunks that [Update] would, and those that it needs to undo that. So its caller can find damage
// before it changes anything, and removes no file that only the directory has intact.
//
// Errors: ErrDamaged, and those of the chunks.
func CheckUpdate(ctx context.Context, from, to Tree, o RestoreOptions) error {
	if err := readDiffering(ctx, from, to, o); err != nil {
		return err
	}
	return readDiffering(ctx, to, from, o)
}

// readDiffering reads the listings of t, and the data of its files that other does not have.
func readDiffering(ctx context.Context, t, other Tree, o RestoreOptions) error {
	comparison, err := compareTrees(ctx, t, other, o)
	if err != nil {
		return err
	}
	return comparison.entries(ctx).each(func(e *entry) error {
		if !e.needsReading() {
			return nil
		}
		err := e.content(func(int64, []byte) error { return nil })
		return pathError("read", e.key, err)
	})
}

// treeComparison compares the entries of one tree with those of another, as a restore would create them.
type treeComparison struct {
	tree, other       *treeReader
	owner, otherOwner ownerMap
}

func compareTrees(ctx context.Context, t, other Tree, o RestoreOptions) (c treeComparison, err error) {
	if c.tree, err = openTree(ctx, t); err != nil {
		return c, err
	}
	if c.other, err = openTree(ctx, other); err != nil {
		return c, err
	}
	c.owner = newOwnerMap(c.tree.header, o.Owner)
	c.otherOwner = newOwnerMap(c.other.header, o.Owner)
	return c, nil
}

// entries returns all entries of the tree. Those that can stay on the disk are marked as unchanged.
func (c treeComparison) entries(ctx context.Context) *stream {
	others := c.other.entries(ctx)
	var stays parents[bool]
	return c.tree.entries(ctx).mapped(func(e *entry) (*entry, error) {
		for others.peek() != nil && others.head.key < e.key {
			others.pop()
		}
		parentStays := stays.of(e.key) || e.key == ""
		if parentStays && others.nextIs(e.key) && c.isInterchangeable(e, others.peek()) {
			e.change = unchanged
		}
		if e.isDir() {
			stays.push(e.key, e.change == unchanged)
		}
		return e, others.err
	})
}

// isInterchangeable reports whether what a restore creates for other can serve for e. A directory gets its attributes
// again in any case. It must continue the same lower directory, because a tree lacks the whiteouts that hide nothing.
func (c treeComparison) isInterchangeable(e, other *entry) bool {
	if e.isDir() {
		return mergesAlike(e, other)
	}
	a := localized(e, c.owner)
	b := localized(other, c.otherOwner)
	hasSameContent := a.stored == b.stored && a.target == b.target
	return hasSameContent && stampOf(a) == stampOf(b) && slices.Equal(a.xattrs, b.xattrs)
}

// localized returns a copy of e with the IDs that it has on the disk.
func localized(e *entry, owner ownerMap) *entry {
	local := *e
	local.xattrs = slices.Clone(e.xattrs)
	owner.apply(&local)
	return &local
}

// removeChanged removes the entries that are not marked as unchanged, and prepares the others for restore.
func (r *restorer) removeChanged(entries *stream) error {
	defer entries.close()
	entries.pop() // the root
	var dirs parents[int]
	defer func() { _ = dirs.leaveAll(unix.Close) }()
	for e := entries.pop(); e != nil; e = entries.pop() {
		parent, err := dirs.leaveUntil(e.key, unix.Close)
		if err != nil {
			return err
		}
		if isInRoot := len(dirs.keys) == 0; isInRoot {
			parent = r.root.Fd()
		}
		switch {
		case !r.canStay(e):
			entries.skip(e.key)
			err = os.RemoveAll(procPath(parent, e.name()))
		case e.isDir():
			err = enterKeptDir(&dirs, parent, e)
		default:
			err = r.keepFile(parent, e)
		}
		if err != nil {
			return pathError("update", e.key, err)
		}
	}
	return entries.err
}

// canStay is false for a further name of a file whose first name has been removed, because that file is created again.
func (r *restorer) canStay(e *entry) bool {
	if e.change != unchanged || !e.repeated {
		return e.change == unchanged
	}
	var st unix.Stat_t
	return unix.Fstatat(r.staging, stagedName(e), &st, unix.AT_SYMLINK_NOFOLLOW) == nil
}

// enterKeptDir opens a directory, and removes its extended attributes. Its new entries would inherit a default ACL.
func enterKeptDir(dirs *parents[int], parent int, e *entry) error {
	fd, err := openat(parent, e.name(), unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	dirs.push(e.key, fd)
	return clearXattrs(fd)
}

// keepFile makes a file of any type but a directory like one that addFile has created.
func (r *restorer) keepFile(dir int, e *entry) error {
	if e.repeated || e.is(typeWhiteout) {
		return nil
	}
	// Overlayfs gives a file the inode number of the lower one that it was copied from. That one may become visible again.
	err := unix.Lremovexattr(procPath(dir, e.name()), xattrOrigin)
	if err != nil && !errors.Is(err, unix.ENODATA) {
		return err
	}
	return r.stage(dir, e)
}

// addUnchanged is addEntry for an entry that both trees of an update have.
func (r *restorer) addUnchanged(dir int, e *entry) error {
	switch {
	case e.isDir():
		fd, err := openat(dir, e.name(), unix.O_PATH|unix.O_DIRECTORY)
		if err == nil {
			r.dirs.push(e.key, restoredDir{fd, e})
		}
		return err
	case e.repeated:
		err := r.addLink(dir, e)
		if hasStayed := errors.Is(err, unix.EEXIST); hasStayed {
			return nil
		}
		return err
	}
	return nil
}

// clearXattrs removes from a directory the extended attributes that a tree can give it. Others, such as the label of
// SELinux, stay.
func clearXattrs(dir int) error {
	path := procPath(dir, ".")
	size, err := unix.Llistxattr(path, nil)
	if size == 0 || err != nil {
		return err
	}
	list := make([]byte, size)
	if _, err := unix.Llistxattr(path, list); err != nil {
		return err
	}
	for name := range strings.SplitSeq(string(list), "\x00") {
		isOfOverlay := slices.Contains([]string{xattrOpaque, xattrRedirect, xattrImpure, xattrOrigin}, name)
		isOfTenant := name == xattrACL || name == xattrDefaultACL || strings.HasPrefix(name, "user.")
		if !isOfOverlay && !isOfTenant {
			continue
		}
		if err := unix.Lremovexattr(path, name); err != nil {
			return err
		}
	}
	return nil
}
