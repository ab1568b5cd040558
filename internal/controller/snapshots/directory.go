package snapshots

import (
	"context"
	"fmt"
	"slices"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/retention"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// createDirectory creates the directory of a snapshot whose base is known, and returns how many bytes its user may store
// in it. It can be repeated.
func (r *Reconciler) createDirectory(ctx context.Context, s *v1alpha1.MountSnapshot) (room int64, err error) {
	namespace, err := r.Identify(ctx, s.Namespace)
	if err != nil {
		return 0, err
	}
	if room, err = r.Reserve(ctx, s, namespace); err != nil {
		return 0, err
	}
	dir, err := r.Read(ctx, s.Namespace, s.Status.StoreID)
	if err != nil {
		return 0, catalog.StoreProblem("creating its directory", err)
	}
	entry := catalog.SnapshotEntry(s)
	content := records.Object{Size: entry.Size, Origin: records.Origin{Base: entry.Base(), Secret: entry.Secret}}
	_, err = r.Create(ctx, dir, records.Record{Object: catalog.WithIdentity(content, s, namespace)})
	return room, err
}

// purgeIfFailed deletes what a snapshot that has failed may have written. Complete content stays until the snapshot is
// deleted, because the failure in the status may be forged.
func (r *Reconciler) purgeIfFailed(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	if s.Status.Digest != "" || s.Status.StoreID == "" {
		return nil
	}
	dir, err := r.Read(ctx, s.Namespace, s.Status.StoreID)
	mayBeComplete := dir.State == catalog.Filled || dir.State == catalog.Unreadable
	if err != nil || !dir.BelongsTo(s) || mayBeComplete {
		return err
	}
	return r.Retention.Purge(ctx, dir)
}

// adopt gives a snapshot the directory that its annotation names. It never takes the snapshot again, because the workspace
// may have changed by now.
func (r *Reconciler) adopt(ctx context.Context, s *v1alpha1.MountSnapshot, id string) error {
	// A restore may create the policy and the author's rights after the snapshot, so a refusal is not final.
	_, err := access.Authorize(ctx, r.Reader, r.Writer, s.Spec.Access, s.Namespace)
	if catalog.IsProblem(err) {
		return access.Problemf(v1alpha1.ReasonInProgress, "waiting to adopt its data: %v", err)
	}
	if err != nil {
		return err
	}
	dir, err := r.findRetained(ctx, s, id)
	if err != nil {
		return err
	}
	namespace, err := r.Identify(ctx, s.Namespace)
	if err != nil {
		return err
	}
	if err := r.Retention.CheckAdoption(ctx, s, dir, namespace); err != nil {
		return err
	}
	head, err := r.Retention.Adopt(ctx, s, dir, namespace)
	if catalog.IsFull(err) { // which would be final
		return access.Problemf(v1alpha1.ReasonInProgress, "waiting to adopt its data: %v", err)
	}
	if err != nil {
		return err
	}
	s.Status.StoreID, s.Status.ObjectUID = id, s.UID
	s.Status.Adopted = true
	setContent(s, head)
	r.setReady(s, v1alpha1.ReasonStored, "the snapshot has the content of an earlier MountSnapshot of this name")
	return nil
}

// findRetained returns the stored snapshot with this ID, if its name and its owner are those of s. The problem is the same
// whether or not the ID is another owner's.
func (r *Reconciler) findRetained(ctx context.Context, s *v1alpha1.MountSnapshot, id string) (catalog.Directory, error) {
	const doing = "looking for its data"
	notFound := access.Problemf(v1alpha1.ReasonRetainedDataNotFound,
		"the annotation %s names no stored snapshot with this name and owner: it was purged or never completed, or the store is not restored yet; to take a new snapshot, create the object without that annotation", v1alpha1.StoreIDAnnotation)
	ids, err := r.ListByPrefix(ctx, s.Namespace, catalog.IDPrefix(records.KindSnapshot, s.Name))
	if err != nil {
		return catalog.Directory{}, catalog.StoreProblem(doing, err)
	}
	if !slices.Contains(ids, id) { // a tenant has chosen the ID, which must not become a path of its own
		return catalog.Directory{}, notFound
	}
	dir, err := r.Read(ctx, s.Namespace, id)
	if err != nil {
		return dir, catalog.StoreProblem(doing, err)
	}
	if dir.State == catalog.Unreadable {
		return dir, access.Problemf(v1alpha1.ReasonInProgress, "its data cannot be read (%v): ask an administrator to restore the directory %s from a backup", dir.Err, id)
	}
	isOfOwner := dir.Head.Object.Name == s.Name && dir.Owner().Is(s.Spec.Access)
	if dir.State != catalog.Filled || !isOfOwner {
		return dir, notFound
	}
	return dir, retention.CheckPolicy(s, dir)
}

// reclaim adopts the directory of a stored snapshot again if its head names another object or records a deletion.
func (r *Reconciler) reclaim(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	head, err := r.SeriesOf(s).Head(ctx)
	switch {
	case catalog.IsLost(err), catalog.IsUnreadable(err), head.Purged: // the next check reports that
		return nil
	case err != nil:
		return fmt.Errorf("reading the snapshot's record: %w", err)
	case head.Object.UID == string(s.UID) && head.DeletedAt.IsZero():
		return nil
	}
	_, err = r.Retention.Reclaim(ctx, s, head)
	if catalog.HasReason(err, v1alpha1.ReasonAdoptionNotAllowed) {
		return r.forgetDirectory(ctx, s)
	}
	return err
}

// forgetDirectory clears the status of a snapshot whose directory belongs to another namespace or cluster now, so that it
// waits to adopt the directory. A snapshot that has created the directory would be taken again, so it only gets a warning.
func (r *Reconciler) forgetDirectory(ctx context.Context, s *v1alpha1.MountSnapshot) error {
	if s.Status.StoreID == catalog.NewID(s) {
		r.Warn(s, v1alpha1.ReasonAdoptionNotAllowed, "its data belongs to another cluster or namespace now, which may purge it")
		return nil
	}
	before := s.Status.DeepCopy()
	s.Status = v1alpha1.MountSnapshotStatus{}
	return r.writeStatus(ctx, s, before)
}
