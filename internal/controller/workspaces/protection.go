package workspaces

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/predicate"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/controller/workers"
)

const (
	// An autoscaler does not choose a Node on which its annotation is "true". The chart's node-protection.yaml repeats them.
	scaleDownDisabled = "cluster-autoscaler.kubernetes.io/scale-down-disabled"
	doNotDisrupt      = "karpenter.sh/do-not-disrupt"

	// protectAfter is how long a save may be pending before it protects its node, so that a usual save writes no Node.
	protectAfter = 10 * time.Second
	// protectionCooldown is how long a node must stay unprotected before its time limit starts again. By default,
	// cluster-autoscaler needs 10 minutes without an interruption to remove a node, or 20 if the node is not ready.
	protectionCooldown = time.Hour
	// maxListedWorkspaces limits the size of the annotation.
	maxListedWorkspaces = 5
)

// protectionKey returns the key of the Node's annotation that contains a protection. Each release uses its own.
func protectionKey(names grant.Names) string { return names.Label + "-protection" }

// protection shows administrators why a node must stay. It is also the protector's only state.
type protection struct {
	// Unsaved lists the first few unsaved workspaces as "NAMESPACE/NAME", also after the time limit.
	Unsaved []string `json:"unsaved,omitempty"`
	// Since is the start of the time limit, and EndedAt that of the cooldown. Both are zero after the cooldown.
	Since   time.Time `json:"since,omitzero"`
	EndedAt time.Time `json:"endedAt,omitzero"`
	// Added lists the autoscalers' annotations that this release has added, and may therefore remove.
	Added []string `json:"added,omitempty"`
}

func (p protection) isActive() bool { return !p.Since.IsZero() && p.EndedAt.IsZero() }

// protector keeps autoscalers from removing a node that holds the only copy of a workspace's changes
// (docs/design/store.md#protecting-nodes-from-autoscalers). It does not use the store, whose failure is the usual
// cause.
type protector struct {
	*catalog.Catalog
	nodes informers.Set
	limit time.Duration // see Config.MaxNodeProtection
}

func (r *protector) setUp(mgr ctrl.Manager) error {
	nodeOf := func(_ context.Context, w client.Object) []ctrl.Request {
		if summary := w.(*catalog.Summary); awaitsSave(summary) {
			return []ctrl.Request{workers.Request("", summary.Node)}
		}
		return nil
	}
	q := workers.NewQueue("node-protection", func(req ctrl.Request) string { return req.Name })
	b := q.Builder(mgr, workers.Count)
	r.Workspaces.Watch(b, handler.EnqueueRequestsFromMapFunc(nodeOf)) // it maps both versions of an update
	r.nodes.Watch(b, &handler.EnqueueRequestForObject{}, predicate.Or(predicate.AnnotationChangedPredicate{}, whenChanged(describeNode)))
	return q.Complete(b, r)
}

// awaitsSave reports whether a node holds the workspace's lock, and may hold changes whose save is pending or failing.
func awaitsSave(w *catalog.Summary) bool {
	status := w.Condition(v1alpha1.ConditionSaved).Status
	isUnsaved := status == metav1.ConditionFalse || status == metav1.ConditionUnknown
	return w.Node != "" && isUnsaved
}

// Reconcile updates the annotations of a Node.
func (r *protector) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	if !r.Workspaces.AllSynced() { // a restart would otherwise end every protection
		return ctrl.Result{RequeueAfter: time.Second}, nil
	}
	var awaited []*catalog.Summary
	for _, o := range r.Workspaces.FindInAll(req.Name) {
		if w := o.(*catalog.Summary); awaitsSave(w) {
			awaited = append(awaited, w)
		}
	}
	cached, exists := r.nodes.Get("", req.Name).(*corev1.Node)
	if !exists {
		return ctrl.Result{}, nil
	}
	// Most nodes need no annotation and carry none, which takes no request to find out.
	fresh, requeueAfter := r.plan(protection{}, awaited)
	if len(fresh.Unsaved) == 0 && cached.Annotations[protectionKey(r.Names)] == "" {
		return ctrl.Result{RequeueAfter: requeueAfter}, nil
	}
	requeueAfter, err := r.update(ctx, req.Name, awaited)
	return workers.Result(requeueAfter, client.IgnoreNotFound(err))
}

// update gives a Node the protection that its workspaces call for. requeueAfter is that of plan.
func (r *protector) update(ctx context.Context, name string, awaited []*catalog.Summary) (requeueAfter time.Duration, err error) {
	node := &corev1.Node{}
	if err := r.Reader.Get(ctx, client.ObjectKey{Name: name}, node); err != nil {
		return 0, fmt.Errorf("getting the Node: %w", err)
	}
	if describeNode(node).outOfService { // an administrator has declared its changes lost
		awaited = nil
	}
	key := protectionKey(r.Names)
	var previous protection
	_ = json.Unmarshal([]byte(node.Annotations[key]), &previous) // a missing or invalid one lists nothing as added
	next, requeueAfter := r.plan(previous, awaited)

	before := node.DeepCopy()
	next.Added = setAutoscalerAnnotations(node, previous.Added, next.isActive())
	encoded, err := json.Marshal(next)
	if err != nil {
		return 0, fmt.Errorf("encoding the Node's annotation %s: %w", key, err)
	}
	if len(next.Unsaved) == 0 && next.Since.IsZero() {
		delete(node.Annotations, key)
	} else {
		metav1.SetMetaDataAnnotation(&node.ObjectMeta, key, string(encoded))
	}
	if maps.Equal(node.Annotations, before.Annotations) {
		return requeueAfter, nil
	}
	if err := r.Writer.Patch(ctx, node, client.MergeFromWithOptions(before, client.MergeFromWithOptimisticLock{})); err != nil {
		return 0, fmt.Errorf("writing the annotations that protect the Node from autoscalers: %w", err)
	}
	r.emitChange(node, previous, next)
	return requeueAfter, nil
}

// plan returns the next protection, without Added. requeueAfter is when that may change without an event, or 0 for never.
func (r *protector) plan(previous protection, awaited []*catalog.Summary) (next protection, requeueAfter time.Duration) {
	now := r.Clock.Now().UTC().Truncate(time.Second)
	// hasElapsed also schedules the reconcile at which its result changes.
	hasElapsed := func(period time.Duration, start time.Time) bool {
		left := start.Add(period).Sub(now)
		isEarliest := requeueAfter == 0 || left < requeueAfter
		if left > 0 && isEarliest {
			requeueAfter = left
		}
		return left <= 0
	}
	isNeeded := false
	for _, w := range awaited {
		saved := w.Condition(v1alpha1.ConditionSaved)
		if saved.Status == metav1.ConditionUnknown && !hasElapsed(protectAfter, saved.Since) {
			continue
		}
		next.Unsaved = append(next.Unsaved, w.Namespace+"/"+w.Name)
		if !hasElapsed(r.limit, saved.Since) { // one endless failure must not protect again after each cooldown
			isNeeded = true
		}
	}
	slices.Sort(next.Unsaved)
	next.Unsaved = next.Unsaved[:min(len(next.Unsaved), maxListedWorkspaces)]

	hasCooledDown := !previous.EndedAt.IsZero() && hasElapsed(protectionCooldown, previous.EndedAt)
	if !hasCooledDown {
		next.Since, next.EndedAt = previous.Since, previous.EndedAt
	}
	if isNeeded && next.Since.IsZero() {
		next.Since = now
	}
	switch {
	case isNeeded && !hasElapsed(r.limit, next.Since):
		next.EndedAt = time.Time{}
	case next.isActive():
		next.EndedAt = now // the Node's event causes the reconcile that schedules the end of the cooldown
	}
	return next, requeueAfter
}

// setAutoscalerAnnotations adds the missing annotations to a protected node, or else removes those that were added. It
// returns the ones that this release owns afterwards.
func setAutoscalerAnnotations(node *corev1.Node, added []string, isProtected bool) (owned []string) {
	for _, key := range []string{scaleDownDisabled, doNotDisrupt} {
		value, exists := node.Annotations[key]
		isOwn := slices.Contains(added, key) && value == "true" && !isApplied(node, key)
		switch {
		case exists && !isOwn:
		case isProtected:
			metav1.SetMetaDataAnnotation(&node.ObjectMeta, key, "true")
			owned = append(owned, key)
		default:
			delete(node.Annotations, key)
		}
	}
	return owned
}

// isApplied reports whether another client has claimed an annotation by server-side apply. No other request that sets
// the present value leaves a trace.
func isApplied(node *corev1.Node, key string) bool {
	return slices.ContainsFunc(node.ManagedFields, func(entry metav1.ManagedFieldsEntry) bool {
		isApply := entry.Operation == metav1.ManagedFieldsOperationApply && entry.FieldsV1 != nil
		return isApply && strings.Contains(entry.FieldsV1.String(), `"f:`+key+`"`)
	})
}

// emitChange emits an Event if a protection has started or ended.
func (r *protector) emitChange(node *corev1.Node, previous, next protection) {
	unsaved := strings.Join(next.Unsaved, ", ")
	switch {
	case next.isActive() == previous.isActive():
	case next.isActive():
		deadline := next.Since.Add(r.limit).Format(time.RFC3339)
		r.Warn(node, "NodeMountProtected", fmt.Sprintf("keep this node, which holds unsaved workspaces such as %s: it is protected from autoscalers until %s at most", unsaved, deadline))
	case unsaved != "":
		r.Warn(node, "NodeMountProtectionExpired", fmt.Sprintf("autoscalers may remove this node after %s of protection, and lose changes of workspaces such as %s: see their condition Saved", r.limit, unsaved))
	default:
		r.Inform(node, "NodeMountProtectionEnded", "no workspace keeps autoscalers from removing this node")
	}
}
