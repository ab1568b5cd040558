package agent_test

import (
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
)

// mustFindNoHolder relies on the agent reporting the controller's problem only if it has no usable holder.
func mustFindNoHolder(p *agenttest.Pod, m grant.Mount) {
	p.N.T.Helper()
	key, _ := holder.KeyFor(plan.Pod{}, m.Kind, m.Source)
	problems := holder.Problems{key.Source(): {Code: grant.CodePullFailed, Message: "unauthorized"}}
	p.N.API.Update(p.UID, func(api *plan.Pod) { api.HolderProblems = problems.Encode() })
	mustRefuse(p, m, grant.CodePullFailed, "unauthorized")
}

func TestTheHolderOfATagServesItsDigestToPodsWithTheSameCredentials(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, tag, pinned := n.RunningPod("pod"), image("tools:1"), copyOf(image("tools:1@"+digestOf("1")))
	shared := startImageHolder(t, p, "a", tag, "1")
	mustMount(p, tag)
	mustMount(p)
	n.Restart()
	mustMount(p, pinned)
	write(p, "tools/log", "1")

	for name, edit := range map[string]func(*plan.Pod){
		"namespace": func(api *plan.Pod) { api.Namespace = "other" },
		"account":   func(api *plan.Pod) { api.ServiceAccount = "other" },
		"secrets":   func(api *plan.Pod) { api.PullSecrets = []string{"other"} },
	} {
		stranger := n.RunningPod(name)
		n.API.Update(stranger.UID, edit)
		mustFindNoHolder(stranger, pinned)
	}
	mustFindNoHolder(n.RunningPod("repository"), image("other@"+digestOf("1")))

	// The tag has moved by the time that the holder is replaced.
	shared.destroy()
	p.AwaitStatus(fails("tools", grant.CodeMountDead))
	startImageHolder(t, p, "b", tag, "2")
	mustMount(n.RunningPod("moved"), tag)
	mustFindNoHolder(n.RunningPod("late"), pinned)
	startImageHolder(t, p, "c", pinned, "1")
	p.AwaitStatus(isReady)
	mustRead(p, "tools/log", "1")
}

func TestAWrongDigestOnAHolderMountsNothingAndIsCorrected(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p := n.RunningPod("pod")
	h := startImageHolder(t, p, "a", image("tools:1"), "1")
	h.TagDigest = digestOf("2")
	h.Update()
	mustFindNoHolder(p, image("tools@"+digestOf("2")))
	mustHaveNoAnchors(t, n)
	if got := n.API.Holders("")[0].TagDigest; got != digestOf("1") {
		t.Errorf("the holder's digest is %s", got)
	}
}

func TestAHolderWhoseTagHasExpiredServesOnlyItsDigest(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p := n.RunningPod("pod")
	h := startImageHolder(t, p, "a", image("tools:1"), "1")
	h.TagDigest, h.TagExpired = digestOf("1"), true
	h.Update()
	mustFindNoHolder(p, image("tools:1"))
	mustMount(p, image("tools@"+digestOf("1")))
}
