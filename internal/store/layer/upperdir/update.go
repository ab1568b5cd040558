//go:build linux

package upperdir

import (
	"context"
	"errors"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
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
func Update(ctx context.Context, from, to layer.Tree, dir *beneath.Dir, o RestoreOptions) error {
	o.OnDamage = nil
	// A default ACL of the root must not reach the directory for hard links.
	if err := clearXattrs(dir.Fd()); err != nil {
		return format.PathError("update", "", err)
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
	if err := r.removeChanged(ctx, old.entries(ctx)); err != nil {
		return err
	}
	wanted, err := compareTrees(ctx, to, from, o)
	if err != nil {
		return err
	}
	if err := r.restore(ctx, wanted.tree.Header, wanted.entries); err != nil {
		return err
	}
	return checkIsRestored(ctx, Stack{Upper: dir, Tables: o.Lower.Tables, ListingSlots: o.Lower.ListingSlots}, to)
}

// ErrUnsavedEntries means that an upper directory contains entries that no tree can contain, such as devices. An update
// cannot know of those, so only a restore into an empty directory gets rid of them.
var ErrUnsavedEntries = errors.New("the directory has entries that its save has left out")

// checkIsRestored compares the names and types in an upper directory with those of a tree.
func checkIsRestored(ctx context.Context, s Stack, t layer.Tree) error {
	hasOmissions := false
	upper := newUpper(s)
	upper.omitted = func(string, layer.Reason) { hasOmissions = true }
	err := indexRestored(ctx, upper, t, &indexWriter{})
	if hasOmissions || errors.Is(err, errNotRestored) {
		return ErrUnsavedEntries
	}
	return err
}

// CheckUpdate reads all chunks that [Update] would, and those that it needs to undo that. So its caller can find damage
// before it changes anything, and removes no file that is intact only in the directory.
//
// Errors: ErrDamaged, and those of the chunks.
func CheckUpdate(ctx context.Context, from, to layer.Tree, o RestoreOptions) error {
	if err := readDiffering(ctx, from, to, o); err != nil {
		return err
	}
	return readDiffering(ctx, to, from, o)
}

// readDiffering reads the listings of t, and the data of its files that other does not contain.
func readDiffering(ctx context.Context, t, other layer.Tree, o RestoreOptions) error {
	comparison, err := compareTrees(ctx, t, other, o)
	if err != nil {
		return err
	}
	return comparison.entries(ctx).Each(func(e *format.Entry) error {
		if !needsReading(e) {
			return nil
		}
		err := e.Content(func(int64, []byte) error { return nil })
		return format.PathError("read", e.Key, err)
	})
}

// treeComparison compares the entries of one tree with those of another, as a restore would create them.
type treeComparison struct {
	tree, other       *format.Reader
	owner, otherOwner format.OwnerMap
}

func compareTrees(ctx context.Context, t, other layer.Tree, o RestoreOptions) (c treeComparison, err error) {
	if c.tree, err = format.Open(ctx, t); err != nil {
		return c, err
	}
	if c.other, err = format.Open(ctx, other); err != nil {
		return c, err
	}
	c.owner = format.NewOwnerMap(c.tree.Header, o.Owner)
	c.otherOwner = format.NewOwnerMap(c.other.Header, o.Owner)
	return c, nil
}

// entries returns all entries of the tree. Those that can stay on the disk are marked as unchanged.
func (c treeComparison) entries(ctx context.Context) *format.Stream {
	others := c.other.Entries(ctx)
	var stays format.Parents[bool]
	return c.tree.Entries(ctx).Mapped(func(e *format.Entry) (*format.Entry, error) {
		for others.Peek() != nil && others.Peek().Key < e.Key {
			others.Pop()
		}
		parentStays := stays.Of(e.Key) || e.Key == ""
		if parentStays && others.NextIs(e.Key) && c.isInterchangeable(e, others.Peek()) {
			e.Change = format.Unchanged
		}
		if e.IsDir() {
			stays.Push(e.Key, e.Change == format.Unchanged)
		}
		return e, others.Err
	})
}

// isInterchangeable reports whether what a restore creates for other can serve for e. A directory gets its attributes
// again in any case. It must continue the same lower directory, because a tree lacks the whiteouts that hide nothing.
func (c treeComparison) isInterchangeable(e, other *format.Entry) bool {
	if e.IsDir() {
		return mergesAlike(e, other)
	}
	a := localized(e, c.owner)
	b := localized(other, c.otherOwner)
	hasSameContent := a.Stored == b.Stored && a.Target == b.Target
	return hasSameContent && stampOf(a) == stampOf(b) && slices.Equal(a.Xattrs, b.Xattrs)
}

// localized returns a copy of e with the IDs that it has on the disk.
func localized(e *format.Entry, owner format.OwnerMap) *format.Entry {
	local := *e
	local.Xattrs = slices.Clone(e.Xattrs)
	owner.Apply(&local)
	return &local
}

// removeChanged removes the entries that are not marked as unchanged, and prepares the others for restore.
func (r *restorer) removeChanged(ctx context.Context, entries *format.Stream) (err error) {
	defer entries.Close()
	entries.Pop() // the root
	for e := entries.Pop(); e != nil; e = entries.Pop() {
		switch {
		case !r.canStay(e):
			entries.Skip(e.Key)
			err = format.FileError("remove it", r.root.RemoveAll(ctx, format.PathOf(e.Key)))
		case e.IsDir():
			err = r.keepDir(e)
		default:
			err = r.keepFile(e)
		}
		if err != nil {
			return format.PathError("update", e.Key, err)
		}
	}
	return entries.Err
}

// canStay is false for a further name of a file whose first name has been removed, because that file is created again.
func (r *restorer) canStay(e *format.Entry) bool {
	if e.Change != format.Unchanged || !e.Repeated {
		return e.Change == format.Unchanged
	}
	var st unix.Stat_t
	return unix.Fstatat(r.staging, stagedName(e), &st, unix.AT_SYMLINK_NOFOLLOW) == nil
}

// keepDir removes the extended attributes of a directory. Its new entries would inherit a default ACL.
func (r *restorer) keepDir(e *format.Entry) error {
	fd, err := r.current.change(e.Key)
	if err != nil {
		return err
	}
	return clearXattrs(fd)
}

// keepFile makes a file of any type but a directory like one that addFile has created.
func (r *restorer) keepFile(e *format.Entry) error {
	if e.Repeated || e.Is(format.TypeWhiteout) {
		return nil
	}
	parent, _ := format.Split(e.Key)
	dir, err := r.current.change(parent)
	if err != nil {
		return err
	}
	// Overlayfs gives a file the inode number of the lower one that it was copied from. That one may become visible again.
	err = unix.Lremovexattr(procPath(dir, e.Name()), format.XattrOrigin)
	if err != nil && !errors.Is(err, unix.ENODATA) {
		return err
	}
	return r.stage(dir, e)
}

// addUnchanged handles an entry that an update keeps: it enters a directory, or restores a removed hard link.
func (r *restorer) addUnchanged(dir int, e *format.Entry) error {
	switch {
	case e.IsDir():
		r.dirs.Push(e.Key, e)
	case e.Repeated:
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
		isOfOverlay := slices.Contains([]string{format.XattrOpaque, format.XattrRedirect, format.XattrImpure, format.XattrOrigin}, name)
		isOfTenant := name == format.XattrACL || name == format.XattrDefaultACL || strings.HasPrefix(name, "user.")
		if !isOfOverlay && !isOfTenant {
			continue
		}
		if err := unix.Lremovexattr(path, name); err != nil {
			return err
		}
	}
	return nil
}
