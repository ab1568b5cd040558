package sandboxes

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// WarmPod is a ready Pod of a pool, from the pool's current template, on a node that is not being drained.
type WarmPod struct {
	Name    string // of its Sandbox
	Node    string
	Created time.Time
}

// candidates returns the warm Pods that the sandbox can use.
func (p *planner) candidates() []WarmPod {
	// agent-sandbox starts a new Pod for these options, but would ignore them for a Sandbox that the claim names.
	if len(p.spec.Env) > 0 || p.spec.VolumeClaimTemplates != "" {
		return nil
	}
	return p.warm
}

// choose returns the warm Pod for a new claim, or the zero value. It prefers the node that has the sandbox's files, and
// then the node with the most warm Pods, which leaves the last one of each node for a sandbox whose files are there.
func (p *planner) choose() WarmPod {
	candidates := p.candidates()
	if len(candidates) == 0 {
		return WarmPod{}
	}
	scores := map[string]int{}
	for _, w := range candidates {
		scores[w.Node]++
	}
	scores[p.lastNode()] = len(candidates) + 1
	if p.now.Before(p.state.Avoided.Until.Time) {
		scores[p.state.Avoided.Name] = 0
	}
	return slices.MinFunc(candidates, func(a, b WarmPod) int {
		return cmp.Or(scores[b.Node]-scores[a.Node], a.Created.Compare(b.Created), strings.Compare(a.Name, b.Name))
	})
}

// lastNode returns the node of the workdir, or else of another workspace, or "". A new fork has that of its origin.
func (p *planner) lastNode() string {
	var node string
	if workdir := p.workdir(); workdir != nil {
		node = workdir.Status.LastNodeName
	}
	for _, w := range p.Workspaces {
		node = cmp.Or(node, w.Status.LastNodeName)
	}
	return node
}
