package agent

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/plan"
)

// A Pod can start before the agent: on a new node, after a reboot, or while the claim is slow. This file
// handles the containers that saw kubelet's bare tmpfs; see docs/adr/0029.

var errVolumeNotEmpty = &grant.Refusal{
	Key: grant.WholeSet, Code: grant.CodeVolumeNotEmpty,
	Message: "a container wrote to the volume before the agent had prepared it, and mounts would hide those files: " +
		"move them out of the volume, which is only in memory; the init container `node-mounts-sandbox wait` prevents this",
}

const startedEarlyMessage = "gVisor opened the volume before the agent had prepared it: " +
	"restart the container, or use another Pod; the init container `node-mounts-sandbox wait` prevents this"

// sealVolume prepares kubelet's tmpfs for being covered by the tree, or returns errVolumeNotEmpty. It
// makes the superblock read-only, because a process with its working directory there would otherwise go
// on writing beneath the tree.
func (f *nodeFS) sealVolume(ctx context.Context, uid string, volume *beneath.Dir) error {
	return deadline.DoWithDup(ctx, f.cfg.Budget, localTimeout, volume, func(volume *beneath.Dir) error {
		if err := checkEmpty(volume); err != nil {
			return err
		}
		_ = volume.Touch(statusfile.CoveredName) // without it, `wait` ends only with its timeout
		err := mnt.RetryWhileBusy(ctx, func() error { return f.cfg.Table.Reconfigure(volume, true) })
		if errors.Is(err, mnt.ErrBusy) { // a deleted file is still open
			err = errVolumeNotEmpty
		}
		if err == nil {
			err = checkEmpty(volume) // a file may have been created since the first check
		}
		if err != nil {
			return errors.Join(err, f.cfg.Table.Reconfigure(volume, false), volume.Unlink(statusfile.CoveredName))
		}
		return nil
	}, volumeKey(uid))
}

func checkEmpty(volume *beneath.Dir) error {
	names, err := volume.ReadDirNames(2)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if slices.ContainsFunc(names, func(name string) bool { return name != statusfile.CoveredName }) {
		return errVolumeNotEmpty
	}
	return nil
}

// ensureEmptyTree publishes the tree of a pooled Pod that has nothing to mount, as soon as the Pod has a
// process: gVisor opens the volume once, when a container starts, and never sees a later publication.
// poll is when to try again, or 0. The error is a *grant.Refusal if no mount could reach the Pod.
func (r *reconciler) ensureEmptyTree(ctx context.Context) (poll time.Duration, err error) {
	if r.node.cannotMount() != "" {
		return 0, nil
	}
	tree, err := r.ensureTree(ctx)
	if _, notReady := errors.AsType[notReadyError](err); notReady || errors.Is(err, errTreeLost) {
		return earliest(r.kubeletPollInterval(), maxPollInterval), nil
	}
	if err != nil {
		return 0, err
	}
	tree.Close()
	return 0, r.checkEarlyStart()
}

// checkEarlyStart returns a *grant.Refusal if a running container does not see the tree. It reads the
// mount table of each container once. What it cannot read, verify reports after the first grant.
func (r *reconciler) checkEarlyStart() error {
	t := &r.state.tree
	var seen []string
	var unchecked []plan.VolumeMount
	for _, c := range r.pod.VolumeMounts {
		switch {
		case slices.Contains(t.seenBy, c.ContainerID):
			seen = append(seen, c.ContainerID)
		case c.ContainerID != "" && !c.RunsOnce():
			unchecked = append(unchecked, c)
		}
	}
	if t.seenBy = seen; len(unchecked) == 0 {
		return nil
	}
	views, _ := r.readViews(unchecked)
	for _, v := range views {
		if r.startedEarly(v) {
			return &grant.Refusal{Key: grant.WholeSet, Code: grant.CodeStartedEarly, Message: "container " + v.Use.Container + ": " + startedEarlyMessage}
		}
		t.seenBy = append(t.seenBy, v.Use.ContainerID)
	}
	return nil
}

// startedEarly reports whether a gVisor container has the volume, but without the tree on it.
func (r *reconciler) startedEarly(v mountcheck.View) bool {
	onVolume := slices.DeleteFunc(slices.Clone(v.Mounts), func(m mnt.Mount) bool { return m.Point != v.Use.Path })
	isTree := func(m mnt.Mount) bool { return m.Dev == r.state.tree.mount.Record.Dev }
	return v.Gofer && len(onVolume) > 0 && !slices.ContainsFunc(onVolume, isTree)
}
