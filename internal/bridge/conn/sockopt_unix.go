//go:build linux || darwin

package conn

import (
	"crypto/tls"
	"net/http/httptrace"
	"syscall"

	"golang.org/x/sys/unix"
)

// maxUnsent limits the unsent bytes in the kernel's socket buffer. By default it holds megabytes,
// which small messages cannot overtake: on a slow network, ls would wait for seconds while a large
// file is read.
const maxUnsent = 128 << 10

// limitUnsent applies maxUnsent to a new connection, on a best-effort basis.
func limitUnsent(info httptrace.GotConnInfo) {
	conn := info.Conn
	if tlsConn, ok := conn.(*tls.Conn); ok {
		conn = tlsConn.NetConn()
	}
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent)
	})
}
