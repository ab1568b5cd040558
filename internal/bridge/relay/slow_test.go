package relay_test

import (
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/bridgetest"
	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// connectBothSlowly connects both peers of a new bridge, and limits the client's link to rate bytes per second.
func connectBothSlowly(t *testing.T, rate int) (client, mount *conn.Conn, line *bridgetest.Proxy) {
	t.Helper()
	b := bridge(t, start(t, settings()))
	address, _, _ := strings.Cut(strings.TrimPrefix(b.RelayURL, "ws://"), "/")
	line = bridgetest.NewProxy(t, address, 0)
	line.Throttle(rate)
	client, mount = connectBothVia(t, strings.Replace(b.RelayURL, address, line.Address(), 1), b)
	return client, mount, line
}

// A system may take megabytes to send at once, and then no more until a third of them has gone. Over a slow
// line that lasts for seconds.
func TestASlowSenderDoesNotTimeOut(t *testing.T) {
	t.Parallel()
	client, mount, _ := connectBothSlowly(t, 35_000)
	go receive(client)
	go receive(mount)
	go func() {
		for client.Send(wire.Message{Type: wire.MsgReply, Body: make([]byte, 1<<20)}) == nil {
		}
	}()
	for end := time.After(6 * time.Second); ; {
		select {
		case <-time.After(100 * time.Millisecond):
			_ = mount.Send(wire.Message{Type: wire.MsgRequest})
		case <-client.Done():
			t.Fatal("who sends:", client.Err())
		case <-mount.Done():
			t.Fatal("who receives:", mount.Err())
		case <-end:
			return
		}
	}
}

// receive takes what comes until a link ends.
func receive(l *conn.Conn) {
	for {
		if _, err := l.Receive(); err != nil {
			return
		}
	}
}

// A short message cannot overtake what the system has taken to send: for example, a directory is listed while a large
// file is read. Package conn tests that it overtakes all the rest.
func TestLittleOfALongMessageWaitsInTheSystemsBuffers(t *testing.T) {
	t.Parallel()
	const size, mostBuffered = 3 << 20, 3 << 19
	client, mount, line := connectBothSlowly(t, 500_000)
	go receive(client)
	go receive(mount)
	if err := client.Send(wire.Message{Type: wire.MsgReply, Body: make([]byte, size)}); err != nil {
		t.Fatal(err)
	}
	if buffered := size - line.Bytes(); buffered > mostBuffered {
		t.Errorf("%d KiB have yet to cross the line", buffered>>10)
	}
}
