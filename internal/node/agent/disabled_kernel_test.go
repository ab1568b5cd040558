package agent_test

import (
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// mustWarnOnce checks that one Warning Event reports the unmount of target.
func mustWarnOnce(t *testing.T, events *recordedEvents, target string) {
	t.Helper()
	if strings.Count(events.String(), "Warning "+agent.ReasonUnmounted+" "+target+" was unmounted") != 1 {
		t.Errorf("the Events are:\n%s", events)
	}
}

func TestTurningOffWhatACopyNeedsIsReportedAndKeepsItsChangesWhileThePodLives(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		kind    grant.Kind
		disable func(n *agenttest.Node)
	}{
		"the mode":     {grant.KindGit, func(n *agenttest.Node) { n.Policy.EnabledKinds[grant.KindEmpty] = false }},
		"repositories": {grant.KindGit, func(n *agenttest.Node) { n.Policy.EnabledKinds[grant.KindGit], n.Checkouts = false, nil }},
		"credentials":  {grant.KindGit, func(n *agenttest.Node) { n.Policy.Credentials = false }},
		"the claim":    {grant.KindSharedFolder, func(n *agenttest.Node) { n.Policy.EnabledKinds[grant.KindSharedFolder] = false }},
		"images":       {grant.KindImage, func(n *agenttest.Node) { n.Policy.EnabledKinds[grant.KindImage] = false }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, events := newGitNode(t, &gitserver.HTTPS{}), &recordedEvents{}
			n.limits.IdleBytes, n.Events = 0, events
			n.Secrets = &gitSecrets{has: map[string]map[string]string{"git": {"token": "token"}}}
			n.Policy.Credentials, n.Policy.EnabledKinds[grant.KindImage] = true, true
			p := enableCopyOnWrite(n.Node).RunningPod("pod")
			m := n.repository("tools")
			m.Secret = "git"
			switch c.kind {
			case grant.KindSharedFolder:
				n.MakeSharedDir("data", 0o777)
				m = dataset("data", "tools")
			case grant.KindImage:
				m = image("tools:1")
				startImageHolder(t, p, "a", m, "1")
			default:
			}
			mustMount(p, copyOf(m))
			write(p, "tools/work", "kept")

			policy, checkouts := n.Policy, n.Checkouts
			turnOff := func() {
				n.Policy.EnabledKinds = maps.Clone(policy.EnabledKinds)
				c.disable(n.Node)
				n.Restart()
				p.AwaitStatus(func(st *grant.Status) bool { return len(st.Mounted) == 0 })
			}
			turnOff()
			turnOff() // this agent starts with a copy that is in no journal
			must(t, n.Agent.Resync(t.Context()))
			p.Reconcile()
			mustWarnOnce(t, events, "tools")
			mustRead(p, "tools/work", "")

			n.Policy, n.Checkouts = policy, checkouts
			n.Restart()
			p.AwaitStatus(isReady)
			mustRead(p, "tools/work", "kept")

			turnOff()
			must(t, p.Ctr.Stop())
			n.API.Delete(p.UID)
			p.Reconcile()
			mustHaveNoCopies(t, n.Node)
			mustHaveNoAnchors(t, n.Node)
		})
	}
}

func TestTurningOffAKindIsReportedToATerminatingPod(t *testing.T) {
	t.Parallel()
	n, events := agenttest.NewNode(t), &recordedEvents{}
	p := n.RunningPod("pod")
	mustMount(p, home("home/ada", "ada"))
	n.API.Update(p.UID, func(api *plan.Pod) { api.Terminating, api.GracePeriod = true, time.Hour })
	n.Policy.EnabledKinds[grant.KindHome], n.Events = false, events
	n.Restart()
	p.Reconcile()
	mustWarnOnce(t, events, "ada")
}

func TestTurningOffBucketsReportsWhichWritesWereNotUploaded(t *testing.T) {
	n := newProcessNode(t)
	n.folder("good", "a.txt")
	n.folder("bad", "a.txt", unstorableName)
	events := n.recordEvents()
	p := n.RunningPod("pod")
	mustMount(p, bucketGrant("good", "good", grant.ReadWrite))
	other, _ := n.running("bad", grant.ReadWrite)
	n.Policy.EnabledKinds[grant.KindBucket], n.Runners = false, nil // bridges keep the supervisor
	n.Restart()
	p.Reconcile()
	await.Until(t, "its process has exited", func() bool { return len(n.supervisor.Children()) == 1 })
	other.Reconcile()
	mustWarnOnce(t, events, "good")
	await.Until(t, "the loss is reported", func() bool {
		return strings.Contains(events.String(), "data has stopped, and some writes to it were not stored: 2 files could not be stored")
	})
	if strings.Contains(events.String(), agent.ReasonContentLost+" good") {
		t.Errorf("the Events are:\n%s", events)
	}
}

// The chart removes the supervisor with the last kind that needs it, and its processes outlive that for a while.
func TestAFileOfADisabledBucketCanBeWrittenAndIsReportedHeldIfTheAgentHasNoSupervisor(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	events := n.recordEvents()
	p, c := n.running("bucket", grant.ReadWrite)
	write(p, "data/open", "")
	file, err := c.Hold(in + "data/open")
	must(t, err)
	n.Policy.EnabledKinds[grant.KindBucket], n.Runners, n.Supervisor = false, nil, nil
	n.Restart()
	p.Reconcile()
	mustWarnOnce(t, events, "data")
	if !strings.Contains(events.String(), agent.ReasonHeld+" data") {
		t.Errorf("the Events are:\n%s", events)
	}
	must(t, c.HeldWrite(file, []byte("late")))
	must(t, c.Drop(file))
	await.Until(t, "the process has exited", func() bool { return len(n.supervisor.Children()) == 0 })
}
