// Package tree manages the tree of each Pod: a tmpfs below the agent's root directory that holds one mount point per
// grant. The tree is published, that is bind-mounted as a read-only slave, on the Pod's emptyDir volume. Whatever is
// mounted in the tree then propagates into the running containers.
package tree

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/journal"
)

const (
	// localTimeout applies to calls that touch only tmpfs and kubelet's directories. They return at
	// once unless a dead filesystem has been mounted in their path.
	localTimeout = 5 * time.Second
	// unmountTimeout is longer, because the last unmount of a filesystem contacts its server.
	unmountTimeout = 2 * localTimeout
)

// NotReadyError names a step, usually kubelet's, that the caller has to wait for. It is not a failure.
type NotReadyError string

func (e NotReadyError) Error() string { return string(e) }

// Node locates the trees and volumes of a node's Pods.
type Node struct {
	// Dir holds each Pod's tree under the Pod's UID.
	Dir *beneath.Dir
	// Kubelet is kubelet's root directory, and VolumeName is the name of the gateway volume in a Pod.
	Kubelet, VolumeName string
	Table               mnt.Table
	Budget              *deadline.Budget
	// StorageTimeout applies to Inspect.
	StorageTimeout time.Duration
	Log            *slog.Logger
}

// OpenDir creates and opens the directory for Node.Dir.
func OpenDir(dir string) (*beneath.Dir, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	// The trees lead to every Pod's files and Secrets. A read-only disk must not prevent unmounting.
	_ = os.Chmod(dir, 0o700)
	return beneath.OpenRoot(dir)
}

// Tree is the tree of one Pod, mounted or not. Only Inspect and the methods that unmount a target may
// be called concurrently.
type Tree struct {
	// These fields are stored in the journal. journal.Pod documents them; Mount is its field Tree.
	Mount, Publication *journal.TreeMount
	StaleDevices       []mnt.Dev

	node *Node
	uid  string
	// writer has its own lock, because a call that has timed out may still be using it.
	writer writer
	// statusFile is the content that was last written to the status file, or nil.
	statusFile []byte
	// busy is the publication, while KeepBusy keeps it open.
	busy *beneath.Dir
}

// Tree returns a new Tree for a Pod.
func (n *Node) Tree(uid string) *Tree { return &Tree{node: n, uid: uid} }

// Path returns the tree's mount point.
func (t *Tree) Path() string { return path.Join(t.node.Dir.Path(), t.uid) }

// VolumePath returns the mount point of the Pod's volume.
func (t *Tree) VolumePath() string {
	return path.Join(t.node.Kubelet, t.emptyDirsPath(), t.node.VolumeName)
}

// emptyDirsPath returns the parent of the Pod's emptyDir volumes, relative to kubelet's directory.
func (t *Tree) emptyDirsPath() string {
	return path.Join("pods", t.uid, "volumes", "kubernetes.io~empty-dir")
}

// Open opens the tree's root directory, or its bare mount point.
func (t *Tree) Open() (*beneath.Dir, error) { return t.node.Dir.Open(t.uid) }

// do calls call with the result of Open, under a timeout.
func (t *Tree) do(ctx context.Context, timeout time.Duration, call func(root *beneath.Dir) error, keys ...deadline.Key) error {
	root, err := t.Open()
	if err != nil {
		return err
	}
	defer root.Close()
	return deadline.DoWithDup(ctx, t.node.Budget, timeout, root, call, keys...)
}

// openVolume opens the Pod's gateway volume.
func (t *Tree) openVolume(ctx context.Context) (*beneath.Dir, error) {
	volume, err := t.openInKubelet(ctx, path.Join(t.emptyDirsPath(), t.node.VolumeName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, NotReadyError("kubelet has not created the Pod's volume")
	}
	return volume, err
}

// KeepBusy opens the publication, which keeps kubelet from unmounting it, until StopKeepingBusy.
func (t *Tree) KeepBusy(ctx context.Context) {
	if t.busy == nil && t.Publication != nil {
		t.busy, _ = t.openVolume(ctx) // the next reconcile tries again
	}
}

// StopKeepingBusy undoes KeepBusy. It does nothing if the publication is not open.
func (t *Tree) StopKeepingBusy() {
	t.busy.Close()
	t.busy = nil
}

// openInKubelet opens a directory below kubelet's directory. It reopens that every time, because it
// may be remounted while the agent runs.
func (t *Tree) openInKubelet(ctx context.Context, rel string) (*beneath.Dir, error) {
	return deadline.Do(ctx, t.node.Budget, localTimeout, func() (*beneath.Dir, error) {
		root, err := beneath.OpenRoot(t.node.Kubelet)
		if err != nil {
			return nil, err
		}
		defer root.Close()
		return root.Open(rel)
	}, (*beneath.Dir).Close, t.volumeKey())
}

// volumeKey limits the threads that are blocked on the Pod's volume.
func (t *Tree) volumeKey() deadline.Key { return deadline.Key{Name: "volume:" + t.uid, Limit: 2} }

// treeKey limits the threads that are blocked on the directories of the tree.
func (t *Tree) treeKey() deadline.Key { return deadline.Key{Name: "tree:" + t.uid, Limit: 1} }

// MountKey limits the threads that are blocked on one mount.
func (t *Tree) MountKey(target string) deadline.Key {
	return deadline.Key{Name: "mount:" + t.Path() + "/" + target, Limit: 1}
}

// unmountKey keeps a target from being mounted or unmounted while an earlier such call is blocked.
func (t *Tree) unmountKey(target string) deadline.Key {
	return deadline.Key{Name: "unmount:" + t.Path() + "/" + target, Limit: 1}
}

// WriteStatusFile sets the content of the status file, which containers wait on. The tree must be mounted.
func (t *Tree) WriteStatusFile(ctx context.Context, content []byte) error {
	if bytes.Equal(content, t.statusFile) {
		return nil
	}
	device := t.Mount.Record.Dev
	t.statusFile = nil
	err := t.do(ctx, localTimeout, func(root *beneath.Dir) error {
		info, err := t.node.Table.Stat(root)
		if err != nil {
			return ErrLost
		}
		if !info.MountRoot || info.Dev != device {
			return ErrLost
		}
		return t.writer.writeStatusFile(t.node.Table, root, content)
	}, t.treeKey())
	if err != nil {
		return err
	}
	t.statusFile = content
	return nil
}
