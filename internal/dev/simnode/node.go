// Package simnode simulates a Kubernetes node with Linux namespaces, for kernel tests and the demo.
//
// As on a real node, there are three kinds of mount namespace:
//
//   - the agent's, which is that of the process that calls New (see Enter);
//   - the host's, in a child process that sets up and tears down volumes like kubelet. It shares
//     peer groups with the agent's, so mounts below Node.Dir propagate both ways, as with a
//     Bidirectional hostPath volume;
//   - one per container, in children of the host, with a separate root in which the Pod's volume
//     is a slave mount (HostToContainer).
//
// Nothing outlives the process that called New: each process is killed when its parent dies, which
// destroys its namespaces.
package simnode

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// Options configures New.
type Options struct {
	// Dir is the node's mount point, and is created if missing. If it is empty, New creates a
	// temporary directory and removes those that killed processes left behind.
	Dir string
	// Private makes the kubelet directory a private mount. This simulates a misconfigured node on
	// which mounts do not propagate to containers.
	Private bool
}

// Node is a simulated node. Its paths are absolute and the same for the agent and the host.
type Node struct {
	Dir          string // a shared tmpfs that plays the host's "/"
	Kubelet      string // kubelet's directory
	Root         string // the agent's state directory, initially empty
	SharedVolume string // the shared volume, a separate tmpfs

	createdDir bool
	lock       *os.File // marks a temporary Dir as in use
	proc       *child
	host       *client
	// starting pairs each socket sent over descriptors with its request.
	starting    sync.Mutex
	descriptors *os.File

	mu         sync.Mutex
	containers []*sharedContainer
	closed     bool
}

// New creates a node. The process must have called Main and Enter.
func New(o Options) (*Node, error) {
	n := &Node{}
	if err := n.start(o); err != nil {
		return nil, fmt.Errorf("creating a node: %w", errors.Join(err, n.Close()))
	}
	return n, nil
}

func (n *Node) start(o Options) error {
	in, err := entered()
	if err != nil {
		return err
	}
	if !in {
		return errors.New("this process is not in its own mount namespace: call simnode.Enter first")
	}
	dir, created, lock, err := makeDir(o.Dir)
	n.createdDir, n.lock = created, lock
	if err != nil {
		return err
	}
	if err := n.mount(dir, o.Private); err != nil {
		return err
	}
	return n.startHost()
}

// ResizeDisk sets the capacity of the filesystem of Dir, Kubelet and Root.
func (n *Node) ResizeDisk(bytes, inodes int64) error {
	return mountAll([]mountStep{{on: n.Dir, flags: unix.MS_REMOUNT, data: fmt.Sprintf("size=%d,nr_inodes=%d", bytes, inodes)}})
}

// mount mounts the node's filesystems. The host process, which starts later, inherits them.
func (n *Node) mount(dir string, private bool) error {
	if err := mountAll([]mountStep{
		{from: "node", on: dir, fstype: "tmpfs", data: "mode=0755"},
		{on: dir, flags: unix.MS_SHARED},
	}); err != nil {
		if n.createdDir {
			err = errors.Join(err, os.Remove(dir))
		}
		return err
	}
	// Setting Dir makes Close unmount it.
	n.Dir = dir
	n.Kubelet, n.Root, n.SharedVolume = filepath.Join(dir, "kubelet"), filepath.Join(dir, "gateway"), filepath.Join(dir, "claim")
	// kubelet creates its pods directory at startup.
	for _, d := range []string{n.Kubelet, filepath.Join(n.Kubelet, "pods"), n.Root, n.SharedVolume, filepath.Join(dir, "run"), n.scratch()} {
		if err := mkdir(d, 0o755); err != nil {
			return err
		}
	}
	steps := []mountStep{{from: "claim", on: n.SharedVolume, fstype: "tmpfs", data: "mode=0755"}}
	if private {
		steps = append(steps, mountStep{from: n.Kubelet, on: n.Kubelet, flags: unix.MS_BIND}, mountStep{on: n.Kubelet, flags: unix.MS_PRIVATE})
	}
	return mountAll(steps)
}

// scratch returns the directory on which each container builds its root, in its own namespace.
func (n *Node) scratch() string { return filepath.Join(n.Dir, "run", "rootfs") }

func (n *Node) startHost() error {
	exe, err := n.executable()
	if err != nil {
		return err
	}
	ours, theirs, err := socketPair(unix.SOCK_STREAM)
	if err != nil {
		return err
	}
	defer theirs.Close()
	descriptors, take, err := socketPair(unix.SOCK_SEQPACKET)
	if err != nil {
		ours.Close()
		return err
	}
	defer take.Close()
	cmd := role(exe, roleHost, "host", theirs, take)
	// Use a new session, so that Ctrl-C reaches only the caller, which decides when to close the
	// node.
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS, Setsid: true}
	n.proc, err = start(cmd)
	if err != nil {
		n.proc = nil
		ours.Close()
		descriptors.Close()
		return fmt.Errorf("starting the host: %w", err)
	}
	n.host, n.descriptors = newClient(ours), descriptors
	if _, err := n.host.call(request{Op: opBoot}); err != nil {
		return fmt.Errorf("starting the host: %w", err)
	}
	return nil
}

// executable returns the binary from which the host and all its descendants start. Container users
// must be able to execute it, so a binary built under a strict umask is copied.
func (n *Node) executable() (string, error) {
	const forAll = 0o005
	info, err := os.Stat(self)
	if err != nil || info.Mode()&forAll == forAll {
		return self, err
	}
	in, err := os.Open(self)
	if err != nil {
		return "", err
	}
	defer in.Close()
	path := filepath.Join(n.Dir, "run", "program")
	out, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o700)
	if err != nil {
		return "", err
	}
	_, err = io.Copy(out, in)
	return path, errors.Join(err, out.Chmod(0o755), out.Close())
}

// HostPID returns the PID of the host process.
func (n *Node) HostPID() int { return n.proc.pid() }

// startProcess makes the host start a process that serves sock.
func (n *Node) startProcess(sock *os.File, req request) (pid int, err error) {
	n.starting.Lock()
	defer n.starting.Unlock()
	if err := sendFD(n.descriptors, sock); err != nil {
		return 0, err
	}
	resp, err := n.host.call(req)
	return resp.N, err
}

func (n *Node) add(c *sharedContainer) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.containers = append(n.containers, c)
}

func (n *Node) remove(c *sharedContainer) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.containers = slices.DeleteFunc(n.containers, func(o *sharedContainer) bool { return o == c })
}

// Close stops the containers and the host and unmounts everything below Dir, one mount at a time.
// Mounts that stay busy are listed in the error and then lazily detached. Close removes Dir if New
// created it.
func (n *Node) Close() error {
	n.mu.Lock()
	containers := slices.Clone(n.containers)
	closed := n.closed
	n.closed = true
	n.mu.Unlock()
	if closed {
		return nil
	}
	if n.lock != nil {
		defer n.lock.Close()
	}
	var errs []error
	for _, c := range containers {
		errs = append(errs, c.stop())
	}
	if n.proc != nil {
		errs = append(errs, n.proc.kill())
		n.host.close()
		n.descriptors.Close()
	}
	if n.Dir == "" {
		return errors.Join(errs...)
	}
	errs = append(errs, unmountBelow(n.Dir))
	if n.createdDir {
		errs = append(errs, os.Remove(n.Dir))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("closing the node at %s: %w", n.Dir, err)
	}
	return nil
}
