package tree

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// Unmount unmounts the publication and then the tree, whose targets must have been unmounted. A process
// that keeps them busy should stay noticeable, as a Pod that is stuck in Terminating.
func (t *Tree) Unmount(ctx context.Context) error {
	err := t.unpublish(ctx)
	if errors.Is(err, mnt.ErrBusy) {
		// The cause may be a mount that was left in the publication, and not a process.
		unmounted := t.detachWithMounts(ctx)
		if !unmounted {
			unmounted = t.UnmountOrphanedCopies(ctx, nil)
		}
		if unmounted {
			err = t.unpublish(ctx)
		}
	}
	if err != nil {
		return err
	}
	err = mnt.RetryWhileBusy(ctx, func() error { return t.node.Table.Unmount(t.node.Dir, t.uid, false) })
	if errors.Is(err, mnt.ErrNotMounted) {
		return nil
	}
	return err
}

// maxStackedPublications limits the loop in unpublish. The agent itself never stacks publications.
const maxStackedPublications = 8

// unpublish unmounts all publications from the volume, one at a time. It never unmounts kubelet's
// own tmpfs beneath them.
func (t *Tree) unpublish(ctx context.Context) error {
	parent, err := t.openInKubelet(ctx, t.emptyDirsPath())
	if errors.Is(err, fs.ErrNotExist) {
		t.Publication, t.StaleDevices = nil, nil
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
			published, err = t.isPublished(parent)
			if err != nil || !published {
				return err
			}
			return t.node.Table.Unmount(parent, t.node.VolumeName, false)
		})
		if err != nil {
			return err
		}
		if !published {
			t.Publication, t.StaleDevices = nil, nil
			return nil
		}
	}
	return fmt.Errorf("more than %d publications are stacked on %s", maxStackedPublications, t.VolumePath())
}

// isPublished reports whether the topmost mount on the volume in parent is a publication. It keeps
// no file descriptor open, which would keep the mount busy.
func (t *Tree) isPublished(parent *beneath.Dir) (bool, error) {
	volume, err := parent.Open(t.node.VolumeName)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer volume.Close()
	info, err := t.node.Table.Stat(volume)
	if err != nil {
		return false, err
	}
	return t.isPublication(info), nil
}

// grantFlags are set on every mount of a grant and on its submounts.
const grantFlags = mnt.NoSUID | mnt.NoDev

// UnmountOrphanedCopies unmounts grants that are still in the publication but no longer among the
// targets, and reports whether there were any. The kernel does not propagate an unmount to a copy that
// has a submount of its own, such as one made by a process on the node. Mounts without grantFlags,
// and copies that still have a submount, are left alone.
func (t *Tree) UnmountOrphanedCopies(ctx context.Context, targets []string) bool {
	volume, err := t.openVolume(ctx)
	if err != nil {
		return false
	}
	defer volume.Close()
	info, err := t.node.Table.Stat(volume)
	if err != nil || !t.isPublication(info) {
		return false
	}
	mounts, err := t.node.Table.Children(volume)
	if err != nil {
		t.node.Log.Warn("listing the mounts in the publication", "uid", t.uid, "error", err)
		return false
	}
	unmounted := false
	for _, m := range mounts {
		target := m.RelativeTo(t.VolumePath())
		isGrant := target != "" && m.Flags&grantFlags == grantFlags
		if !isGrant || slices.Contains(targets, target) {
			continue
		}
		err := mnt.RetryWhileBusy(ctx, func() error { return t.node.Table.Unmount(volume, target, false) })
		if err == nil {
			unmounted = true
			err = t.do(ctx, localTimeout, func(root *beneath.Dir) error { return t.writer.removeMountPoint(t.node.Table, root, target) }, t.treeKey())
		}
		t.node.Log.Info("unmounting an orphaned copy from the publication", "uid", t.uid, "target", target, "error", err)
	}
	return unmounted
}

// detachWithMounts lazily unmounts the tree if it still has mounts after all targets were revoked, and
// reports whether it did. A tenant has then moved them, possibly to a path that no system call accepts.
func (t *Tree) detachWithMounts(ctx context.Context) bool {
	detached, _ := deadline.Do(ctx, t.node.Budget, unmountTimeout, func() (bool, error) {
		tree, err := t.Open()
		if err != nil {
			return false, err
		}
		mounts, err := t.node.Table.Children(tree)
		tree.Close()
		if len(mounts) == 0 {
			return false, err
		}
		unmountErr := t.node.Table.Unmount(t.node.Dir, t.uid, true)
		return unmountErr == nil, err
	}, nil, t.volumeKey())
	return detached
}
