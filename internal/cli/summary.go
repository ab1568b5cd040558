package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/pager"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// What a summary calls the state of a Pod, where it is not the answer's.
const (
	stateNone    = "none"    // nothing is asked
	statePending = "pending" // asked, and not answered yet
	// The Pod gets nothing any more, whatever it asks for, and what it had goes.
	stateTerminating = "ending"   // it is being deleted
	stateFinished    = "finished" // its containers have ended for good
)

// What a summary calls the answer.
const (
	statusCurrent    = "current"
	statusStale      = "stale" // for another set than the Pod asks for, or client.Stale
	statusNone       = "none"
	statusUnreadable = "unreadable"
)

// States of one target.
const (
	targetMounted  = "mounted"
	targetFailed   = "failed"
	targetDead     = "dead"     // it stands, and its storage does not answer
	targetHeld     = "held"     // taken away, and a process may still have it
	targetPending  = "pending"  // not answered yet
	targetFetching = "fetching" // its content is being made, as its agent sees it
	targetUnknown  = "unknown"  // the answer does not say
)

// podSummary is what is to be said of one Pod.
type podSummary struct {
	Namespace string    `json:"namespace"`
	Name      string    `json:"name"`
	UID       string    `json:"uid"`
	Node      string    `json:"node,omitempty"`
	Phase     string    `json:"phase,omitempty"`
	Created   time.Time `json:"created"`

	State  string `json:"state"`
	Status string `json:"answer"`
	Hash   string `json:"hash,omitempty"`
	// Desired counts the entries of the set, Mounted, Failed and Held the targets. One
	// that was revoked, is held, and was granted again is both mounted and held.
	Desired int `json:"asked"`
	Mounted int `json:"mounted"`
	Failed  int `json:"failed"`
	Held    int `json:"held"`
	// Published and Leaked are what the Pod's agent sees, and absent where it was not
	// asked or did not answer.
	Published *bool           `json:"published,omitempty"`
	Leaked    *int            `json:"leaked,omitempty"`
	Targets   []targetSummary `json:"targets"`
}

// targetSummary is what is to be said of one folder. Kind, Source and what follows are
// those of the grant, and empty where nothing valid is granted under this name.
type targetSummary struct {
	Target    string  `json:"target"`
	Kind      *string `json:"kind,omitempty"`
	Source    string  `json:"source,omitempty"`
	Mode      string  `json:"mode,omitempty"`
	AllowExec *bool   `json:"allow_exec,omitempty"`
	Revision  string  `json:"revision,omitempty"`
	Secret    string  `json:"secret,omitempty"`
	PodMounts string  `json:"podmounts,omitempty"` // the object that has granted it, where status looks for it
	State     string  `json:"state"`
	Flags     string  `json:"flags,omitempty"` // of the mount, as its agent sees it
	Code      string  `json:"code,omitempty"`
	Reason    string  `json:"reason,omitempty"`
}

// summarize says what a Pod asks for and what was answered to that. An answer to
// another set counts for nothing.
func summarize(p *corev1.Pod, names grant.Names) podSummary {
	s := podSummary{
		Namespace: p.Namespace, Name: p.Name, UID: string(p.UID), Node: p.Spec.NodeName,
		Phase: string(p.Status.Phase), Created: p.CreationTimestamp.UTC(), State: stateNone, Status: statusNone,
	}
	var set grant.Set
	text, asked := p.Annotations[names.Mounts]
	if asked {
		set = grant.Decode(text)
		s.State, s.Hash, s.Desired = statePending, set.Hash, len(set.Mounts)+len(set.Refused)
	}
	var answer *grant.Status
	if ready, ok := p.Annotations[names.Ready]; ok {
		st, err := grant.DecodeStatus(ready)
		switch {
		case err != nil:
			s.Status = statusUnreadable
		case st.Hash != set.Hash, client.IsStale(p, st):
			s.Status = statusStale
		default:
			answer, s.Status, s.State = &st, statusCurrent, string(st.State)
		}
	}
	s.Targets = targetSummaries(set, answer)
	if over := terminalState(p); over != "" {
		s.State = over
		for i := range s.Targets {
			if s.Targets[i].State == targetPending {
				s.Targets[i].State = over
			}
		}
	}
	s.count()
	return s
}

// terminalState is the state of a Pod that gets no mounts any more, "" of others.
func terminalState(p *corev1.Pod) string {
	switch {
	case p.DeletionTimestamp != nil:
		return stateTerminating
	case p.Status.Phase == corev1.PodSucceeded, p.Status.Phase == corev1.PodFailed:
		return stateFinished
	}
	return ""
}

// count counts the targets. What is said of the whole set is no target: what it costs
// is counted with those that are.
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
		}
		if t.Code == string(grant.CodeHeld) {
			s.Held++
		}
	}
}

// targetSummaries are the folders of a set and of the answer to it, nil where there is
// none yet, sorted; what concerns the whole set comes first.
func targetSummaries(set grant.Set, answer *grant.Status) []targetSummary {
	rows := []targetSummary{}
	for _, m := range set.Mounts {
		kind, exec := string(m.Kind), m.AllowExec
		rows = append(rows, applyStatus(targetSummary{
			Target: m.Target, Kind: &kind, Source: m.Source, Mode: string(m.Mode), AllowExec: &exec,
			Revision: m.Revision, Secret: m.Secret,
		}, answer))
	}
	for _, r := range set.Refused {
		// The reason is known before the answer. The source is not shown: what is
		// wrong with it may be that it holds a password.
		rows = append(rows, applyStatus(targetSummary{Target: r.Key, Code: string(r.Code), Reason: r.Message}, answer))
	}
	if r := set.Invalid; r != nil {
		rows = append(rows, applyStatus(targetSummary{Target: grant.WholeSet, Code: string(r.Code), Reason: r.Message}, answer))
	}
	if answer != nil {
		also := slices.Clone(answer.Mounted)
		for key := range answer.Failed {
			also = append(also, key)
		}
		for _, key := range also {
			if !slices.ContainsFunc(rows, func(t targetSummary) bool { return t.Target == key }) {
				rows = append(rows, applyStatus(targetSummary{Target: key}, answer))
			}
		}
	}
	slices.SortFunc(rows, func(a, b targetSummary) int { return strings.Compare(a.Target, b.Target) })
	return rows
}

// applyStatus adds what the answer says of the target.
func applyStatus(t targetSummary, answer *grant.Status) targetSummary {
	if answer == nil {
		t.State = targetPending
		return t
	}
	t.Reason = cmp.Or(answer.Messages[t.Target], t.Reason)
	code, failed := answer.Failed[t.Target]
	if failed {
		t.Code = string(code)
	}
	mounted := slices.Contains(answer.Mounted, t.Target)
	_, whole := answer.Failed[grant.WholeSet]
	switch {
	case failed && code == grant.CodeHeld && mounted:
		t.State = targetMounted // again: what is held is the mount before
	case failed && code == grant.CodeHeld:
		t.State = targetHeld
	case failed && mounted:
		t.State = targetDead
	case failed, t.Code != "":
		t.State = targetFailed
	case mounted:
		t.State = targetMounted
	case whole:
		t.State = targetFailed
	default:
		t.State = targetUnknown
	}
	return t
}

// summaries are the Pods that have a grant, an answer, or the gateway's label, by
// namespace and name. Annotations cannot be selected by, so all Pods are read.
func (s *session) summaries(ctx context.Context) ([]podSummary, error) {
	found := []podSummary{}
	pages := pager.New(func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
		return s.core.Pods(s.namespace).List(ctx, o)
	})
	err := pages.EachListItem(ctx, metav1.ListOptions{}, func(object runtime.Object) error {
		p := object.(*corev1.Pod)
		_, asked := p.Annotations[s.names.Mounts]
		_, hasStatus := p.Annotations[s.names.Ready]
		_, pooled := p.Labels[s.names.Label]
		if asked || hasStatus || pooled {
			found = append(found, summarize(p, s.names))
		}
		return nil
	})
	slices.SortFunc(found, func(a, b podSummary) int {
		return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.Name, b.Name))
	})
	return found, err
}
