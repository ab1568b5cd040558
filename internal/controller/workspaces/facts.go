package workspaces

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// facts is what a reconcile knows about a workspace, besides the object.
type facts struct {
	now time.Time
	// unreadErr is why the workspace is not prepared, or why the API server could not be read. No other fact is valid then.
	unreadErr error
	// gitCheckoutSize is catalog.Catalog.GitCheckoutSize.
	gitCheckoutSize int64
	// store is the controller's store.
	store v1alpha1.StoreReference

	// head is the newest record. If that cannot be read, headErr is the problem, and only pod and node follow. They then
	// describe the writer in the status, whose agent still reports, probably the same failure.
	head    records.Record
	headErr error
	// pod and node are zero values unless a writer holds the lock.
	pod  writerPod
	node writerNode
	// inquiry is the zero value unless only the node's agent knows whether the writer's copy exists. needsInquiry is true
	// if the store does not contain that question yet.
	inquiry      inquiry.Inquiry
	needsInquiry bool
	reply        inquiry.State

	// recovered are the changes of superseded writers, and recoveredNumbers is the number of each one's head from before
	// those were read. recoveredNumbers is nil if there can be none, or if they could not be read.
	recovered        []v1alpha1.RecoveredChanges
	recoveredNumbers map[string]int64
	// storeErr is the problem with any request to the store other than for the head.
	storeErr error

	// denial is why the workspace's owner may not start the new rewind or drop in the spec, or nil.
	denial *access.Problem
	// promotion is the zero value unless that rewind names a fork.
	promotion promotion
	// endedForks are the IDs of the forks that the head lists, although they are gone.
	endedForks []string
	// refusedPins are the entries of spec.pins that this reconcile has refused.
	refusedPins []v1alpha1.PinStatus
	// dependent describes an object that needs the workspace. isPastTTL is true if one was looked for.
	dependent string
	isPastTTL bool
	// hasWorkdir is true if the workspace is a sandbox's $HOME, and the workdir exists.
	hasWorkdir bool

	// failedMount is the zero value unless a MountBinding of the owner cannot mount the workspace.
	failedMount v1alpha1.MountStatus

	// outcomes contains the error of each action that this reconcile has attempted.
	outcomes map[action]error
}

// readFacts returns the facts about a prepared workspace, of which f contains the head already. pod is the Pod in the
// status. It writes nothing.
func (r *reconciler) readFacts(ctx context.Context, w *v1alpha1.Workspace, pod *corev1.Pod, f facts) (_ facts, err error) {
	f.gitCheckoutSize, f.outcomes = r.GitCheckoutSize, map[action]error{}
	f.store = v1alpha1.StoreReference{Name: r.StoreName, Generation: r.StoreGeneration}
	f.failedMount = r.findFailedMount(w)
	switch {
	case f.headErr != nil && w.Status.Writer == "":
		return f, nil
	case f.headErr != nil:
		f.pod = r.describePod(pod, w.Name, w.Status.Writer)
		f.node, err = r.getNode(ctx, w.Status.NodeName)
		return f, err
	case f.head.IsOpen():
		err = r.readWriter(ctx, w, pod, &f)
	default:
		err = r.readDependent(ctx, w, &f)
	}
	if err != nil {
		return f, err
	}
	if mayContainRecovered(w, f.head) {
		recoveredErr := r.readRecovered(ctx, w, &f)
		f.storeErr = errors.Join(recoveredErr, f.storeErr)
	}
	f.endedForks, err = r.EndedForks(ctx, w.Namespace, f.head)
	f.storeErr = errors.Join(f.storeErr, catalog.StoreProblem("reading the workspace's forks", err))
	if slices.ContainsFunc(requestsOf(w, &f.head), request.isNewPromotion) {
		if f.promotion, err = r.readPromotion(ctx, w, f.head); err != nil {
			return f, err
		}
	}
	f.denial, err = r.readDenial(ctx, w, f.head)
	return f, err
}

// readWriter reads the Pod and the node of the head's writer. pod is the Pod in the status, which is usually that one.
func (r *reconciler) readWriter(ctx context.Context, w *v1alpha1.Workspace, pod *corev1.Pod, f *facts) (err error) {
	writer := f.head.Writer
	if f.node, err = r.getNode(ctx, writer.Node); err != nil {
		return err
	}
	if pod.Name != writer.Pod {
		if pod, err = r.GetPod(ctx, w.Namespace, writer.Pod); err != nil {
			return err
		}
	}
	if string(pod.UID) == writer.PodUID {
		f.pod = r.describePod(pod, w.Name, writer.ID)
	}
	// The Node may have been replaced under the same name, or its disk. Only its agent knows.
	isNewWriter := writer.ID != w.Status.Writer
	matchesStatus := isNewWriter || string(f.node.uid) == w.Status.NodeUID
	isSameNode := f.node.uid != "" && matchesStatus
	isInDoubt := !isSameNode || !f.pod.showsCopy
	if isInDoubt && f.node.agent.uid != "" {
		f.inquiry = inquiry.Inquiry{Agent: string(f.node.agent.uid), Node: string(f.node.uid), Pod: writer.PodUID, Writer: writer.ID}
		f.reply, f.needsInquiry, err = inquiry.Read(ctx, r.Store.StorageFor(inquiry.Dir), f.inquiry)
		logFailedInquiry(ctx, f.inquiry, err)
	}
	wasReplaced := !isSameNode && f.reply != inquiry.Present
	f.node.hasLostCopy = f.reply == inquiry.Missing || wasReplaced
	return nil
}

// mayContainRecovered reports whether any writer can have been superseded. That of an adopted workspace may have been so
// by a restored backup, which only the predecessor's status showed.
func mayContainRecovered(w *v1alpha1.Workspace, head records.Record) bool {
	storeHasGoneBack := w.Status.LostRecord != "" || shownNumber(head) < w.Status.Record || head.Rollback.Record > 0
	return len(head.Takeovers) > 0 || storeHasGoneBack || head.Object.Adopted
}

func (r *reconciler) readRecovered(ctx context.Context, w *v1alpha1.Workspace, f *facts) error {
	const doing = "reading the recovered changes"
	series := r.SeriesOf(w)
	numbers, err := recoveredNumbers(ctx, series)
	if err != nil {
		return catalog.StoreProblem(doing, err)
	}
	var changes []v1alpha1.RecoveredChanges
	if len(numbers) > 0 {
		if changes, err = catalog.ListRecovered(ctx, series); err != nil {
			return catalog.StoreProblem(doing, err)
		}
	}
	f.recovered, f.recoveredNumbers = changes, numbers
	return nil
}

// readDependent looks for an object that needs an unmounted workspace, if the workspace's TTL has ended.
func (r *reconciler) readDependent(ctx context.Context, w *v1alpha1.Workspace, f *facts) (err error) {
	if f.hasWorkdir, err = r.hasWorkdir(ctx, w); f.hasWorkdir || err != nil {
		return err
	}
	expiry := catalog.IdleExpiry(w, f.head)
	f.isPastTTL = !expiry.IsZero() && !r.Clock.Now().Before(expiry) && w.DeletionTimestamp == nil
	if !f.isPastTTL {
		return nil
	}
	if f.dependent, err = r.findDependent(ctx, w); err != nil {
		return fmt.Errorf("checking whether the idle workspace is needed: %w", err)
	}
	return nil
}

// readDenial checks the owner's rights if the spec contains a new rewind or drop. Those need the same rights as a mount,
// which the owner may have lost since the API server accepted the spec.
func (r *reconciler) readDenial(ctx context.Context, w *v1alpha1.Workspace, head records.Record) (*access.Problem, error) {
	if !slices.ContainsFunc(requestsOf(w, &head), request.isNew) {
		return nil, nil
	}
	mountPolicy, err := access.Authorize(ctx, r.Reader, r.Writer, w.Spec.Access, w.Namespace)
	if err == nil {
		err = access.Refused(policy.CheckUse(mountPolicy, w.Spec.Access, w))
	}
	if denial, isDenied := errors.AsType[*access.Problem](err); isDenied {
		return denial, nil
	}
	return nil, err
}

// writerPod describes the Pod of a workspace's writer. It is the zero value if that Pod is gone.
type writerPod struct {
	object *corev1.Pod
	// target is where the workspace is granted. It is "" once the mount is revoked or the Pod has finished.
	target string
	// keepsMount is true while the workspace is granted, and the Pod is not being deleted. Otherwise the final save is to come.
	keepsMount bool
	// isMounted is true if the ready annotation lists the writer's copy as mounted.
	isMounted bool
	// isUnwatched is true if the Pod has lost the gateway label, so that its changes cause no event.
	isUnwatched bool
	// hasReport is true if the agent reports on the writer's copy. showsCopy is also true just after the mount, when only
	// the ready annotation lists the copy.
	hasReport, showsCopy bool
	report               grant.WorkspaceReport
	// request is the controller's last request to the writer.
	request grant.SaveRequest
}

func (p writerPod) isGranted() bool { return p.target != "" }

// describePod reads what a Pod, which may be empty, shows about a workspace. Only the report with the writer's ID counts:
// the store has named both, and admission lets only that Pod's node write the report.
func (r *reconciler) describePod(pod *corev1.Pod, workspace, writer string) writerPod {
	if pod.UID == "" {
		return writerPod{}
	}
	_, isLabeled := pod.Labels[r.Names.Label]
	found := writerPod{object: pod, target: r.WorkspaceTarget(pod, workspace), isUnwatched: !isLabeled}
	found.keepsMount = found.isGranted() && pod.DeletionTimestamp == nil
	found.request = grant.DecodeSaveRequests(pod.Annotations[r.Names.SaveRequests])[writer]
	found.report, found.hasReport = grant.DecodeWorkspaceReports(pod.Annotations[r.Names.WorkspaceReports])[writer]
	ready, _ := grant.DecodeStatus(pod.Annotations[r.Names.Ready]) // an unreadable one lists nothing
	found.isMounted = slices.ContainsFunc(ready.Copies, func(copied grant.Copy) bool { return copied.ID == writer && copied.Mounted })
	wasJustMounted := found.isMounted && found.keepsMount
	found.showsCopy = found.hasReport || wasJustMounted
	return found
}
