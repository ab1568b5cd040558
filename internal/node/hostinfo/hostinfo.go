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
	Claim  string
	Bound  time.Duration
	Budget *deadline.Budget
	// Keys are what a thread that the claim hangs is charged to.
	Keys []deadline.Key
}

// localBound is for calls that reach only the node's own disk. They answer at
// once, unless somebody mounted something dead in the way.
const localBound = 2 * time.Second

// Of looks. It returns within the claim's bound and localBound. The kernel's release
// is for the caller to add.
func Of(ctx context.Context, n Node) nodeview.Facts {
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
	m, ok := mnt.Covering(own, dir)
	switch {
	case !ok:
		return nodeview.Unknown
	case m.Peer != 0 && host != nil && !arrives(m, host, dir):
		return nodeview.Private
	case m.Peer != 0:
		return nodeview.Shared
	case m.Master != 0:
		return nodeview.Slave
	}
	return nodeview.Private
}

// arrives tells whether what is mounted at dir, which lies on m, is seen at the same
// folder in host, too: a mount of m's peer group has that folder, and nothing hides
// it. The folder counts and not its path, which may be a link on the node.
func arrives(m mnt.Mount, host []mnt.Mount, dir string) bool {
	folder := path.Join(m.Root, strings.TrimPrefix(path.Clean(dir), path.Clean(m.Point)))
	return slices.ContainsFunc(host, func(there mnt.Mount) bool {
		if there.Peer != m.Peer || !mnt.Within(there.Root, folder) {
			return false
		}
		at := path.Join(there.Point, strings.TrimPrefix(folder, path.Clean(there.Root)))
		seen, ok := mnt.Covering(host, at)
		return ok && seen.ID == there.ID
	})
}

// NotShared is the fault of a host path whose mounts reach no Pod.
func NotShared(dir string, p nodeview.Propagation) string {
	return fmt.Sprintf("%s is on a mount that is %s, not shared, so nothing mounted there reaches a Pod: run `mount --make-rshared /` on the node, at every boot", dir, p)
}

// NoMounts is the fault of a node on which a mount was tried in vain.
func NoMounts(tried error) string {
	switch {
	case errors.Is(tried, mnt.ErrUnsupported):
		return "it has no mount_setattr: Linux 5.12 or newer is needed"
	case tried != nil:
		return fmt.Sprintf("correct mounts cannot be tried (%v): this needs root, in a privileged container", tried)
	}
	return "correct mounts cannot be made"
}

// kubeletFound tells whether kubelet keeps its Pods there, as far as that can be told.
func (n Node) kubeletFound(ctx context.Context) bool {
	found, err := KeepsPods(ctx, n.Budget, n.Kubelet)
	return err == nil && found
}

// KeepsPods tells whether kubelet keeps its Pods in a folder. It has its folder "pods"
// from its start on. The error is deadline.ErrHung or the context's.
func KeepsPods(ctx context.Context, b *deadline.Budget, kubelet string) (bool, error) {
	return deadline.Do(ctx, b, localBound, func() (bool, error) {
		pods, err := os.Stat(filepath.Join(kubelet, "pods"))
		return err == nil && pods.IsDir(), nil
	}, nil, deadline.Key{Name: "look:" + kubelet, Limit: 1})
}

// NoPods is the fault of a kubelet's folder in which it does not keep its Pods.
func NoPods(kubelet string) string {
	return kubelet + ` has no folder "pods": kubelet keeps its Pods elsewhere (its --root-dir): set kubeletDir of the chart, or --kubelet-dir, to that folder`
}

// claim describes what stands at the claim's path, and asks it. What it is the
// mount table says, which does not hang.
func (n Node) claim(ctx context.Context) nodeview.Claim {
	c := nodeview.Claim{Path: n.Claim, Backing: nodeview.BackingUnknown}
	if m, ok := mnt.Covering(n.Mounts, n.Claim); ok && m.Point == filepath.Clean(n.Claim) {
		c.Mounted, c.Filesystem, c.Backing = true, m.FSType, Backing(m)
	}
	if n.Budget == nil || n.Claim == "" {
		return c
	}
	mounted, err := deadline.Do(ctx, n.Budget, n.Bound, n.ask, nil, n.Keys...)
	if err == nil {
		c.Answers = mounted
		c.Mounted = mounted // its path may lead to it through a symbolic link
	}
	return c
}

// ask reads the claim's folder: a call that reaches the storage, not a cached
// attribute. It tells whether a filesystem stands there. It may hang.
func (n Node) ask() (mounted bool, err error) {
	dir, err := beneath.OpenRoot(n.Claim)
	if err != nil {
		return false, err
	}
	defer dir.Close()
	place, err := n.Table.At(dir)
	if err != nil || !place.MountRoot {
		return false, err
	}
	return true, mountcheck.Reads(dir)
}
