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
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/workers"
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
		return head, terminating(w, head)
	}
	prepared := w.DeepCopy()
	if head, err = r.prepare(ctx, prepared); err != nil {
		expiryErr := r.expireUnprepared(ctx, w)
		return head, errors.Join(err, expiryErr)
	}
	w.Status = prepared.Status
	if hasSaveRequest(w) && w.Spec.SaveNote != "" { // the note describes an earlier state than any adopted data
		failSaveRequest(w, w.Spec.SaveRequest, "the note was in the spec before the workspace was first ready, as in a restored or reapplied manifest: repeat the request")
	}
	return head, nil
}

// expireUnprepared deletes a temporary workspace that has not become ready within its idle TTL, or a day if that is longer.
// Nothing else would if its creator has crashed.
func (r *reconciler) expireUnprepared(ctx context.Context, w *v1alpha1.Workspace) error {
	isOld := r.Clock.Since(w.CreationTimestamp.Time) > max(w.Spec.IdleTTL(), v1alpha1.TemporaryIdleTTL)
	if !w.Spec.IsTemporary() || !isOld {
		return nil
	}
	return r.deleteVersion(ctx, w)
}

// setBaseFromSpec sets status.base, unless that comes from a snapshot or a parent.
func setBaseFromSpec(w *v1alpha1.Workspace) {
	if !w.Spec.InheritsBase() {
		w.Status.Base = v1alpha1.BaseOf(v1alpha1.Mount{}.Resume(w).Base(), "")
	}
}

// abandon carries out spec.abandon, and reports whether no node has opened the workspace, and none ever can.
//
// The status cannot show that, because it lags behind the store, and may be from a backup. So the controller competes
// with the nodes for the next record (docs/design/tenancy.md#templates). It purges only a directory that this very
// object has created.
func (r *reconciler) abandon(ctx context.Context, w *v1alpha1.Workspace) (bool, error) {
	all, err := r.directoriesOf(ctx, w.Namespace, w.Name)
	if err != nil {
		return false, err
	}
	i := slices.IndexFunc(all, func(dir catalog.Directory) bool { return dir.BelongsTo(w) })
	if i < 0 {
		return !w.Prepared(), nil
	}
	own := all[i]
	if own.State == catalog.Unreadable || wasUsed(own.Head) || own.Head.Object.Adopted {
		return false, nil
	}
	err = r.retention.Purge(ctx, own)
	return err == nil, catalog.StoreProblem("abandoning the workspace", err)
}

// directoriesOf reads the directories of all workspaces that ever bore a name, the last bearer first. The time of a
// head only breaks a tie, because a restore is followed by a commit to each directory, in any order.
func (r *reconciler) directoriesOf(ctx context.Context, namespace, name string) ([]catalog.Directory, error) {
	const doing = "looking for retained data"
	ids, err := r.ListByPrefix(ctx, namespace, catalog.IDPrefix(records.KindWorkspace, name))
	if err != nil {
		return nil, catalog.StoreProblem(doing, err)
	}
	found := make([]catalog.Directory, len(ids))
	var reads errgroup.Group
	reads.SetLimit(storage.ParallelCalls)
	for i, id := range ids {
		reads.Go(func() (err error) {
			found[i], err = r.Read(ctx, namespace, id)
			return err
		})
	}
	if err := reads.Wait(); err != nil {
		return nil, catalog.StoreProblem(doing, err)
	}
	slices.SortStableFunc(found, func(a, b catalog.Directory) int {
		return cmp.Or(b.Head.AssignedAt.Compare(a.Head.AssignedAt), b.Head.Time.Compare(a.Head.Time))
	})
	return found, nil
}

// permission is the policy that a workspace may use, and the namespace that it is in.
type permission struct {
	policy    *v1alpha1.MountPolicy
	namespace catalog.NamespaceIdentity
}

func (r *reconciler) authorize(ctx context.Context, w *v1alpha1.Workspace) (allowed permission, err error) {
	if allowed.policy, err = access.Authorize(ctx, r.Reader, r.Writer, w.Spec.Access, w.Namespace); err != nil {
		return allowed, err
	}
	allowed.namespace, err = r.Identify(ctx, w.Namespace)
	return allowed, err
}

// decide returns the size and the history's budget that the policy allows for the base in a workspace's status.
// size and budget are in bytes, or 0 for the default.
func (p permission) decide(w *v1alpha1.Workspace, size, budget int64) (policy.Decision, error) {
	decision, refusal := policy.CheckSize(p.policy, w, size, budget)
	return decision, access.Refused(refusal)
}

// prepare gives a workspace its retained data or else a new directory, and returns the head. After an error, w.Status is
// incomplete.
func (r *reconciler) prepare(ctx context.Context, w *v1alpha1.Workspace) (records.Record, error) {
	allowed, err := r.authorize(ctx, w)
	if err != nil {
		return records.Record{}, err
	}
	all, err := r.directoriesOf(ctx, w.Namespace, w.Name)
	if err != nil {
		return records.Record{}, err
	}
	retained := findRetained(w, all, allowed.namespace)
	if len(retained) > 1 {
		return records.Record{}, r.awaitChoice(w, retained)
	}
	if len(retained) == 1 {
		dir := retained[0]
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
	if err := r.purgeEarlierHome(ctx, w); err != nil {
		return records.Record{}, err
	}
	switch {
	case w.Spec.Fork != nil:
		return r.createFork(ctx, w, own, allowed)
	case w.Spec.Snapshot != nil:
		return r.createFromSnapshot(ctx, w, own, allowed)
	}
	return r.create(ctx, w, own, w.Spec.Size, allowed)
}

// isOfPredecessor reports whether a directory's object had the name and the owner of w.
func isOfPredecessor(w *v1alpha1.Workspace, dir catalog.Directory) bool {
	return !dir.BelongsTo(w) && dir.Head.Object.Name == w.Name && dir.Owner().Is(w.Spec.Access)
}

// findRetained returns the directory that an unprepared workspace must continue, or none if it may start from its base.
// If it returns several, one of them has to be chosen.
func findRetained(w *v1alpha1.Workspace, all []catalog.Directory, namespace catalog.NamespaceIdentity) []catalog.Directory {
	var named, inNamespace, elsewhere []catalog.Directory
	for _, dir := range all {
		switch {
		case dir.State == catalog.Unreadable: // nothing proves that it is another owner's
			return []catalog.Directory{dir}
		case dir.State == catalog.Filled && dir.BelongsTo(w): // the status was not written, or is from a backup
			return []catalog.Directory{dir}
		case dir.State != catalog.Filled, !isOfPredecessor(w, dir), dir.IsDiscarded():
		case dir.ID == w.Annotations[v1alpha1.StoreIDAnnotation] && namespace.Contains(dir.Head.Object):
			named = append(named, dir)
		case dir.Head.SetAside:
		case namespace.Contains(dir.Head.Object):
			inNamespace = append(inNamespace, dir)
		default:
			elsewhere = append(elsewhere, dir)
		}
	}
	switch {
	case len(named) > 0:
		return named
	case len(inNamespace) > 0:
		return inNamespace
	}
	return elsewhere[:min(len(elsewhere), 1)] // which waits for an administrator's permission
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

// create creates the directory of a workspace whose status shows its base, and returns the head. size is nil for the default.
func (r *reconciler) create(ctx context.Context, w *v1alpha1.Workspace, dir catalog.Directory, size *resource.Quantity, allowed permission) (records.Record, error) {
	first, err := firstRecord(w, dir, size, allowed)
	if err != nil {
		return records.Record{}, err
	}
	return r.createDirectory(ctx, w, dir, first, allowed)
}

// firstRecord checks the policy, sets the directory and the sizes in the status, and returns the record that creates the
// directory. The status must show the base. size is nil for the policy's default.
func firstRecord(w *v1alpha1.Workspace, dir catalog.Directory, size *resource.Quantity, allowed permission) (records.Record, error) {
	w.Status.StoreID, w.Status.ObjectUID = dir.ID, w.UID
	w.Status.Size = cmp.Or(size, &resource.Quantity{})
	decision, err := allowed.decide(w, w.Status.Size.Value(), w.Spec.History.BudgetBytes())
	if err != nil {
		return records.Record{}, err
	}
	if w.Spec.HomeOf != "" {
		decision.Size = min(decision.Size, v1alpha1.DefaultHomeSize)
	}
	w.Status.Size = cmp.Or(size, resource.NewQuantity(decision.Size, resource.BinarySI))
	w.Status.HistoryBytes = grant.HistoryBudget(w.Status.Size.Value(), decision.HistoryBudget)
	return recordOfStatus(w, decision.HistoryBudget, allowed.namespace), nil
}

// recordOfStatus returns a record without content, for a workspace whose status shows its base and its size. budget is that
// of its history in bytes, or 0 for the default.
func recordOfStatus(w *v1alpha1.Workspace, budget int64, namespace catalog.NamespaceIdentity) records.Record {
	entry := v1alpha1.Mount{}.Resume(w)
	origin := records.Origin{
		Base: entry.Base(), Branch: entry.Branch, Revision: w.Spec.Revision, Secret: entry.Secret,
		Snapshot: w.Status.Snapshot.Ref, SnapshotIsShared: w.Status.Snapshot.Shared,
	}
	if base := w.Status.Base; w.Spec.Snapshot != nil && base.Git != nil {
		origin.Secret = base.Git.SecretName // the entry may name the Secret of spec.snapshot
	}
	object := records.Object{Size: entry.Size, HistoryBudget: budget, Temporary: w.Spec.IsTemporary(), Origin: origin}
	return withSettings(records.Record{Object: catalog.WithIdentity(object, w, namespace)}, w)
}

// createDirectory charges a new workspace, commits its first record, and returns the head.
func (r *reconciler) createDirectory(ctx context.Context, w *v1alpha1.Workspace, dir catalog.Directory, first records.Record, allowed permission) (records.Record, error) {
	if !w.Status.Base.IsStored() { // the size of a snapshot includes its stored Git base
		w.Status.BaseBytes = catalog.GitBaseBytes(first, r.GitCheckoutSize)
	}
	if _, err := r.Reserve(ctx, w, allowed.namespace); err != nil {
		return records.Record{}, err
	}
	entry := catalog.AuditRecord(audit.PrepareWorkspace, w)
	if origin := w.Spec.Fork; origin != nil {
		entry.From, entry.Checkpoint = origin.Workspace, &origin.Checkpoint
	}
	r.Audit(entry)
	first.Generation = r.StoreGeneration
	return r.Create(ctx, dir, first)
}

// createFromSnapshot creates the directory of a workspace with its base snapshot, and returns the head.
func (r *reconciler) createFromSnapshot(ctx context.Context, w *v1alpha1.Workspace, dir catalog.Directory, allowed permission) (records.Record, error) {
	base, err := r.getBaseSnapshot(ctx, w)
	if err != nil {
		return records.Record{}, err
	}
	if err := checkInheritedImage(w, catalog.SnapshotEntry(base).Base()); err != nil {
		return records.Record{}, err
	}
	setBaseSnapshot(w, base)
	if _, err := r.create(ctx, w, dir, cmp.Or(w.Spec.Size, base.Status.CopySize), allowed); err != nil {
		return records.Record{}, err
	}
	return r.linkSnapshot(ctx, w)
}

// checkInheritedImage returns a problem if spec.image is set, and is not the base of the workspace's snapshot or parent.
func checkInheritedImage(w *v1alpha1.Workspace, inherited grant.Base) error {
	if w.Spec.Image == nil || inherited.SameContent(grant.Base{Kind: grant.KindImage, Source: w.Spec.Image.Reference}) {
		return nil
	}
	return access.Problemf(v1alpha1.ReasonWorkspaceRefused, "spec.image is not the base that the workspace inherits: create the Workspace without it, or with the digest of that base")
}

// getBaseSnapshot returns the snapshot that a workspace starts from, or a problem unless that is stored.
func (r *reconciler) getBaseSnapshot(ctx context.Context, w *v1alpha1.Workspace) (*v1alpha1.MountSnapshot, error) {
	base := &v1alpha1.MountSnapshot{}
	err := r.Reader.Get(ctx, client.ObjectKey{Namespace: w.Namespace, Name: w.Spec.Snapshot.Name}, base)
	if client.IgnoreNotFound(err) != nil {
		return nil, fmt.Errorf("getting the MountSnapshot: %w", err)
	}
	return base, access.CheckSnapshot(w.Spec.Snapshot.Name, base)
}

func setBaseSnapshot(w *v1alpha1.Workspace, base *v1alpha1.MountSnapshot) {
	var request policy.Request
	request.StartFrom(w.Spec.Access, base)
	isOfAnotherUser := request.Snapshot != ""
	w.Status.Base = base.EffectiveBase()
	w.Status.Snapshot = v1alpha1.BaseSnapshot{Ref: base.ContentRef(), Bytes: base.StoredBytes(), DiskBytes: base.Status.DiskBytes, Shared: isOfAnotherUser}
}

// admitCopy returns a problem if too many workers are copying packs for new workspaces. That can take minutes, and the saves
// of all users need a worker too. The limit exceeds one user's share of the workers.
func (r *reconciler) admitCopy() (done func(), _ error) {
	const maxCopying = workers.Count * 3 / 4
	done = func() { r.copying.Add(-1) }
	if r.copying.Add(1) > maxCopying {
		done()
		return nil, access.Problemf(v1alpha1.ReasonInProgress, "waiting for the files of other new workspaces to be copied")
	}
	return done, nil
}

// linkSnapshot gives a workspace its own names for the packs of its base snapshot, which may then be deleted. It returns
// the workspace's head.
func (r *reconciler) linkSnapshot(ctx context.Context, w *v1alpha1.Workspace) (records.Record, error) {
	done, err := r.admitCopy()
	if err != nil {
		return records.Record{}, err
	}
	defer done()
	from, snapshot, err := r.readBaseSnapshot(ctx, w)
	if err != nil {
		return records.Record{}, err
	}
	head, err := checkpoints.LinkBases(ctx, r.SeriesOf(w), from, snapshot)
	return head, baseSnapshotProblem(snapshot.Object.Name, err)
}

// readBaseSnapshot returns the records and the head of the snapshot in a workspace's status.
func (r *reconciler) readBaseSnapshot(ctx context.Context, w *v1alpha1.Workspace) (records.Series, records.Record, error) {
	ref, err := grant.ParseObjectRef(w.Status.Snapshot.Ref)
	if err != nil {
		return records.Series{}, records.Record{}, fmt.Errorf("parsing status.snapshot.ref: %w", err)
	}
	series := r.Series(w.Namespace, ref.ID)
	head, err := series.Head(ctx)
	if err == nil && head.Newest().Root.String() != ref.Digest {
		err = fs.ErrNotExist
	}
	return series, head, baseSnapshotProblem(ref.Name, err)
}

func baseSnapshotProblem(name string, err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, pack.ErrDamaged) || catalog.IsUnreadable(err) {
		return access.Problemf(v1alpha1.ReasonWorkspaceRefused, "the content of the snapshot %s is missing or damaged: %v", name, err)
	}
	return catalog.StoreProblem("linking the base snapshot", err)
}
