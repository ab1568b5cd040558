package retention

import (
	"context"
	"fmt"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	ctrl "sigs.k8s.io/controller-runtime"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// Reconcile takes the step that is due for a directory, and brings its charge and its RetainedData up to date.
func (r *Reconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	deleted := r.deletionOf(req) // first, so that the informers no longer contain its object
	if err := r.passToNamesakes(ctx, req, deleted); err != nil {
		return ctrl.Result{}, err
	}
	var f facts
	err := workers.OnNewestHead(func() (err error) {
		if f, err = r.readFacts(ctx, req, deleted); err != nil {
			return err
		}
		err = r.takeStep(ctx, &f)
		r.ChargeUnclaimed(f.dir, f.namespace) // a tombstone ends the charge, even if a pack cannot be deleted
		return err
	})
	if err != nil {
		return workers.Result(0, err)
	}
	r.deletions.CompareAndDelete(req, deleted)

	// Until the RetainedData are listed, only the store is brought up to date. The end of that list causes a sweep.
	r.scheduled.Delete(req)
	delay := f.nextReconcile()
	if !r.RetainedData.AllSynced() {
		return workers.Result(delay, nil)
	}
	err = r.writeRetainedData(ctx, f)
	if apierrors.IsAlreadyExists(err) { // usually the informer is behind, and an event follows
		return workers.Result(workers.RetryInterval, nil)
	}
	if err == nil && delay > 0 {
		r.scheduled.Store(req, f.namespace)
	}
	return workers.Result(delay, err)
}

func (r *Reconciler) readFacts(ctx context.Context, req ctrl.Request, deleted *deletion) (f facts, err error) {
	f = facts{
		dir: catalog.Directory{Namespace: req.Namespace, ID: req.Name}, isServed: r.Serves(req.Namespace),
		retention: r.Retention, releaseNamespace: r.ReleaseNamespace, generation: r.StoreGeneration,
	}
	// The names may come from a forged RetainedData, which then shows a directory that is absent.
	if isFileName(req.Namespace) && isFileName(req.Name) {
		if err := r.FencePendingCommits(ctx, req.Namespace, req.Name); err != nil {
			return f, err
		}
		if f.dir, err = r.Read(ctx, req.Namespace, req.Name); err != nil {
			return f, err
		}
	}
	f.now = r.Clock.Now().UTC()
	f.shown = r.retainedDataOf(req)
	if f.dir.State == catalog.Absent {
		return f, nil
	}
	if f.namespace, err = r.Identify(ctx, req.Namespace); err != nil {
		return f, err
	}
	if deleted.concerns(f.dir) {
		f.deletion = deleted
		if f.wentWithCRD, err = r.wentWithItsCRD(ctx, deleted.Summary); err != nil {
			return f, err
		}
	}
	if f.dir.State == catalog.Unreadable && f.dir.Head.Object.Cluster == "" {
		f.mayBeOfOtherCluster = r.isSharedWithOtherCluster(req.Namespace)
	}
	namesake := r.namesakeOf(f.dir)
	f.isInUse = namesake.StoreID == f.dir.ID
	f.isAwaited = namesake.MayAdopt && f.dir.Owner().Is(namesake.Owner.Access())
	f.isDuplicate = usesOtherDirectory(namesake, f.dir)
	f.isRejected = f.isDuplicate && f.hasNamespace() && slices.Contains(namesake.SetAside, f.dir.ID) &&
		access.CheckRetainedPolicy(namesake.Name, f.dir.Owner(), namesake.Owner.Access()) == nil
	if f.objectExists, err = r.objectExists(ctx, f); err != nil || f.objectExists || !f.isOfThisCluster() {
		return f, err
	}
	return f, r.dropEndedForks(ctx, &f.dir)
}

// usesOtherDirectory reports whether namesake is a Workspace that would have adopted dir, had dir been in the store in time.
func usesOtherDirectory(namesake *catalog.Summary, dir catalog.Directory) bool {
	isAdoptable := dir.State == catalog.Filled && dir.Head.Object.Kind == records.KindWorkspace && !dir.IsDiscarded()
	return isAdoptable && namesake.StoreID != "" && namesake.StoreID != dir.ID && dir.Owner().Is(namesake.Owner.Access())
}

func isFileName(name string) bool {
	return name != "" && !strings.HasPrefix(name, ".") && !strings.Contains(name, "/")
}

// namesakeOf returns the object with the name of a directory's object, or an empty summary.
func (r *Reconciler) namesakeOf(dir catalog.Directory) *catalog.Summary {
	stored := dir.Head.Object
	if strings.HasPrefix(dir.ID, catalog.IDPrefix(stored.Kind, stored.Name)) {
		return r.Summary(stored.Kind, dir.Namespace, stored.Name)
	}
	// No record shows the name. That is rare enough for a search.
	for _, s := range r.Summaries(dir.Namespace) {
		if s.StoreID == dir.ID {
			return s
		}
	}
	return &catalog.Summary{}
}

// objectExists reports whether the object that the head names exists. Only the API server can show that it does not, and
// a purge cannot be undone.
func (r *Reconciler) objectExists(ctx context.Context, f facts) (bool, error) {
	stored := f.dir.Head.Object
	if f.isInUse || f.dir.State == catalog.Purged || stored.UID == "" {
		return f.isInUse, nil
	}
	isGone, err := r.IsGone(ctx, f.dir.Namespace, stored)
	return !isGone, err
}

// takeStep makes the change that is due, and updates f.dir.
func (r *Reconciler) takeStep(ctx context.Context, f *facts) (err error) {
	dir := &f.dir
	switch f.nextStep() {
	case noStep:
	case markDeleted:
		r.Audit(dir.AuditRecord(audit.RetainData))
		err = r.commit(ctx, dir, f.markedHead(), "recording the deletion")
	case restartRetention:
		head := dir.Head
		head.DeletedAt = f.now
		err = r.commit(ctx, dir, head, "extending the retention")
	case keepDuplicate:
		r.Audit(dir.AuditRecord(audit.RetainData))
		err = r.commit(ctx, dir, f.keptHead(), "keeping the duplicate")
	case transfer:
		r.Audit(dir.AuditRecord(audit.AllowAdoption))
		err = r.commit(ctx, dir, f.transferredHead(), "allowing the adoption")
	case enterGeneration:
		head := dir.Head
		head.EnterGeneration(f.generation)
		err = r.commit(ctx, dir, head, "recording the store's generation")
	case refuseTransfer:
		r.Warn(f.currentRetainedData(), v1alpha1.ReasonAdoptionNotAllowed,
			"another cluster may still use the data: only if that cluster will never use this store again, set the annotation "+v1alpha1.StoppedClusterAnnotation+" to its UID")
	case purge:
		if err = r.purgeHomeOfRetained(ctx, *dir); err == nil {
			err = r.purge(ctx, dir, f.namespace)
		}
	case cleanTombstone:
		err = r.purge(ctx, dir, f.namespace)
	case refusePurge:
		r.Warn(f.currentRetainedData(), v1alpha1.ReasonAdoptionNotAllowed, "the data may be another cluster's, or a newer release has written it, so this controller does not purge it")
	case deleteTombstone:
		err = r.Series(dir.Namespace, dir.ID).Delete(ctx)
		dir.State = catalog.Absent
	}
	return err
}

// commit makes next the head, in the store and in dir.
func (r *Reconciler) commit(ctx context.Context, dir *catalog.Directory, next records.Record, doing string) error {
	head, err := r.Commit(ctx, dir.Namespace, dir.ID, next)
	if err != nil {
		return fmt.Errorf("%s of the directory %s/%s: %w", doing, dir.Namespace, dir.ID, err)
	}
	dir.Head = head
	return nil
}
