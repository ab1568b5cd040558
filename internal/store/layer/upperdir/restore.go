//go:build linux

package upperdir

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// RestoreOptions configures [Restore]. Its functions may be nil.
type RestoreOptions struct {
	// Owner replaces the user and the group of the header, also in ACLs. Other IDs are kept, and so is root
	// in the changes to an image.
	Owner grant.Owner
	// SetID keeps the set-user-ID and set-group-ID bits of files. It is for a filesystem that is mounted with nosuid,
	// or a directory that only root can reach.
	SetID bool
	// IndexDir, unless it is "", is the SaveOptions.IndexDir of the directory. Its newest index shows which files can stay.
	// Afterwards it has the index of the tree, unless that is too large or something was left out.
	IndexDir string
	// Reserve is called with the total disk usage, in steps of at least 1 MiB, before the space is used.
	Reserve func(bytes int64) error
	// Progress is called with the bytes of data that have been restored, about once for each MiB.
	Progress func(restored, total int64)
	// OnChange is called with the path of each entry that is removed or created, and of each directory whose attributes are
	// set. It is not called for all beneath a removed directory.
	OnChange func(path string)
	// OnDamage makes the restore continue without what is damaged, and is called with each such path. That of a
	// directory ends with a slash, and means that some or all of its entries are lost, with all beneath them. The
	// result hides what the lower layers of the stack contain in those places.
	OnDamage func(path string)
}

// Slack returns how many bytes a filesystem of that size must keep from its tenant, for a restore to use: the
// directories get another layout, and hard links a temporary one. A restore also needs two more inodes.
func Slack(size int64) int64 { return format.RoundUp(size/50, format.DiskBlock) }

// Restore makes s.Upper equal to the layer that a tree describes, whatever it contains. The result can be the upper or a
// lower layer of an overlay. It returns an upper bound of its disk usage, which is at most Header.DiskBytes.
//
// It reads the data only of the files that the directory lacks. With Stack.Device or Stack.IsSealed, it also skips the
// directories that equal those of the tree, and their listings. It removes all that differs before it creates anything,
// so it needs no more space than the larger of the two states. After an error, the directory is in neither state, and
// another call can complete it, unless it is sealed. It does not sync the files.
//
// Nothing else may use the directory meanwhile, not even an overlay. It gets the attributes of the origin's root (see
// [Stack.CopyRoot]), so its parent must keep other users out.
//
// Errors: ErrDamaged, and those of Reserve, the chunks and the disk.
func Restore(ctx context.Context, t layer.Tree, s Stack, o RestoreOptions) (diskBytes int64, _ error) {
	return orWalking(s, func(s Stack) (int64, error) {
		r, err := newRestorer(ctx, t, s, o)
		if err != nil {
			return 0, err
		}
		defer r.index.close()
		if err := r.removeDiffering(ctx, t.Chunks); err != nil {
			return 0, err
		}
		if err := r.createMissing(ctx); err != nil {
			return r.space.used, err
		}
		if o.IndexDir != "" {
			r.writeIndex(ctx, t.Root)
		}
		return r.space.used, nil
	})
}

// newRestorer changes nothing. The caller closes the result's index.
func newRestorer(ctx context.Context, t layer.Tree, s Stack, o RestoreOptions) (*restorer, error) {
	tree, err := format.Open(ctx, t)
	if err != nil {
		return nil, err
	}
	r := &restorer{RestoreOptions: o, stack: s, tree: tree, owner: format.NewOwnerMap(tree.Header, o.Owner)}
	r.index = openNewestIndex(o.IndexDir, s.Tables)
	// With another owner, a listing that equals the disk's describes other files.
	if tree.Header.Owner != o.Owner || o.OnDamage != nil {
		return r, nil
	}
	if err := r.findSkippable(ctx); err != nil {
		r.index.close()
		return nil, err
	}
	return r, nil
}

// explainRestore names the entry in an error of creating it, which may be nil.
func explainRestore(e *format.Entry, err error) error {
	// These mean a size, a symlink's target or an attribute that no file can have, or a file that is there twice.
	errno, _ := errors.AsType[unix.Errno](err)
	if errno == unix.EFBIG || errno == unix.EINVAL || errno == unix.EEXIST {
		err = format.Damagef("%v", err)
	}
	return format.PathError("restore", e.Key, err)
}
