// Package ports reserves ports for test servers that need a port number in advance: a program
// that accepts no listener, or one that restarts on the same port.
package ports

import (
	"math/rand/v2"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// Ephemeral ports begin at 32768 (ip_local_port_range), and Kubernetes' node ports at 30000.
const from, to = 20000, 30000

// Reserve returns a TCP port that no other call returns, in any process, until the test ends. The server
// must set SO_REUSEADDR, as Go's listeners do.
//
// The reservation is a socket that is bound exclusively and only then allows reuse; see socket(7). It never
// listens, so the copy that a child process has between fork and exec cannot block the server either.
func Reserve(t testing.TB) string {
	t.Helper()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Close(fd) })
	for range 100 {
		port := from + rand.IntN(to-from)
		if err = unix.Bind(fd, &unix.SockaddrInet4{Port: port}); err != nil {
			continue
		}
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
			t.Fatal(err)
		}
		return strconv.Itoa(port)
	}
	t.Fatalf("no port is free: %v", err)
	return ""
}
