package agent

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/node/tree"
	"github.com/datalayer/node-mounts/internal/plan"
)

// A Pod can start before the agent has published its tree: on a new node, after a reboot, or while the
// shared volume is slow to mount. This file handles the containers that saw kubelet's bare tmpfs instead
// of the tree. See docs/design/mounts.md#pods-that-start-before-the-node-agent.

const startedEarlyMessage = "gVisor opened the volume before the agent had prepared it: " +
	"restart the container, or use another Pod; the init container `node-mounts-sandbox wait` prevents this"

// ensureEmptyTree publishes the tree of a pooled Pod that has nothing to mount, as soon as the Pod has a
// process: gVisor opens the volume once, when a container starts, and never sees a later publication.
// poll is when to try again, or 0. The error is a *grant.Refusal if no mount could reach the Pod.
func (r *reconciler) ensureEmptyTree(ctx context.Context) (poll time.Duration, err error) {
	if r.node.cannotMount() != "" {
		return 0, nil
	}
	err = r.ensureTree(ctx)
	_, notReady := errors.AsType[tree.NotReadyError](err)
	if notReady || errors.Is(err, tree.ErrLost) {
		return earliest(r.kubeletPollInterval(), maxPollInterval), nil
	}
	if err != nil {
		return 0, err
	}
	return 0, r.checkEarlyStart()
}

// checkEarlyStart returns a *grant.Refusal if a running container does not see the tree. It reads the
// mount table of each container once. It ignores a table that it cannot read, because verify reports that
// after the first grant.
func (r *reconciler) checkEarlyStart() error {
	s := r.state
	var seen []string
	var unchecked []plan.VolumeMount
	for _, c := range r.pod.VolumeMounts {
		switch {
		case slices.Contains(s.treeSeenBy, c.ContainerID):
			seen = append(seen, c.ContainerID)
		case c.ContainerID != "" && !c.RunsOnce():
			unchecked = append(unchecked, c)
		}
	}
	s.treeSeenBy = seen
	if len(unchecked) == 0 {
		return nil
	}
	views, _ := r.readViews(unchecked)
	for _, v := range views {
		if r.startedEarly(v) {
			message := "container " + v.Use.Container + ": " + startedEarlyMessage
			return &grant.Refusal{Key: grant.WholeSet, Code: grant.CodeStartedEarly, Message: message}
		}
		s.treeSeenBy = append(s.treeSeenBy, v.Use.ContainerID)
	}
	return nil
}

// startedEarly reports whether a gVisor container has the volume, but without the tree on it.
func (r *reconciler) startedEarly(v mountcheck.View) bool {
	onVolume := slices.DeleteFunc(slices.Clone(v.Mounts), func(m mnt.Mount) bool { return m.Point != v.Use.Path })
	isTree := func(m mnt.Mount) bool { return m.Dev == r.state.tree.Mount.Record.Dev }
	return v.Process.Gofer && len(onVolume) > 0 && !slices.ContainsFunc(onVolume, isTree)
}
