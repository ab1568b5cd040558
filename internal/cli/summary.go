package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	authorizationv1 "k8s.io/api/authorization/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/pager"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// Pod states in addition to those that the agent reports.
const (
	stateNone    = "none"    // the Pod has no grant
	statePending = "pending" // the grant has no status yet
	// In the last two states the agent unmounts everything and ignores new grants.
	stateTerminating = "terminating" // the Pod is being deleted
	stateFinished    = "finished"    // its phase is Succeeded or Failed
)

// Values of podSummary.Status.
const (
	statusCurrent    = "current"
	statusStale      = "stale" // for another grant than the current one, or client.Stale
	statusNone       = "none"
	statusUnreadable = "unreadable"
)

// Target states.
const (
	targetMounted    = "mounted"
	targetFailed     = "failed"
	targetDead       = "dead"       // mounted, but the storage does not respond
	targetUnwritable = "unwritable" // mounted read-write, but the Pod's user may not write to it
	targetHeld       = "held"       // revoked, but a process may still have it open
	targetPending    = "pending"    // no status yet
	targetFetching   = "fetching"   // the agent is fetching the content
	targetUnknown    = "unknown"    // missing from the status
)

// podSummary is one Pod in the output of the status command.
type podSummary struct {
	Namespace string    `json:"namespace"`
	Name      string    `json:"name"`
	UID       string    `json:"uid"`
	Node      string    `json:"node,omitempty"`
	Phase     string    `json:"phase,omitempty"`
	Created   time.Time `json:"created"`
	Problem   string    `json:"problem,omitempty"` // why the Pod does not run

	State  string `json:"state"`
	Status string `json:"status"`
	Hash   string `json:"hash,omitempty"`
	// Desired counts the grant's entries. Mounted, Failed and Held count targets. A target that was
	// granted again while its previous mount is held counts as both mounted and held, and an
	// unwritable one as both mounted and failed.
	Desired int `json:"desired"`
	Mounted int `json:"mounted"`
	Failed  int `json:"failed"`
	Held    int `json:"held"`
	// Published and Leaked come from the agent, and are nil if it was not queried or did not
	// respond.
	Published *bool           `json:"published,omitempty"`
	Leaked    *int            `json:"leaked,omitempty"`
	Targets   []targetSummary `json:"targets"`
	Copies    []grant.Copy    `json:"unmounted_copies,omitempty"`

	userIDs []string // of the grant's entries
}

// targetSummary is the state of one target. Kind through MountBinding come from the grant, and are empty
// if the grant has no valid entry for the target.
type targetSummary struct {
	Target       string `json:"target"`
	Kind         string `json:"kind,omitempty"` // its name in the API
	Source       string `json:"source,omitempty"`
	Mode         string `json:"mode,omitempty"`
	AllowExec    *bool  `json:"allow_exec,omitempty"`
	Revision     string `json:"revision,omitempty"`
	Branch       string `json:"branch,omitempty"`
	Depth        int    `json:"depth,omitempty"`
	Secret       string `json:"secret,omitempty"`
	Owner        string `json:"owner,omitempty"`
	Size         string `json:"size,omitempty"`
	Snapshot     string `json:"snapshot,omitempty"`
	Workspace    string `json:"workspace,omitempty"`
	FileMode     string `json:"file_mode,omitempty"`
	MountBinding string `json:"binding,omitempty"`
	State        string `json:"state"`
	Flags        string `json:"flags,omitempty"`  // mount flags, from the agent
	Holder       string `json:"holder,omitempty"` // of a volume or an image, from the agent
	Digest       string `json:"digest,omitempty"` // of an image, from the agent
	Code         string `json:"code,omitempty"`
	Reason       string `json:"reason,omitempty"`
	// Temporary, Parent and the number of Forks come from the target's Workspace, and are set only in the status of one Pod.
	Temporary bool   `json:"temporary,omitempty"`
	Parent    string `json:"parent,omitempty"`
	Forks     int    `json:"forks,omitempty"`
	// ChangesLost is set if the target is a workspace that was resumed without some of its changes.
	ChangesLost grant.Loss `json:"changes_lost,omitzero"`
}

// summarize combines a Pod's grant and status. It ignores a stale status.
func summarize(p *corev1.Pod, names grant.Names) podSummary {
	s := podSummary{
		Namespace: p.Namespace, Name: p.Name, UID: string(p.UID), Node: p.Spec.NodeName, Problem: podinfo.Problem(p.Status),
		Phase: string(p.Status.Phase), Created: p.CreationTimestamp.UTC(), State: stateNone, Status: statusNone,
	}
	var set grant.Set
	text, hasGrant := p.Annotations[names.Mounts]
	if hasGrant {
		set = grant.Decode(text)
		s.State = statePending
		s.Hash = set.Hash
		s.Desired = len(set.Mounts) + len(set.Refused)
		for _, m := range set.Mounts {
			s.userIDs = append(s.userIDs, m.User)
		}
	}
	var status *grant.Status
	if ready, ok := p.Annotations[names.Ready]; ok {
		st, err := grant.DecodeStatus(ready)
		s.Copies = slices.DeleteFunc(slices.Clone(st.Copies), func(c grant.Copy) bool { return c.Mounted }) // valid whatever the hash
		switch {
		case err != nil:
			s.Status = statusUnreadable
		case st.Hash != set.Hash, client.IsStale(p, st):
			s.Status = statusStale
		default:
			status, s.Status = &st, statusCurrent
			if hasGrant || st.State != grant.StateReady { // or else the status only lists copies
				s.State = string(st.State)
			}
		}
	}
	s.Targets = targetSummaries(set, status)
	if status != nil {
		addLosses(s.Targets, *status)
	}
	if state := terminalState(p); state != "" {
		s.State = state
		for i := range s.Targets {
			if s.Targets[i].State == targetPending {
				s.Targets[i].State = state
			}
		}
	}
	s.count()
	return s
}

// addLosses marks the workspaces that were resumed without some of their changes.
func addLosses(targets []targetSummary, status grant.Status) {
	for i := range targets {
		mounted, _ := status.MountedCopy(targets[i].Target)
		if mounted.Loss.Cause != "" {
			targets[i].ChangesLost = mounted.Loss
			targets[i].Reason = cmp.Or(targets[i].Reason, mounted.Loss.String())
		}
	}
}

// addWorkspace completes the target at which w is granted.
func addWorkspace(targets []targetSummary, w *v1alpha1.Workspace) {
	for i := range targets {
		if t := &targets[i]; t.Workspace == w.Ref() {
			t.Temporary = w.Spec.IsTemporary()
			t.Parent = w.Status.Parent.Name
			t.Forks = len(w.Status.Forks)
		}
	}
}

// terminalState returns the state of a Pod that can no longer get mounts, or "".
func terminalState(p *corev1.Pod) string {
	switch {
	case p.DeletionTimestamp != nil:
		return stateTerminating
	case p.Status.Phase == corev1.PodSucceeded, p.Status.Phase == corev1.PodFailed:
		return stateFinished
	}
	return ""
}

// count sets the counters. It skips the grant.WholeSet row, because the targets that such a failure
// affects are counted themselves.
func (s *podSummary) count() {
	for _, t := range s.Targets {
		if t.Target == grant.WholeSet {
			continue
		}
		switch t.State {
		case targetMounted:
			s.Mounted++
		case targetDead, targetFailed:
			s.Failed++
		case targetUnwritable:
			s.Mounted++
			s.Failed++
		}
		if t.Code == string(grant.CodeHeld) {
			s.Held++
		}
	}
}

// targetSummaries returns one row per target in set or status, sorted, with grant.WholeSet first.
// status is nil if there is none yet.
func targetSummaries(set grant.Set, status *grant.Status) []targetSummary {
	rows := []targetSummary{}
	for _, m := range set.Mounts {
		rows = append(rows, applyStatus(summarizeEntry(m), status))
	}
	for _, r := range set.Refused {
		// Validation already gives the reason. Omit the source: it may be invalid because it
		// contains a password.
		rows = append(rows, applyStatus(targetSummary{Target: r.Key, Code: string(r.Code), Reason: r.Message}, status))
	}
	if r := set.Invalid; r != nil {
		rows = append(rows, applyStatus(targetSummary{Target: grant.WholeSet, Code: string(r.Code), Reason: r.Message}, status))
	}
	if status != nil {
		for _, key := range slices.AppendSeq(slices.Clone(status.Mounted), maps.Keys(status.Failed)) {
			if !slices.ContainsFunc(rows, func(t targetSummary) bool { return t.Target == key }) {
				rows = append(rows, applyStatus(targetSummary{Target: key}, status))
			}
		}
	}
	slices.SortFunc(rows, func(a, b targetSummary) int { return strings.Compare(a.Target, b.Target) })
	return rows
}

func summarizeEntry(m grant.Mount) targetSummary {
	t := targetSummary{
		Target: m.Target, Kind: m.Kind.Name(), Source: m.Source, Mode: string(m.EffectiveMode()), AllowExec: &m.AllowExec,
		Revision: m.Revision, Secret: m.Secret, Owner: m.Owner, Snapshot: m.Snapshot, Workspace: m.Workspace, Branch: m.Branch, Depth: m.Depth,
		MountBinding: v1alpha1.OriginName(m.UID),
	}
	if m.Size != 0 {
		t.Size = grant.FormatSize(m.Size)
	}
	if m.FileMode != 0 {
		t.FileMode = fmt.Sprintf("%04o", uint32(m.FileMode))
	}
	return t
}

// withBindings adds a row for each binding from podBindings that the controller has refused, or not granted yet.
func withBindings(rows []targetSummary, bindings []v1alpha1.MountBinding) []targetSummary {
	for _, m := range mountsOf(bindings...) {
		isListed := slices.ContainsFunc(rows, func(t targetSummary) bool { return t.MountBinding == m.binding.Name && t.Target == m.Target })
		if !isListed {
			rows = append(rows, summarizeUngranted(m))
		}
	}
	return rows
}

// summarizeUngranted describes a mount for which the Pod's grant has no entry.
func summarizeUngranted(m boundMount) targetSummary {
	t := summarizeEntry(m.Grant())
	// The binding of a snapshot or a workspace does not show the kind of its base.
	if m.Snapshot != nil {
		t.Kind, t.Snapshot = "", m.Snapshot.Name
	}
	if m.Workspace != nil {
		t.Kind, t.Workspace = "", m.Workspace.Name
	}
	ready := m.binding.ReadyCondition()
	t.MountBinding = m.binding.Name
	t.State = targetPending
	t.Code = ready.Reason
	t.Reason = ready.Message
	if v1alpha1.Explain(ready.Reason).State == v1alpha1.MountFailed {
		t.State = targetFailed
	}
	return t
}

// applyStatus sets t's state, code and reason from status, which may be nil.
func applyStatus(t targetSummary, status *grant.Status) targetSummary {
	if status == nil {
		t.State = targetPending
		return t
	}
	t.Reason = cmp.Or(status.Messages[t.Target], t.Reason)
	code, failed := status.Failed[t.Target]
	if failed {
		t.Code = string(code)
	}
	mounted := slices.Contains(status.Mounted, t.Target)
	_, wholeSetFailed := status.Failed[grant.WholeSet]
	switch {
	case failed && code == grant.CodeHeld && mounted:
		t.State = targetMounted // granted again; the previous mount is the held one
	case failed && code == grant.CodeHeld:
		t.State = targetHeld
	case code == grant.CodeNotWritable && mounted:
		t.State = targetUnwritable
	case failed && mounted:
		t.State = targetDead
	case failed, t.Code != "":
		t.State = targetFailed
	case mounted:
		t.State = targetMounted
	case wholeSetFailed:
		t.State = targetFailed
	default:
		t.State = targetUnknown
	}
	return t
}

// summaries returns the Pods that have a grant, a status or the gateway label, sorted by namespace
// and name. It lists all Pods, because selectors cannot match annotations.
func (s *session) summaries(ctx context.Context) ([]podSummary, error) {
	found := []podSummary{}
	pages := pager.New(func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
		list, err := s.core.Pods(s.namespace).List(ctx, o)
		if apierrors.IsForbidden(err) && s.namespace != metav1.NamespaceAll {
			return s.ownPods(ctx, err)
		}
		return list, err
	})
	err := pages.EachListItem(ctx, metav1.ListOptions{}, func(object runtime.Object) error {
		p := object.(*corev1.Pod)
		_, hasGrant := p.Annotations[s.names.Mounts]
		_, hasStatus := p.Annotations[s.names.Ready]
		_, hasLabel := p.Labels[s.names.Label]
		if hasGrant || hasStatus || hasLabel {
			found = append(found, summarize(p, s.names))
		}
		return nil
	})
	slices.SortFunc(found, func(a, b podSummary) int {
		return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.Name, b.Name))
	})
	return found, err
}

// ownPods returns the Pods that the caller's roles name. If they name none, it returns forbidden.
func (s *session) ownPods(ctx context.Context, forbidden error) (*corev1.PodList, error) {
	review, err := s.client.AuthorizationV1().SelfSubjectRulesReviews().Create(ctx,
		&authorizationv1.SelfSubjectRulesReview{Spec: authorizationv1.SelfSubjectRulesReviewSpec{Namespace: s.namespace}}, metav1.CreateOptions{})
	if err != nil {
		return nil, forbidden
	}
	var names []string
	for _, rule := range review.Status.ResourceRules {
		if slices.Contains(rule.Resources, "pods") {
			names = append(names, rule.ResourceNames...)
		}
	}
	if len(names) == 0 {
		return nil, forbidden
	}
	var own corev1.PodList
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		p, err := s.core.Pods(s.namespace).Get(ctx, name, metav1.GetOptions{})
		if apierrors.IsNotFound(err) {
			continue
		}
		if err != nil {
			return nil, err
		}
		own.Items = append(own.Items, *p)
	}
	return &own, nil
}
