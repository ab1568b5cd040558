package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/plan"
)

// prove finds every standing mount in the view of every running container that
// has the volume, once per container start. Propagation is proven, not assumed:
// a mount that stands on the node and is invisible in the sandbox is the worst
// way to fail.
//
// It is not yet possible before a container runs. A mount that was
// proven once stays so while the containers restart.
func (p *pass) prove(ctx context.Context) error {
	p.dropSeen(p.pod.VolumeMounts)
	open := p.unproven(p.pod.VolumeMounts)
	if len(open) == 0 {
		return p.provenBefore("no container that mounts the volume is running")
	}
	views, err := p.views(p.j.UID, open)
	if errors.Is(err, mountcheck.ErrUnknown) {
		return p.provenBefore("the container's processes cannot be seen (the agent needs hostPID)")
	}
	if err != nil {
		return p.provenBefore(fmt.Sprintf("the container's mounts cannot be read: %v", err))
	}
	for i, e := range p.j.Mounts {
		hides := func(v mountcheck.View) bool { return !v.HasMount(e.Target, *e.Record) }
		if e.State == journal.Mounted && slices.ContainsFunc(views, hides) {
			// Perhaps under another name: a folder may be renamed while mounted.
			rec := p.current(ctx, p.tree, e)
			p.j.Mounts[i].Record = &rec
		}
	}
	p.findHidden(views)
	return nil
}

// views reads what the containers see: through processes that are known already,
// and where those are not enough through all there are. To look for them costs
// more than everything else in a pass.
func (a *Agent) views(uid string, open []plan.VolumeMount) ([]mountcheck.View, error) {
	views, err := mountcheck.ReadViews(a.Processes, open, a.Processes.ListCached(uid))
	if err == nil && len(views) == len(open) {
		return views, nil
	}
	ps, err := a.Processes.List(uid)
	if err != nil && !errors.Is(err, procs.ErrIncomplete) {
		return nil, err
	}
	return mountcheck.ReadViews(a.Processes, open, ps)
}

// current is the record under the name that the mount's root has now.
func (a *Agent) current(ctx context.Context, tree *beneath.Dir, e journal.Entry) mnt.Record {
	place, _ := a.ask(ctx, tree, e, nil) // not the same folder, where it fails
	return e.Record.WithCurrentRoot(place)
}

// findHidden compares the journal with what containers see, and notes what is proven by
// it, and what some container does not see.
func (p *pass) findHidden(views []mountcheck.View) {
	p.hidden = make(map[string]bool)
	first := false
	for _, v := range views {
		if p.seen[v.Use.ContainerID] == nil {
			p.seen[v.Use.ContainerID] = make(map[string]bool)
		}
		for i, e := range p.j.Mounts {
			switch {
			case e.State != journal.Mounted || p.seen[v.Use.ContainerID][e.Target]:
			case v.HasMount(e.Target, *e.Record):
				p.seen[v.Use.ContainerID][e.Target] = true
				first = first || !e.Verified
				p.j.Mounts[i].Verified = true
			default:
				p.hidden[e.Target] = true
				p.failed.add(e.Target, grant.CodeMountFailed, fmt.Sprintf("the mount stands on the node but container %q does not see it: %s", v.Use.Container, p.whyHidden(v)))
			}
		}
	}
	if first {
		p.note()
	}
}

// whyHidden says why a container does not see what is mounted, and what to do.
func (p *pass) whyHidden(v mountcheck.View) string {
	switch {
	case !v.Gofer:
		return "mountPropagation must be HostToContainer and kubelet's directory shared"
	case !slices.ContainsFunc(v.Mounts, func(m mnt.Mount) bool { return m.Point == v.Use.Path }):
		return fmt.Sprintf("gVisor keeps the volume to itself: make the Pod with the annotation %s: \"true\", and do not set overlay2 or file-access-mounts for runsc", grant.GVisorForceSharedAnnotation(p.Policy.VolumeName))
	}
	return "gVisor opened the volume before the agent had prepared it: restart the container, or use another Pod"
}

// dropSeen forgets containers that are no longer there. That a mount was proven
// in one of them stays in the journal.
func (s *podState) dropSeen(uses []plan.VolumeMount) {
	for id := range s.seen {
		if !slices.ContainsFunc(uses, func(u plan.VolumeMount) bool { return u.ContainerID == id }) {
			delete(s.seen, id)
		}
	}
}

// unproven are the running containers that have not been seen to have every
// standing mount.
func (s *podState) unproven(uses []plan.VolumeMount) []plan.VolumeMount {
	var open []plan.VolumeMount
	for _, u := range uses {
		if u.ContainerID == "" || !u.HostToContainer {
			continue
		}
		for _, e := range s.j.Mounts {
			if e.State == journal.Mounted && !s.seen[u.ContainerID][e.Target] {
				open = append(open, u)
				break
			}
		}
	}
	return open
}

// provenBefore is nil where every standing mount has been proven in some
// container of the Pod, and else says that there is no proof yet, and why.
func (s *podState) provenBefore(why string) error {
	for _, e := range s.j.Mounts {
		if e.State == journal.Mounted && !e.Verified {
			return notYet("%s", why)
		}
	}
	return nil
}
