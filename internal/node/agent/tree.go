package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/tree"
	"github.com/datalayer/node-mounts/internal/plan"
)

// errRelabels refuses a Pod permanently.
var errRelabels = &grant.Refusal{
	Key: grant.WholeSet, Code: grant.CodePodUnsupported,
	Message: "the container runtime relabels volumes for SELinux on this node, and would change the labels of the granted directories at each start of a container: " +
		"run the Pod on a node where it does not (containerd: enable_selinux = false)",
}

// ensureTree mounts and publishes the Pod's tree, unless that is already done.
func (r *reconciler) ensureTree(ctx context.Context) error {
	t := r.state.tree
	alive, err := r.cfg.Processes.HasProcesses(r.state.ref.UID)
	if err != nil {
		return fmt.Errorf("listing the Pod's processes: %w", err)
	}
	if !alive && t.Publication == nil {
		return tree.ErrNoProcess
	}
	if r.cfg.Policy.SELinux && t.Publication == nil {
		if err := r.checkSELinuxLabel(); err != nil {
			return err
		}
	}
	if t.Mount == nil {
		r.state.treeSeenBy = nil
	}
	err = t.Ensure(ctx, tree.EnsureOptions{
		HasProcess:    alive,
		WriteJournal:  r.writeJournal,
		BeforePublish: func() { r.updateStatusFile(ctx) },
	})
	if errors.Is(err, tree.ErrLost) && t.Mount == nil { // the next reconcile recreates it with its mounts
		r.forgetMounts(r.state.mounts.targets())
	}
	return err
}

// readIDMap reads the mapping of the Pod's user namespace, unless it has none or that is already done.
func (r *reconciler) readIDMap(ctx context.Context) (err error) {
	if r.pod.HostUsers || !r.state.ids.IsZero() {
		return nil
	}
	r.state.ids, err = r.state.tree.ReadIDMap(ctx)
	if err == nil {
		return nil
	}
	r.log.Warn("reading the Pod's user namespace", "error", err) // the status must not name the node's paths
	return &grant.Refusal{
		Key: grant.WholeSet, Code: grant.CodeMountFailed,
		Message: "the Pod has hostUsers: false, but kubelet's record of its user namespace cannot be read: the agent keeps retrying, and its log has the cause",
	}
}

// checkSELinuxLabel returns errRelabels if the label of a running container shows that the runtime
// relabels volumes. It waits until kubelet reports a container as running, because before that the
// process may still be the runtime's own, which has no container label. A gofer of gVisor needs no
// such wait, which would publish the tree too late: runsc refuses to start a sandbox that has a label.
func (r *reconciler) checkSELinuxLabel() error {
	processes, listErr := r.cfg.Processes.List(r.pod.UID) // an incomplete list may be enough
	for _, p := range processes {
		runsProcess := func(c plan.VolumeMount) bool { return c.ContainerID != "" && c.ContainerID == p.Container }
		if !p.Gofer && !slices.ContainsFunc(r.pod.VolumeMounts, runsProcess) {
			continue
		}
		labelled, err := r.cfg.Processes.HasContainerLabel(p)
		switch {
		case errors.Is(err, procs.ErrExited):
			continue
		case labelled:
			return errRelabels
		}
		return err
	}
	if listErr != nil {
		return listErr
	}
	return tree.NotReadyError(noContainerRunning)
}

// removeInvalidTree unmounts an invalid tree with all its mounts, because mounts in it might not
// propagate to the Pod.
func (r *reconciler) removeInvalidTree(ctx context.Context) error {
	if m := r.state.tree.Mount; m == nil || !m.Invalid {
		return nil
	}
	r.log.Warn("the Pod's tree is invalid, recreating it")
	if err := r.revoke(ctx, r.state.mounts.targets()); err != nil {
		return err
	}
	return r.removeTree(ctx)
}

// removeTree removes the tree, whose targets must have been revoked. A disk error is recorded as the node's fault but
// not returned: the tree's mount point is empty, and the next agent finds it.
func (r *reconciler) removeTree(ctx context.Context) error {
	t := r.state.tree
	mounted := t.Mount != nil || len(t.StaleDevices) > 0
	if mounted {
		if err := t.Unmount(ctx); err != nil {
			return err
		}
	}
	err := r.trees.Dir.Rmdir(r.state.ref.UID)
	if isDiskError(err) {
		_ = r.node.journalFailed(err)
	} else if err != nil {
		return err
	}
	if mounted {
		t.Mount = nil
		r.tryWriteJournal()
	}
	return nil
}

// isDiskError reports whether err means that the disk is full, read-only or failing.
func isDiskError(err error) bool {
	diskErrors := []error{unix.ENOSPC, unix.EDQUOT, unix.EIO, unix.EROFS}
	return slices.ContainsFunc(diskErrors, func(diskErr error) bool { return errors.Is(err, diskErr) })
}

// recordStuckPublication is called when the tree of a deleted Pod could not be removed. It counts a
// publication that is still mounted as leaked, once. That is not a leak while the Pod has processes: one
// may keep the volume busy, and kubelet is about to kill it.
func (r *reconciler) recordStuckPublication() {
	t := r.state.tree
	stuck := t.Publication != nil || len(t.StaleDevices) > 0
	if stuck {
		alive, _ := r.cfg.Processes.HasProcesses(r.state.ref.UID) // in doubt, it is a leak
		stuck = !alive
	}
	if stuck && !r.state.treeStuck {
		r.cfg.Metrics.Leaked()
	}
	r.state.treeStuck = stuck
}
