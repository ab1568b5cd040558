// Package ports finds ports for test servers that need a port number in advance: a program
// that accepts no listener, or one that restarts on the same port.
package ports

import (
	"math/rand/v2"
	"net"
	"strconv"
	"testing"
)

// Ephemeral ports begin at 32768 (ip_local_port_range), and Kubernetes' node ports at 30000.
// A port below both is never assigned by chance, however long it is unused.
const from, to = 20000, 30000

// Free returns an unused port of the address; "" means every address.
func Free(t testing.TB, address string) string {
	t.Helper()
	var last error
	for range 100 {
		port := strconv.Itoa(from + rand.IntN(to-from))
		l, err := net.Listen("tcp", net.JoinHostPort(address, port))
		if err == nil {
			err = l.Close()
		}
		if err == nil {
			return port
		}
		last = err
	}
	t.Fatalf("no port is free: %v", last)
	return ""
}
