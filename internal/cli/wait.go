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
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/nodeview"
)

// defaultWait is how long an answer is waited for. A folder takes milliseconds; a
// Pod whose container has to start first takes as long as that.
const defaultWait = time.Minute

// snapshotLead is how long before the end of a wait a Pod that has not answered is
// looked at, at most: after the end there is no time left for it.
const snapshotLead = 2 * time.Second

func newWait() *cobra.Command {
	var c clusterFlags
	var form outputFormat
	w := waitFlags{wait: true}
	cmd := &cobra.Command{
		Use:   "wait POD",
		Short: "Wait until the agent has answered what a Pod asks for",
		Long: `wait waits until everything that the Pod asks for is mounted, and everything that was
revoked is gone. The agent reports when every mount has succeeded or failed, so a slow
repository delays the result. If the Pod has not started yet (` + shortCode(grant.CodeNotReady) + `), it keeps waiting.`,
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
			asked, err := s.grants.CurrentRequest(ctx, pod)
			if err != nil {
				return s.wrapTimeout(cmd.Context(), ctx, pod, w.timeout, err)
			}
			return s.waitAndPrint(ctx, cmd, form, expectation{request: asked, timeout: w.timeout})
		},
	}
	c.addFlags(cmd)
	form.addFlag(cmd, formatTable, formatWide, formatJSON, formatYAML)
	cmd.Flags().DurationVar(&w.timeout, "timeout", defaultWait, "how long it may take in all")
	cmd.ValidArgsFunction = c.completePod(grantedPod, nil)
	return cmd
}

// waitFlags are the flags of a command that can wait for the answer.
type waitFlags struct {
	wait    bool
	timeout time.Duration
}

func (w *waitFlags) addFlags(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&w.wait, "wait", false, "wait for the answer")
	cmd.Flags().DurationVar(&w.timeout, "timeout", defaultWait, "how long it may take in all, with --wait")
}

func (w *waitFlags) validate(cmd *cobra.Command) error {
	if !w.wait && cmd.Flags().Changed("timeout") {
		return cmdline.Usage(fmt.Errorf("--timeout has no meaning without --wait"), "")
	}
	return validateTimeout(w.timeout)
}

func validateTimeout(timeout time.Duration) error {
	if timeout <= 0 {
		return cmdline.Usage(fmt.Errorf("--timeout %s is no time to wait", timeout), "")
	}
	return nil
}

// withTimeout ends what a command that waits does with the API server: --timeout is for
// all of it, also for what comes before the wait.
func (w *waitFlags) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if !w.wait {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, w.timeout)
}

// wrapTimeout is the error of what was to be done before the wait, where the time was
// over before it was done.
func (s *session) wrapTimeout(whole, waitCtx context.Context, pod client.PodRef, timeout time.Duration, err error) error {
	if !timedOut(whole, waitCtx, err) {
		return err
	}
	err = fmt.Errorf("within %s: %w", timeout, err)
	if apierrors.IsConflict(err) {
		return cmdline.Timeout(err, "")
	}
	return cmdline.Timeout(err, "the API server does not answer: when it does, `node-mounts status "+s.podArgs(pod)+"` tells what the Pod asks for")
}

// timedOut tells whether an error means that the time of a wait was over.
func timedOut(whole, waitCtx context.Context, err error) bool {
	return whole.Err() == nil && (errors.Is(err, context.DeadlineExceeded) && errors.Is(waitCtx.Err(), context.DeadlineExceeded) ||
		err != nil && strings.Contains(err.Error(), "would exceed context deadline")) // client-go, before it asks
}

// result is what grant, revoke and wait tell of a Pod.
type result struct {
	Namespace string          `json:"namespace"`
	Name      string          `json:"name"`
	UID       string          `json:"uid,omitempty"`
	Hash      string          `json:"hash,omitempty"`
	State     string          `json:"state"` // of the answer, "pending" without one, "none" where nothing is asked, "ending" where none comes
	Targets   []targetSummary `json:"targets"`
}

// newResult is the result by an answer, nil where there is none yet.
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

// waitAndPrint waits for the final answer to the set until ctx ends, and writes it. Its error is
// nil when the answer says that what was wanted is so.
func (s *session) waitAndPrint(ctx context.Context, cmd *cobra.Command, form outputFormat, w expectation) error {
	out := cmd.OutOrStdout()
	if err := s.checkNamespaceServed(ctx, w.request.PodRef); err != nil {
		return failWithoutStatus(out, form, newResult(w.request, nil), err)
	}
	seen := make(chan podSnapshot, 1)
	defer s.snapshotBeforeDeadline(ctx, w.request, seen).Stop()
	asked, st, err := s.waitForStatus(ctx, w.request, w.targets())
	late := timedOut(cmd.Context(), ctx, err)
	switch {
	case late && st.State == "":
		return failWithoutStatus(out, form, newResult(w.request, nil), s.timeoutError(asked, w.timeout, err, <-seen))
	case errors.Is(err, client.ErrPodTerminating) && w.revokesOnly():
		doc := newResult(w.request, nil)
		doc.State = stateTerminating
		return failWithoutStatus(out, form, doc, cmdline.WithHint(
			fmt.Errorf("it is written, and no answer comes: the Pod %s/%s is ending, and its agent takes everything away from it (%w)", asked.Namespace, asked.Name, err),
			"`node-mounts status "+s.podArgs(asked.PodRef)+"` shows no under PUBLISHED when everything is gone",
		))
	case err != nil && !late:
		return err
	}
	w.request = asked
	if err := newResult(asked, &st).write(out, form); err != nil {
		return err
	}
	verdict := s.checkStatus(w, st)
	if late {
		return cmdline.Timeout(
			fmt.Errorf("after %s %w", w.timeout, cmp.Or(verdict, err)),
			"the agent goes on: `node-mounts wait "+s.podArgs(asked.PodRef)+"` waits for it; if it lasts, `kubectl describe pod "+s.kubectlArgs(asked.PodRef)+"` shows the Pod's events",
		)
	}
	return verdict
}

// failWithoutStatus writes the document of a wait that has ended without an answer: who
// asks for documents gets one, and a person reads the error.
func failWithoutStatus(out io.Writer, form outputFormat, doc result, why error) error {
	if form.structured() {
		if err := writeDocument(out, form, doc); err != nil {
			return err
		}
	}
	return why
}

// waitForStatus waits for the answer to the set, or to a later one as long as that asks
// for the same at the targets of mine: what somebody else adds or takes beside
// them is no concern of who granted these.
func (s *session) waitForStatus(ctx context.Context, asked client.Request, mine []string) (client.Request, grant.Status, error) {
	for {
		st, err := s.grants.Wait(ctx, asked, mine...)
		if !errors.Is(err, client.ErrSuperseded) || len(mine) == 0 {
			return asked, st, err
		}
		now, askErr := s.grants.CurrentRequest(ctx, client.PodRef{Namespace: asked.Namespace, Name: asked.Name, UID: asked.UID})
		if askErr != nil || !sameMountsAt(asked.Annotation, now.Annotation, mine) {
			return asked, st, err
		}
		asked = now
	}
}

// sameMountsAt tells whether two sets ask for the same at the targets.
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

func (r result) write(out io.Writer, form outputFormat) error {
	if form.structured() {
		return writeDocument(out, form, r)
	}
	fmt.Fprintf(out, "pod/%s %s\n", r.Name, r.State)
	if len(r.Targets) == 0 {
		return nil
	}
	return writeTargets(out, r.Targets, form == formatWide, false)
}

// podSnapshot is a Pod as it was shortly before a wait for its answer ended.
type podSnapshot struct {
	pod      *corev1.Pod
	progress string // of the agent's last Event about the set, "" if there is none
	err      error
}

// snapshotBeforeDeadline looks at the Pod shortly before ctx ends.
func (s *session) snapshotBeforeDeadline(ctx context.Context, asked client.Request, seen chan<- podSnapshot) *time.Timer {
	end, _ := ctx.Deadline()
	left := time.Until(end)
	return time.AfterFunc(left-min(left/2, snapshotLead), func() {
		p, err := s.core.Pods(asked.Namespace).Get(ctx, asked.Name, metav1.GetOptions{})
		seen <- podSnapshot{p, s.progress(ctx, asked), err}
	})
}

// progress returns the agent's last Event about why the set has no status yet, or "" if there is
// none or Events cannot be listed.
func (s *session) progress(ctx context.Context, asked client.Request) string {
	events, err := s.core.Events(asked.Namespace).List(ctx, metav1.ListOptions{
		FieldSelector: fields.Set{"involvedObject.uid": string(asked.UID), "reason": nodeview.ReasonPending}.String(),
	})
	if err != nil {
		return ""
	}
	var last corev1.Event
	for _, e := range events.Items {
		if strings.Contains(e.Message, asked.Hash) && !e.LastTimestamp.Before(&last.LastTimestamp) {
			last = e
		}
	}
	return cmdline.Sanitize(last.Message)
}

// timeoutError says what is known of an answer that did not come: of the API, of the Pod,
// and of where its agent should be.
func (s *session) timeoutError(asked client.Request, timeout time.Duration, why error, seen podSnapshot) error {
	err := fmt.Errorf("no answer within %s to the set %s of Pod %s/%s", timeout, asked.Hash, asked.Namespace, asked.Name)
	if seen.err != nil {
		return cmdline.Timeout(fmt.Errorf("%w: %w", err, why), "the API server does not answer: try again when it does")
	}
	if seen.progress != "" {
		return cmdline.Timeout(fmt.Errorf("%w: %s", err, seen.progress), "the agent continues: `node-mounts wait "+s.podArgs(asked.PodRef)+" --timeout 5m` waits longer")
	}
	known, hint := s.diagnose(seen.pod)
	return cmdline.Timeout(fmt.Errorf("%w: %s", err, known), hint)
}

// diagnose says in what state a Pod is that has no answer, and what to look at.
func (s *session) diagnose(p *corev1.Pod) (fact, hint string) {
	node := p.Spec.NodeName
	agents := "is an agent running on the node, is it ready, does it serve this namespace, and may it patch Pods there? `kubectl get pods -A -o wide --field-selector spec.nodeName=" + node + s.clusterArgs + "`"
	describe := "`kubectl describe pod " + s.kubectlArgs(client.PodRef{Namespace: p.Namespace, Name: p.Name}) + "` tells why"
	sum := summarize(p, s.names)
	last, _ := grant.DecodeStatus(p.Annotations[s.names.Ready]) // the zero value is not stale
	switch {
	case node == "":
		return fmt.Sprintf("it is on no node yet (phase %s)", p.Status.Phase), describe
	case client.IsStale(p, last):
		return fmt.Sprintf("its status is stale: since it was written, its containers have stopped or node %s has gone down", node), describe + "; then: " + agents
	case sum.Status == statusStale:
		return fmt.Sprintf("the answer it has, by the agent on node %s, is to an earlier set", node), agents
	case p.Status.Phase == corev1.PodPending:
		return fmt.Sprintf("no container of it runs on node %s yet, and mounts come after the first", node), describe + "; then: " + agents
	case sum.Status == statusNone && slices.ContainsFunc(sum.Targets, isRepository):
		return fmt.Sprintf("it runs on node %s, where a repository may still be fetched", node), describe + "; then: " + agents
	case sum.Status == statusUnreadable:
		return fmt.Sprintf("the answer it has on node %s is not an agent's", node), agents
	}
	return fmt.Sprintf("it runs on node %s, and nothing there has answered", node), agents
}

func isRepository(t targetSummary) bool { return t.Kind != nil && *t.Kind == string(grant.KindGit) }

// checkNamespaceServed is the error of a wait for an answer that no agent gives, because those of
// the cluster serve other namespaces. It is nil where that is not known, as to an
// account that may not list admission policies and DaemonSets.
func (s *session) checkNamespaceServed(ctx context.Context, pod client.PodRef) error {
	namespaces, err := agentclient.Namespaces(ctx, s.client, "")
	if err != nil {
		return nil
	}
	sets, err := agentclient.DaemonSets(ctx, s.client, namespaces)
	if err != nil || len(sets) == 0 {
		return nil
	}
	served := verify.ServedNamespaces(sets)
	if len(served) == 0 || slices.Contains(served, metav1.NamespaceAll) || slices.Contains(served, pod.Namespace) {
		return nil
	}
	widened := strings.Join(append(verify.ServedNamespaces(sets[:1]), pod.Namespace), ",")
	return cmdline.WithHint(
		fmt.Errorf("it is written, and no answer comes: no agent serves the namespace %s, only %s", pod.Namespace, strings.Join(served, ", ")),
		"revoke the grant, add the namespace with `node-mounts install -n "+sets[0].Namespace+s.clusterArgs+" --set 'nodeMountGateway.namespaces={"+widened+"}'`, and grant again",
	)
}
