// Package hostinfo inspects the node: whether its kernel supports the required mount calls, whether
// mounts propagate to Pods, and the state of the shared volumes. It changes nothing on the node.
package hostinfo

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
)

// Node holds the inputs of [Gather].
type Node struct {
	Table mnt.Table
	// Mounts is the agent's current mount table, or nil if it could not be read.
	Mounts []mnt.Mount
	// Host is the node's mount table, or nil if it equals Mounts or is not visible.
	Host []mnt.Mount
	// Probe is a local directory used to test creating a detached mount. Without it, the shared volumes are not cloned either.
	Probe *beneath.Dir
	// Root and Kubelet are the agent's state directory and kubelet's root directory.
	Root, Kubelet string
	SELinux       bool
	// SharedVolume is the path of the first shared volume, and ExtraVolumes are the names of the others. Timeout
	// limits the probe of each.
	SharedVolume string
	ExtraVolumes []string
	Timeout      time.Duration
	Budget       *deadline.Budget
}

// localTimeout limits calls on the node's local disk. They only block if a dead filesystem is
// mounted along the path.
const localTimeout = 2 * time.Second

// Gather returns the node's facts within n.Timeout plus localTimeout. It leaves the kernel release
// for the caller to set.
func Gather(ctx context.Context, n Node) nodeview.Facts {
	f := nodeview.Facts{
		MountSetattr:       n.canMount(),
		KubeletPropagation: Propagation(n.Mounts, n.Host, n.Kubelet),
		RootPropagation:    Propagation(n.Mounts, n.Host, n.Root),
		KubeletFound:       n.kubeletFound(ctx),
		RootOnBootDisk:     n.rootIsLeftOnBootDisk(),
		SELinux:            n.SELinux,
	}
	for _, c := range SharedVolumes(ctx, n) {
		if c.Name == "" {
			f.SharedVolume = c
		} else {
			f.ExtraVolumes = append(f.ExtraVolumes, c)
		}
	}
	return f
}

// rootIsLeftOnBootDisk detects a node that has moved kubelet to another disk, as EKS does with local SSDs.
func (n Node) rootIsLeftOnBootDisk() bool {
	boot, isVisible := mnt.FindMount(n.Host, "/")
	root, _ := mnt.FindMount(n.Mounts, n.Root)
	kubelet, _ := mnt.FindMount(n.Mounts, n.Kubelet)
	return isVisible && root.Dev == boot.Dev && kubelet.Dev != boot.Dev
}

// Propagation returns the propagation type of dir according to own, the caller's mount table. A
// mount that is both shared and a slave counts as shared.
//
// host is the node's mount table, or nil if it equals own or is not visible. It is needed because
// after `mount --make-rprivate /` on the node, a container's mount is still marked shared although
// it has no peer on the node.
func Propagation(own, host []mnt.Mount, dir string) nodeview.Propagation {
	m, ok := mnt.FindMount(own, dir)
	switch {
	case !ok:
		return nodeview.Unknown
	case m.Peer != 0 && host != nil && !propagatesToHost(m, host, dir):
		return nodeview.Private
	case m.Peer != 0:
		return nodeview.Shared
	case m.Master != 0:
		return nodeview.Slave
	}
	return nodeview.Private
}

// propagatesToHost reports whether a mount at dir, which is on m, would be visible in host: some
// peer of m contains that directory and is not covered by another mount. It compares paths within
// the filesystem, because dir may be a symlink on the node.
func propagatesToHost(m mnt.Mount, host []mnt.Mount, dir string) bool {
	fsPath := path.Join(m.Root, strings.TrimPrefix(path.Clean(dir), path.Clean(m.Point)))
	return slices.ContainsFunc(host, func(hostMount mnt.Mount) bool {
		if hostMount.Peer != m.Peer || !mnt.Within(hostMount.Root, fsPath) {
			return false
		}
		at := path.Join(hostMount.Point, strings.TrimPrefix(fsPath, path.Clean(hostMount.Root)))
		seen, ok := mnt.FindMount(host, at)
		return ok && seen.ID == hostMount.ID
	})
}

// NotSharedMessage explains that mounts under dir do not propagate to Pods, and how to fix it.
func NotSharedMessage(dir string, p nodeview.Propagation) string {
	return fmt.Sprintf("%s is on a mount that is %s, not shared, so nothing mounted there reaches a Pod: run `mount --make-rshared /` on the node, at every boot", dir, p)
}

// ProbeFailedMessage explains why the probe of the mount calls failed.
func ProbeFailedMessage(probeErr error) string {
	switch {
	case errors.Is(probeErr, mnt.ErrUnsupported):
		return "it has no mount_setattr: Linux 5.12 or newer is needed"
	case probeErr != nil:
		return fmt.Sprintf("cannot create a test mount (%v): the agent must run as root in a privileged container", probeErr)
	}
	return "cannot create mounts with the required flags"
}

// canMount reports whether the agent can create a test mount.
func (n Node) canMount() bool {
	if n.Probe == nil {
		return false
	}
	return n.Table.Probe(n.Probe) == nil
}

// kubeletFound reports whether kubelet's directory contains "pods". An error counts as false.
func (n Node) kubeletFound(ctx context.Context) bool {
	found, err := HasPodsDir(ctx, n.Budget, n.Kubelet)
	return err == nil && found
}

// HasPodsDir reports whether the directory kubelet contains "pods", which kubelet creates at
// startup. The error is deadline.ErrHung or the context's error.
func HasPodsDir(ctx context.Context, b *deadline.Budget, kubelet string) (bool, error) {
	return deadline.Do(ctx, b, localTimeout, func() (bool, error) {
		pods, err := os.Stat(filepath.Join(kubelet, "pods"))
		return err == nil && pods.IsDir(), nil
	}, nil, deadline.Key{Name: "stat:" + kubelet, Limit: 1})
}

// NoPodsDirMessage explains that kubelet is not kubelet's root directory, and how to fix it.
func NoPodsDirMessage(kubelet string) string {
	return kubelet + ` has no directory "pods", so it is not kubelet's --root-dir: set the Helm value agent.kubeletDir to that directory`
}

// SharedVolumes probes all shared volumes in parallel, and returns them within n.Timeout, beginning with the first.
func SharedVolumes(ctx context.Context, n Node) []nodeview.SharedVolume {
	if n.SharedVolume == "" {
		return nil
	}
	volumes := make([]nodeview.SharedVolume, 1+len(n.ExtraVolumes))
	var probes sync.WaitGroup
	for i, name := range append([]string{""}, n.ExtraVolumes...) {
		probes.Go(func() { volumes[i] = n.describeVolume(ctx, name) })
	}
	probes.Wait()
	return volumes
}

// describeVolume describes the filesystem at a shared volume's path and probes it. The description comes from the
// mount table, so it is available even if the storage hangs.
func (n Node) describeVolume(ctx context.Context, name string) nodeview.SharedVolume {
	c := nodeview.SharedVolume{Name: name, Path: nodeview.SharedVolumePath(n.SharedVolume, name), Backing: nodeview.BackingUnknown}
	m, ok := mnt.FindMount(n.Mounts, c.Path)
	if ok && m.Point == filepath.Clean(c.Path) {
		c.Mounted = true
		c.Filesystem = m.FSType
		c.Backing = Backing(m)
	}
	if n.Budget == nil {
		return c
	}
	// The first key keeps repeated probes from blocking more threads.
	keys := []deadline.Key{{Name: "probe:" + c.Path, Limit: 1}, mountcheck.FilesystemKey(m.Dev)}
	probed, err := deadline.Do(ctx, n.Budget, n.Timeout, func() (nodeview.SharedVolume, error) { return n.probeVolume(c) }, nil, keys...)
	if err != nil {
		return c
	}
	return probed
}

// probeVolume completes c with what only the storage knows. It may block indefinitely.
func (n Node) probeVolume(c nodeview.SharedVolume) (nodeview.SharedVolume, error) {
	dir, err := beneath.OpenRoot(c.Path)
	if err != nil {
		return c, err
	}
	defer dir.Close()
	place, err := n.Table.Stat(dir)
	c.Mounted = place.MountRoot // the path may be a symlink, which the table lookup misses
	if err != nil || !c.Mounted {
		return c, err
	}
	if err := mountcheck.ReadDir(dir); err != nil {
		return c, err
	}
	c.Responsive = true
	if n.Probe != nil {
		c.IDMappable = n.isIDMappable(dir)
	}
	var st unix.Statfs_t
	err = beneath.IgnoringEINTR(func() error { return unix.Fstatfs(dir.Fd(), &st) })
	if err == nil { // a FUSE filesystem need not support statfs
		c.Bytes = capacity(st.Blocks, st.Bavail, uint64(st.Frsize))
		c.Inodes = capacity(st.Files, st.Ffree, 1)
	}
	return c, nil
}

// isIDMappable reports whether the filesystem of dir supports idmapped mounts, by trying one on a detached clone.
func (n Node) isIDMappable(dir *beneath.Dir) bool {
	clone, err := n.Table.Clone(dir, 0)
	if err != nil {
		return false
	}
	defer clone.Close()
	anyMapping := mnt.IDMap{UID: 1, GID: 1, Size: 1}
	return anyMapping.Apply(clone) == nil
}

// capacity converts two counts of statfs(2). A filesystem without a limit reports a total of 0 or,
// like CephFS for inodes, -1 as the free count.
func capacity(total, free, unit uint64) nodeview.Capacity {
	if free > total {
		return nodeview.Capacity{}
	}
	return nodeview.Capacity{Total: total * unit, Free: free * unit}
}
