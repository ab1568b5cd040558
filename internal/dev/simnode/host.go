package simnode

import (
	"fmt"
	"io/fs"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// Operations of the host process.
const (
	opBoot  = "boot"
	opStart = "container-start"
	opKill  = "container-kill"
	opWait  = "container-wait"
)

// host implements roleHost. It sets up and tears down volumes like kubelet. It is the parent of the
// containers, whose mount namespaces are copies of its own.
type host struct {
	descriptors *os.File // receives the sockets of new containers

	mu         sync.Mutex
	containers map[int]*child // by pid
}

func newHost(descriptors *os.File) *host {
	return &host{descriptors: descriptors, containers: map[int]*child{}}
}

func (h *host) operations() map[string]handler {
	return map[string]handler{
		opBoot:     noResult(boot),
		opSetUp:    noResult(setUpVolume),
		opWalk:     noResult(chownWalk),
		opTearDown: tearDownVolume,
		opStart:    h.start,
		opKill:     noResult(h.kill),
		opWait:     noResult(h.wait),
	}
}

// boot mounts a clean /proc for the host. A container with a user namespace may mount procfs only
// if a fully visible one already exists (mount_too_revealing in the kernel), and the agent's /proc
// has files mounted over it. /proc is made private first, or the new mount would propagate to the
// agent.
func boot(request) error {
	if err := unix.Mount("", "/proc", "", unix.MS_PRIVATE, ""); err != nil {
		return &fs.PathError{Op: "mount(private)", Path: "/proc", Err: err}
	}
	if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return &fs.PathError{Op: "mount", Path: "/proc", Err: err}
	}
	return nil
}

// start starts a container's init process on the socket that was sent before the request. It is PID
// 1 of a new PID namespace, so when it dies the kernel kills and reaps all its descendants.
func (h *host) start(req request) (response, error) {
	sock, err := receiveFD(h.descriptors)
	if err != nil {
		return response{}, err
	}
	defer sock.Close()
	cmd := role(self, roleWorker, req.To, sock)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWPID}
	if first := req.UID; first != 0 {
		// Like kubelet, use a dedicated range of 65,536 IDs.
		const size = 65536
		cmd.SysProcAttr.Cloneflags |= unix.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: first, Size: size}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: first, Size: size}}
		cmd.SysProcAttr.GidMappingsEnableSetgroups = true
		// Otherwise the process would keep an unmapped ID and lose its capabilities on exec.
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: 0, Gid: 0}
	}
	c, err := start(cmd)
	if err != nil {
		return response{}, fmt.Errorf("starting a container: %w", err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.containers[c.pid()] = c
	return response{N: c.pid()}, nil
}

func (h *host) container(pid int) (*child, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if c := h.containers[pid]; c != nil {
		return c, nil
	}
	return nil, fmt.Errorf("process %d is not a container: %w", pid, ErrExited)
}

func (h *host) kill(req request) error {
	c, err := h.container(req.Handle)
	if err != nil {
		return err
	}
	return c.kill()
}

// wait blocks until the container has exited, then removes it from h.containers.
func (h *host) wait(req request) error {
	c, err := h.container(req.Handle)
	if err != nil {
		return err
	}
	<-c.done
	h.mu.Lock()
	defer h.mu.Unlock()
	// A new container may have reused the PID.
	if h.containers[req.Handle] == c {
		delete(h.containers, req.Handle)
	}
	return nil
}
