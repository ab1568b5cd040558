package simnode

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
)

// VolumeName is the name of the Pod volume that the agent mounts into.
const VolumeName = grant.DefaultVolumeName

// Operations of the host process.
const (
	opSetUp    = "volume-set-up"
	opTearDown = "volume-tear-down"
	opWalk     = "volume-chown-walk"
)

// Pod is a Pod on a simulated node, with one gateway volume and any number of containers.
type Pod struct {
	UID  string
	node *Node
}

// NewPod returns a Pod with the given UID. It creates nothing on the node.
func (n *Node) NewPod(uid string) *Pod { return &Pod{UID: uid, node: n} }

// VolumePath returns the host path of the Pod's gateway volume.
func (p *Pod) VolumePath() string {
	return filepath.Join(p.node.Kubelet, "pods", p.UID, "volumes", "kubernetes.io~empty-dir", VolumeName)
}

// SetUpVolume creates the volume like kubelet: a directory, with a 1 MiB tmpfs on it unless disk is
// set.
func (p *Pod) SetUpVolume(disk bool) error {
	_, err := p.node.host.call(request{Op: opSetUp, Path: p.VolumePath(), Flag: disk})
	return p.errorf("setting up the volume", err)
}

// ChownWalk applies fsGroup like kubelet. It crosses mount points, sets the group to gid, adds
// group read and write permission, and sets setgid on directories. It does not follow symlinks. It
// continues after errors and returns the first.
func (p *Pod) ChownWalk(gid int) error {
	_, err := p.node.host.call(request{Op: opWalk, Path: p.VolumePath(), GID: gid})
	return p.errorf("the walk for fsGroup", err)
}

// TearDownVolume makes one of kubelet's attempts to remove the volume; kubelet retries until one
// succeeds. how is the branch taken:
//
//   - "tmpfs": the topmost mount is a tmpfs, which is unmounted once before the directory is removed;
//   - "disk": the directory is removed recursively, through any mounts in it;
//   - "gone": the volume does not exist, which is not an error.
//
// Errors wrap the errno, such as unix.EBUSY if the volume has submounts.
func (p *Pod) TearDownVolume() (how string, err error) {
	resp, err := p.node.host.call(request{Op: opTearDown, Path: p.VolumePath()})
	return resp.Text, p.errorf("tearing down the volume", err)
}

func (p *Pod) errorf(what string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("pod %s: %s: %w", p.UID, what, err)
}

func setUpVolume(req request) error {
	// kubelet uses 0750, because a real runtime opens the volume before it enters a user namespace.
	// Here the container's own process opens it.
	if err := os.MkdirAll(req.Path, 0o755); err != nil {
		return err
	}
	if !req.Flag {
		if err := unix.Mount("tmpfs", req.Path, "tmpfs", 0, "size=1m"); err != nil {
			return &fs.PathError{Op: "mount", Path: req.Path, Err: err}
		}
	}
	// Any user of the Pod may write to an emptyDir.
	return os.Chmod(req.Path, 0o777)
}

func chownWalk(req request) error {
	var first error
	keep := func(err error) {
		if first == nil {
			first = err
		}
	}
	// Like kubelet, read the mode before descending, and record and skip unreadable entries.
	err := filepath.Walk(req.Path, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			keep(err)
			return nil
		}
		if err := os.Lchown(path, -1, req.GID); err != nil {
			keep(err)
		}
		if info.Mode()&fs.ModeSymlink != 0 {
			return nil // chmod would follow the link
		}
		add := fs.FileMode(0o660)
		if info.IsDir() {
			add |= 0o110 | fs.ModeSetgid
		}
		if err := os.Chmod(path, info.Mode()|add); err != nil {
			keep(err)
		}
		return nil
	})
	keep(err)
	return first
}

func tearDownVolume(req request) (response, error) {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, req.Path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_BASIC_STATS, &st)
	if errors.Is(err, unix.ENOENT) {
		return response{Text: "gone"}, nil
	}
	if err != nil {
		return response{}, &fs.PathError{Op: "statx", Path: req.Path, Err: err}
	}
	var super unix.Statfs_t
	if err := unix.Statfs(req.Path, &super); err != nil {
		return response{}, &fs.PathError{Op: "statfs", Path: req.Path, Err: err}
	}
	// kubelet decides by the topmost mount, regardless of who mounted it and of the Pod's spec.
	if st.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0 || super.Type != unix.TMPFS_MAGIC {
		return response{Text: "disk"}, os.RemoveAll(req.Path)
	}
	if err := unix.Unmount(req.Path, 0); err != nil {
		return response{Text: "tmpfs"}, &fs.PathError{Op: "umount", Path: req.Path, Err: err}
	}
	return response{Text: "tmpfs"}, os.RemoveAll(req.Path)
}
