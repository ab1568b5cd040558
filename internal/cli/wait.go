package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// observationLead is the most time before the deadline at which the Pod is fetched to explain a
// timeout. After the deadline no request can be sent.
const observationLead = 2 * time.Second

func newWait() *cobra.Command {
	f := operationFlags{wait: true}
	cmd := &cobra.Command{
		Use:   "wait POD",
		Short: "Wait until the agent reports the status of a Pod's grant",
		Long: `wait waits until everything that is granted to the Pod is mounted and everything revoked is
unmounted. The agent reports when every mount has succeeded or failed, so a slow
repository or image pull delays the result. If the Pod has not started yet (` + shortCode(grant.CodeNotReady) + `),
it keeps waiting.`,
		Example: `  node-mounts wait sandbox --timeout 10s`,
		Args:    cmdline.ArgsBetween(1, 1, "a POD"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.operate(cmd.Context(), cmd, args[0], func(ctx context.Context, o *operation) error {
				var w expectation
				if terminalState(o.pod) == "" {
					w.bindings, _ = o.podBindings(ctx, o.pod) // they need the controller, and a permission
				}
				if _, granted := o.pod.Annotations[o.names.Mounts]; !granted && len(w.bindings) == 0 {
					return fmt.Errorf("wait for Pod %s/%s: %w", o.ref.Namespace, o.ref.Name, client.ErrNoGrant)
				}
				if err := o.checkNamespaceServed(ctx, o.ref.Namespace); err != nil {
					return err
				}
				if err := o.report(ctx, w, ""); err != nil {
					return err
				}
				return o.waitForUnboundSaves(ctx, w.targets())
			})
		},
	}
	f.addFlags(cmd)
	cmd.ValidArgsFunction = f.completePod(grantedPod, nil)
	return cmd
}

// result is the output of grant, revoke, reset and wait.
type result struct {
	Namespace string          `json:"namespace"`
	Name      string          `json:"name"`
	UID       string          `json:"uid,omitempty"`
	Hash      string          `json:"hash,omitempty"`
	State     string          `json:"state"` // from the status, or statePending, stateNone or stateTerminating
	Targets   []targetSummary `json:"targets"`
}

// pendingResult returns the result for a request that has no status yet.
func (o *operation) pendingResult(w expectation) result {
	r := o.newResult(w, statePending)
	r.Targets = withBindings(targetSummaries(w.grantSet(), nil), w.bindings)
	return r
}

// finalResult returns the result for a request with the status st.
func (o *operation) finalResult(w expectation, st grant.Status) result {
	r := o.newResult(w, string(st.State))
	r.Targets = targetSummaries(w.grantSet(), &st)
	return r
}

func (o *operation) newResult(w expectation, state string) result {
	return result{Namespace: o.ref.Namespace, Name: o.ref.Name, UID: string(o.ref.UID), Hash: w.request.Hash, State: state}
}

// report waits for the controller, and prints what, a summary of the change. With --wait it waits for the final status
// too, and prints that. It returns nil only if the outcome meets w.
func (o *operation) report(ctx context.Context, w expectation, what string) error {
	observed := make(chan observedPod, 1)
	defer o.observeBeforeDeadline(ctx, observed).Stop()
	st, err := o.await(ctx, &w)
	doc := o.pendingResult(w)
	expired := timedOut(ctx, err)
	switch {
	case err == nil && !o.wait:
		return o.printSummary(doc, what)
	case err == nil:
		return o.printStatus(w, st)
	case errors.Is(err, client.ErrNoGrant) && len(w.mounted) == 0:
		doc.State = stateNone
		return o.printSummary(doc, "has no grant")
	case expired && st.State == "":
		return o.printAndFail(doc, o.timeoutError(err, <-observed, w.bindings))
	case errors.Is(err, client.ErrPodTerminating) && w.revokesOnly():
		doc.State = stateTerminating
		return o.printAndFail(doc, cmdline.WithHint(
			fmt.Errorf("no status will follow: Pod %s/%s is terminating, so its agent unmounts everything (%w)", o.ref.Namespace, o.ref.Name, err),
			o.statusCommand()+" shows no under PUBLISHED once everything is unmounted",
		))
	case !expired:
		return err
	}
	if verdict := o.printStatus(w, st); verdict != nil {
		err = verdict
	}
	return cmdline.Timeout(
		fmt.Errorf("after %s %w", o.timeout, err),
		"the agent continues: `node-mounts wait "+o.podArgs(o.ref)+"` keeps waiting; if this persists, `kubectl describe pod "+o.kubectlArgs(o.ref)+"` shows the Pod's events",
	)
}

// await waits for the bindings of w and, with --wait, for the agent's status. It sets w.request to the grant that this
// status is for.
func (o *operation) await(ctx context.Context, w *expectation) (st grant.Status, err error) {
	defer o.printProgress(ctx)()
	for i := range w.bindings {
		binding, err := o.waitForBinding(ctx, &w.bindings[i])
		if err != nil && !o.isInStatus(ctx, binding, err) {
			return st, err
		}
		if o.wait {
			warn(o.errOut, client.BindingProblem(binding))
		}
	}
	if o.wait {
		w.request, st, err = o.waitForStatus(ctx, w.request, w.targets())
	}
	return st, err
}

// printStatus prints the result for a status, and returns an error unless that meets w.
func (o *operation) printStatus(w expectation, st grant.Status) error {
	if err := o.finalResult(w, st).write(o.out, o.format); err != nil {
		return err
	}
	noteHeldResets(o.errOut, w.reset, st)
	return o.checkStatus(w, st)
}

// printAndFail prints the document, if the format has one, and returns failure.
func (o *operation) printAndFail(doc result, failure error) error {
	if err := o.printSummary(doc, ""); err != nil {
		return err
	}
	return failure
}

// printSummary prints an outcome without a status: what, unless that is "", or with -o json or yaml always a document.
func (o *operation) printSummary(doc result, what string) error {
	if o.format.IsStructured() {
		return printer.WriteDocument(o.out, o.format, doc)
	}
	if what != "" {
		fmt.Fprintf(o.out, "pod/%s %s\n", o.ref.Name, what)
	}
	return nil
}

// waitForBinding waits until the controller accepts a binding or, with --wait, until it is ready. It always returns the
// binding's last version.
func (o *operation) waitForBinding(ctx context.Context, binding *v1alpha1.MountBinding) (*v1alpha1.MountBinding, error) {
	if o.wait {
		return o.bindings.Wait(ctx, binding)
	}
	return o.bindings.WaitAccepted(ctx, binding)
}

// isInStatus reports whether err is the failure of a mount that the agent has reported, and so no refusal of the controller.
func (o *operation) isInStatus(ctx context.Context, binding *v1alpha1.MountBinding, err error) bool {
	failure, failed := errors.AsType[*client.MountError](err)
	if !failed || ctx.Err() != nil {
		return false
	}
	p, err := o.getPod(ctx, o.ref)
	if err != nil || entryAt(p, o.names, failure.Target).UID != binding.Origin() {
		return false
	}
	st, _ := grant.DecodeStatus(p.Annotations[o.names.Ready])
	code := cmp.Or(st.Failed[failure.Target], st.Failed[grant.WholeSet])
	return code != "" && v1alpha1.ReasonOf(code) == failure.Reason
}

// waitForStatus waits for the status of req, or of the current grant if that is the zero value. If the grant is
// replaced, it continues with the new one as long as the entries for targets are unchanged, so that concurrent changes
// to other targets do not fail the wait.
func (o *operation) waitForStatus(ctx context.Context, req client.Request, targets []string) (_ client.Request, st grant.Status, err error) {
	if req.Name == "" {
		req, err = o.grants.CurrentRequest(ctx, o.ref)
		if err != nil {
			return req, st, err
		}
		isGranted := slices.ContainsFunc(grant.Decode(req.Annotation).Targets(), func(t string) bool { return slices.Contains(targets, t) })
		if len(targets) > 0 && !isGranted {
			req.Previous = req.Annotation // a revocation, which the agent also confirms in a terminating Pod
		}
	}
	for {
		st, err = o.grants.Wait(ctx, req, targets...)
		if !errors.Is(err, client.ErrSuperseded) || len(targets) == 0 {
			return req, st, err
		}
		current, getErr := o.grants.CurrentRequest(ctx, o.ref)
		if getErr != nil || !sameMountsAt(req.Annotation, current.Annotation, targets) {
			return req, st, err
		}
		req.Hash = current.Hash
		req.Annotation = current.Annotation
	}
}

// sameMountsAt reports whether two grant annotations have the same entries for targets.
func sameMountsAt(a, b string, targets []string) bool {
	at := func(annotation string) map[string]grant.Mount {
		out := make(map[string]grant.Mount)
		for _, m := range grant.Decode(annotation).Mounts {
			if m.Workspace != "" { // the rest follows the Workspace, later than the binding's status
				m = grant.Mount{Target: m.Target, UID: m.UID, Workspace: m.Workspace}
			}
			if slices.Contains(targets, m.Target) {
				out[m.Target] = m
			}
		}
		return out
	}
	return maps.Equal(at(a), at(b))
}

func (r result) write(out io.Writer, format printer.Format) error {
	if format.IsStructured() {
		return printer.WriteDocument(out, format, r)
	}
	fmt.Fprintf(out, "pod/%s %s\n", r.Name, r.State)
	if len(r.Targets) == 0 {
		return nil
	}
	return writeTargets(out, r.Targets, format == printer.Wide, false)
}

// observedPod is the state of a Pod shortly before a wait timed out.
type observedPod struct {
	pod      *corev1.Pod
	progress string // what its holders and workspaces wait for, the agent's last Event about the grant, or ""
	err      error
}

// observeBeforeDeadline sends an observedPod shortly before ctx's deadline, unless the returned
// timer is stopped.
func (o *operation) observeBeforeDeadline(ctx context.Context, observed chan<- observedPod) *time.Timer {
	deadline, _ := ctx.Deadline()
	left := time.Until(deadline)
	return time.AfterFunc(left-min(left/2, observationLead), func() {
		p, err := o.getPod(ctx, o.ref)
		if err != nil {
			observed <- observedPod{err: err}
			return
		}
		observed <- observedPod{pod: p, progress: o.describeProgress(ctx, p)}
	})
}

// describeProgress returns the value of observedPod.progress.
func (o *operation) describeProgress(ctx context.Context, p *corev1.Pod) string {
	if lines := o.progressLines(ctx, p); len(lines) > 0 {
		return strings.Join(lines, "; ")
	}
	hash := grant.Decode(p.Annotations[o.names.Mounts]).Hash
	return o.lastEvent(ctx, p, fields.Set{"reason": nodeview.ReasonPending}, hash)
}

// timeoutError explains why no status arrived.
func (o *operation) timeoutError(cause error, observed observedPod, bindings []v1alpha1.MountBinding) error {
	err := fmt.Errorf("no status within %s for Pod %s/%s", o.timeout, o.ref.Namespace, o.ref.Name)
	if observed.err != nil {
		return cmdline.Timeout(fmt.Errorf("%w: %w", err, cause), "the API server does not respond: retry later")
	}
	pending, hasReason := errors.AsType[*client.MountError](cause)
	isInUse := hasReason && pending.Reason == v1alpha1.ReasonWorkspaceInUse
	if podinfo.Problem(observed.pod.Status) != "" && !isInUse {
		return cmdline.Timeout(fmt.Errorf("%w: %s", err, observed.progress), "`kubectl describe pod "+o.kubectlArgs(o.ref)+"` shows the Pod's events")
	}
	if observed.progress != "" && !isInUse {
		return cmdline.Timeout(fmt.Errorf("%w: %s", err, observed.progress), "the agent continues: `node-mounts wait "+o.podArgs(o.ref)+" --timeout 5m` waits longer")
	}
	if hasReason && o.explainsWait(pending.Reason, observed.pod, bindings) {
		return cmdline.Timeout(fmt.Errorf("%w: %w", err, pending), "")
	}
	diagnosis, hint := o.diagnose(observed.pod)
	return cmdline.Timeout(fmt.Errorf("%w: %s", err, diagnosis), hint)
}

// explainsWait reports whether the reason in the status of bindings says more than the state of their Pod would.
func (o *operation) explainsWait(reason string, p *corev1.Pod, bindings []v1alpha1.MountBinding) bool {
	if reason != v1alpha1.ReasonWaitingForController {
		return reason != v1alpha1.ReasonInProgress
	}
	// The controller reports a wait only once that has lasted a while, so it may have written the grant all the same.
	return slices.ContainsFunc(mountsOf(bindings...), func(m boundMount) bool { return entryAt(p, o.names, m.Target).UID != m.binding.Origin() })
}

// diagnose describes the state of a Pod without a current status, and suggests what to check.
func (o *operation) diagnose(p *corev1.Pod) (diagnosis, hint string) {
	node := p.Spec.NodeName
	agents := "is an agent running on the node, is it ready, does it serve this namespace, and may it patch Pods there? `kubectl get pods -A -o wide --field-selector spec.nodeName=" + node + o.clusterArgs + "`"
	describe := "`kubectl describe pod " + o.kubectlArgs(o.ref) + "` shows why"
	sum := summarize(p, o.names)
	last, _ := grant.DecodeStatus(p.Annotations[o.names.Ready]) // the zero value is not stale
	switch {
	case node == "":
		return fmt.Sprintf("it is not scheduled yet (phase %s)", p.Status.Phase), describe
	case client.IsStale(p, last):
		return fmt.Sprintf("its status is stale: since it was written, its containers have stopped or node %s has gone down", node), describe + "; then: " + agents
	case sum.Status == statusStale:
		return fmt.Sprintf("its status, from the agent on node %s, is for an earlier grant", node), agents
	case p.Status.Phase == corev1.PodPending:
		return fmt.Sprintf("none of its containers has started on node %s, and mounting waits for the first", node), describe + "; then: " + agents
	case sum.Status == statusNone && slices.ContainsFunc(sum.Targets, isDownloaded):
		return fmt.Sprintf("it runs on node %s, which may still be fetching a repository or an image", node), describe + "; then: " + agents
	case sum.Status == statusUnreadable:
		return fmt.Sprintf("it runs on node %s, and its status was not written by an agent", node), agents
	}
	return fmt.Sprintf("it runs on node %s, and no agent there has reported a status", node), agents
}

func isDownloaded(t targetSummary) bool {
	return t.Kind == grant.KindGit.Name() || t.Kind == grant.KindImage.Name()
}

// checkNamespaceServed returns an error if no agent serves a namespace, so that no status
// will come. It returns nil if it cannot find out, for example without permission to list admission
// policies and DaemonSets.
func (s *session) checkNamespaceServed(ctx context.Context, namespace string) error {
	namespaces, err := agentclient.Namespaces(ctx, s.client, "")
	if err != nil {
		return nil
	}
	sets, err := agentclient.DaemonSets(ctx, s.client, namespaces)
	if err != nil || len(sets) == 0 {
		return nil
	}
	configs, err := agentclient.Configs(sets)
	if err != nil {
		return nil
	}
	served := agentclient.ServedNamespaces(configs...)
	if slices.Contains(served, metav1.NamespaceAll) || slices.Contains(served, namespace) {
		return nil
	}
	widened := strings.Join(append(agentclient.ServedNamespaces(configs[0]), namespace), ",")
	return cmdline.WithHint(
		fmt.Errorf("no agent serves the namespace %s, only %s", namespace, strings.Join(served, ", ")),
		"set the Helm value namespaces={"+widened+"} of the release in "+sets[0].Namespace,
	)
}
