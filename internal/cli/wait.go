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
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// defaultWait is the default --timeout. A mount takes milliseconds, but the Pod's containers may
// have to start first.
const defaultWait = time.Minute

// snapshotLead is the most time before the deadline at which the Pod is fetched to explain a
// timeout. After the deadline no request can be sent.
const snapshotLead = 2 * time.Second

func newWait() *cobra.Command {
	var c clusterFlags
	var format outputFormat
	w := waitFlags{wait: true}
	cmd := &cobra.Command{
		Use:   "wait POD",
		Short: "Wait until the agent reports the status of a Pod's grant",
		Long: `wait waits until everything in the Pod's grant is mounted and everything revoked is
unmounted. The agent reports when every mount has succeeded or failed, so a slow
repository or image pull delays the result. If the Pod has not started yet (` + shortCode(grant.CodeNotReady) + `),
it keeps waiting.`,
		Example: `  node-mounts wait sandbox --timeout 10s`,
		Args:    argsBetween(1, 1, "a POD"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := validateTimeout(w.timeout); err != nil {
				return err
			}
			s, pod, err := c.connectToPod(args[0])
			if err != nil {
				return err
			}
			ctx, cancel := w.withTimeout(cmd.Context())
			defer cancel()
			req, err := s.grants.CurrentRequest(ctx, pod)
			if err != nil {
				return s.wrapTimeout(cmd.Context(), ctx, pod, w.timeout, err)
			}
			return s.waitAndPrint(ctx, cmd, format, expectation{request: req, timeout: w.timeout})
		},
	}
	c.addFlags(cmd)
	format.addFlag(cmd, formatTable, formatWide, formatJSON, formatYAML)
	cmd.Flags().DurationVar(&w.timeout, "timeout", defaultWait, "timeout for the whole command")
	cmd.ValidArgsFunction = c.completePod(grantedPod, nil)
	return cmd
}

// waitFlags holds --wait and --timeout.
type waitFlags struct {
	wait    bool
	timeout time.Duration
}

func (w *waitFlags) addFlags(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&w.wait, "wait", false, "wait for the agent to report the status")
	cmd.Flags().DurationVar(&w.timeout, "timeout", defaultWait, "timeout for the whole command, with --wait")
}

// addFlagsWaiting is addFlags for a command that waits by default, like kubectl delete.
func (w *waitFlags) addFlagsWaiting(cmd *cobra.Command, until string, timeout time.Duration) {
	cmd.Flags().BoolVar(&w.wait, "wait", true, "wait until "+until+"; --wait=false returns at once")
	cmd.Flags().DurationVar(&w.timeout, "timeout", timeout, "timeout for the whole command, with --wait")
}

func (w *waitFlags) validate(cmd *cobra.Command) error {
	if !w.wait && cmd.Flags().Changed("timeout") {
		return cmdline.Usage(fmt.Errorf("--timeout requires --wait"), "")
	}
	return validateTimeout(w.timeout)
}

func validateTimeout(timeout time.Duration) error {
	if timeout <= 0 {
		return cmdline.Usage(fmt.Errorf("--timeout %s must be positive", timeout), "")
	}
	return nil
}

// withTimeout applies --timeout if --wait is set. It covers all of the command's requests,
// including those before the wait.
func (w *waitFlags) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if !w.wait {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, w.timeout)
}

// wrapTimeout turns err into a timeout error if --timeout expired during a request before the wait.
// parent is the command's context and waitCtx the result of withTimeout.
func (s *session) wrapTimeout(parent, waitCtx context.Context, pod client.PodRef, timeout time.Duration, err error) error {
	if !timedOut(parent, waitCtx, err) {
		return err
	}
	err = fmt.Errorf("timed out after %s: %w", timeout, err)
	if apierrors.IsConflict(err) {
		return cmdline.Timeout(err, "")
	}
	return cmdline.Timeout(err, "the API server does not respond: when it does, `node-mounts status "+s.podArgs(pod)+"` shows the Pod's grant")
}

// timedOut reports whether err was caused by waitCtx's deadline, rather than by canceling parent.
func timedOut(parent, waitCtx context.Context, err error) bool {
	return parent.Err() == nil && (errors.Is(err, context.DeadlineExceeded) && errors.Is(waitCtx.Err(), context.DeadlineExceeded) ||
		err != nil && strings.Contains(err.Error(), "would exceed context deadline")) // from client-go's rate limiter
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

// newResult returns the result for a request. st is nil if there is no status yet.
func newResult(a client.Request, st *grant.Status) result {
	state := statePending
	if st != nil {
		state = string(st.State)
	}
	return result{
		Namespace: a.Namespace, Name: a.Name, UID: string(a.UID), Hash: a.Hash,
		State: state, Targets: targetSummaries(grant.Decode(a.Annotation), st),
	}
}

// waitAndPrint waits for the final status until ctx is done, and prints it. It returns nil only if
// the status meets w.
func (s *session) waitAndPrint(ctx context.Context, cmd *cobra.Command, format outputFormat, w expectation) error {
	out := cmd.OutOrStdout()
	if err := s.checkNamespaceServed(ctx, w.request.PodRef); err != nil {
		return failWithoutStatus(out, format, newResult(w.request, nil), err)
	}
	snapshot := make(chan podSnapshot, 1)
	defer s.snapshotBeforeDeadline(ctx, w.request, snapshot).Stop()
	stopProgress := s.printHolderProgress(ctx, cmd.ErrOrStderr(), w.request)
	req, st, err := s.waitForStatus(ctx, w.request, w.targets())
	stopProgress()
	expired := timedOut(cmd.Context(), ctx, err)
	switch {
	case expired && st.State == "":
		return failWithoutStatus(out, format, newResult(w.request, nil), s.timeoutError(req, w.timeout, err, <-snapshot))
	case errors.Is(err, client.ErrPodTerminating) && w.revokesOnly():
		doc := newResult(w.request, nil)
		doc.State = stateTerminating
		return failWithoutStatus(out, format, doc, cmdline.WithHint(
			fmt.Errorf("the grant was updated, but no status will follow: Pod %s/%s is terminating, so its agent unmounts everything (%w)", req.Namespace, req.Name, err),
			"`node-mounts status "+s.podArgs(req.PodRef)+"` shows no under PUBLISHED once everything is unmounted",
		))
	case err != nil && !expired:
		return err
	}
	w.request = req
	if err := newResult(req, &st).write(out, format); err != nil {
		return err
	}
	noteHeldResets(cmd.ErrOrStderr(), w.reset, st)
	verdict := s.checkStatus(w, st)
	if expired {
		return cmdline.Timeout(
			fmt.Errorf("after %s %w", w.timeout, cmp.Or(verdict, err)),
			"the agent continues: `node-mounts wait "+s.podArgs(req.PodRef)+"` keeps waiting; if this persists, `kubectl describe pod "+s.kubectlArgs(req.PodRef)+"` shows the Pod's events",
		)
	}
	return verdict
}

// failWithoutStatus returns cause for a wait that got no status. With -o json or yaml it prints doc
// first, so that scripts always get a document.
func failWithoutStatus(out io.Writer, format outputFormat, doc result, cause error) error {
	if format.structured() {
		if err := writeDocument(out, format, doc); err != nil {
			return err
		}
	}
	return cause
}

// waitForStatus waits for the status of req. If the grant is replaced, it continues with the new
// one as long as the entries for targets are unchanged, so that concurrent changes to other targets
// do not fail the wait.
func (s *session) waitForStatus(ctx context.Context, req client.Request, targets []string) (client.Request, grant.Status, error) {
	for {
		st, err := s.grants.Wait(ctx, req, targets...)
		if !errors.Is(err, client.ErrSuperseded) || len(targets) == 0 {
			return req, st, err
		}
		current, getErr := s.grants.CurrentRequest(ctx, client.PodRef{Namespace: req.Namespace, Name: req.Name, UID: req.UID})
		if getErr != nil || !sameMountsAt(req.Annotation, current.Annotation, targets) {
			return req, st, err
		}
		req = current
	}
}

// sameMountsAt reports whether two grant annotations have the same entries for targets.
func sameMountsAt(a, b string, targets []string) bool {
	at := func(annotation string) map[string]grant.Mount {
		out := make(map[string]grant.Mount)
		for _, m := range grant.Decode(annotation).Mounts {
			if slices.Contains(targets, m.Target) {
				out[m.Target] = m
			}
		}
		return out
	}
	return maps.Equal(at(a), at(b))
}

func (r result) write(out io.Writer, format outputFormat) error {
	if format.structured() {
		return writeDocument(out, format, r)
	}
	fmt.Fprintf(out, "pod/%s %s\n", r.Name, r.State)
	if len(r.Targets) == 0 {
		return nil
	}
	return writeTargets(out, r.Targets, format == formatWide, false)
}

// podSnapshot is the state of a Pod shortly before a wait timed out.
type podSnapshot struct {
	pod      *corev1.Pod
	progress string // what its holders wait for, the agent's last Event about the grant, or ""
	err      error
}

// snapshotBeforeDeadline sends a podSnapshot shortly before ctx's deadline, unless the returned
// timer is stopped.
func (s *session) snapshotBeforeDeadline(ctx context.Context, req client.Request, snapshot chan<- podSnapshot) *time.Timer {
	deadline, _ := ctx.Deadline()
	left := time.Until(deadline)
	return time.AfterFunc(left-min(left/2, snapshotLead), func() {
		p, err := s.core.Pods(req.Namespace).Get(ctx, req.Name, metav1.GetOptions{})
		progress := s.progress(ctx, req)
		if err == nil {
			progress = cmp.Or(strings.Join(s.holderProgress(ctx, p), "; "), progress)
		}
		snapshot <- podSnapshot{p, progress, err}
	})
}

// progress returns the agent's last Event about why the grant has no status yet, or "" if there is
// none or Events cannot be listed.
func (s *session) progress(ctx context.Context, req client.Request) string {
	events, err := s.core.Events(req.Namespace).List(ctx, metav1.ListOptions{
		FieldSelector: fields.Set{"involvedObject.uid": string(req.UID), "reason": nodeview.ReasonPending}.String(),
	})
	if err != nil {
		return ""
	}
	var last corev1.Event
	for _, e := range events.Items {
		if strings.Contains(e.Message, req.Hash) && !e.LastTimestamp.Before(&last.LastTimestamp) {
			last = e
		}
	}
	return cmdline.Sanitize(last.Message)
}

// timeoutError explains, from the snapshot, why no status arrived.
func (s *session) timeoutError(req client.Request, timeout time.Duration, cause error, snapshot podSnapshot) error {
	err := fmt.Errorf("no status within %s for grant %s of Pod %s/%s", timeout, req.Hash, req.Namespace, req.Name)
	if snapshot.err != nil {
		return cmdline.Timeout(fmt.Errorf("%w: %w", err, cause), "the API server does not respond: retry later")
	}
	if snapshot.progress != "" {
		return cmdline.Timeout(fmt.Errorf("%w: %s", err, snapshot.progress), "the agent continues: `node-mounts wait "+s.podArgs(req.PodRef)+" --timeout 5m` waits longer")
	}
	diagnosis, hint := s.diagnose(snapshot.pod)
	return cmdline.Timeout(fmt.Errorf("%w: %s", err, diagnosis), hint)
}

// diagnose describes the state of a Pod without a current status, and suggests what to check.
func (s *session) diagnose(p *corev1.Pod) (diagnosis, hint string) {
	node := p.Spec.NodeName
	agents := "is an agent running on the node, is it ready, does it serve this namespace, and may it patch Pods there? `kubectl get pods -A -o wide --field-selector spec.nodeName=" + node + s.clusterArgs + "`"
	describe := "`kubectl describe pod " + s.kubectlArgs(client.PodRef{Namespace: p.Namespace, Name: p.Name}) + "` shows why"
	sum := summarize(p, s.names)
	last, _ := grant.DecodeStatus(p.Annotations[s.names.Ready]) // the zero value is not stale
	switch {
	case node == "":
		return fmt.Sprintf("it is not scheduled yet (phase %s)", p.Status.Phase), describe
	case client.IsStale(p, last):
		return fmt.Sprintf("its status is stale: since it was written, its containers have stopped or node %s has gone down", node), describe + "; then: " + agents
	case sum.Status == statusStale:
		return fmt.Sprintf("its status, from the agent on node %s, is for an earlier grant", node), agents
	case p.Status.Phase == corev1.PodPending:
		return fmt.Sprintf("none of its containers has started on node %s, and mounting waits for the first", node), describe + "; then: " + agents
	case sum.Status == statusNone && slices.ContainsFunc(sum.Targets, isRepository):
		return fmt.Sprintf("it runs on node %s, which may still be fetching a repository", node), describe + "; then: " + agents
	case sum.Status == statusUnreadable:
		return fmt.Sprintf("it runs on node %s, and its status was not written by an agent", node), agents
	}
	return fmt.Sprintf("it runs on node %s, and no agent there has reported a status", node), agents
}

func isRepository(t targetSummary) bool { return t.Kind != nil && *t.Kind == string(grant.KindGit) }

// checkNamespaceServed returns an error if no agent serves the Pod's namespace, so that no status
// will come. It returns nil if it cannot find out, for example without permission to list admission
// policies and DaemonSets.
func (s *session) checkNamespaceServed(ctx context.Context, pod client.PodRef) error {
	namespaces, err := agentclient.Namespaces(ctx, s.client, "")
	if err != nil {
		return nil
	}
	sets, err := agentclient.DaemonSets(ctx, s.client, namespaces)
	if err != nil || len(sets) == 0 {
		return nil
	}
	configs, err := agentclient.Configs(sets)
	served := agentclient.ServedNamespaces(configs...)
	if err != nil || slices.Contains(served, metav1.NamespaceAll) || slices.Contains(served, pod.Namespace) {
		return nil
	}
	widened := strings.Join(append(agentclient.ServedNamespaces(configs[0]), pod.Namespace), ",")
	return cmdline.WithHint(
		fmt.Errorf("the grant was updated, but no status will follow: no agent serves the namespace %s, only %s", pod.Namespace, strings.Join(served, ", ")),
		"revoke the grant, set the Helm value namespaces={"+widened+"} of the release in "+sets[0].Namespace+", and grant again",
	)
}
