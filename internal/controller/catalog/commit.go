package catalog

import (
	"context"
	"errors"
	"fmt"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Commit makes a changed copy of a directory's head the new head, and returns that. If anyone else has committed since
// the head was read, the error is records.ErrConflict, and the caller must read and decide again. After any error, the
// record may have been committed all the same.
func (c *Catalog) Commit(ctx context.Context, namespace, id string, changed records.Record) (records.Record, error) {
	series := c.Series(namespace, id)
	head, err := series.Commit(ctx, changed)
	mayArriveLater := err != nil && !errors.Is(err, records.ErrConflict) && !errors.Is(err, storage.ErrFull)
	// A late first record only creates an empty directory, which is purged if its object is gone.
	if mayArriveLater && changed.Number > 0 {
		c.pendingCommits.Store(series.Dir, changed.Number+1)
	}
	return head, err
}

// FencePendingCommits makes sure that no commit which has timed out can still change a directory. Without such a commit,
// it makes no request.
//
// Usually the next reconcile repeats the commit, and only one of the two wins. But that reconcile may need none, as when
// a request was withdrawn. So an unchanged record takes the name first. After a restart, a late record is corrected once
// it has arrived, like one from a restored backup.
func (c *Catalog) FencePendingCommits(ctx context.Context, namespace, id string) error {
	series := c.Series(namespace, id)
	pending, exists := c.pendingCommits.Load(series.Dir)
	if !exists {
		return nil
	}
	_, err := series.Update(ctx, func(head *records.Record) error {
		if head.Number >= pending.(int64) {
			return records.ErrUnchanged
		}
		return nil
	})
	if err != nil && !IsLost(err) && !IsUnreadable(err) {
		return fmt.Errorf("ruling out a commit that has timed out: %w", err)
	}
	c.pendingCommits.CompareAndDelete(series.Dir, pending)
	return nil
}

// Create commits the first record of an object's directory, and returns the head. dir may exist already, from an attempt
// that did not reach the object's status. Errors are those of [StoreProblem].
func (c *Catalog) Create(ctx context.Context, dir Directory, first records.Record) (records.Record, error) {
	const doing = "creating its directory"
	next := dir.Head
	switch {
	case dir.State == Absent:
		next = first
		next.AssignedAt = c.Clock.Now().UTC()
	case dir.State == Unreadable:
		return records.Record{}, StoreProblem(doing, dir.Err)
	case dir.State == Purged:
		return records.Record{}, access.Problemf(v1alpha1.ReasonRetainedDataNotFound, "its directory %s has been purged: delete this object, and create it again", dir.ID)
	case next.Object.UID != first.Object.UID:
		return records.Record{}, access.Problemf(v1alpha1.ReasonRetainedDataConflict, "another object has adopted its directory %s: delete this one, and create it again", dir.ID)
	case next.Object.Origin.Fork != first.Object.Origin.Fork: // the earlier attempt may have pinned another parent
		return records.Record{}, access.Problemf(v1alpha1.ReasonWorkspaceConflict, "the Workspace %s was replaced while it was being forked: delete this fork, and create it again", first.Object.Origin.Fork.Name)
	case next.Object == first.Object, next.WasOpened():
		return dir.Head, nil
	default: // the spec has changed since the earlier attempt
		next.Object = first.Object
	}
	head, err := c.Commit(ctx, dir.Namespace, dir.ID, next)
	return head, StoreProblem(doing, err)
}
