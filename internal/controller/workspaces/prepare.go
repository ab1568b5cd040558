package workspaces

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
	"k8s.io/apimachinery/pkg/api/resource"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// ensurePrepared returns an error unless a workspace ends up with its directory. If the workspace gets the directory now,
// it also returns the head, which saves the caller a read.
func (r *reconciler) ensurePrepared(ctx context.Context, w *v1alpha1.Workspace) (head records.Record, err error) {
	if !w.Opened() {
		setBaseFromSpec(w)
	}
	if !w.Prepared() {
		// Such requests are left over in a manifest or a backup. Their numbers may name other checkpoints by now.
		refuseRequests(w, records.Record{}, v1alpha1.ReasonRequestCanceled,
			"the request was in the spec before the workspace was first ready, as in a restored or reapplied manifest")
	}
	if w.AbandonRequested() {
		if w.Status.Abandoned, err = r.abandon(ctx, w); err != nil {
			return head, err
		}
	}
	switch {
	case w.Status.Abandoned:
		return head, access.Problemf(v1alpha1.ReasonWorkspaceNotFound, "the workspace was abandoned before its first mount: mount it with a base or a size to create it again")
	case w.Prepared():
		return head, nil
	case w.DeletionTimestamp != nil:
		return head, terminating(w)
	}
	prepared := w.DeepCopy()
	if head, err = r.prepare(ctx, prepared); err != nil {
		return head, err
	}
	w.Status = prepared.Status
	if hasSaveRequest(w) && w.Spec.SaveNote != "" { // the note describes an earlier state than any adopted data
		failSaveRequest(w, w.Spec.SaveRequest, "the note was in the spec before the workspace was first ready, as in a restored or reapplied manifest: repeat the request")
	}
	return head, nil
}

// setBaseFromSpec sets status.base, unless that comes from a snapshot.
func setBaseFromSpec(w *v1alpha1.Workspace) {
	if w.Spec.Snapshot == nil {
		w.Status.Base = v1alpha1.BaseOf(v1alpha1.Mount{}.Resume(w).Base(), "")
	}
}

// abandon carries out spec.abandon, and reports whether no node has opened the workspace, and none ever can.
//
// The status cannot show that, because it lags behind the store, and may be from a backup. So the controller competes
// with the nodes for the next record (docs/adr/0055). It purges only a directory that this very object has created.
func (r *reconciler) abandon(ctx context.Context, w *v1alpha1.Workspace) (bool, error) {
	all, err := r.directoriesOf(ctx, w)
	if err != nil {
		return false, err
	}
	i := slices.IndexFunc(all, func(dir catalog.Directory) bool { return dir.BelongsTo(w) })
	if i < 0 {
		return !w.Prepared(), nil
	}
	own := all[i]
	if own.State == catalog.Unreadable || own.Head.WasOpened() || own.Head.Object.Adopted {
		return false, nil
	}
	err = r.retention.Purge(ctx, own)
	return err == nil, catalog.StoreProblem("abandoning the workspace", err)
}

// directoriesOf reads the directories of all workspaces that ever bore the name of w, the last changed first.
func (r *reconciler) directoriesOf(ctx context.Context, w *v1alpha1.Workspace) ([]catalog.Directory, error) {
	const doing = "looking for retained data"
	ids, err := r.ListByPrefix(ctx, w.Namespace, catalog.IDPrefix(records.KindWorkspace, w.Name))
	if err != nil {
		return nil, catalog.StoreProblem(doing, err)
	}
	found := make([]catalog.Directory, len(ids))
	var reads errgroup.Group
	reads.SetLimit(storage.ParallelCalls)
	for i, id := range ids {
		reads.Go(func() (err error) {
			found[i], err = r.Read(ctx, w.Namespace, id)
			return err
		})
	}
	if err := reads.Wait(); err != nil {
		return nil, catalog.StoreProblem(doing, err)
	}
	slices.SortStableFunc(found, func(a, b catalog.Directory) int { return b.Head.Time.Compare(a.Head.Time) })
	return found, nil
}

// permission is the policy that a workspace may use, and the namespace that it is in.
type permission struct {
	policy    *v1alpha1.MountPolicy
	namespace catalog.NamespaceIdentity
}

func (r *reconciler) authorize(ctx context.Context, w *v1alpha1.Workspace) (allowed permission, err error) {
	if allowed.policy, err = access.Authorize(ctx, r.Reader, r.Writer, w.Spec.Access, client.ObjectKey{Namespace: w.Namespace}); err != nil {
		return allowed, err
	}
	allowed.namespace, err = r.Identify(ctx, w.Namespace)
	return allowed, err
}

// checkSize returns the size that the policy allows for the base and the size in a workspace's status.
func (p permission) checkSize(w *v1alpha1.Workspace) (*resource.Quantity, error) {
	decision, refusal := policy.CheckCopy(p.policy, w.Spec.Access, w, w.Status.Size.Value())
	return resource.NewQuantity(decision.Size, resource.BinarySI), access.Refused(refusal)
}

// prepare gives a workspace its retained data or else a new directory, and returns the head. After an error, w.Status is
// incomplete.
func (r *reconciler) prepare(ctx context.Context, w *v1alpha1.Workspace) (records.Record, error) {
	allowed, err := r.authorize(ctx, w)
	if err != nil {
		return records.Record{}, err
	}
	all, err := r.directoriesOf(ctx, w)
	if err != nil {
		return records.Record{}, err
	}
	if dir, isRetained := findRetained(w, all, allowed.namespace); isRetained {
		head, err := r.adopt(ctx, w, dir, allowed)
		if catalog.HasReason(err, v1alpha1.ReasonRetainedDataConflict) {
			r.RequestRetention(dir.Namespace, dir.ID) // a purge needs its RetainedData
		}
		return head, err
	}
	own := catalog.Directory{Namespace: w.Namespace, ID: catalog.NewID(w)}
	for _, dir := range all {
		if dir.ID == own.ID {
			own = dir
		} else if err := r.purgeIfEmptyPredecessor(ctx, w, dir, allowed.namespace); err != nil {
			return records.Record{}, err
		}
	}
	if err := checkExpectsNoData(w); err != nil {
		return records.Record{}, err
	}
	return r.create(ctx, w, own, allowed)
}

// isOfPredecessor reports whether a directory's object had the name and the owner of w.
func isOfPredecessor(w *v1alpha1.Workspace, dir catalog.Directory) bool {
	return !dir.BelongsTo(w) && dir.Head.Object.Name == w.Name && dir.Owner().Is(w.Spec.Access)
}

// findRetained returns the directory that an unprepared workspace must continue, or false if it may start from its base.
func findRetained(w *v1alpha1.Workspace, all []catalog.Directory, namespace catalog.NamespaceIdentity) (catalog.Directory, bool) {
	var filled []catalog.Directory
	for _, dir := range all {
		switch {
		case dir.State == catalog.Unreadable: // nothing proves that it is another owner's
			return dir, true
		case dir.State == catalog.Filled && dir.BelongsTo(w): // the status was not written, or is from a backup
			return dir, true
		case dir.State == catalog.Filled && isOfPredecessor(w, dir):
			filled = append(filled, dir)
		}
	}
	if len(filled) == 0 {
		return catalog.Directory{}, false
	}
	inNamespace := slices.IndexFunc(filled, func(dir catalog.Directory) bool { return namespace.Contains(dir.Head.Object) })
	return filled[max(inNamespace, 0)], true
}

// purgeIfEmptyPredecessor purges the directory of an earlier workspace that contains no data. A Pod may still be granted
// that workspace, and could otherwise fill the directory after the successor has started empty.
func (r *reconciler) purgeIfEmptyPredecessor(ctx context.Context, w *v1alpha1.Workspace, dir catalog.Directory, namespace catalog.NamespaceIdentity) error {
	if dir.State != catalog.Empty || !isOfPredecessor(w, dir) || !namespace.Contains(dir.Head.Object) {
		return nil
	}
	if err := r.retention.CheckIsOrphan(ctx, dir); err != nil {
		return err
	}
	return catalog.StoreProblem("purging an earlier workspace that has no data", r.retention.Purge(ctx, dir))
}

// checkExpectsNoData returns a problem if a workspace without data in the store is from the backup of one with data. That
// happens if the objects are restored before the store. A manifest that was copied under another name carries the
// annotation too, and starts from its base.
func checkExpectsNoData(w *v1alpha1.Workspace) error {
	if !strings.HasPrefix(w.Annotations[v1alpha1.StoreIDAnnotation], catalog.IDPrefix(records.KindWorkspace, w.Name)) {
		return nil
	}
	return access.Problemf(v1alpha1.ReasonRetainedDataNotFound,
		"the annotation %s shows that this Workspace has had data, but the store has none with this name and owner: restore the store, or remove the annotation to start from the base", v1alpha1.StoreIDAnnotation)
}

// create charges and creates the directory of a workspace that starts from its base, and returns the head.
func (r *reconciler) create(ctx context.Context, w *v1alpha1.Workspace, dir catalog.Directory, allowed permission) (head records.Record, err error) {
	base := &v1alpha1.MountSnapshot{}
	if w.Spec.Snapshot != nil {
		if base, err = r.getBaseSnapshot(ctx, w); err != nil {
			return head, err
		}
		setBaseSnapshot(w, base)
	}
	w.Status.StoreID, w.Status.ObjectUID = dir.ID, w.UID
	// A size of zero asks for the policy's default.
	w.Status.Size = cmp.Or(w.Spec.Size, base.Status.CopySize, &resource.Quantity{})
	size, err := allowed.checkSize(w)
	if err != nil {
		return head, err
	}
	w.Status.Size = cmp.Or(w.Spec.Size, size)
	first := firstRecord(w, allowed.namespace)
	if !w.Status.Base.IsStored() { // the size of a snapshot includes its stored Git base
		w.Status.BaseBytes = catalog.GitBaseBytes(first, r.GitCheckoutSize)
	}
	if _, err := r.Reserve(ctx, w, allowed.namespace); err != nil {
		return head, err
	}
	r.Audit(catalog.AuditRecord(audit.PrepareWorkspace, w))
	head, err = r.Create(ctx, dir, first)
	if err != nil || w.Spec.Snapshot == nil {
		return head, err
	}
	return r.linkSnapshot(ctx, base, w)
}

// firstRecord returns the record that creates the directory of a workspace whose status shows its base and its size.
func firstRecord(w *v1alpha1.Workspace, namespace catalog.NamespaceIdentity) records.Record {
	entry := v1alpha1.Mount{}.Resume(w)
	origin := records.Origin{
		Base: entry.Base(), Branch: entry.Branch, Revision: w.Spec.Revision, Secret: entry.Secret,
		Snapshot: w.Status.Snapshot.Ref, SnapshotIsShared: w.Status.Snapshot.Shared,
	}
	if base := w.Status.Base; w.Spec.Snapshot != nil && base.Git != nil {
		origin.Secret = base.Git.SecretName // the entry may name the Secret of spec.snapshot
	}
	object := catalog.WithIdentity(records.Object{Size: entry.Size, Origin: origin}, w, namespace)
	return withSettings(records.Record{Object: object}, w)
}

// getBaseSnapshot returns the snapshot that a workspace starts from, or a problem unless that is stored.
func (r *reconciler) getBaseSnapshot(ctx context.Context, w *v1alpha1.Workspace) (*v1alpha1.MountSnapshot, error) {
	base := &v1alpha1.MountSnapshot{}
	err := r.Reader.Get(ctx, client.ObjectKey{Namespace: w.Namespace, Name: w.Spec.Snapshot.Name}, base)
	if client.IgnoreNotFound(err) != nil {
		return nil, fmt.Errorf("getting the MountSnapshot: %w", err)
	}
	return base, access.CheckBase(w.Spec.Snapshot.Name, base)
}

func setBaseSnapshot(w *v1alpha1.Workspace, base *v1alpha1.MountSnapshot) {
	var fork policy.Request
	fork.StartFrom(w.Spec.Access, base)
	isOfAnotherUser := fork.Snapshot != ""
	w.Status.Base = base.Status.Base
	w.Status.Snapshot = v1alpha1.BaseSnapshot{Ref: base.ContentRef(), Bytes: base.StoredBytes(), DiskBytes: base.Status.DiskBytes, Shared: isOfAnotherUser}
}

// linkSnapshot gives a workspace its own names for the packs of its base snapshot, which may then be deleted. It returns
// the workspace's head.
func (r *reconciler) linkSnapshot(ctx context.Context, s *v1alpha1.MountSnapshot, w *v1alpha1.Workspace) (head records.Record, _ error) {
	from := r.SeriesOf(s)
	snapshotHead, err := from.Head(ctx)
	if err == nil && snapshotHead.Newest().Root.String() != s.Status.Digest {
		err = fs.ErrNotExist
	}
	if err == nil {
		head, err = checkpoints.LinkBases(ctx, r.SeriesOf(w), from, snapshotHead)
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, pack.ErrDamaged) || catalog.IsUnreadable(err) {
		return head, access.Problemf(v1alpha1.ReasonWorkspaceRefused, "the content of the snapshot %s is missing or damaged: %v", s.Name, err)
	}
	return head, catalog.StoreProblem("linking the snapshot", err)
}
