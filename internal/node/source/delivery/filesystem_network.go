package delivery

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/thread"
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
	if err := thread.Enter(proc+"/ns/net", unix.CLONE_NEWNET); err != nil {
		return err
	}
	return thread.Enter(proc+"/ns/uts", unix.CLONE_NEWUTS)
}

// probePort opens and closes a TCP connection and returns its local address. It detects an absent
// server within timeout, whereas the kernel's client would block a thread for minutes. For a single
// address, package net creates the socket on the calling thread, and so in its network namespace.
func probePort(server netip.Addr, port uint16, timeout time.Duration) (netip.Addr, error) {
	conn, err := net.DialTimeout("tcp", netip.AddrPortFrom(server, port).String(), timeout)
	if os.IsTimeout(err) {
		err = unix.ETIMEDOUT
	}
	if err != nil {
		return netip.Addr{}, err
	}
	defer func() { _ = conn.Close() }()
	local := conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr()
	return local.Unmap().WithZone(""), nil
}
