package tree

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"slices"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
)

// ErrLost means that the tree is no longer mounted, and neither are its mounts.
var ErrLost = errors.New("the Pod's tree is gone and will be recreated")

// ErrNoProcess means that it is too early to publish the tree.
const ErrNoProcess = NotReadyError("no process of the Pod runs on this node")

var errVolumeNotEmpty = &grant.Refusal{
	Key: grant.WholeSet, Code: grant.CodeVolumeNotEmpty,
	Message: "a container wrote to the volume before the agent had prepared it, and mounts would hide those files: " +
		"move them out of the volume, which is only in memory; the init container `node-mounts-sandbox wait` prevents this",
}

// Ensure mounts the tree and publishes it on the Pod's volume, unless that is already done. It calls save to write the
// journal around each mount, and prepare before the Pod can see the tree. After ErrLost, Mount is nil if the next call
// can recreate it.
//
// Nothing is published unless alive, which means that the Pod has a process. kubelet mounts the volume and then applies
// fsGroup recursively, crossing into any mounts: home folders went from 0700 to 2770 and changed
// owner. It starts the Pod's first process only after that.
func (t *Tree) Ensure(ctx context.Context, alive bool, save func() error, prepare func()) error {
	if len(t.StaleDevices) > 0 {
		// Do this before opening the volume, which would keep the stale mount busy.
		if err := t.unpublish(ctx); err != nil {
			return err
		}
	}
	volume, err := t.openVolume(ctx)
	if err != nil {
		return err
	}
	defer volume.Close()
	if t.Mount == nil || t.Mount.Record == nil {
		if err := t.mount(save); err != nil {
			return err
		}
	}
	var info mnt.DirInfo
	root, err := t.Open()
	if err == nil {
		defer root.Close()
		info, err = t.node.Table.Stat(root)
	}
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return err
	case t.isRoot(info):
		return t.publish(ctx, root, volume, alive, save, prepare)
	}
	if err := t.unpublish(ctx); err != nil {
		return errors.Join(ErrLost, err)
	}
	t.Mount = nil
	return ErrLost
}

// mount mounts a new, empty tree.
func (t *Tree) mount(save func() error) error {
	t.Mount, t.statusFile = &journal.TreeMount{}, nil
	if err := save(); err != nil {
		return err
	}
	if err := t.node.Dir.Mkdir(t.uid, 0o755); err != nil {
		return err
	}
	point, err := t.node.Dir.OpenTarget(t.uid)
	if err != nil {
		return err
	}
	defer point.Close()
	rec, err := t.node.Table.NewTree(point)
	if err != nil {
		return err
	}
	t.Mount.Record = &rec
	_ = save() // publish saves again before it uses the tree
	return nil
}

// publish attaches the tree on the volume, unless it is already there.
func (t *Tree) publish(ctx context.Context, tree, volume *beneath.Dir, alive bool, save func() error, prepare func()) error {
	info, err := t.node.Table.Stat(volume)
	if err != nil {
		return err
	}
	if t.isRoot(info) {
		return nil
	}
	if !alive {
		return ErrNoProcess
	}
	isTmpfs := false
	err = deadline.DoWithDup(ctx, t.node.Budget, localTimeout, volume, func(volume *beneath.Dir) (err error) {
		isTmpfs, err = t.node.Table.IsTmpfs(volume)
		return err
	}, t.volumeKey())
	if err != nil {
		return err
	}
	if !isTmpfs || !info.MountRoot {
		return NotReadyError("kubelet has not mounted the Pod's memory-backed volume")
	}
	if err := t.sealVolume(ctx, volume); err != nil {
		return err
	}
	prepare()
	t.Publication = &journal.TreeMount{}
	if err := save(); err != nil {
		return err
	}
	rec, err := t.node.Table.Publish(tree, volume)
	if err != nil {
		return err
	}
	t.Publication.Record = &rec
	_ = save()
	return nil
}

// sealVolume prepares kubelet's tmpfs for being covered by the tree, or returns errVolumeNotEmpty. It
// makes the superblock read-only, because a process with its working directory there would otherwise go
// on writing beneath the tree.
func (t *Tree) sealVolume(ctx context.Context, volume *beneath.Dir) error {
	return deadline.DoWithDup(ctx, t.node.Budget, localTimeout, volume, func(volume *beneath.Dir) error {
		if err := checkEmpty(volume); err != nil {
			return err
		}
		_ = volume.Touch(statusfile.CoveredName) // without it, `wait` ends only with its timeout
		err := mnt.RetryWhileBusy(ctx, func() error { return t.node.Table.Reconfigure(volume, true) })
		if errors.Is(err, mnt.ErrBusy) { // a deleted file is still open
			err = errVolumeNotEmpty
		}
		if err == nil {
			err = checkEmpty(volume) // a file may have been created since the first check
		}
		if err != nil {
			return errors.Join(err, t.node.Table.Reconfigure(volume, false), volume.Unlink(statusfile.CoveredName))
		}
		return nil
	}, t.volumeKey())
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

// isRoot reports whether dir is the root of the tree or of its publication. The device is enough,
// because every tree is a separate tmpfs. Correct checks the publication's flags and
// propagation in the mount table.
func (t *Tree) isRoot(dir mnt.DirInfo) bool {
	return dir.MountRoot && t.Mount != nil && t.Mount.Record != nil && dir.Dev == t.Mount.Record.Dev
}

// isPublication reports whether dir is the root of the current publication or of a stale one.
func (t *Tree) isPublication(dir mnt.DirInfo) bool {
	return t.isRoot(dir) || dir.MountRoot && slices.Contains(t.StaleDevices, dir.Dev)
}
