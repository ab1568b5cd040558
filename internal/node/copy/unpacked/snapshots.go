package unpacked

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/store"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// OpenSnapshot unpacks the snapshot of a copy into trees.
//
// A new copy always looks for the snapshot in its own namespace in the store, even if the node has it: that is what
// authorizes the Pod, and what makes a deletion effective. An existing copy keeps its snapshot.
func (o *Origin) OpenSnapshot(ctx context.Context, trees *Trees, rec overlay.Record) (overlay.Snapshot, error) {
	dir, err := trees.Current(rec)
	if dir != "" || err != nil {
		return overlay.Snapshot{Dir: dir, Depth: rec.Base.Depth}, err
	}
	bases, err := o.Find(ctx, rec)
	if err != nil {
		return overlay.Snapshot{}, explainHead(rec, err)
	}
	content, err := findSnapshot(bases.Head, rec)
	if err != nil {
		return overlay.Snapshot{}, err
	}
	from := Source{Bases: bases, Layer: content, CoversBase: rec.Base.Source != ""}
	dir, err = trees.Get(ctx, rec, from)
	if errors.Is(err, layer.ErrDamaged) && AcceptsDamage(ctx, o.Store, rec) {
		dir, err = trees.GetIntactFiles(ctx, rec, from)
	}
	switch {
	case errors.Is(err, layer.ErrDamaged) && rec.IsWorkspace():
		return overlay.Snapshot{}, ExplainDamage(ctx, o.Store, rec, "its base snapshot")
	case errors.Is(err, layer.ErrDamaged):
		return overlay.Snapshot{}, ExplainDamage(ctx, o.Store, rec, "the store")
	case err != nil:
		return overlay.Snapshot{}, explainHead(rec, err)
	}
	return overlay.Snapshot{Dir: dir, Depth: bases.Head.Base.Depth}, nil
}

// findSnapshot returns the content of rec's snapshot in the head of its origin, if that has the digest and the base that rec
// expects.
func findSnapshot(head records.Record, rec overlay.Record) (records.Layer, error) {
	name := rec.Snapshot.Name
	content := head.Snapshot
	if !rec.IsWorkspace() {
		// A copy that has lost its unpacked snapshot gets it again for as long as that is retained.
		isNewCopy := rec.SnapshotDir == ""
		comesTooLate := isNewCopy && head.IsDeleted()
		if head.Purged || comesTooLate || !store.BelongsTo(head, rec.Pod, records.KindSnapshot, name) {
			return records.Layer{}, errNoSnapshot(name)
		}
		checkpoint := head.Newest()
		if !checkpoint.Exists() {
			return records.Layer{}, refuse(grant.CodeSnapshotRefused, "the snapshot %s is not ready: see `kubectl describe mountsnapshot %[1]s`", name)
		}
		content = records.Layer{Root: checkpoint.Root, Packs: head.Packs, DiskBytes: checkpoint.DiskBytes}
	}
	if want := rec.Snapshot.Digest; want != "" && want != content.Root.String() {
		return records.Layer{}, refuse(codeOf(rec), "the store has no content with the digest of the snapshot %s: restore it from a backup", name)
	}
	if !head.Base.SameContent(rec.Base) {
		return records.Layer{}, refuse(grant.CodeSnapshotRefused, "the snapshot %s has the base %s, not %s: give the mount that base", name, head.Base, rec.Base)
	}
	return content, nil
}

// explainHead puts the errors of reading the records of rec's origin into words.
func explainHead(rec overlay.Record, err error) error {
	isGone := errors.Is(err, fs.ErrNotExist) || errors.Is(err, records.ErrPurged)
	isUnreadable := errors.Is(err, records.ErrDamaged) || errors.Is(err, records.ErrNewer)
	switch {
	case isGone && !rec.IsWorkspace():
		return errNoSnapshot(rec.Snapshot.Name)
	case isUnreadable:
		return refuse(codeOf(rec), "the snapshot %s cannot be used: %v", rec.Snapshot.Name, err)
	}
	return err
}

func errNoSnapshot(name string) error {
	return refuse(grant.CodeSnapshotRefused, "the Pod's namespace has no snapshot %s with this ID: it has been deleted, belongs to another namespace, or is missing from a restored backup", name)
}

func codeOf(rec overlay.Record) grant.Code {
	if rec.IsWorkspace() {
		return grant.CodeWorkspaceRefused
	}
	return grant.CodeSnapshotRefused
}

// refuse returns an error whose code and message go into the Pod's status unchanged.
func refuse(code grant.Code, format string, args ...any) error {
	return &grant.Refusal{Code: code, Message: fmt.Sprintf(format, args...)}
}
