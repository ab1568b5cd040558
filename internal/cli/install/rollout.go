package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

const rowAgent = "Agent ready"

// rollout is how far the agents are.
type rollout struct {
	// seen: the controller has seen what was applied.
	seen bool
	rows []Row
	// since is when a node's agent was first seen to fail; "" is what concerns all nodes.
	// What is only slow is not in it.
	since map[string]time.Time
}

// rollout waits until every node has an agent of this release that is ready. It ends
// early when waiting does not help. A node whose kubelet does not answer is passed
// over with a warning: one dead node of a hundred must not keep an installation from
// ending.
func (c Cluster) rollout(ctx context.Context, r Request, t *plan, report *Report) error {
	ctx, stop := context.WithTimeout(ctx, r.Timeout)
	defer stop()
	var s rollout
	told := map[string]bool{}
	err := wait.PollUntilContextCancel(ctx, c.interval(), true, func(ctx context.Context) (bool, error) {
		now, err := c.look(ctx, t.agent, s)
		if err != nil {
			return false, transient(err)
		}
		s = now
		for _, line := range s.lines() {
			if !told[line] {
				c.progressf("%s", line)
			}
			told[line] = true
		}
		return s.done() || s.stuck(c.patience()), nil
	})
	report.Rollout = s.rows
	late := errors.Is(err, context.DeadlineExceeded)
	switch {
	case err != nil && !late:
		return fmt.Errorf("waiting for the agents: %w", err)
	case err == nil && s.done():
		return nil
	}
	for i, row := range s.rows {
		if row.Status == verify.Fail && row.Hint == "" {
			s.rows[i].Detail = cmp.Or(row.Detail, "its agent is not ready")
			s.rows[i].Hint = fmt.Sprintf("`kubectl -n %s describe pods -l %s` says more", t.agent.Namespace, agentclient.Selector)
		}
	}
	what := cmdline.Plural(countFailed(s.rows), "node has no agent that is ready", "nodes have no agent that is ready")
	switch {
	case countFailed(s.rows) == 0:
		what = "the agents of before have not been replaced"
	case s.rows[0].Node == "":
		what = "no agent can start"
	}
	hint := c.Helm.back(t)
	if report.Change == Unchanged {
		hint = "mend it and repeat this command"
	}
	if late {
		return cmdline.WithHint(fmt.Errorf("after %s %s: %w", r.Timeout, what, ErrTimeout), hint)
	}
	return cmdline.CheckFailed(errors.New(what), hint)
}

func (s rollout) done() bool { return s.seen && countFailed(s.rows) == 0 }

// stuck tells whether waiting does not help: everything that is not ready has failed,
// and for some time.
func (s rollout) stuck(patience time.Duration) bool {
	return countFailed(s.rows) > 0 && !slices.ContainsFunc(s.rows, func(r Row) bool {
		since, fails := s.since[r.Node]
		return r.Status == verify.Fail && (!fails || time.Since(since) < patience)
	})
}

// lines tell of it, each worth saying once. What many nodes say is told of the first.
func (s rollout) lines() []string {
	if !s.seen && countFailed(s.rows) == 0 {
		return []string{"rollout: agents are being replaced"}
	}
	var lines []string
	good, said := 0, map[string]bool{"": true}
	for _, r := range s.rows {
		if r.Status == verify.OK {
			good++
		} else if !said[r.Detail] {
			told := strings.TrimPrefix(r.Node+": "+r.Detail, ": ")
			lines = append(lines, "rollout: "+strings.TrimSuffix(told+"; "+r.Hint, "; "))
		}
		said[r.Detail] = true
	}
	if s.rows[0].Node == "" {
		return lines
	}
	return append([]string{fmt.Sprintf("rollout: %d of %s ready", good, cmdline.Plural(len(s.rows), "node", "nodes"))}, lines...)
}

// look finds out how far the agents are now.
func (c Cluster) look(ctx context.Context, a *appsv1.DaemonSet, before rollout) (now rollout, err error) {
	set, err := c.Client.AppsV1().DaemonSets(a.Namespace).Get(ctx, a.Name, metav1.GetOptions{})
	if err != nil {
		return now, err
	}
	nodes, err := c.listNodes(ctx)
	if err != nil {
		return now, err
	}
	list, err := c.Client.CoreV1().Pods(a.Namespace).List(ctx, metav1.ListOptions{LabelSelector: agentclient.Selector})
	if err != nil {
		return now, err
	}
	agents := agentsOf(set, list.Items)
	now.since = map[string]time.Time{}
	silent := 0
	for i := range nodes {
		n := &nodes[i]
		if !agentclient.Covers(set.Spec.Template.Spec, n) {
			continue
		}
		row := Row{Check: rowAgent, Node: n.Name, Status: verify.Fail}
		switch p := agents[n.Name]; {
		case !answers(n):
			silent++
			row.Status, row.Detail = verify.Warn, "its kubelet does not answer: not waited for"
		case p == nil:
		case agentclient.PodReady(*p):
			row.Status = verify.OK
		default:
			row.Detail, row.Hint = fault(p)
			if row.Detail != "" || runs(p) {
				now.since[n.Name] = before.first(n.Name)
			}
		}
		now.rows = append(now.rows, row)
	}
	slices.SortFunc(now.rows, func(a, b Row) int { return cmp.Compare(a.Node, b.Node) })
	if len(now.rows) == 0 {
		now.concerns(before, newRow(rowAgent, "", verify.Fail, "no node is selected", "check nodeSelector, affinity and tolerations of the chart"))
	}
	if countFailed(now.rows) > 0 {
		c.reasons(ctx, set, list.Items, before, &now)
	}
	// Without the revisions it cannot be told which Pods are old; the status counts
	// those that are new.
	now.seen = set.Status.ObservedGeneration >= set.Generation &&
		int(set.Status.UpdatedNumberScheduled) >= int(set.Status.DesiredNumberScheduled)-silent
	return now, nil
}

// first is when a node's agent was first seen to fail, if it still does.
func (s rollout) first(node string) time.Time {
	if since, fails := s.since[node]; fails {
		return since
	}
	return time.Now()
}

// concerns puts one row about all nodes in place of theirs.
func (s *rollout) concerns(before rollout, row Row) {
	s.rows, s.since = []Row{row}, map[string]time.Time{"": before.first("")}
}

// agentsOf are the Pods of a DaemonSet by node, without those that are ending.
func agentsOf(set *appsv1.DaemonSet, pods []corev1.Pod) map[string]*corev1.Pod {
	out := map[string]*corev1.Pod{}
	for i := range pods {
		p := &pods[i]
		if p.DeletionTimestamp == nil && metav1.IsControlledBy(p, set) && p.Spec.NodeName != "" {
			out[p.Spec.NodeName] = p
		}
	}
	return out
}

// answers tells whether a node's kubelet does.
func answers(node *corev1.Node) bool {
	return slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	})
}

func runs(p *corev1.Pod) bool {
	return slices.ContainsFunc(p.Status.ContainerStatuses, func(s corev1.ContainerStatus) bool { return s.State.Running != nil })
}

// transient lets a wait go on when the API server is away for a moment. What it
// refuses it will refuse again.
func transient(err error) error {
	if apierrors.IsForbidden(err) || apierrors.IsUnauthorized(err) || apierrors.IsNotFound(err) {
		return err
	}
	return nil
}

// supervisorsBound is how long supervisors may come after the agents. What a node has not by
// then, verify tells.
const supervisorsBound = time.Minute

// supervisors waits until each node has its supervisor, where the release has any. Whether one
// is of this revision does not count: no update replaces a supervisor.
func (c Cluster) supervisors(ctx context.Context, namespace string) {
	ctx, stop := context.WithTimeout(ctx, supervisorsBound)
	defer stop()
	_ = wait.PollUntilContextCancel(ctx, c.interval(), true, func(ctx context.Context) (bool, error) {
		list, err := c.Client.AppsV1().DaemonSets(namespace).List(ctx, metav1.ListOptions{LabelSelector: agentclient.SupervisorSelector})
		return err == nil && !slices.ContainsFunc(list.Items, func(d appsv1.DaemonSet) bool {
			return d.Status.ObservedGeneration < d.Generation || d.Status.NumberReady < d.Status.DesiredNumberScheduled
		}), nil
	})
}
