package agent

import (
	"context"
	"path"
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/hostinfo"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/nodeview"
)

// Views are all Pods that have something on this node, by namespace and name. It
// looks at nothing: what a Pod's tree is, Describe tells.
func (a *Agent) Views() []nodeview.Pod {
	a.mu.Lock()
	defer a.mu.Unlock()
	out := make([]nodeview.Pod, 0, len(a.known))
	for uid, s := range a.known {
		v := s.view
		v.UID = uid // a Pod of which no pass has been made has no view yet
		v.Mounts = a.withProgress(v.Mounts)
		out = append(out, v)
	}
	slices.SortFunc(out, func(x, y nodeview.Pod) int {
		return slices.Compare([]string{x.Namespace, x.Name, x.UID}, []string{y.Namespace, y.Name, y.UID})
	})
	return out
}

// Describe finds out how the node is and what stands of each Pod, now. It reads the
// mount table once and asks the claim with its bound: callers ask one at a time,
// so that a claim that hangs costs one thread and not one for each. The kernel's
// release is for the caller to add.
func (a *Agent) Describe(ctx context.Context) (nodeview.Facts, []nodeview.Pod) {
	pods := a.Views()
	table, err := a.Table.List()
	if err != nil {
		a.Log.Error("reading the mount table", "error", err)
	}
	trees := mnt.Subtree(table, a.podsDir())
	for i := range pods {
		at := path.Join(a.podsDir(), pods[i].UID)
		if m, ok := mnt.FindMount(trees, at); ok && m.Point == at {
			pods[i].Tree = m.FSType
		}
	}
	return hostinfo.Gather(ctx, hostinfo.Node{
		Table: a.Table, Mounts: table, Host: a.hostMounts(), Probe: a.pods, Root: a.Root, Kubelet: a.Kubelet, SELinux: a.Policy.SELinux,
		Claim: a.Claim.Path, Timeout: a.Claim.Timeout, Budget: a.Budget, Keys: a.claimKeys(),
	}), pods
}

// hostMounts is the node's own mount table, nil where it is this one or cannot be read.
func (a *Agent) hostMounts() []mnt.Mount {
	if a.HostMounts == nil {
		return nil
	}
	mounts, err := a.HostMounts()
	if err != nil {
		a.Log.Error("reading the node's mount table", "error", err)
		return nil
	}
	return mounts
}

// claimKeys are what a question to the claim that hangs is charged to: itself, so that
// however often somebody asks it costs one thread, and the filesystem.
func (a *Agent) claimKeys() []deadline.Key {
	return append(a.Keys(a.Claim.Path), deadline.Key{Name: "look:" + a.Claim.Path, Limit: 1})
}

// show refreshes what /gateway and the gauges say of the Pod. answer is nil
// where none was given in this pass.
func (p *pass) show(phase string, answer *grant.Status) {
	v := nodeview.Pod{
		UID: p.j.UID, Namespace: p.j.Namespace, Name: p.j.Name, Phase: phase,
		Published: p.j.Publication != nil && p.j.Publication.Record != nil,
		Mounts:    []nodeview.Mount{}, Status: answer,
	}
	if p.volumeStuck {
		v.Leaked++
	}
	for _, e := range p.j.Mounts {
		v.Mounts = append(v.Mounts, viewed(e))
		if e.State == journal.Revoking && p.stuck[e.Target] {
			v.Leaked++
		}
	}
	for target, w := range p.jobs {
		if w.dead == nil {
			v.Mounts = append(v.Mounts, onItsWay(target, w))
		}
	}
	for _, h := range p.j.Held {
		v.Held = append(v.Held, nodeview.Held{Target: h.Target, Reason: h.Reason})
	}
	p.Agent.mu.Lock()
	defer p.Agent.mu.Unlock()
	if answer == nil {
		v.Status = p.view.Status
	}
	p.view = v
	p.count()
}

// viewed is a journal's entry as others see it.
func viewed(e journal.Entry) nodeview.Mount {
	m := nodeview.Mount{
		Target: e.Target, Kind: e.Identity.Kind, Source: e.Identity.Source, Mode: e.Identity.Mode, AllowExec: e.Identity.AllowExec,
		Revision: e.Identity.Revision, Secret: e.Identity.Secret, State: string(e.State),
	}
	if e.Record != nil {
		m.Flags = e.Record.Flags.String()
	}
	return m
}

// onItsWay is a mount that is being made, as others see it.
func onItsWay(target string, w *job) nodeview.Mount {
	e := journal.Entry{Target: target, Identity: w.mount.Identity(), State: journal.Granting}
	if w.mount.Delivery() != grant.DeliveryMaterialize {
		return viewed(e)
	}
	e.State = nodeview.StateFetching
	m := viewed(e)
	m.Progress = &nodeview.Progress{Since: w.since}
	return m
}

// withProgress adds how far what is being fetched has come by now.
func (a *Agent) withProgress(mounts []nodeview.Mount) []nodeview.Mount {
	out := append([]nodeview.Mount{}, mounts...)
	for i, m := range out {
		if m.Progress == nil {
			continue
		}
		now := *m.Progress
		if p := a.contents.Progress(m.Revision); p != nil {
			now.Phase, now.Bytes = p.Phase, p.Bytes
		}
		out[i].Progress = &now
	}
	return out
}

// count sets the gauges. a.mu is held.
func (a *Agent) count() {
	var pods, mounts, leaked, held int
	for _, s := range a.known {
		if s.view.Published || len(s.view.Mounts) > 0 {
			pods++
		}
		for _, m := range s.view.Mounts {
			if m.State == string(journal.Mounted) {
				mounts++
			}
		}
		leaked += s.view.Leaked
		held += len(s.view.Held)
	}
	a.Metrics.SetPods(pods)
	a.Metrics.SetMounts(mounts)
	a.Metrics.SetLeaked(leaked)
	a.Metrics.SetHeld(held)
}

// Bridges is how many folders of people's own computers are mounted, and how many of them cannot be
// reached.
func (a *Agent) Bridges() (mounted, away int) { return a.userspace.Count(grant.KindLocalBridge) }
