package snapshots

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/generations"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

const (
	// overdueAfter is how long a save may be awaited.
	overdueAfter = 10 * time.Minute
	// maxRecovered bounds what a user can store by takeovers, because recovered changes are never refused.
	maxRecovered = 4

	takeoverHint = "if that node is lost, delete the Node, or set spec.takeover to %s"
)

// readHead returns a workspace's latest record. Its errors are problems.
func readHead(store generations.Store) (generations.Record, error) {
	head, err := store.Head()
	if errors.Is(err, generations.ErrConflict) {
		head, err = store.Head()
	}
	if errors.Is(err, generations.ErrDamaged) || errors.Is(err, fs.ErrNotExist) {
		return head, access.Problemf(v1alpha1.ReasonWorkspaceRefused, "%v: restore the workspace's directory on the shared volume from a backup, or delete the Workspace", err)
	}
	return head, claimProblem("reading the workspace", err)
}

// getPod returns an empty Pod if there is none, or if its namespace is being deleted and has lost the Role.
func (c cluster) getPod(ctx context.Context, namespace, name string) (*corev1.Pod, error) {
	pod := &corev1.Pod{}
	if name == "" {
		return pod, nil
	}
	if err := c.reader.Get(ctx, client.ObjectKey{Namespace: namespace, Name: name}, pod); client.IgnoreNotFound(err) != nil && !apierrors.IsForbidden(err) {
		return nil, fmt.Errorf("getting the Pod: %w", err)
	}
	return pod, nil
}

// workspacesOf returns the targets of the workspaces that a Pod is granted, by their names.
func (c cluster) workspacesOf(pod client.Object) map[string]string {
	targets := map[string]string{}
	if p, isFull := pod.(*corev1.Pod); isFull && podinfo.IsFinished(p) {
		return targets
	}
	for _, m := range grant.Decode(pod.GetAnnotations()[c.names.Mounts]).Mounts {
		if ref, err := grant.ParseObjectRef(m.Workspace); err == nil {
			targets[ref.Name] = m.Target
		}
	}
	return targets
}

// observe fills in the status from the claim, and from the writer's Pod and Node.
func (r *workspaceReconciler) observe(ctx context.Context, w *v1alpha1.Workspace) error {
	pod, err := r.getPod(ctx, w.Namespace, w.Status.PodName) // first, so that the head has every save that it reports
	if err != nil {
		return err
	}
	store := generations.Store{Files: r.store.files(ctx, dirOf(w))}
	head, err := readHead(store)
	switch p, failed := errors.AsType[*access.Problem](err); {
	case failed && p.Reason == v1alpha1.ReasonWorkspaceRefused && w.DeletionTimestamp != nil:
		w.Status.Writer = "" // no save can follow
	case failed && w.Status.Writer != "": // the agent still reports, probably the same failure
		r.setSaved(w, pod, true)
		err = cmp.Or(r.requestSave(ctx, w, pod), err)
	case head.IsOpen() && head.Writer.Pod != pod.Name:
		pod, err = r.getPod(ctx, w.Namespace, head.Writer.Pod)
	}
	if err != nil {
		return err
	}
	if !head.IsOpen() || string(pod.UID) != head.Writer.PodUID {
		pod = &corev1.Pod{}
	}
	nodeReady, nodeLost, err := r.checkNode(ctx, head)
	if err != nil {
		return err
	}
	setStored(w, head)
	r.setSaved(w, pod, nodeReady)
	r.setChangesLost(w, describeLoss(w, head))
	err = cmp.Or(listRecovered(w, store, head), r.requestSave(ctx, w, pod))
	switch s := &w.Status; {
	case nodeLost:
		s.Takeover = s.Writer
	case len(s.Recovered) >= maxRecovered && s.Writer != "" && w.Spec.Takeover == s.Writer && w.DeletionTimestamp == nil:
		s.Takeover = ""
		return access.Problemf(v1alpha1.ReasonLimitExceeded, "the workspace has %d sets of recovered changes: add one to spec.discard before the next takeover", len(s.Recovered))
	default:
		s.Takeover = w.Spec.Takeover
	}
	return err
}

// checkNode reports on the node of an open workspace. It is lost if Kubernetes would detach its volumes, which is
// never after a timeout alone.
func (c cluster) checkNode(ctx context.Context, head generations.Record) (ready, lost bool, err error) {
	if !head.IsOpen() {
		return false, false, nil
	}
	var node corev1.Node
	if err := c.reader.Get(ctx, client.ObjectKey{Name: head.Writer.Node}, &node); err != nil {
		return false, apierrors.IsNotFound(err), client.IgnoreNotFound(err)
	}
	lost = slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return t.Key == corev1.TaintNodeOutOfService })
	return !lost && slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	}), lost, nil
}

// setStored copies a record to the status.
func setStored(w *v1alpha1.Workspace, head generations.Record) {
	s, writer := &w.Status, head.Writer
	if !head.IsOpen() {
		writer = generations.Writer{}
	}
	if head.Number < s.Record && (writer.ID == "" || writer.ID != s.Writer) { // the same writer would save everything again
		s.LostRecord = fmt.Sprint("record-", s.Record)
	}
	s.Record = head.Number
	s.Writer, s.PodName, s.NodeName = writer.ID, writer.Pod, writer.Node
	s.Used, s.Omitted = displaySize(head.Used), truncate(head.Omitted)
	if w.Spec.Image != nil {
		s.ImageDigest = grant.ImageDigest(head.Base.Source)
	}
	var savedAt *metav1.Time
	if len(head.Chain) > 0 {
		savedAt = new(metav1.NewTime(head.LastSave().SavedAt).Rfc3339Copy()) // as the API server stores it
	}
	if !savedAt.Equal(s.SavedAt) && !meta.IsStatusConditionTrue(s.Conditions, v1alpha1.ConditionSaved) { // the wait for the next one starts now
		meta.RemoveStatusCondition(&s.Conditions, v1alpha1.ConditionSaved)
	}
	s.SavedAt = savedAt
}

// setSaved sets the condition Saved, and the progress. pod is the writer's, or empty.
func (r *workspaceReconciler) setSaved(w *v1alpha1.Workspace, pod *corev1.Pod, nodeReady bool) {
	report := grant.DecodeSnapshotStatuses(pod.Annotations[r.names.SnapshotStatus])[w.Ref()]
	w.Status.WrittenBytes, w.Status.TotalBytes = report.Written, report.Total
	previous := *cmp.Or(meta.FindStatusCondition(w.Status.Conditions, v1alpha1.ConditionSaved), &metav1.Condition{})
	status, reason, message := metav1.ConditionFalse, v1alpha1.ReasonSaveOverdue, fmt.Sprintf("%s has not stored its changes: "+takeoverHint, describeWriter(w), w.Status.Writer)
	switch {
	case report.Code != "":
		reason, message = v1alpha1.ReasonSaveFailed, describeWriter(w)+" keeps its changes, and retries: "+cmp.Or(report.Message, string(report.Code))
	case w.Status.Writer == "" || nodeReady && r.workspacesOf(pod)[w.Name] != "" && report.UnsavedSince.IsZero():
		status, reason, message = metav1.ConditionTrue, v1alpha1.ReasonStored, "no save is pending"
	case previous.Status == metav1.ConditionFalse: // a retry is no success yet
		reason, message = previous.Reason, previous.Message
	case previous.Status != metav1.ConditionUnknown || r.clock.Since(previous.LastTransitionTime.Time) < overdueAfter:
		status, reason, message = metav1.ConditionUnknown, v1alpha1.ReasonInProgress, "waiting for "+describeWriter(w)+" to store its changes"
	}
	if status == metav1.ConditionFalse && reason != previous.Reason {
		r.warn(w, reason, message)
	}
	r.setCondition(w, v1alpha1.ConditionSaved, status, reason, message)
}

// describeLoss describes the last loss of changes, or returns "" if its user has discarded that.
func describeLoss(w *v1alpha1.Workspace, head generations.Record) string {
	if lost := w.Status.LostRecord; lost != "" && !slices.Contains(w.Spec.Discard, lost) {
		return "the workspace's directory on the shared volume was emptied or replaced by an older one: status.recovered lists what a node still had; to accept the loss, add " + lost + " to spec.discard"
	}
	if len(head.Takeovers) == 0 || slices.Contains(w.Spec.Discard, head.Takeovers[len(head.Takeovers)-1].From.ID) {
		return ""
	}
	t, from := head.Takeovers[len(head.Takeovers)-1], "its base"
	if t.Save.Name != "" {
		from = "the save of " + t.Save.SavedAt.UTC().Format(time.RFC3339)
	}
	cause := "did not store them; if its node returns, status.recovered lists them"
	if t.Damaged != "" {
		cause = "stored them in the damaged save " + t.Damaged
	}
	return fmt.Sprintf("the workspace has continued from %s, without any later changes: the Pod %s on the node %s (writer %s) %s", from, t.From.Pod, t.From.Node, t.From.ID, cause)
}

// setChangesLost reports the result of describeLoss.
func (r *workspaceReconciler) setChangesLost(w *v1alpha1.Workspace, message string) {
	if message == "" {
		meta.RemoveStatusCondition(&w.Status.Conditions, v1alpha1.ConditionChangesLost)
		return
	}
	if previous := meta.FindStatusCondition(w.Status.Conditions, v1alpha1.ConditionChangesLost); previous == nil || previous.Message != message {
		r.audit(audit.TakeOverWorkspace, w, "", "")
		r.warn(w, v1alpha1.ReasonChangesLost, message)
		meta.RemoveStatusCondition(&w.Status.Conditions, v1alpha1.ConditionChangesLost) // for a new transition time
	}
	r.setCondition(w, v1alpha1.ConditionChangesLost, metav1.ConditionTrue, v1alpha1.ReasonChangesLost, message)
}

// listRecovered sets status.recovered, and deletes what spec.discard names.
func listRecovered(w *v1alpha1.Workspace, store generations.Store, head generations.Record) error {
	const maxListed = 64 // by the CRD
	if len(head.Takeovers) == 0 && w.Status.LostRecord == "" {
		return nil
	}
	var all []v1alpha1.RecoveredChanges
	writers, err := store.RecoveredWriters()
	for i := 0; i < len(writers) && len(all) < maxListed && err == nil; i++ {
		store.Recovered = writers[i]
		if slices.Contains(w.Spec.Discard, store.Recovered) {
			err = store.Discard()
		} else if head, err = store.Head(); len(head.Chain) > 0 || errors.Is(err, generations.ErrDamaged) { // which its snapshot reports
			all, err = append(all, v1alpha1.RecoveredChanges{Writer: store.Recovered, PodName: head.Writer.Pod, Bytes: head.ChainSize()}), nil
		}
	}
	if err == nil {
		w.Status.Recovered = all
	}
	return claimProblem("reading the recovered changes", err)
}

// requestSave takes the next step for spec.saveRequest. pod is the writer's, or empty. If it has lost the mount, or
// is about to, the final save is the result.
func (r *workspaceReconciler) requestSave(ctx context.Context, w *v1alpha1.Workspace, pod *corev1.Pod) error {
	ref, target, requests := saveRef(w), r.workspacesOf(pod)[w.Name], r.requestsOf(pod)
	result, staying := grant.DecodeSnapshotStatuses(pod.Annotations[r.names.SnapshotStatus])[ref], target != "" && pod.DeletionTimestamp == nil
	switch saved := meta.FindStatusCondition(w.Status.Conditions, v1alpha1.ConditionSaved); {
	case ref == "":
	case w.Status.Writer == "" || result.Digest != "":
		w.Status.SaveRequest, w.Status.SaveRequestError = w.Spec.SaveRequest, ""
	case result.Code != "" && staying:
		w.Status.SaveRequest, w.Status.SaveRequestError = w.Spec.SaveRequest, truncate(cmp.Or(result.Message, string(result.Code)))
	case saved.Reason == v1alpha1.ReasonSaveOverdue || saved.Status == metav1.ConditionFalse && !staying:
		w.Status.SaveRequest, w.Status.SaveRequestError = w.Spec.SaveRequest, truncate(saved.Message)
	case target != "" && !requests[ref].Save && len(requests) < grant.MaxSnapshotRequests:
		requests[ref] = grant.SnapshotRequest{Target: target, Copy: w.Status.Writer, Save: true}
		return r.writeRequests(ctx, pod, requests)
	}
	return nil
}
