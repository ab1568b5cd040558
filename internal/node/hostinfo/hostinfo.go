// Package hostinfo finds out what a node is: whether correct mounts can be made on
// it, whether they reach its Pods, and what the shared claim is on it. It changes
// nothing, and may be asked at any time.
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
	"time"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/mountcheck"
	"github.com/datalayer/node-mounts/internal/nodeview"
)

// Node is where to look.
type Node struct {
	Table mnt.Table
	// Mounts is the mount table as it was just read, nil where it could not be.
	Mounts []mnt.Mount
	// Host is the node's own table, nil where it is Mounts or cannot be seen.
	Host []mnt.Mount
	// Probe is a folder of the node's to try a detached mount of.
	Probe *beneath.Dir
	// Root and Kubelet are the two host paths.
	Root, Kubelet string
	SELinux       bool
	// Claim is where the shared claim is to be, and Bound how long it may take to
	// answer.
	Claim   string
	Timeout time.Duration
	Budget  *deadline.Budget
	// Keys are what a thread that the claim hangs is charged to.
	Keys []deadline.Key
}

// localTimeout is for calls that reach only the node's own disk. They answer at
// once, unless somebody mounted something dead in the way.
const localTimeout = 2 * time.Second

// Gather looks. It returns within the claim's bound and localBound. The kernel's release
// is for the caller to add.
func Gather(ctx context.Context, n Node) nodeview.Facts {
	return nodeview.Facts{
		MountSetattr:       n.Probe != nil && n.Table.Probe(n.Probe) == nil,
		KubeletPropagation: Propagation(n.Mounts, n.Host, n.Kubelet),
		RootPropagation:    Propagation(n.Mounts, n.Host, n.Root),
		KubeletFound:       n.kubeletFound(ctx),
		SELinux:            n.SELinux,
		Claim:              n.claim(ctx),
	}
}

// Propagation says what becomes of a mount made beneath a host path, as it is seen
// from own, the mount table of whoever makes it. A mount that is shared and a slave
// at once passes on what is mounted on it: shared.
//
// host is the node's own table, nil where it is own or cannot be seen.
// `mount --make-rprivate /` on the node leaves a container's mount shared, with
// nobody: it reaches the node only while the node has one of its peer group.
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

// propagatesToHost tells whether what is mounted at dir, which lies on m, is seen at the same
// folder in host, too: a mount of m's peer group has that folder, and nothing hides
// it. The folder counts and not its path, which may be a link on the node.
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

// NotSharedMessage is the fault of a host path whose mounts reach no Pod.
func NotSharedMessage(dir string, p nodeview.Propagation) string {
	return fmt.Sprintf("%s is on a mount that is %s, not shared, so nothing mounted there reaches a Pod: run `mount --make-rshared /` on the node, at every boot", dir, p)
}

// ProbeFailedMessage is the fault of a node on which a mount was tried in vain.
func ProbeFailedMessage(probeErr error) string {
	switch {
	case errors.Is(probeErr, mnt.ErrUnsupported):
		return "it has no mount_setattr: Linux 5.12 or newer is needed"
	case probeErr != nil:
		return fmt.Sprintf("correct mounts cannot be tried (%v): this needs root, in a privileged container", probeErr)
	}
	return "correct mounts cannot be made"
}

// kubeletFound tells whether kubelet keeps its Pods there, as far as that can be told.
func (n Node) kubeletFound(ctx context.Context) bool {
	found, err := HasPodsDir(ctx, n.Budget, n.Kubelet)
	return err == nil && found
}

// HasPodsDir tells whether kubelet keeps its Pods in a folder. It has its folder "pods"
// from its start on. The error is deadline.ErrHung or the context's.
func HasPodsDir(ctx context.Context, b *deadline.Budget, kubelet string) (bool, error) {
	return deadline.Do(ctx, b, localTimeout, func() (bool, error) {
		pods, err := os.Stat(filepath.Join(kubelet, "pods"))
		return err == nil && pods.IsDir(), nil
	}, nil, deadline.Key{Name: "look:" + kubelet, Limit: 1})
}

// NoPodsDirMessage is the fault of a kubelet's folder in which it does not keep its Pods.
func NoPodsDirMessage(kubelet string) string {
	return kubelet + ` has no folder "pods": kubelet keeps its Pods elsewhere (its --root-dir): set kubeletDir of the chart, or --kubelet-dir, to that folder`
}

// claim describes what stands at the claim's path, and asks it. What it is the
// mount table says, which does not hang.
func (n Node) claim(ctx context.Context) nodeview.Claim {
	c := nodeview.Claim{Path: n.Claim, Backing: nodeview.BackingUnknown}
	if m, ok := mnt.FindMount(n.Mounts, n.Claim); ok && m.Point == filepath.Clean(n.Claim) {
		c.Mounted, c.Filesystem, c.Backing = true, m.FSType, Backing(m)
	}
	if n.Budget == nil || n.Claim == "" {
		return c
	}
	mounted, err := deadline.Do(ctx, n.Budget, n.Timeout, n.probeClaim, nil, n.Keys...)
	if err == nil {
		c.Responsive = mounted
		c.Mounted = mounted // its path may lead to it through a symbolic link
	}
	return c
}

// probeClaim reads the claim's folder: a call that reaches the storage, not a cached
// attribute. It tells whether a filesystem stands there. It may hang.
func (n Node) probeClaim() (mounted bool, err error) {
	dir, err := beneath.OpenRoot(n.Claim)
	if err != nil {
		return false, err
	}
	defer dir.Close()
	place, err := n.Table.Stat(dir)
	if err != nil || !place.MountRoot {
		return false, err
	}
	return true, mountcheck.ReadDir(dir)
}
