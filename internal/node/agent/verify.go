package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/tree"
	"github.com/datalayer/node-mounts/internal/plan"
)

// verify checks that every running container with the volume has every attached mount in its own
// mount table, once per container start. Propagation is not assumed, because a mount that exists on
// the node but is invisible in the sandbox would fail silently.
//
// verify returns a tree.NotReadyError if it cannot check a new mount yet. A mount that was verified once
// stays verified while the containers restart.
func (r *reconciler) verify(ctx context.Context) error {
	attached := r.state.mounts.attached()
	unverifiable := func(reason string) error {
		if slices.ContainsFunc(attached, func(m *mountState) bool { return !m.entry.Verified }) {
			return tree.NotReadyError(reason)
		}
		return nil
	}
	unchecked := uncheckedContainers(r.pod.VolumeMounts, attached)
	if len(unchecked) == 0 {
		return unverifiable(noContainerRunning)
	}
	views, err := r.readViews(unchecked)
	if errors.Is(err, mountcheck.ErrUnknown) {
		return unverifiable("the container has exited, or its processes are not visible (the agent needs hostPID)")
	}
	if err != nil {
		return unverifiable(fmt.Sprintf("the container's mounts cannot be read: %v", err))
	}
	// `node-mounts-sandbox wait` exits and is restarted if it has started early, which is no failure.
	views = slices.DeleteFunc(views, func(v mountcheck.View) bool { return v.Use.RunsOnce() && r.startedEarly(v) })
	if len(views) == 0 {
		return unverifiable("an init container started before the agent, and has to be restarted")
	}
	for _, m := range attached {
		lacksMount := func(v mountcheck.View) bool { return !v.HasMount(m.target, *m.entry.Record) }
		if slices.ContainsFunc(views, lacksMount) {
			rec := r.currentRecord(ctx, m.entry) // the source may have been renamed
			m.updateRecord(rec)
		}
	}
	r.compareViews(ctx, views, attached)
	if slices.ContainsFunc(attached, r.awaitsRootContainer) && !r.problems.has(rootfs.Target) {
		return tree.NotReadyError("the container that takes the root is not running")
	}
	return nil
}

const noContainerRunning = "no container that mounts the volume is running"

// uncheckedContainers returns the running containers that have not been seen to have every one of
// the mounts. It also makes the mounts forget containers that no longer run.
func uncheckedContainers(containers []plan.VolumeMount, mounts []*mountState) []plan.VolumeMount {
	var ids []string
	var unchecked []plan.VolumeMount
	for _, c := range containers {
		ids = append(ids, c.ContainerID)
		canReceiveMounts := c.ContainerID != "" && c.HostToContainer
		isUnseen := func(m *mountState) bool { return !m.seenBy[c.ContainerID] }
		if canReceiveMounts && slices.ContainsFunc(mounts, isUnseen) {
			unchecked = append(unchecked, c)
		}
	}
	for _, m := range mounts {
		m.retainSeen(ids)
	}
	return unchecked
}

// readViews reads the containers' mount tables. It tries the cached processes first, because
// listing processes costs more than all the rest of a reconcile.
func (r *reconciler) readViews(containers []plan.VolumeMount) ([]mountcheck.View, error) {
	finder := r.cfg.Processes
	uid := r.state.ref.UID
	views, err := mountcheck.ReadViews(finder, containers, finder.ListCached(uid))
	if err == nil && len(views) == len(containers) {
		return views, nil
	}
	ps, err := finder.List(uid)
	if err != nil && !errors.Is(err, procs.ErrIncomplete) {
		return nil, err
	}
	return mountcheck.ReadViews(finder, containers, ps)
}

// currentRecord returns e.Record with the current path of the mount's source directory.
func (r *reconciler) currentRecord(ctx context.Context, e journal.Entry) mnt.Record {
	info, _ := r.state.tree.Inspect(ctx, e.Target, r.budgetKeys(e), nil) // after an error, info matches no record
	return e.Record.WithCurrentRoot(info)
}

// compareViews marks each mount as seen by each container, or records that it is invisible.
func (r *reconciler) compareViews(ctx context.Context, views []mountcheck.View, mounts []*mountState) {
	changed := false
	for _, v := range views {
		id := v.Use.ContainerID
		for _, m := range mounts {
			isPremature := r.awaitsRootContainer(m) && !v.Use.TakesRoot
			if m.seenBy[id] || isPremature {
				continue
			}
			if code, message := r.checkView(ctx, v, m); code != "" {
				r.problems.addInvisible(m.target, code, message)
				continue
			}
			changed = changed || !m.entry.Verified
			m.markSeen(id)
		}
	}
	if changed {
		r.tryWriteJournal()
	}
}

// checkView returns why a container cannot use a mount, or no code if it can.
func (r *reconciler) checkView(ctx context.Context, v mountcheck.View, m *mountState) (code grant.Code, message string) {
	if v.Use.TakesRoot && m.target == rootfs.Target {
		return r.checkRoot(ctx, v, m)
	}
	return r.checkVisible(v, m)
}

// checkVisible returns why a container does not see a mount at its target, or no code if it does.
func (r *reconciler) checkVisible(v mountcheck.View, m *mountState) (code grant.Code, message string) {
	if v.HasMount(m.target, *m.entry.Record) {
		return "", ""
	}
	code, reason := r.explainInvisible(v, m)
	return code, fmt.Sprintf("the mount exists on the node but container %q does not see it: %s", v.Use.Container, reason)
}

// explainInvisible returns the likely reason why a container does not see a mount, with a remedy.
func (r *reconciler) explainInvisible(v mountcheck.View, m *mountState) (grant.Code, string) {
	hasVolume := slices.ContainsFunc(v.Mounts, func(other mnt.Mount) bool { return other.Point == v.Use.Path })
	switch {
	case v.IsCovered(m.target, *m.entry.Record):
		return grant.CodeMountFailed, "another mount covers it, so files written there are not stored: remove the VOLUME at that path from the image, or use another target"
	case r.startedEarly(v):
		return grant.CodeStartedEarly, startedEarlyMessage
	case v.Process.Gofer && !hasVolume:
		return grant.CodeMountFailed, fmt.Sprintf("gVisor does not share the volume with the node: create the Pod with the annotation %s: \"true\", and do not set overlay2 or file-access-mounts for runsc",
			grant.GVisorForceSharedAnnotation(r.cfg.Policy.VolumeName))
	}
	return grant.CodeMountFailed, "mountPropagation must be HostToContainer and kubelet's directory shared"
}
