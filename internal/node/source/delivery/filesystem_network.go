package delivery

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// enterHostNamespaces moves the calling thread into the network and UTS namespaces of the process
// at proc.
//
// A superblock keeps the network namespace of the thread that created it. With the agent's own
// namespace, every NFS mount on the node would hang when the agent's Pod is replaced. The NFS
// client identifies itself to the server by the host name.
func enterHostNamespaces(proc string) error {
	if proc == "" {
		return nil
	}
	if os.Getpid() == 1 {
		return errors.New("the agent does not see the node's processes (hostPID)")
	}
	for name, kind := range map[string]int{"net": unix.CLONE_NEWNET, "uts": unix.CLONE_NEWUTS} {
		path := filepath.Join(proc, "ns", name)
		fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open %s: %w", path, err)
		}
		err = unix.Setns(fd, kind)
		unix.Close(fd)
		if err != nil {
			return fmt.Errorf("setns %s: %w", path, err)
		}
	}
	return nil
}

// probePort opens and closes a TCP connection and returns its local address. It detects an absent
// server within timeout, whereas the kernel's client would block a thread for minutes. It uses raw
// system calls because they must run on the calling thread, in its network namespace.
func probePort(server netip.Addr, port int, timeout time.Duration) (netip.Addr, error) {
	family, to := unix.AF_INET, unix.Sockaddr(&unix.SockaddrInet4{Port: port, Addr: inet4(server)})
	if server.Is6() {
		family, to = unix.AF_INET6, &unix.SockaddrInet6{Port: port, Addr: server.As16()}
	}
	s, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.IPPROTO_TCP)
	if err != nil {
		return netip.Addr{}, err
	}
	defer unix.Close(s)
	if err := unix.Connect(s, to); err != nil && !errors.Is(err, unix.EINPROGRESS) {
		return netip.Addr{}, err
	}
	if err := awaitConnect(s, timeout); err != nil {
		return netip.Addr{}, err
	}
	name, err := unix.Getsockname(s)
	if err != nil {
		return netip.Addr{}, err
	}
	switch a := name.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrFrom4(a.Addr), nil
	case *unix.SockaddrInet6:
		return netip.AddrFrom16(a.Addr), nil
	}
	return netip.Addr{}, fmt.Errorf("unexpected address type %T", name)
}

// awaitConnect waits until a non-blocking connect has succeeded or failed.
func awaitConnect(s int, timeout time.Duration) error {
	for end := time.Now().Add(timeout); ; {
		left := time.Until(end)
		if left <= 0 {
			return unix.ETIMEDOUT
		}
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(s), Events: unix.POLLOUT}}, int(left.Milliseconds())+1)
		if errors.Is(err, unix.EINTR) || err == nil && n == 0 {
			continue
		}
		if err != nil {
			return err
		}
		failed, err := unix.GetsockoptInt(s, unix.SOL_SOCKET, unix.SO_ERROR)
		if err == nil && failed != 0 {
			err = unix.Errno(failed)
		}
		return err
	}
}

// inet4 returns the bytes of an IPv4 address, or zeros for any other.
func inet4(a netip.Addr) [4]byte {
	if a.Is4() {
		return a.As4()
	}
	return [4]byte{}
}
