package tree

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
)

// ErrOccupied means that a target is something other than the agent's own empty directory. Only root on the node can
// cause that.
var ErrOccupied = &grant.Refusal{Code: grant.CodeMountFailed, Message: "something else occupies the target in the Pod's tree"}

// Attach creates the mount point target and attaches m there. The system calls wait for the locks of the tree and the
// mount point, which a tenant can hold, so they may outlive Attach. done is called once, when m is no longer needed.
func (t *Tree) Attach(ctx context.Context, m mnt.Detached, target string, done func(attached bool)) (mnt.Record, error) {
	pending := &pendingMount{mount: m, done: done}
	defer pending.abandon()
	// The mount point is not created any earlier, so that the sandbox sees no empty directory while it waits.
	create := func(root *beneath.Dir) error { return t.writer.createMountPoint(t.node.Table, root, target) }
	if err := t.do(ctx, localTimeout, create, t.treeKey()); err != nil {
		return mnt.Record{}, err
	}
	// The key makes an unmount fail while this call is blocked. The target then stays in the journal, so a
	// mount that completes late is not overlooked.
	return t.move(ctx, pending, target, t.attach, t.unmountKey(target), t.treeKey())
}

// Replace swaps m for the mount at target. The system calls may wait for the tree's locks and for the old mount, and so
// may outlive Replace. done is called once, when m is no longer needed.
func (t *Tree) Replace(ctx context.Context, m mnt.Detached, target string, done func(attached bool)) (mnt.Record, error) {
	pending := &pendingMount{mount: m, done: done}
	defer pending.abandon()
	return t.move(ctx, pending, target, t.node.Table.Swap, t.MountKey(target))
}

// pendingMount is a detached mount on its way into the tree. The call that attaches it runs under a timeout, and may
// start late or never. Either that call or its caller takes the mount, whichever comes first, and then calls done.
type pendingMount struct {
	mount mnt.Detached
	done  func(attached bool)
	taken atomic.Bool
}

// take reports whether the caller is the first, and so has to call done.
func (p *pendingMount) take() bool { return !p.taken.Swap(true) }

// abandon reports the mount as not attached, unless the call that attaches it has started.
func (p *pendingMount) abandon() {
	if p.take() {
		p.done(false)
	}
}

// moveFunc puts a detached mount at target, in the tree with this root.
type moveFunc func(m mnt.Detached, tree *beneath.Dir, target string) (mnt.Record, error)

// move calls moveMount under a timeout.
func (t *Tree) move(ctx context.Context, pending *pendingMount, target string, moveMount moveFunc, keys ...deadline.Key) (mnt.Record, error) {
	return deadline.Do(ctx, t.node.Budget, localTimeout, func() (rec mnt.Record, err error) {
		if !pending.take() {
			return rec, context.Canceled
		}
		defer func() { pending.done(err == nil) }()
		root, err := t.Open()
		if err != nil {
			return rec, err
		}
		defer root.Close()
		return moveMount(pending.mount, root, target)
	}, nil, keys...)
}

func (t *Tree) attach(m mnt.Detached, tree *beneath.Dir, target string) (mnt.Record, error) {
	point, err := tree.OpenTarget(target)
	if errors.Is(err, beneath.ErrEscapes) || errors.Is(err, unix.ENOTDIR) {
		return mnt.Record{}, errors.Join(ErrOccupied, err)
	}
	if err != nil {
		return mnt.Record{}, err
	}
	defer point.Close()
	return t.node.Table.Attach(m, point)
}

// Clone returns a detached bind mount of what is at target. It uses none of the Pod's state, so the caller must
// check that the result is the mount that it expects.
func (t *Tree) Clone(ctx context.Context, target string, flags mnt.Flags) (mnt.Detached, error) {
	return deadline.Do(ctx, t.node.Budget, localTimeout, func() (mnt.Detached, error) {
		root, err := t.node.Dir.Open(t.uid + "/" + target)
		if err != nil {
			return nil, err
		}
		defer root.Close()
		return t.node.Table.Clone(root, flags)
	}, mnt.Detached.Close, t.MountKey(target))
}

// UnmountTarget unmounts target and removes its mount point. It returns mnt.ErrBusy if the
// mount is in use. Removing the mount point also detaches anything mounted on it in other mount
// namespaces (since Linux 3.18). That includes a copy of the mount that a tenant made private in its
// own namespace, which unmount propagation would not reach.
func (t *Tree) UnmountTarget(ctx context.Context, target string) error {
	return t.removeTarget(ctx, target, func(tree *beneath.Dir) error { return t.node.Table.Unmount(tree, target, false) })
}

// UnmountTargetLazily detaches the mount at target even if it is in use, and removes the mount point.
func (t *Tree) UnmountTargetLazily(ctx context.Context, target string) error {
	return t.removeTarget(ctx, target, func(tree *beneath.Dir) error { return t.node.Table.Unmount(tree, target, true) })
}

// VacateTarget unmounts target, lazily if requested, and keeps the mount point. What a container has mounted on top of
// target therefore stays, and covers the next mount too.
func (t *Tree) VacateTarget(ctx context.Context, target string, lazily bool) error {
	err := t.do(ctx, unmountTimeout, func(tree *beneath.Dir) error {
		return mnt.RetryWhileBusy(ctx, func() error { return t.node.Table.Unmount(tree, target, lazily) })
	}, t.unmountKey(target))
	if err != nil && !errors.Is(err, mnt.ErrNotMounted) {
		return fmt.Errorf("unmounting %s: %w", target, err)
	}
	return nil
}

// removeTarget calls unmount with the tree's root, and then removes the mount point target.
func (t *Tree) removeTarget(ctx context.Context, target string, unmount func(tree *beneath.Dir) error) error {
	err := t.do(ctx, unmountTimeout, func(tree *beneath.Dir) error {
		err := mnt.RetryWhileBusy(ctx, func() error { return unmount(tree) })
		if err != nil && !errors.Is(err, mnt.ErrNotMounted) {
			return err
		}
		err = t.writer.removeMountPoint(t.node.Table, tree, target)
		if err == nil {
			return nil
		}
		if _, notAMount := t.statMount(tree, target, nil); notAMount != nil {
			// What remains is not a mount. Either a process put files there, which are removed
			// with the tree, or a foreign submount pins a copy of our mount in the publication, which
			// the search for held mounts finds.
			return nil
		}
		return err
	}, t.unmountKey(target))
	if err != nil {
		return fmt.Errorf("revoking %s: %w", target, err)
	}
	return nil
}

// Inspect identifies the mount at target, and calls check, which may be nil, with its root. It has a timeout even
// without a check: opening the root may contact its server.
// keys identify the storage that the mount shares with others.
func (t *Tree) Inspect(ctx context.Context, target string, keys []deadline.Key, check func(root *beneath.Dir) error) (mnt.DirInfo, error) {
	var info mnt.DirInfo
	err := t.do(ctx, t.node.StorageTimeout, func(tree *beneath.Dir) (err error) {
		info, err = t.statMount(tree, target, check)
		return err
	}, append(keys, t.MountKey(target))...)
	if err != nil { // a call that timed out may still write to info
		return mnt.DirInfo{}, err
	}
	return info, nil
}

// statMount identifies the mount at target. If check is not nil, it closes tree and then calls
// check with the mount's root.
func (t *Tree) statMount(tree *beneath.Dir, target string, check func(root *beneath.Dir) error) (mnt.DirInfo, error) {
	root, err := tree.Open(target)
	if err != nil {
		return mnt.DirInfo{}, err
	}
	defer root.Close()
	info, err := t.node.Table.Stat(root)
	if err != nil {
		return info, err
	}
	if !info.MountRoot {
		return info, fmt.Errorf("%s: %w", root.Path(), mountcheck.ErrNotAMount)
	}
	if check == nil {
		return info, nil
	}
	tree.Close() // check may hang, and must not keep the tree busy
	return info, check(root)
}
