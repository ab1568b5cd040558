package ports_test

import (
	"net"
	"testing"

	"github.com/datalayer/node-mounts/test/ports"
)

// Of 500 ports that are drawn at random, about twelve would repeat.
func TestAPortStaysReservedWhileItsServerIsDown(t *testing.T) {
	seen := map[string]bool{}
	for range 500 {
		port := ports.Reserve(t)
		if seen[port] {
			t.Fatalf("the port %s was reserved twice", port)
		}
		seen[port] = true
		for _, host := range []string{"", "127.0.0.1"} {
			l, err := net.Listen("tcp", net.JoinHostPort(host, port))
			if err != nil {
				t.Fatal(err)
			}
			_ = l.Close()
		}
	}
}
