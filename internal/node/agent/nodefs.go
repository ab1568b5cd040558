package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
)

const (
	// localTimeout applies to calls that touch only tmpfs and kubelet's directories. They return at
	// once unless a dead filesystem has been mounted in their path.
	localTimeout = 5 * time.Second
	// unmountTimeout is longer, because the last unmount of a filesystem contacts its server.
	unmountTimeout = 2 * localTimeout
)

// nodeFS accesses the trees and volumes of Pods. It keeps no state about any Pod, so its methods
// are safe in goroutines that outlive a reconcile.
type nodeFS struct {
	cfg *Config
	// trees is the directory that holds each Pod's tree under the Pod's UID.
	trees *beneath.Dir
}

func openNodeFS(cfg *Config) (*nodeFS, error) {
	f := &nodeFS{cfg: cfg}
	err := os.MkdirAll(f.treesPath(), 0o755)
	if err == nil {
		// The trees lead to every Pod's files and Secrets. A read-only disk must not prevent unmounting.
		_ = os.Chmod(f.treesPath(), 0o700)
		f.trees, err = beneath.OpenRoot(f.treesPath())
	}
	return f, err
}

func (f *nodeFS) treesPath() string          { return path.Join(f.cfg.Root, "pods") }
func (f *nodeFS) treePath(uid string) string { return path.Join(f.treesPath(), uid) }

// emptyDirsPath returns the parent of the Pod's emptyDir volumes, relative to kubelet's directory.
func emptyDirsPath(uid string) string {
	return path.Join("pods", uid, "volumes", "kubernetes.io~empty-dir")
}

func (f *nodeFS) volumePath(uid string) string {
	return path.Join(f.cfg.Kubelet, emptyDirsPath(uid), f.cfg.Policy.VolumeName)
}

// openVolume opens the Pod's gateway volume.
func (f *nodeFS) openVolume(ctx context.Context, uid string) (*beneath.Dir, error) {
	volume, err := f.openInKubelet(ctx, uid, path.Join(emptyDirsPath(uid), f.cfg.Policy.VolumeName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, notReadyError("kubelet has not created the Pod's volume")
	}
	return volume, err
}

// openInKubelet opens a directory below kubelet's directory. It reopens that every time, because it
// may be remounted while the agent runs.
func (f *nodeFS) openInKubelet(ctx context.Context, uid, rel string) (*beneath.Dir, error) {
	return deadline.Do(ctx, f.cfg.Budget, localTimeout, func() (*beneath.Dir, error) {
		root, err := beneath.OpenRoot(f.cfg.Kubelet)
		if err != nil {
			return nil, err
		}
		defer root.Close()
		return root.Open(rel)
	}, (*beneath.Dir).Close, volumeKey(uid))
}

// volumeKey limits the threads that are blocked on a Pod's volume.
func volumeKey(uid string) deadline.Key { return deadline.Key{Name: "volume:" + uid, Limit: 2} }

// treeKey limits the threads that are blocked on the directories of a Pod's tree.
func treeKey(uid string) deadline.Key { return deadline.Key{Name: "tree:" + uid, Limit: 1} }

// mountKey limits the threads that are blocked on one mount.
func mountKey(tree *beneath.Dir, target string) deadline.Key {
	return deadline.Key{Name: "mount:" + tree.Path() + "/" + target, Limit: 1}
}

// unmountKey keeps a target from being mounted or unmounted while an earlier such call is blocked.
func unmountKey(tree *beneath.Dir, target string) deadline.Key {
	return deadline.Key{Name: "unmount:" + tree.Path() + "/" + target, Limit: 1}
}

// unmount unmounts target from the tree and removes its mount point. It returns mnt.ErrBusy if the
// mount is in use, unless lazy is set. Removing the mount point also detaches anything mounted on
// it in other mount namespaces (since Linux 3.18). That includes a copy that a tenant made private
// in its own namespace, which unmount propagation would not reach.
func (f *nodeFS) unmount(ctx context.Context, w *treeWriter, tree *beneath.Dir, target string, lazy bool) error {
	err := deadline.DoWithDup(ctx, f.cfg.Budget, unmountTimeout, tree, func(tree *beneath.Dir) error {
		err := mnt.RetryWhileBusy(ctx, func() error { return f.cfg.Table.Unmount(tree, target, lazy) })
		if err != nil && !errors.Is(err, mnt.ErrNotMounted) {
			return err
		}
		if err = w.removeMountPoint(f.cfg.Table, tree, target); err == nil {
			return nil
		}
		if _, notAMount := f.statMount(tree, target, nil); notAMount != nil {
			// What remains is not a mount. Either a process put files there, which are removed
			// with the tree, or a foreign submount pins a copy of our mount in the publication, which
			// the search for held mounts finds.
			return nil
		}
		return err
	}, unmountKey(tree, target))
	if err != nil {
		return fmt.Errorf("revoking %s: %w", target, err)
	}
	return nil
}

// inspect is statMount with a timeout, which is needed even without a check: opening a mount's root
// may contact its server. keys identify the storage that the mount shares with others.
func (f *nodeFS) inspect(ctx context.Context, tree *beneath.Dir, target string, keys []deadline.Key, check func(root *beneath.Dir) error) (mnt.DirInfo, error) {
	var info mnt.DirInfo
	err := deadline.DoWithDup(ctx, f.cfg.Budget, f.cfg.StorageTimeout, tree, func(tree *beneath.Dir) (err error) {
		info, err = f.statMount(tree, target, check)
		return err
	}, append(keys, mountKey(tree, target))...)
	if err != nil { // a call that timed out may still write to info
		return mnt.DirInfo{}, err
	}
	return info, nil
}

// statMount identifies the mount at target. If check is not nil, it closes tree and then calls
// check with the mount's root.
func (f *nodeFS) statMount(tree *beneath.Dir, target string, check func(root *beneath.Dir) error) (mnt.DirInfo, error) {
	root, err := tree.Open(target)
	if err != nil {
		return mnt.DirInfo{}, err
	}
	defer root.Close()
	info, err := f.cfg.Table.Stat(root)
	if err == nil && !info.MountRoot {
		err = fmt.Errorf("%s: %w", root.Path(), mountcheck.ErrNotAMount)
	}
	if err == nil && check != nil {
		tree.Close() // check may hang, and must not keep the tree busy
		err = check(root)
	}
	return info, err
}
