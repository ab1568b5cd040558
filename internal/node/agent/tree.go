package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/plan"
)

// errTreeLost means that the tree in the journal is no longer mounted, and neither are its mounts.
var errTreeLost = errors.New("the Pod's tree is gone and will be recreated")

// errRelabels refuses a Pod permanently.
var errRelabels = &grant.Refusal{
	Key: grant.WholeSet, Code: grant.CodePodUnsupported,
	Message: "the container runtime relabels volumes for SELinux on this node, and would change the labels of the granted directories at each start of a container: " +
		"run the Pod on a node where it does not (containerd: enable_selinux = false)",
}

const errNoProcess = notReadyError("no process of the Pod runs on this node")

// ensureTree mounts the Pod's tree and publishes it on the Pod's volume, unless that is already
// done. The caller must close the returned tree.
//
// Nothing is published before the Pod has a process. kubelet mounts the volume and then applies
// fsGroup recursively, crossing into any mounts: home folders went from 0700 to 2770 and changed
// owner. It starts the Pod's first process only after that.
func (r *reconciler) ensureTree(ctx context.Context) (*beneath.Dir, error) {
	t, uid := &r.state.tree, r.state.ref.UID
	alive, err := r.cfg.Processes.HasProcesses(uid)
	if err != nil {
		return nil, fmt.Errorf("listing the Pod's processes: %w", err)
	}
	if !alive && t.publication == nil {
		return nil, errNoProcess
	}
	if r.cfg.Policy.SELinux && t.publication == nil {
		if err := r.checkSELinuxLabel(); err != nil {
			return nil, err
		}
	}
	if len(t.staleDevices) > 0 {
		// Do this before opening the volume, which would keep the stale mount busy.
		if err := r.unpublish(ctx); err != nil {
			return nil, err
		}
	}
	volume, err := r.fs.openVolume(ctx, uid)
	if err != nil {
		return nil, err
	}
	defer volume.Close()
	if t.mount == nil || t.mount.Record == nil {
		if err := r.mountTree(); err != nil {
			return nil, err
		}
	}
	tree, err := r.openTree(ctx)
	if err != nil {
		return nil, err
	}
	if err := r.publish(ctx, tree, volume, alive); err != nil {
		tree.Close()
		return nil, err
	}
	return tree, nil
}

// checkSELinuxLabel returns errRelabels if the label of a running container shows that the runtime
// relabels volumes. It waits until kubelet reports a container as running, because before that the
// process may still be the runtime's own, which has no container label.
func (r *reconciler) checkSELinuxLabel() error {
	ps, err := r.cfg.Processes.List(r.pod.UID)
	for _, p := range ps {
		if !slices.ContainsFunc(r.pod.VolumeMounts, func(c plan.VolumeMount) bool { return c.ContainerID != "" && c.ContainerID == p.Container }) {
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
	if err != nil {
		return err
	}
	return notReadyError(noContainerRunning)
}

// mountTree mounts a new, empty tree.
func (r *reconciler) mountTree() error {
	t, uid := &r.state.tree, r.state.ref.UID
	t.mount, t.statusFile, t.seenBy = &journal.TreeMount{}, nil, nil
	if err := r.save(); err != nil {
		return err
	}
	if err := r.fs.trees.Mkdir(uid, 0o755); err != nil {
		return err
	}
	point, err := r.fs.trees.OpenTarget(uid)
	if err != nil {
		return err
	}
	defer point.Close()
	rec, err := r.cfg.Table.NewTree(point)
	if err != nil {
		return err
	}
	t.mount.Record = &rec
	r.trySave() // publish saves again before it uses the tree
	return nil
}

// openTree opens the Pod's tree and checks that it is the one in the journal.
func (r *reconciler) openTree(ctx context.Context) (*beneath.Dir, error) {
	tree, err := r.fs.trees.Open(r.state.ref.UID)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, r.forgetLostTree(ctx)
	}
	if err != nil {
		return nil, err
	}
	info, err := r.cfg.Table.Stat(tree)
	if err == nil && r.state.tree.isRoot(info) {
		return tree, nil
	}
	tree.Close()
	if err != nil {
		return nil, err
	}
	return nil, r.forgetLostTree(ctx)
}

// forgetLostTree forgets a tree that is no longer mounted, with all its mounts, and returns
// errTreeLost. The next reconcile recreates them.
func (r *reconciler) forgetLostTree(ctx context.Context) error {
	if err := r.unpublish(ctx); err != nil {
		return errors.Join(errTreeLost, err)
	}
	for _, m := range r.state.mounts.inJournal() {
		r.auditUnmounted(m.entry)
		m.lost()
	}
	r.state.tree.mount = nil
	r.trySave()
	return errTreeLost
}

// publish attaches the tree on the volume, unless it is already there. alive is true if the Pod has
// a process.
func (r *reconciler) publish(ctx context.Context, tree, volume *beneath.Dir, alive bool) error {
	t := &r.state.tree
	info, err := r.cfg.Table.Stat(volume)
	if err != nil {
		return err
	}
	if t.isRoot(info) {
		return nil
	}
	if !alive {
		return errNoProcess
	}
	isTmpfs := false
	err = deadline.DoWithDup(ctx, r.cfg.Budget, localTimeout, volume, func(volume *beneath.Dir) (err error) {
		isTmpfs, err = r.cfg.Table.IsTmpfs(volume)
		return err
	}, volumeKey(r.state.ref.UID))
	if err != nil {
		return err
	}
	if !isTmpfs || !info.MountRoot {
		return notReadyError("kubelet has not mounted the Pod's memory-backed volume")
	}
	if err := r.fs.sealVolume(ctx, r.state.ref.UID, volume); err != nil {
		return err
	}
	r.updateStatusFile(ctx)
	t.publication = &journal.TreeMount{}
	if err := r.save(); err != nil {
		return err
	}
	rec, err := r.cfg.Table.Publish(tree, volume)
	if err != nil {
		return err
	}
	t.publication.Record = &rec
	r.trySave()
	return nil
}

// isRoot reports whether dir is the root of the tree or of its publication. The device is enough,
// because every tree is a separate tmpfs. Start and Resync check the publication's flags and
// propagation in the mount table.
func (t *treeState) isRoot(dir mnt.DirInfo) bool {
	return dir.MountRoot && t.mount != nil && t.mount.Record != nil && dir.Dev == t.mount.Record.Dev
}

// isPublication reports whether dir is the root of the current publication or of a stale one.
func (t *treeState) isPublication(dir mnt.DirInfo) bool {
	return t.isRoot(dir) || dir.MountRoot && slices.Contains(t.staleDevices, dir.Dev)
}

// removeInvalidTree unmounts an invalid tree with all its mounts, because mounts in it might not
// propagate to the Pod.
func (r *reconciler) removeInvalidTree(ctx context.Context) error {
	if m := r.state.tree.mount; m == nil || !m.Invalid {
		return nil
	}
	r.log.Warn("the Pod's tree is invalid, recreating it")
	if err := r.revoke(ctx, r.state.mounts.targets()); err != nil {
		return err
	}
	return r.removeTree(ctx)
}

// removeTree unmounts the publication and then the tree, whose targets must have been revoked. A process
// that keeps them busy should stay noticeable, as a Pod that is stuck in Terminating.
func (r *reconciler) removeTree(ctx context.Context) error {
	t := &r.state.tree
	if t.mount == nil && len(t.staleDevices) == 0 {
		return r.removeTreeMountPoint()
	}
	err := r.unpublish(ctx)
	if errors.Is(err, mnt.ErrBusy) && (r.detachTreeWithMounts(ctx) || r.unmountOrphanedCopies(ctx)) {
		err = r.unpublish(ctx)
	}
	if err != nil {
		return err
	}
	err = mnt.RetryWhileBusy(ctx, func() error { return r.cfg.Table.Unmount(r.fs.trees, r.state.ref.UID, false) })
	if err != nil && !errors.Is(err, mnt.ErrNotMounted) {
		return err
	}
	if err := r.removeTreeMountPoint(); err != nil {
		return err
	}
	t.mount = nil
	r.trySave()
	return nil
}

// removeTreeMountPoint removes the directory that the tree was mounted on. A disk error is recorded
// as the node's fault but not returned: the directory is empty, and the next agent finds it.
func (r *reconciler) removeTreeMountPoint() error {
	err := r.fs.trees.Rmdir(r.state.ref.UID)
	for _, diskErr := range []error{unix.ENOSPC, unix.EDQUOT, unix.EIO, unix.EROFS} {
		if errors.Is(err, diskErr) {
			_ = r.node.journalFailed(err)
			return nil
		}
	}
	return err
}

// recordStuckPublication counts a publication that could not be unmounted as leaked, once. It is not
// a leak while the Pod has processes: one may keep the volume busy, and kubelet is about to kill it.
func (r *reconciler) recordStuckPublication(failed bool) {
	t := &r.state.tree
	stuck := failed && (t.publication != nil || len(t.staleDevices) > 0)
	if stuck {
		alive, _ := r.cfg.Processes.HasProcesses(r.state.ref.UID) // in doubt, it is a leak
		stuck = !alive
	}
	if stuck && !t.stuck {
		r.cfg.Metrics.Leaked()
	}
	t.stuck = stuck
}

// maxStackedPublications limits the loop in unpublish. The agent itself never stacks publications.
const maxStackedPublications = 8

// unpublish unmounts all publications from the volume, one at a time. It never unmounts kubelet's
// own tmpfs beneath them.
func (r *reconciler) unpublish(ctx context.Context) error {
	t, uid := &r.state.tree, r.state.ref.UID
	parent, err := r.fs.openInKubelet(ctx, uid, emptyDirsPath(uid))
	if errors.Is(err, fs.ErrNotExist) {
		t.publication, t.staleDevices = nil, nil
		return nil
	}
	if err != nil {
		return err
	}
	defer parent.Close()
	for range maxStackedPublications {
		published := false
		err := mnt.RetryWhileBusy(ctx, func() (err error) {
			// Check before every attempt. kubelet may have unmounted the publication in the meantime,
			// and the topmost mount would then be kubelet's tmpfs.
			if published, err = r.isPublished(parent); err != nil || !published {
				return err
			}
			return r.cfg.Table.Unmount(parent, r.cfg.Policy.VolumeName, false)
		})
		if err != nil {
			return err
		}
		if !published {
			t.publication, t.staleDevices = nil, nil
			return nil
		}
	}
	return fmt.Errorf("more than %d publications are stacked on %s", maxStackedPublications, r.fs.volumePath(uid))
}

// isPublished reports whether the topmost mount on the volume in parent is a publication. It keeps
// no file descriptor open, which would keep the mount busy.
func (r *reconciler) isPublished(parent *beneath.Dir) (bool, error) {
	volume, err := parent.Open(r.cfg.Policy.VolumeName)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer volume.Close()
	info, err := r.cfg.Table.Stat(volume)
	return err == nil && r.state.tree.isPublication(info), err
}

// grantFlags are set on every mount of a grant and on its submounts.
const grantFlags = mnt.NoSUID | mnt.NoDev

// unmountOrphanedCopies unmounts grants that are still in the publication but no longer in the
// tree, and reports whether there were any. The kernel does not propagate an unmount to a copy that
// has a submount of its own, such as one made by a process on the node. Mounts without grantFlags,
// and copies that still have a submount, are left alone.
func (r *reconciler) unmountOrphanedCopies(ctx context.Context) bool {
	uid := r.state.ref.UID
	volume, err := r.fs.openVolume(ctx, uid)
	if err != nil {
		return false
	}
	defer volume.Close()
	info, err := r.cfg.Table.Stat(volume)
	if err != nil || !r.state.tree.isPublication(info) {
		return false
	}
	mounts, err := r.cfg.Table.Children(volume)
	if err != nil {
		r.log.Warn("listing the mounts in the publication", "error", err)
		return false
	}
	unmounted := false
	for _, m := range mounts {
		target := m.RelativeTo(r.fs.volumePath(uid))
		if target == "" || m.Flags&grantFlags != grantFlags || r.state.mounts.get(target).inJournal() {
			continue
		}
		err := mnt.RetryWhileBusy(ctx, func() error { return r.cfg.Table.Unmount(volume, target, false) })
		if err == nil {
			unmounted = true
			err = r.removeMountPoint(ctx, target)
		}
		r.log.Info("unmounting an orphaned copy from the publication", "target", target, "error", err)
	}
	return unmounted
}

func (r *reconciler) removeMountPoint(ctx context.Context, target string) error {
	tree, err := r.fs.trees.Open(r.state.ref.UID)
	if err != nil {
		return err
	}
	defer tree.Close()
	return deadline.DoWithDup(ctx, r.cfg.Budget, localTimeout, tree, func(tree *beneath.Dir) error {
		return r.state.tree.writer.removeMountPoint(r.cfg.Table, tree, target)
	}, treeKey(r.state.ref.UID))
}

// detachTreeWithMounts lazily unmounts the tree if it still has mounts after all targets were revoked, and
// reports whether it did. A tenant has then moved them, possibly to a path that no system call accepts.
func (r *reconciler) detachTreeWithMounts(ctx context.Context) bool {
	uid := r.state.ref.UID
	detached, _ := deadline.Do(ctx, r.cfg.Budget, unmountTimeout, func() (bool, error) {
		tree, err := r.fs.trees.Open(uid)
		if err != nil {
			return false, err
		}
		mounts, err := r.cfg.Table.Children(tree)
		tree.Close()
		return len(mounts) > 0 && r.cfg.Table.Unmount(r.fs.trees, uid, true) == nil, err
	}, nil, volumeKey(uid))
	return detached
}
