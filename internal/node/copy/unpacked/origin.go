package unpacked

import (
	"context"
	"errors"
	"fmt"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/store"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// Origin finds the lower layers of a copy in the store. It serves one attempt to mount, during which it reads each record
// once, and is not safe for concurrent use.
type Origin struct {
	Store store.Store
	// Head is the newest record of the copy's directory. Find reads it if it is the zero value.
	Head records.Record

	bases *checkpoints.Bases // nil until Find has succeeded
}

// Find returns the directory that contains the layers, which for a fork is its parent's. Errors: those of
// records.Series.Head and checkpoints.FindBases.
func (o *Origin) Find(ctx context.Context, rec overlay.Record) (checkpoints.Bases, error) {
	if o.bases != nil {
		return *o.bases, nil
	}
	series := Directory(o.Store, rec)
	if o.Head.Number == 0 {
		head, err := series.Head(ctx)
		if err != nil {
			return checkpoints.Bases{}, err
		}
		o.Head = head
	}
	bases, err := checkpoints.FindBases(ctx, series, o.Head)
	if err != nil {
		return checkpoints.Bases{}, err
	}
	o.bases = &bases
	return bases, nil
}

// readBases reads the record that lists a copy's lower layers again, with the damage that unpacking them has recorded.
func readBases(ctx context.Context, s store.Store, rec overlay.Record) (records.Record, error) {
	origin := Origin{Store: s}
	bases, err := origin.Find(ctx, rec)
	return bases.Head, err
}

// Directory returns the directory of a copy's workspace, or else of its snapshot. A workspace has its own links to the
// packs of its base snapshot, so that it outlives that.
func Directory(s store.Store, rec overlay.Record) records.Series {
	if rec.IsWorkspace() {
		return s.Series(rec.Pod, records.KindWorkspace, rec.Workspace().ID)
	}
	return s.Series(rec.Pod, records.KindSnapshot, rec.Snapshot.ID)
}

// AcceptsDamage reports whether the user of a workspace has chosen to continue without the damaged files of its base
// layers, for this mount or for an earlier one. A fork follows the choice for its parent.
func AcceptsDamage(ctx context.Context, s store.Store, rec overlay.Record) bool {
	if rec.Loss.Cause == grant.LossDamage && !rec.IsFork() { // the takeover is committed only with the lock, which follows
		return true
	}
	head, err := readBases(ctx, s, rec)
	return err == nil && head.HasAcceptedBaseDamage()
}

// ExplainDamage refuses the mount of a copy, because this part of its lower layers is damaged.
func ExplainDamage(ctx context.Context, s store.Store, rec overlay.Record, part string) error {
	head, _ := readBases(ctx, s, rec) // without it, the message only has fewer details
	files := ""
	if len(head.Damage.Files) > 0 {
		files = fmt.Sprintf(" (damaged files: %d, such as %s)", head.Damage.Count, head.Damage.Files[0])
	}
	if rec.IsFork() {
		const format = "the parent %s of the fork %s is damaged in %s%s: restore the parent from a backup"
		return errors.Join(store.ErrDamaged, refuse(grant.CodeWorkspaceRefused, format, rec.Parent.Name, rec.Workspace().Name, part, files))
	}
	refusal := &grant.Refusal{Code: grant.CodeSnapshotRefused}
	refusal.Message = fmt.Sprintf("the snapshot %s is damaged in %s%s: restore it from a backup, or take another one", rec.Snapshot.Name, part, files)
	if rec.IsWorkspace() {
		refusal.Code = grant.CodeWorkspaceRefused
		refusal.Message = fmt.Sprintf("the workspace %s is damaged in %s%s: restore it from a backup", rec.Workspace().Name, part, files)
		if AcceptsDamage(ctx, s, rec) {
			refusal.Message += ", or get its intact files with `node-mounts store extract`"
		} else if head.Damage.Count > 0 {
			refusal.Message += fmt.Sprintf(", or set spec.acceptDamage to %s to continue without the damaged files", head.Damage.Name())
		}
	}
	return errors.Join(store.ErrDamaged, refusal)
}
