package unpacked

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/node/cache"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// incompleteMark is in the key of a tree that lacks its damaged files.
const incompleteMark = ".incomplete-"

// Source is a tree in the store.
type Source struct {
	// Layer is one of Bases.
	Bases checkpoints.Bases
	Layer records.Layer
	// CoversBase is true if the tree lies above a base that has files.
	CoversBase bool
	// Family, unless it is "", names trees that are alike. One that no overlay can still read is updated, instead of
	// unpacking another.
	Family string
	// Finish, unless it is nil, adapts the new directory before any copy gets it.
	Finish func(dir string)
}

// isMarkedDamaged reports whether the record lists damage of the tree. That is unknown for a pinned checkpoint, which
// shares its packs with the parent's other checkpoints.
func (s Source) isMarkedDamaged() bool {
	hasOwnPacks := s.Layer.Root != s.Bases.Pinned.Root
	return hasOwnPacks && slices.ContainsFunc(s.Layer.Packs, func(p pack.Pack) bool { return p.Damaged })
}

// GetFunc unpacks a stored tree for a copy, and returns its directory.
type GetFunc func(ctx context.Context, rec overlay.Record, from Source) (dir string, _ error)

// Get returns the directory of a tree, and keeps it for the copy, through reboots, until Release. It unpacks the tree
// unless the node has it, and records any damage that it meets in the store. The caller must have found the tree in the
// store of the copy's namespace. Errors: layer.ErrDamaged.
func (t *Trees) Get(ctx context.Context, rec overlay.Record, from Source) (dir string, _ error) {
	return t.get(ctx, rec, keyOf(rec, from), func(ctx context.Context, dir string) (int64, error) {
		bytes, err := t.unpack(ctx, rec, from, dir, upperdir.RestoreOptions{})
		isRepaired := err == nil && from.isMarkedDamaged()
		if errors.Is(err, layer.ErrDamaged) || isRepaired {
			t.check(ctx, from.Bases.Series)
		}
		return bytes, err
	})
}

// GetIntactFiles unpacks the undamaged files of a damaged tree, for this copy alone. It returns layer.ErrDamaged if a
// directory has lost names, beneath which the base would show outdated files.
func (t *Trees) GetIntactFiles(ctx context.Context, rec overlay.Record, from Source) (dir string, _ error) {
	key := keyOf(rec, from) + incompleteMark + rec.ID
	return t.get(ctx, rec, key, func(ctx context.Context, dir string) (int64, error) {
		hasLostNames := false
		onDamage := func(path string) { hasLostNames = hasLostNames || strings.HasSuffix(path, "/") }
		bytes, err := t.unpack(ctx, rec, from, dir, upperdir.RestoreOptions{OnDamage: onDamage})
		if err == nil && hasLostNames && from.CoversBase {
			return 0, fmt.Errorf("%w: the listing of a directory is lost", layer.ErrDamaged)
		}
		return bytes, err
	})
}

// keyOf starts with the digest, which is how RootOf finds it.
func keyOf(rec overlay.Record, from Source) string {
	return fmt.Sprintf("%x%s", from.Layer.Root[:], keySuffix(rec, from))
}

func keySuffix(rec overlay.Record, from Source) string {
	return strings.TrimSuffix(fmt.Sprintf(".%s.%d.%d.%s", rec.Pod.Namespace, rec.Owner.UID, rec.Owner.GID, from.Family), ".")
}

// RootOf returns the digest of the tree in a directory that Get has returned, or zero for any other.
func RootOf(dir string) pack.Digest {
	digits, _, _ := strings.Cut(cache.KeyOf(dir), ".")
	root, _ := pack.ParseDigest("sha256:" + digits)
	return root
}

// IsIncomplete reports whether dir is a result of GetIntactFiles.
func IsIncomplete(dir string) bool { return strings.Contains(cache.KeyOf(dir), incompleteMark) }

func (t *Trees) get(ctx context.Context, rec overlay.Record, key string, fill func(context.Context, string) (int64, error)) (dir string, _ error) {
	opened, err := t.openCache()
	if err != nil {
		return "", err
	}
	dir, err = opened.Get(ctx, key, rec.Name(), fill)
	if err != nil {
		return "", err
	}
	if err := opened.Persist(key); err != nil {
		return "", fmt.Errorf("syncing an unpacked layer: %w", err)
	}
	return dir, nil
}

// unpack fills dir, and returns the bytes that it takes on the disk. upperdir.Restore refuses a tree that would take more
// than its header says, and the tree's digest covers that header.
func (t *Trees) unpack(ctx context.Context, rec overlay.Record, from Source, dir string, options upperdir.RestoreOptions) (int64, error) {
	tree, closeTree := from.Bases.OpenLayer(from.Layer)
	defer closeTree()
	header, err := layer.ReadHeader(ctx, tree)
	if err != nil {
		return 0, err
	}
	if header.DiskBytes > from.Layer.DiskBytes {
		return 0, fmt.Errorf("%w: it would take more of the node's disk than its record says", layer.ErrDamaged)
	}
	var reused int64 // the bytes that dir takes already
	var changed changedPaths
	if from.Family != "" {
		if reused, err = t.recycle(dir, keySuffix(rec, from)); err != nil {
			return 0, fmt.Errorf("reusing an unpacked layer: %w", err)
		}
		options.IndexDir, options.OnChange = indexDirOf(dir), changed.add
	}
	isUpdate, needed := reused > 0, max(header.DiskBytes-reused, 0)
	t.cfg.Log.Info("unpacking a layer", "kind", t.cfg.Name, "namespace", rec.Pod.Namespace, "digest", tree.Root, "bytes", header.DiskBytes, "update", isUpdate)
	space := t.cfg.Settings.Disk.NewAllocation(rec.Pod.UID)
	defer space.Release()
	if err := space.Set(diskspace.Admission, 0, diskspace.Amount{Bytes: needed}); err != nil {
		return 0, err
	}
	to, err := beneath.OpenRoot(dir)
	if err != nil {
		return 0, fmt.Errorf("opening the directory for a layer: %w", err)
	}
	defer to.Close()
	options.Owner = rec.Owner
	options.SetID = t.cfg.SetID
	reserve := overlay.ReserveInSteps(space, diskspace.Admission, needed)
	options.Reserve = func(total int64) error { return reserve(max(total-reused, 0)) }
	bytes, err := upperdir.Restore(ctx, tree, upperdir.Stack{Upper: to, IsSealed: true, Tables: from.Bases.Series.Tables}, options)
	if err == nil && isUpdate {
		err = changed.finish(dir)
	}
	if err != nil {
		return 0, err
	}
	if from.Finish != nil {
		from.Finish(dir)
	}
	return bytes, space.Commit(nil)
}

// check brings the damage in a directory's record up to date. After an error, the controller's next check does that.
func (t *Trees) check(ctx context.Context, series records.Series) {
	if _, err := checkpoints.CheckAndRecord(ctx, series); err != nil {
		t.cfg.Log.Warn("checking a directory of the store", "directory", series.Dir, "error", err)
	}
}
