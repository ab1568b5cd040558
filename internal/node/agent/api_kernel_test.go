package agent_test

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
)

// undisturbed fails the test unless both grants of granted are exactly as they
// were when before was taken.
func undisturbed(t testing.TB, n *agenttest.Node, p *agenttest.Pod, before map[string]string) {
	t.Helper()
	now := ids(t, n, p)
	for target, id := range before {
		if now[target] != id {
			t.Errorf("%s is %s, was %s", target, now[target], id)
		}
	}
}

func TestAStaleWatchCacheReleasesNothing(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	before := ids(t, n, p)
	n.API.HideFromCache(p.UID, true)
	if again := p.Reconcile(); again <= 0 {
		t.Error("the Pod is not requeued")
	}
	// The same, and the API server is unreachable.
	away := errors.New("the API is away")
	n.API.SetError(away)
	for range 3 {
		if _, err := n.Agent.Reconcile(t.Context(), p.UID); !errors.Is(err, away) {
			t.Errorf("the pass: %v", err)
		}
	}
	// An agent that starts in that state, too.
	n.Restart()
	if _, err := n.Agent.Reconcile(t.Context(), p.UID); !errors.Is(err, away) {
		t.Errorf("the pass: %v", err)
	}
	must(t, n.Agent.Resync(t.Context()))
	undisturbed(t, n, p, before)
	n.API.SetError(nil)
	n.API.HideFromCache(p.UID, false)
	p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	undisturbed(t, n, p, before)
}

// Absent from the watch, and elsewhere for the API server itself: what is mounted here
// belongs to no Pod of this node.
func TestAPodThatTheAPIHasOnAnotherNodeIsReleasedHere(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	n.API.HideFromCache(p.UID, true)
	if p.Reconcile(); len(n.RemainingMounts()) == 0 {
		t.Fatal("it was released while the API had it here")
	}
	n.API.Update(p.UID, func(p *plan.Pod) { p.Node = "node-b" })
	must(t, p.Ctr.Stop())
	p.Reconcile()
	clean(t, n, p)
	if writes := n.API.StatusWrites(); writes != 1 {
		t.Errorf("%d status writes for another agent's Pod", writes)
	}
}

func TestAStatusThatCouldNotBeWrittenIsWrittenOnceTheAPIIsBack(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	p := n.RunningPod("pod")
	p.Grant(home("h/u1", "u1"))
	away := errors.New("the API is away")
	n.API.SetError(away)
	for range 3 {
		if _, err := n.Agent.Reconcile(t.Context(), p.UID); !errors.Is(err, away) {
			t.Errorf("the pass: %v", err)
		}
		// What can be done without it is done.
		must(t, p.Ctr.AsUser(userID, groupID).WriteFile(in+"u1/f", nil, 0o644))
	}
	n.API.SetError(nil)
	p.MustReport(grant.StateReady, []string{"u1"}, nil)
	p.Reconcile()
	if n.API.StatusWrites() != 1 || n.Metric("granted_total") != 1 {
		t.Errorf("%d status writes, %v granted", n.API.StatusWrites(), n.Metric("granted_total"))
	}
}

func TestAReplacedSetNeverGetsTheOldStatus(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	p := n.RunningPod("pod")
	p.Grant(home("h/u1", "u1"))
	n.API.BeforeNextWrite(func(string) { p.Grant(home("h/u2", "u2")) })
	if again := p.Reconcile(); again <= 0 || p.Status() != nil {
		t.Fatalf("a pass again after %s, status %+v", again, p.Status())
	}
	p.MustReport(grant.StateReady, []string{"u2"}, nil)
	if n.API.StatusWrites() != 1 {
		t.Errorf("%d status writes", n.API.StatusWrites())
	}
}

func TestARecreatedPodNeverGetsTheOldStatus(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	p, q := n.RunningPod("pod"), n.RunningPod("again")
	n.API.Update(q.UID, func(q *plan.Pod) { q.Name = "pod" })
	p.Grant(home("h/u1", "u1"))
	n.API.BeforeNextWrite(func(uid string) { n.API.Delete(uid) })
	p.Reconcile()
	q.Reconcile()
	if st := q.Status(); st != nil || n.API.StatusWrites() != 0 {
		t.Errorf("the status is %+v", st)
	}
	q.Grant(home("h/u2", "u2"))
	q.MustReport(grant.StateReady, []string{"u2"}, nil)
	must(t, p.Ctr.Stop())
	p.Reconcile()
	absent(t, treeOf(n, p))
	if seen := seenBy(t, q.Ctr); len(seen) != 1 {
		t.Errorf("the new Pod sees %v", seen)
	}
}

func TestADeletedOrForgedStatusIsRewrittenAndChangesNoMount(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	before := ids(t, n, p)
	right := *p.Status()
	forged := grant.Status{Hash: right.Hash, State: grant.StateReady, Mounted: []string{"u1", "u2", "etc"}}.Encode()
	nonsense := "nonsense"
	for i, ready := range []*string{nil, &forged, &nonsense} {
		n.API.Update(p.UID, func(p *plan.Pod) { p.Ready = ready })
		st := p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
		if st.Hash != right.Hash || n.API.StatusWrites() != 2+i {
			t.Errorf("the status is %+v, %d status writes", st, n.API.StatusWrites())
		}
	}
	// Also after a restart: it is no input.
	n.API.Update(p.UID, func(p *plan.Pod) { p.Ready = &forged })
	n.Restart()
	p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	undisturbed(t, n, p, before)
	// The same set again, by a writer who removes the old status.
	p.Grant(home("h/u1", "u1"), home("h/u2", "u2"))
	p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	undisturbed(t, n, p, before)
	writes := n.API.StatusWrites()
	for range 3 {
		p.Reconcile()
		must(t, n.Agent.Resync(t.Context()))
	}
	if n.API.StatusWrites() != writes {
		t.Error("an unchanged status was written again")
	}
}

func TestAPodWithoutAGrantIsNeverTouched(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	p := n.RunningPod("pod")
	forged := "another writer's"
	n.API.Update(p.UID, func(p *plan.Pod) { p.Ready = &forged })
	for range 3 {
		p.Reconcile()
		must(t, n.Agent.Resync(t.Context()))
	}
	n.Restart()
	p.Reconcile()
	if n.API.StatusWrites() != 0 || len(mountsAt(t, p.VolumePath())) != 1 {
		t.Errorf("%d status writes, on the volume %+v", n.API.StatusWrites(), mountsAt(t, p.VolumePath()))
	}
	absent(t, treeOf(n, p))
	if n.API.TakeQueued(p.UID) {
		t.Error("passes are made over it")
	}
}

func TestAPodOnAnotherNodeIsIgnored(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	p := n.RunningPod("pod")
	n.API.Update(p.UID, func(p *plan.Pod) { p.Node = "node-b" })
	p.Grant(home("h/u1", "u1"))
	p.Reconcile()
	if n.API.StatusWrites() != 0 || len(mountsAt(t, p.VolumePath())) != 1 {
		t.Errorf("%d status writes, on the volume %+v", n.API.StatusWrites(), mountsAt(t, p.VolumePath()))
	}
}

func TestAnUnreadableAnnotationKeepsExistingMounts(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	before := ids(t, n, p)
	for _, text := range []string{"", "{", "null", `"text"`, `{"hash":"x"}`, `{"mounts":{}}`, "[" /* deep */ + "[[[[[[[["} {
		p.Annotate(&text)
		st := p.MustReport(grant.StateFailed, []string{"u1", "u2"}, codes("*", "INVALID_GRANT"))
		if st.Hash != "" {
			t.Errorf("%q: hash %q", text, st.Hash)
		}
	}
	undisturbed(t, n, p, before)
	// An agent that comes back to it keeps it, too, and takes what is wrong.
	n.Restart()
	p.MustReport(grant.StateFailed, []string{"u1", "u2"}, codes("*", "INVALID_GRANT"))
	undisturbed(t, n, p, before)
	must(t, unmount(treeOf(n, p)+"/u1"))
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateFailed, []string{"u2"}, codes("*", "INVALID_GRANT"))
	p.Grant(home("h/u1", "u1"), home("h/u2", "u2"))
	p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	p.Grant()
	p.MustReport(grant.StateReady, nil, nil)
	// One that was never served gets the same status, and nothing is made for it.
	q := n.RunningPod("other")
	text := "{"
	q.Annotate(&text)
	q.MustReport(grant.StateFailed, nil, codes("*", "INVALID_GRANT"))
	absent(t, treeOf(n, q))
}

// A bare list has no hash of its own: the status carries the one that is
// computed.
func TestABareListOfMountsIsServed(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.MakeSharedDir("h/u1", 0o777, "f")
	p := n.RunningPod("pod")
	text := `[{"kind":"files","source":"h/u1","target":"u1","mode":"rw"},{"source":"h/u1","target":"plain","mode":"RO","allow_exec":false}]`
	p.Annotate(&text)
	st := p.MustReport(grant.StateReady, []string{"plain", "u1"}, nil)
	if st.Hash != grant.Decode(text).Hash || st.Hash == "" {
		t.Errorf("hash %q", st.Hash)
	}
	wants(t, "a write into plain", p.Ctr.WriteFile(in+"plain/f", nil, 0o644), unix.EROFS)
}
