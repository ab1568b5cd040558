package agent

import (
	"context"
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/hostinfo"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
)

// Values of nodeview.Pod.Phase.
const (
	viewServed      = "served"
	viewWaiting     = "waiting"
	viewTerminating = "terminating"
	viewReleasing   = "releasing"
)

// Views returns the Pods that the agent manages, sorted by namespace and name. It does no I/O, and
// so leaves their Tree field empty; Describe sets it.
func (a *Agent) Views() []nodeview.Pod {
	views := a.pods.views()
	for i := range views {
		views[i].Mounts = a.withProgress(views[i].Mounts)
	}
	slices.SortFunc(views, func(x, y nodeview.Pod) int {
		return slices.Compare([]string{x.Namespace, x.Name, x.UID}, []string{y.Namespace, y.Name, y.UID})
	})
	return views
}

// withProgress returns a copy of mounts with the current progress of each download.
func (a *Agent) withProgress(mounts []nodeview.Mount) []nodeview.Mount {
	out := append([]nodeview.Mount{}, mounts...)
	for i, m := range out {
		fetcher, ok := a.cfg.Mounters.For(plan.Identity{Kind: m.Kind}).(delivery.Fetcher)
		if ok && m.Progress != nil {
			progress := *m.Progress
			progress.Phase, progress.Bytes = fetcher.Progress(plan.Identity{Kind: m.Kind, Source: m.Source, Revision: m.Revision})
			out[i].Progress = &progress
		}
	}
	return out
}

// Describe returns the current state of the node and its Pods, except for the kernel release. It
// reads the mount table once and probes the shared volumes with a timeout. Callers must not call it
// concurrently, so that a hung shared volume blocks only one thread.
func (a *Agent) Describe(ctx context.Context) (nodeview.Facts, []nodeview.Pod) {
	cfg := a.cfg
	pods := a.Views()
	table, err := cfg.Table.List()
	if err != nil {
		cfg.Log.Error("reading the mount table", "error", err)
	}
	trees := mnt.Subtree(table, a.trees.Dir.Path())
	for i := range pods {
		point := a.trees.Tree(pods[i].UID).Path()
		if m, ok := mnt.FindMount(trees, point); ok && m.Point == point {
			pods[i].Tree = m.FSType
		}
	}
	facts := hostinfo.Gather(ctx, hostinfo.Node{
		Table: cfg.Table, Mounts: table, Host: a.hostMounts(), Probe: a.trees.Dir, Root: cfg.Root, Kubelet: cfg.Kubelet, SELinux: cfg.Policy.SELinux,
		SharedVolume: cfg.SharedVolume, ExtraVolumes: cfg.ExtraVolumes, Timeout: cfg.StorageTimeout, Budget: cfg.Budget,
	})
	return facts, pods
}

// SharedVolumes probes the shared volumes with a timeout, and returns their state and capacity. It must be called
// after Start.
func (a *Agent) SharedVolumes(ctx context.Context) []nodeview.SharedVolume {
	cfg := a.cfg
	return hostinfo.SharedVolumes(ctx, hostinfo.Node{
		Table: cfg.Table, Mounts: a.node.cachedTable(), SharedVolume: cfg.SharedVolume, ExtraVolumes: cfg.ExtraVolumes, Timeout: cfg.StorageTimeout, Budget: cfg.Budget,
	})
}

// updateView updates the Pod's entry in the node view, which /gateway serves, and the gauges. The entry
// keeps its last status.
func (r *reconciler) updateView(phase string) {
	r.pods.setView(r.state, r.buildView(phase))
}

// updateViewWithStatus updates the Pod's entry in the node view, and replaces the entry's status.
func (r *reconciler) updateViewWithStatus(status grant.Status) {
	v := r.buildView(viewServed)
	v.Status = &status
	r.pods.setView(r.state, v)
}

// buildView returns the Pod's entry for the node view, without a status.
func (r *reconciler) buildView(phase string) nodeview.Pod {
	s := r.state
	v := nodeview.Pod{
		UID: s.ref.UID, Namespace: s.ref.Namespace, Name: s.ref.Name, Phase: phase,
		Published: s.tree.Publication != nil && s.tree.Publication.Record != nil,
		Mounts:    []nodeview.Mount{}, Held: heldViews(s.held.mounts), Copies: r.listCopies(),
	}
	if s.treeStuck {
		v.Leaked++
	}
	for _, m := range s.mounts.inJournal() {
		v.Mounts = append(v.Mounts, mountView(m.entry))
		if m.phase == phaseStuck {
			v.Leaked++
		}
	}
	for _, m := range s.mounts.withJob() {
		if m.phase == phaseMounting {
			v.Mounts = append(v.Mounts, r.jobView(m.job))
		}
	}
	return v
}

func mountView(e journal.Entry) nodeview.Mount {
	m := nodeview.Mount{
		Target: e.Target, Kind: e.Identity.Kind, Source: e.Identity.Source, Mode: e.Identity.Mode, AllowExec: e.Identity.AllowExec,
		Revision: e.Identity.Revision, Secret: e.Identity.Secret, Size: e.Identity.Size, Snapshot: e.Identity.Snapshot, State: string(e.State),
		Holder: e.Holder.Name, Digest: e.Holder.Digest,
	}
	if e.Record != nil {
		m.Flags = e.Record.Flags.String()
	}
	return m
}

func (r *reconciler) jobView(j *job) nodeview.Mount {
	m := mountView(journal.Entry{Target: j.mount.Target(), Identity: j.mount.Identity(), State: journal.Granting})
	if r.isFetch(j) {
		m.State = nodeview.StateFetching
		m.Progress = &nodeview.Progress{Since: j.started}
	}
	return m
}

func heldViews(held []journal.Held) []nodeview.Held {
	var out []nodeview.Held
	for _, h := range accessible(held) {
		out = append(out, nodeview.Held{Target: h.Target, Reason: h.Reason})
	}
	return out
}
