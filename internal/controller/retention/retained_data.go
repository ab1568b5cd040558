package retention

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/telemetry"
)

// A RetainedData is derived from the store, and only its annotations are input. They count only on the RetainedData that
// the store calls for, so one that is outdated or forged requests nothing.

// unknown fills the required fields of a RetainedData whose records cannot be read.
const unknown = "unknown"

// subjectOf returns the namespace of the store that a RetainedData is about.
func (r *Reconciler) subjectOf(retained *v1alpha1.RetainedData) string {
	if retained.Namespace == r.ReleaseNamespace {
		return cmp.Or(retained.Data.Namespace, retained.Namespace)
	}
	return retained.Namespace
}

// retainedDataAbout returns those results of find that are about a namespace of the store. It does not search a namespace
// that is not served, because the RetainedData there may be another release's.
func (r *Reconciler) retainedDataAbout(subject string, find func(namespace string) []any) (all []*v1alpha1.RetainedData) {
	var found []any
	if r.ReleaseNamespace != "" {
		found = find(r.ReleaseNamespace)
	}
	if r.Serves(subject) && subject != r.ReleaseNamespace {
		found = append(found, find(subject)...)
	}
	for _, o := range found {
		if retained := o.(*v1alpha1.RetainedData); r.subjectOf(retained) == subject {
			all = append(all, retained)
		}
	}
	return all
}

// retainedDataOf returns the RetainedData that claim to show a directory.
func (r *Reconciler) retainedDataOf(req ctrl.Request) []*v1alpha1.RetainedData {
	return r.retainedDataAbout(req.Namespace, func(namespace string) []any { return r.RetainedData.Find(namespace, req.Name) })
}

// DuplicatesOf returns the other directories for the name and the owner of a workspace, sorted by their IDs. It reads only
// the informers, so it lacks a directory that was restored since the last sweep.
func (r *Reconciler) DuplicatesOf(w *v1alpha1.Workspace) (all []v1alpha1.RetainedDirectory) {
	prefix := catalog.IDPrefix(records.KindWorkspace, w.Name)
	for _, retained := range r.retainedDataAbout(w.Namespace, func(namespace string) []any { return r.RetainedData.Find(namespace, prefix) }) {
		if retained.Data.Duplicates(w) && !v1alpha1.PurgeRequested(retained) {
			all = append(all, retained.Data)
		}
	}
	slices.SortFunc(all, func(a, b v1alpha1.RetainedDirectory) int { return cmp.Compare(a.StoreID, b.StoreID) })
	return all
}

// CollectMetrics counts the retained directories by their reasons.
func (r *Reconciler) CollectMetrics(out chan<- prometheus.Metric) {
	if !r.RetainedData.AllSynced() {
		return
	}
	info := telemetry.RetainedMetric()
	gauge := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: info.Name, Help: info.Help}, info.Labels)
	gauge.WithLabelValues(string(v1alpha1.RetainedNamespaceGone)) // a 0 shows that the alert has its input
	for _, o := range r.RetainedData.List() {
		retained := o.(*v1alpha1.RetainedData)
		if retained.Namespace == r.ReleaseNamespace || r.Serves(retained.Namespace) { // the others are another release's
			gauge.WithLabelValues(string(retained.Data.Reason)).Inc()
		}
	}
	gauge.Collect(out)
}

// isSharedWithOtherCluster reports whether another cluster is known to store data in a namespace of the store.
func (r *Reconciler) isSharedWithOtherCluster(namespace string) bool {
	return slices.ContainsFunc(r.retainedDataAbout(namespace, r.RetainedData.InNamespace), func(retained *v1alpha1.RetainedData) bool {
		return retained.Data.Reason == v1alpha1.RetainedOtherCluster
	})
}

// desiredRetainedData returns the RetainedData that should show the directory, or nil if none should.
func (f facts) desiredRetainedData() *v1alpha1.RetainedData {
	dir := f.dir
	isPurgedNext := dir.IsDiscarded() && !dir.HasForks()
	isRetained := dir.State == catalog.Filled && !isPurgedNext
	isShown := isRetained || dir.State == catalog.Unreadable
	if !isShown || f.objectExists {
		return nil
	}
	data := describe(dir)
	data.PurgeAt = catalog.OptionalTime(f.purgeAt())
	in := f.releaseNamespace
	switch {
	case dir.State == catalog.Unreadable:
		data.Reason = v1alpha1.RetainedUnreadable
	case !f.isOfThisCluster():
		data.Reason = v1alpha1.RetainedOtherCluster
		data.Cluster = types.UID(dir.Head.Object.Cluster)
	case !f.namespace.IsActive():
		data.Reason = v1alpha1.RetainedNamespaceGone
	case !f.namespace.Contains(dir.Head.Object):
		data.Reason = v1alpha1.RetainedOtherNamespace
	case f.isServed:
		in = dir.Namespace
	}
	if in == "" {
		return nil
	}
	return v1alpha1.NewRetainedData(in, data)
}

// describe returns what a RetainedData in the directory's own namespace shows, apart from the time of the purge.
func describe(dir catalog.Directory) v1alpha1.RetainedDirectory {
	stored := dir.Head.Object
	data := v1alpha1.RetainedDirectory{
		Kind:      v1alpha1.RetainedKind(cmp.Or(stored.Kind, records.KindWorkspace)),
		Namespace: dir.Namespace, NamespaceUID: types.UID(stored.NamespaceUID), Name: cmp.Or(stored.Name, unknown), StoreID: dir.ID,
		Owner: dir.Owner(), Bytes: dir.Bytes, Reason: v1alpha1.RetainedDeleted, DeletedAt: catalog.OptionalTime(dir.Head.DeletedAt),
	}
	data.SetAside = dir.Head.SetAside
	data.Forks = catalog.ForkNames(dir.Head)
	data.Owner.Policy = cmp.Or(data.Owner.Policy, unknown)
	if data.DeletedAt == nil {
		data.Reason = v1alpha1.RetainedObjectMissing
	}
	if dir.State == catalog.Unreadable {
		return data
	}
	data.Base = catalog.DescribeOrigin(stored.Origin)
	if stored.Kind == records.KindWorkspace && !dir.IsDiscarded() {
		data.Workspace = catalog.RetainedSpec(dir.Head)
		if keepsDefault := dir.Head.Keep.Effective() == (records.Keep{}).Effective(); !keepsDefault {
			data.Workspace.History = catalog.HistoryOf(dir.Head.Keep)
		}
	}
	return data
}

// currentRetainedData returns the existing RetainedData whose requests apply to the directory, or nil.
func (f facts) currentRetainedData() *v1alpha1.RetainedData {
	desired := f.desiredRetainedData()
	for _, existing := range f.shown {
		if desired != nil && showsSameData(existing, desired) {
			return existing
		}
	}
	return nil
}

// showsSameData reports whether a request that was made on one version of a RetainedData may apply to another. Admission
// has checked the request against these fields, and lets no account change them: keep admission-retained.yaml in step.
func showsSameData(a, b *v1alpha1.RetainedData) bool {
	isSameObject := client.ObjectKeyFromObject(a) == client.ObjectKeyFromObject(b)
	isSameOwner := a.Data.Owner == b.Data.Owner && a.Data.NamespaceUID == b.Data.NamespaceUID
	isSameSource := a.Data.Kind == b.Data.Kind && a.Data.Name == b.Data.Name && a.Data.Namespace == b.Data.Namespace && a.Data.StoreID == b.Data.StoreID
	isEquallyOwned := a.IsInOwnNamespace() == b.IsInOwnNamespace()
	// A request to purge damaged data must not outlast its repair.
	isEquallyReadable := (a.Data.Reason == v1alpha1.RetainedUnreadable) == (b.Data.Reason == v1alpha1.RetainedUnreadable)
	isSameState := isEquallyOwned && isEquallyReadable
	return isSameObject && isSameOwner && isSameSource && isSameState
}

// writeRetainedData creates or updates the desired RetainedData, and deletes all others with their requests. If one of
// those is in the way, the event of its deletion causes the next attempt.
func (r *Reconciler) writeRetainedData(ctx context.Context, f facts) error {
	desired := f.desiredRetainedData()
	current := f.currentRetainedData()
	var writeErr error
	switch {
	case desired == nil:
	case current == nil:
		writeErr = r.Writer.Create(ctx, desired)
	case !equality.Semantic.DeepEqual(current.Data, desired.Data):
		next := current.DeepCopy()
		next.Data = desired.Data
		writeErr = r.Writer.Patch(ctx, next, client.MergeFromWithOptions(current, client.MergeFromWithOptimisticLock{}))
	}
	for _, other := range f.shown {
		if other == current {
			continue
		}
		if err := r.Writer.Delete(ctx, other.DeepCopy(), client.Preconditions{UID: &other.UID}); client.IgnoreNotFound(err) != nil {
			return fmt.Errorf("deleting the RetainedData %s: %w", client.ObjectKeyFromObject(other), err)
		}
	}
	if client.IgnoreNotFound(writeErr) != nil {
		return fmt.Errorf("writing the RetainedData %s: %w", client.ObjectKeyFromObject(desired), writeErr)
	}
	return nil
}
