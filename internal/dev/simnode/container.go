package simnode

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// DefaultMountPath is where a container mounts the Pod's volume by default.
const DefaultMountPath = grant.DefaultMountPath

// ContainerOptions configures StartContainer.
type ContainerOptions struct {
	ID        string // 64 hex digits; random if empty
	MountPath string // DefaultMountPath if empty
	Private   bool   // mount the volume without HostToContainer, so later mounts do not propagate
	ReadWrite bool   // mount the volume without readOnly, for which runc 1.2 and later clears its flags
	FirstID   int    // if not 0, its user namespace starts there; Node.Dir must be accessible to all users
	Sandbox   bool   // the pause container: in the Pod's cgroup, without the volume
	// ExtraBinds maps additional host files or directories to their paths in the container.
	ExtraBinds map[string]string
}

// Container is a running container, or a view of one as another user (AsUser, Pinned). Its methods
// run inside the container and are safe for concurrent use. They block as long as the system call
// does, return errors that wrap the errno, and fail with ErrExited once the container has exited.
type Container struct {
	shared *sharedContainer
	via    string    // route to the helper that runs the operations; "" for the init process
	user   *identity // if set, the helper is started as this user on first use
}

type identity struct {
	uid, gid int
	caps     []uintptr // the capabilities that the helper keeps
}

// sharedContainer is the state shared by all views of one container.
type sharedContainer struct {
	node  *Node
	pod   string
	id    string
	pid   int
	pidNS string // as shown by /proc/PID/ns/pid
	first *client
	done  chan struct{}

	mu      sync.Mutex
	helpers map[string]int // PIDs in the agent's namespace, by via
}

// StartContainer starts a container of the Pod like a container runtime: first a process in the
// Pod's cgroup, then its mounts. On return, the container sees its volume and the mounts in it.
func (p *Pod) StartContainer(o ContainerOptions) (*Container, error) {
	if o.ID == "" {
		var id [32]byte
		_, _ = rand.Read(id[:]) // never fails
		o.ID = hex.EncodeToString(id[:])
	}
	if o.MountPath == "" {
		o.MountPath = DefaultMountPath
	}
	c := &sharedContainer{node: p.node, pod: p.UID, id: o.ID, done: make(chan struct{}), helpers: map[string]int{}}
	if err := c.writeCgroupFile(); err != nil {
		return nil, fmt.Errorf("pod %s: starting a container: %w", p.UID, err)
	}
	if err := c.start(o.FirstID); err != nil {
		return nil, fmt.Errorf("pod %s: starting a container: %w", p.UID, err)
	}
	root := rootfs{Scratch: p.node.scratch(), Mount: o.MountPath, Private: o.Private, ReadWrite: o.ReadWrite, Binds: o.ExtraBinds}
	if !o.Sandbox {
		root.Volume = p.VolumePath()
	}
	err := c.bindCgroupFile(c.pid)
	if err == nil {
		_, err = c.first.call(request{Op: opRootfs, Rootfs: &root})
	}
	if err != nil {
		return nil, fmt.Errorf("pod %s: starting a container: %w", p.UID, errors.Join(err, c.stop()))
	}
	return &Container{shared: c}, nil
}

// start starts the container's init process, which then waits for its rootfs.
func (c *sharedContainer) start(firstID int) error {
	ours, theirs, err := socketPair(unix.SOCK_STREAM)
	if err != nil {
		return err
	}
	defer theirs.Close()
	pid, err := c.node.startProcess(theirs, request{Op: opStart, To: "container " + c.id[:min(12, len(c.id))], UID: firstID})
	if err != nil {
		ours.Close()
		return err
	}
	c.pid, c.first = pid, newClient(ours)
	c.pidNS, err = pidNamespace(pid)
	c.node.add(c)
	go func() {
		// An error means that the host process has exited, and the container with it.
		_, _ = c.node.host.call(request{Op: opWait, Handle: pid})
		close(c.done)
	}()
	if err != nil {
		return errors.Join(err, c.stop())
	}
	return nil
}

func (c *sharedContainer) stop() error {
	_, err := c.node.host.call(request{Op: opKill, Handle: c.pid})
	if errors.Is(err, ErrExited) {
		err = nil
	}
	if err == nil {
		<-c.done
	}
	c.first.close()
	c.node.remove(c)
	_ = os.Remove(c.cgroupFile()) // Node.Close removes it otherwise
	return err
}

// do runs req in this view's process.
func (c *Container) do(req request) (response, error) {
	if c.user != nil {
		if err := c.shared.startUser(c.via, *c.user); err != nil {
			return response{}, c.shared.errorf(err)
		}
	}
	req.Via = c.via
	resp, err := c.shared.first.call(req)
	return resp, c.shared.errorf(err)
}

func (c *sharedContainer) errorf(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("container %.12s: %w", c.id, err)
}

// startUser starts the helper that runs as u, unless it is already running.
func (c *sharedContainer) startUser(via string, u identity) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, ok := c.helpers[via]; ok {
		return nil
	}
	return c.spawn(via, request{Op: opSpawn, UID: u.uid, GID: u.gid, Caps: u.caps})
}

// spawn starts the helper with the route via and adds it to the Pod's cgroup. The caller holds
// c.mu.
func (c *sharedContainer) spawn(via string, req request) error {
	req.To = filepath.Base(via)
	if dir := filepath.Dir(via); dir != "." {
		req.Via = dir
	}
	resp, err := c.first.call(req)
	if err != nil {
		return err
	}
	pid, err := c.bindCgroupFileInner(resp.N)
	if err != nil {
		return err
	}
	c.helpers[via] = pid
	return nil
}

// ID returns the container's ID.
func (c *Container) ID() string { return c.shared.id }

// PID returns the PID of this view's helper if it has been started, and otherwise of the
// container's init process. The PID is in the agent's and host's namespace.
func (c *Container) PID() int {
	c.shared.mu.Lock()
	defer c.shared.mu.Unlock()
	if pid, ok := c.shared.helpers[c.via]; ok {
		return pid
	}
	return c.shared.pid
}

// Done returns a channel that is closed when all of the container's processes have exited.
func (c *Container) Done() <-chan struct{} { return c.shared.done }

// Stop kills all processes of the container and waits for them. It succeeds if they have already
// exited.
func (c *Container) Stop() error { return c.shared.errorf(c.shared.stop()) }

// AsUser returns a view whose operations run as uid and gid, without supplementary groups and,
// unless uid is 0, without capabilities. Its process starts on first use.
func (c *Container) AsUser(uid, gid int) *Container {
	u := identity{uid: uid, gid: gid}
	return &Container{shared: c.shared, via: strconv.Itoa(uid) + ":" + strconv.Itoa(gid), user: &u}
}

// AsNamespaceCreator returns a view whose operations run as uid and gid, and can create a user namespace. It keeps
// CAP_SYS_ADMIN, because Ubuntu's AppArmor otherwise denies every mount in the new namespace
// (kernel.apparmor_restrict_unprivileged_userns). The namespace is the same as an unprivileged user's: uid owns it, and
// its processes have no capability outside it.
func (c *Container) AsNamespaceCreator(uid, gid int) *Container {
	view := c.AsUser(uid, gid)
	view.via += "+admin"
	view.user.caps = []uintptr{unix.CAP_SYS_ADMIN}
	return view
}

// Mounts returns the mount table of this view's process.
func (c *Container) Mounts() ([]mnt.Mount, error) {
	ms, err := mountsOf(c.PID())
	return ms, c.shared.errorf(err)
}

// The user that a sandbox runs as.
const (
	sandboxUID = 1000
	sandboxGID = 100
)

const pinName = "pin"

// Pinned returns a view whose operations run in the process that PinPrivate started.
func (c *Container) Pinned() *Container {
	v := c.AsNamespaceCreator(sandboxUID, sandboxGID)
	return &Container{shared: c.shared, via: v.via + "/" + pinName}
}

// PinPrivate keeps a mount alive the way any unprivileged user can: as uid 1000 it runs the
// equivalent of `unshare -Urm --propagation private`, after which unmounts no longer propagate to
// that process. The process runs until Unpin. If path does not exist in it, PinPrivate unpins and
// returns an error.
func (c *Container) PinPrivate(path string) error {
	user := c.AsNamespaceCreator(sandboxUID, sandboxGID)
	pinned := c.Pinned()
	if err := c.shared.startUser(user.via, *user.user); err != nil {
		return c.shared.errorf(err)
	}
	if err := c.shared.startPin(pinned.via); err != nil {
		return c.shared.errorf(err)
	}
	_, err := pinned.do(request{Op: opPrivate, Path: "/"})
	if err == nil {
		_, err = pinned.Stat(path)
	}
	if err != nil {
		return errors.Join(err, c.Unpin())
	}
	return nil
}

func (c *sharedContainer) startPin(via string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, ok := c.helpers[via]; ok {
		return fmt.Errorf("already pinned: %w", fs.ErrExist)
	}
	return c.spawn(via, request{Op: opSpawn, Flag: true})
}

// PinRead reads a file through the process of PinPrivate.
func (c *Container) PinRead(path string) ([]byte, error) { return c.Pinned().ReadFile(path) }

// Unpin kills the process that PinPrivate started, which destroys its namespaces.
func (c *Container) Unpin() error {
	_, err := c.AsNamespaceCreator(sandboxUID, sandboxGID).do(request{Op: opKillHelper, To: pinName})
	c.shared.mu.Lock()
	defer c.shared.mu.Unlock()
	delete(c.shared.helpers, c.Pinned().via)
	return err
}
