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

// EnsureOptions are the arguments of Ensure.
type EnsureOptions struct {
	// HasProcess is true if the Pod has a process. Until then the tree is not published, because kubelet
	// mounts the volume and then applies fsGroup recursively, crossing into any mounts: home folders went
	// from 0700 to 2770 and changed owner. kubelet starts the Pod's first process only after that.
	HasProcess bool
	// WriteJournal is called before and after each mount.
	WriteJournal func() error
	// BeforePublish is called just before the Pod can see the tree.
	BeforePublish func()
}

// Ensure mounts the tree and publishes it on the Pod's volume, unless that is already done. After ErrLost,
// Mount is nil if the next call can recreate the tree.
func (t *Tree) Ensure(ctx context.Context, opts EnsureOptions) error {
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
		if err := t.mount(opts.WriteJournal); err != nil {
			return err
		}
	}
	root, err := t.Open()
	if errors.Is(err, fs.ErrNotExist) {
		return t.forgetLost(ctx)
	}
	if err != nil {
		return err
	}
	defer root.Close()
	info, err := t.node.Table.Stat(root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if !t.isRoot(info) {
		return t.forgetLost(ctx)
	}
	return t.publish(ctx, root, volume, opts)
}

// forgetLost cleans up after a tree that another process has unmounted. Its error is always ErrLost.
func (t *Tree) forgetLost(ctx context.Context) error {
	if err := t.unpublish(ctx); err != nil {
		return errors.Join(ErrLost, err)
	}
	t.Mount = nil
	return ErrLost
}

// mount mounts a new, empty tree.
func (t *Tree) mount(writeJournal func() error) error {
	t.Mount = &journal.TreeMount{}
	t.statusFile = nil
	if err := writeJournal(); err != nil {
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
	_ = writeJournal() // publish writes it again before it uses the tree
	return nil
}

// publish attaches the tree on the volume, unless it is already there.
func (t *Tree) publish(ctx context.Context, tree, volume *beneath.Dir, opts EnsureOptions) error {
	info, err := t.node.Table.Stat(volume)
	if err != nil {
		return err
	}
	if t.isRoot(info) {
		return nil
	}
	if !opts.HasProcess {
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
	opts.BeforePublish()
	t.Publication = &journal.TreeMount{}
	if err := opts.WriteJournal(); err != nil {
		return err
	}
	rec, err := t.node.Table.Publish(tree, volume)
	if err != nil {
		return err
	}
	t.Publication.Record = &rec
	_ = opts.WriteJournal() // after a failure, the next agent finds the publication in the mount table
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
		// The marker shows `node-mounts-sandbox wait` that it has the covered tmpfs open. Without it, that
		// command ends only with its timeout.
		_ = volume.Touch(statusfile.CoveredName)
		err := t.makeReadOnly(ctx, volume)
		if err == nil {
			return nil
		}
		undoErr := t.node.Table.Reconfigure(volume, false)
		unlinkErr := volume.Unlink(statusfile.CoveredName)
		return errors.Join(err, undoErr, unlinkErr)
	}, t.volumeKey())
}

// makeReadOnly makes the superblock of an empty volume read-only, or returns errVolumeNotEmpty.
func (t *Tree) makeReadOnly(ctx context.Context, volume *beneath.Dir) error {
	err := mnt.RetryWhileBusy(ctx, func() error { return t.node.Table.Reconfigure(volume, true) })
	if errors.Is(err, mnt.ErrBusy) { // a deleted file is still open
		return errVolumeNotEmpty
	}
	if err != nil {
		return err
	}
	return checkEmpty(volume) // a file may have been created since the caller's check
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
	if t.Mount == nil || t.Mount.Record == nil {
		return false
	}
	return dir.MountRoot && dir.Dev == t.Mount.Record.Dev
}

// isPublication reports whether dir is the root of the current publication or of a stale one.
func (t *Tree) isPublication(dir mnt.DirInfo) bool {
	isStale := dir.MountRoot && slices.Contains(t.StaleDevices, dir.Dev)
	return isStale || t.isRoot(dir)
}
