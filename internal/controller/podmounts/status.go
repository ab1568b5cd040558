package podmounts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	nodemounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// mostPods is how many Pods a status names.
const mostPods = 20

// The condition, and its reasons beside the codes of the agent.
const (
	ready         = "Ready"
	reasonMounted = "Mounted"
	reasonNoPods  = "NoPods"
	reasonWaiting = "Waiting"
)

// validReason matches codes that the API server accepts as a reason. Any other would block the object's status.
var validReason = regexp.MustCompile(`^[A-Z][A-Z0-9_]{0,126}[A-Z0-9]$`)

// tell writes what has come of an object.
func (c *Controller) tell(ctx context.Context, r reconcile.Request) (reconcile.Result, error) {
	var o v1alpha1.PodMounts
	if err := c.client.Get(ctx, r.NamespacedName, &o); err != nil {
		delete(c.tracked, r.NamespacedName)
		return reconcile.Result{}, client.IgnoreNotFound(err)
	}
	rows, codes, err := c.rows(ctx, &o)
	if err != nil {
		return reconcile.Result{}, err
	}
	status := *o.Status.DeepCopy()
	describe(&status, rows, codes, o.Generation)
	if reflect.DeepEqual(status, o.Status) {
		return reconcile.Result{}, nil
	}
	o.Status = status
	return reconcile.Result{}, client.IgnoreNotFound(c.client.Status().Update(ctx, &o))
}

// rows are the Pods of an object, and the codes of their failures by their names. The first is the one to tell of.
func (c *Controller) rows(ctx context.Context, o *v1alpha1.PodMounts) (rows []v1alpha1.PodStatus, codes map[string]grant.Code, err error) {
	before := c.trackedOf(o)
	pods, err := c.podsWith(ctx, o, before.byPod)
	if err != nil {
		return nil, nil, err
	}
	codes = map[string]grant.Code{}
	tracked := trackedTargets{o.UID, map[string][]string{}}
	for i := range pods {
		p := &pods[i]
		want, err := c.wanted(ctx, p)
		if err != nil {
			return nil, nil, err
		}
		targets, unmounting := c.removals(o, p, want.desiredMounts, before.byPod[p.Name])
		if len(targets) > 0 {
			tracked.byPod[p.Name] = targets
		}
		var row v1alpha1.PodStatus
		switch {
		case c.selects(o, p) && !isEnding(p):
			row, codes[p.Name] = c.row(o, p, want.desiredMounts, slices.Concat(c.problems(p, want), unmounting))
		case len(unmounting) > 0:
			row, codes[p.Name] = c.row(o, p, nil, unmounting)
		default:
			continue
		}
		row.Targets = targets
		rows = append(rows, row)
	}
	c.tracked[client.ObjectKeyFromObject(o)] = tracked
	slices.SortFunc(rows, func(a, b v1alpha1.PodStatus) int {
		rank := func(r v1alpha1.PodStatus) int { // failures first, then who waits
			return map[bool]int{true: 2}[r.Ready] + map[bool]int{true: 1}[codes[r.Name] == ""]
		}
		return cmp.Or(rank(a)-rank(b), strings.Compare(a.Name, b.Name))
	})
	return rows, codes, nil
}

// unfit are the mounts that a Pod's grants cannot take, such as too many of them.
func (c *Controller) unfit(p *corev1.Pod, desiredMounts []desiredMount) (problems []problem) {
	has, mounts := c.entries(p), c.ready(p, desiredMounts)
	if !slices.ContainsFunc(mounts, func(m grant.Mount) bool { return !containsMount(has, m) }) {
		return nil
	}
	_, err := c.merge(p, mounts)
	refusal, isRefused := errors.AsType[*grant.Refusal](err)
	for _, w := range desiredMounts {
		if isRefused && !containsMount(has, w.Mount) {
			problems = append(problems, w.from.problem(w.Mount, refusal.Code, refusal.Message))
		}
	}
	return problems
}

// answer is that of a Pod's agent, and whether it is about what the Pod is granted now.
func (c *Controller) answer(p *corev1.Pod) (answer grant.Status, isAnswered bool) {
	text := p.Annotations[c.Names.Mounts]
	answer, err := grant.DecodeStatus(p.Annotations[c.Names.Ready])
	return answer, text == "" || err == nil && answer.Hash == grant.Decode(text).Hash && !nodemounts.IsStale(p, answer)
}

// mostText is how many characters the message of a Pod has: the API server refuses statuses with very long ones.
const mostText = 2000

// row is what a Pod has of an object, by the answer of its agent.
func (c *Controller) row(o *v1alpha1.PodMounts, p *corev1.Pod, desiredMounts []desiredMount, problems []problem) (v1alpha1.PodStatus, grant.Code) {
	var missing []string
	var first grant.Code
	isReady := true
	fail := func(target string, code grant.Code, message string, isOptional bool) {
		missing, first, isReady = append(missing, target+": "+message), cmp.Or(first, code), isReady && isOptional
	}
	for _, pr := range problems {
		if pr.of == o.UID && pr.message != "" {
			fail(pr.target, pr.code, pr.message, pr.isOptional)
		}
	}
	has := c.entries(p)
	answer, isAnswered := c.answer(p)
	if !isAnswered {
		missing, isReady = append(missing, "waiting for the agent of its node"), false
	}
	for _, w := range desiredMounts {
		key, isMounted := w.Target, slices.Contains(answer.Mounted, w.Target)
		if answer.Failed[key] == "" && !isMounted {
			key = grant.WholeSet
		}
		code := answer.Failed[key]
		switch {
		case !isAnswered, w.from.of.UID != o.UID, slices.ContainsFunc(problems, func(pr problem) bool { return pr.of == o.UID && pr.target == w.from.Target }):
		case !containsMount(has, w.Mount), code == "" && !isMounted: // another folder may have the target still
			missing, isReady = append(missing, w.Target+": not there yet"), false
		case code != "": // HELD at a mounted target: a process holds the mount that it replaced
			fail(w.Target, code, cmp.Or(answer.Messages[key], string(code)), w.from.isAttached && !code.Transient() && code != grant.CodeHeld)
		}
	}
	if first != "" && !validReason.MatchString(string(first)) {
		first = grant.CodeMountFailed
	}
	return v1alpha1.PodStatus{Name: p.Name, Ready: isReady, Message: fmt.Sprintf("%.*s", mostText, strings.Join(missing, "; "))}, first
}

func describe(s *v1alpha1.PodMountsStatus, rows []v1alpha1.PodStatus, codes map[string]grant.Code, generation int64) {
	whole := 0
	for _, r := range rows {
		if r.Ready {
			whole++
		}
	}
	s.Summary, s.Pods = fmt.Sprintf("%d/%d", whole, len(rows)), rows[:min(len(rows), mostPods)]
	is := metav1.Condition{Type: ready, Status: metav1.ConditionFalse, ObservedGeneration: generation}
	switch {
	case len(rows) == 0:
		is.Reason, is.Message = reasonNoPods, "no running Pod with the gateway's label matches spec.pods"
	case whole == len(rows) && rows[0].Message != "":
		is.Status, is.Reason, is.Message = metav1.ConditionTrue, string(codes[rows[0].Name]), fmt.Sprintf("%s starts without %s", rows[0].Name, rows[0].Message)
	case whole == len(rows):
		is.Status, is.Reason, is.Message = metav1.ConditionTrue, reasonMounted, fmt.Sprintf("%d of %d Pods have all folders", whole, len(rows))
	default:
		is.Reason, is.Message = string(cmp.Or(codes[rows[0].Name], reasonWaiting)), fmt.Sprintf("%s: %s", rows[0].Name, rows[0].Message)
	}
	meta.SetStatusCondition(&s.Conditions, is)
}
