//go:build linux || darwin

package conn

import (
	"crypto/tls"
	"net/http/httptrace"
	"syscall"

	"golang.org/x/sys/unix"
)

// maxUnsent is how many bytes the system may take before it can send them. It would take megabytes, and short
// messages cannot overtake those: over a slow line, ls would wait for seconds while a large file is read.
const maxUnsent = 128 << 10

func limitUnsent(info httptrace.GotConnInfo) {
	conn := info.Conn
	if sealed, ok := conn.(*tls.Conn); ok {
		conn = sealed.NetConn()
	}
	if raw, ok := conn.(syscall.Conn); ok {
		if c, err := raw.SyscallConn(); err == nil {
			_ = c.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent) })
		}
	}
}
