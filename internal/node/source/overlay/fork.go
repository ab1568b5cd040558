package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
)

// snapshotKey returns the key of a view's snapshot in the cache. It has the digest that the content was
// verified against, if the grant has one.
func (rec record) snapshotKey() string {
	return fmt.Sprintf("%s.%s.%d.%d", rec.Snapshot.UID, strings.TrimPrefix(rec.Snapshot.Digest, "sha256:"), rec.Owner.UID, rec.Owner.GID)
}

// unpackSnapshot returns the directory with the unpacked snapshot of rec, and keeps it for the view. All
// views of one snapshot and owner share it. It gives rec the depth of the snapshot's base, whose objects the
// snapshot relies on.
//
// A new view always looks for the snapshot in its own namespace on the claim, even if the node has it:
// that is what authorizes the Pod, and what makes a deletion effective. An existing view keeps its snapshot.
func (s *Store) unpackSnapshot(ctx context.Context, rec *record) (dir string, err error) {
	snapshots, err := s.openSnapshots()
	if err != nil {
		return "", err
	}
	if rec.SnapshotDir != "" {
		if dir, ok := snapshots.Acquire(rec.snapshotKey(), rec.viewID()); ok {
			return dir, nil
		}
	}
	file, err := findStored(s.snapshotSource(ctx, *rec), rec.Snapshot.Digest)
	if want := rec.Snapshot.Digest; err == nil && want != "" && want != file.digest {
		err = fmt.Errorf("%w: the file on the claim does not have the digest of the MountSnapshot", layer.ErrDamaged)
	}
	if err == nil && !file.base.SameContent(rec.Base) {
		return "", refuse(grant.CodeSnapshotRefused, "the snapshot %s has the base %s, not %s: give the mount that base", rec.Snapshot.Name, file.base, rec.Base)
	}
	if err == nil {
		rec.Base.Depth = file.base.Depth
		dir, err = snapshots.Get(ctx, rec.snapshotKey(), rec.viewID(), func(ctx context.Context, dir string) (int64, error) {
			return s.unpack(ctx, *rec, file, dir)
		})
	}
	if rec.Key.Workspace != "" && (errors.Is(err, layer.ErrDamaged) || errors.Is(err, errNotStored)) {
		return "", errors.Join(ErrDamaged, refuse(grant.CodeWorkspaceRefused, "the workspace's base, the file %s on the shared volume, is damaged or missing: "+
			"restore it from a backup", snapshotdir.File(rec.Snapshot.Digest)))
	} else if err != nil {
		return "", explainUnpack(rec.Snapshot.Name, err)
	}
	return dir, snapshots.Persist(rec.snapshotKey())
}

// snapshotSource returns the directory with the file of rec's snapshot. A workspace has its own link to that.
func (s *Store) snapshotSource(ctx context.Context, rec record) generations.Dir {
	return s.claimDir(ctx, rec.Pod, cmp.Or(rec.workspace().UID, rec.Snapshot.UID))
}

// unpack unpacks the file into dir, verifies its digest, and returns the bytes used on the disk.
func (s *Store) unpack(ctx context.Context, rec record, file stored, dir string) (int64, error) {
	s.cfg.Log.Info("unpacking a snapshot", "namespace", rec.Pod.Namespace, "snapshot", rec.Snapshot.String(), "bytes", file.size)
	space := s.cfg.Disk.NewAllocation(rec.Pod.UID)
	defer space.Release()
	if err := space.Set(diskspace.Admission, 0, diskspace.Amount{Bytes: file.size}); err != nil {
		return 0, err
	}
	from, closeFile, err := s.snapshotSource(ctx, rec).Open(file.name)
	if err != nil {
		return 0, err
	}
	defer closeFile()
	from.Digest = file.digest
	to, err := beneath.OpenRoot(dir)
	if err != nil {
		return 0, err
	}
	defer to.Close()
	bytes, err := layer.Restore(ctx, []layer.File{from}, to,
		layer.RestoreOptions{Owner: rec.Owner, Reserve: reserveInSteps(space, diskspace.Admission, file.size)})
	if err != nil {
		return 0, err
	}
	return bytes, space.Commit(nil)
}

func explainUnpack(name string, err error) error {
	switch {
	case errors.Is(err, layer.ErrDamaged):
		return errors.Join(ErrDamaged, refuse(grant.CodeSnapshotRefused, "the snapshot %s cannot be used: %v: take another one", name, err))
	case errors.Is(err, errNotStored):
		return refuse(grant.CodeSnapshotRefused, "the snapshot %s is not ready: see `kubectl describe mountsnapshot %[1]s`", name)
	case errors.Is(err, fs.ErrNotExist):
		return refuse(grant.CodeSnapshotRefused, "the Pod's namespace has no snapshot %s with this UID: it has been deleted, or belongs to another namespace", name)
	}
	return err
}
