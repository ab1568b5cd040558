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
func connectBothSlowly(t *testing.T, rate int) (client, mount *conn.Conn) {
	t.Helper()
	b := bridge(t, start(t, settings()))
	address, _, _ := strings.Cut(strings.TrimPrefix(b.RelayURL, "ws://"), "/")
	line := bridgetest.NewProxy(t, address, 0)
	line.Throttle(rate)
	return connectBothVia(t, strings.Replace(b.RelayURL, address, line.Address(), 1), b)
}

// A system may take megabytes to send at once, and then no more until a third of them has gone. Over a slow
// line that lasts for seconds.
func TestASlowSenderDoesNotTimeOut(t *testing.T) {
	t.Parallel()
	client, mount := connectBothSlowly(t, 35_000)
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

// For example, a directory is listed while a large file is read.
func TestAShortMessageDoesNotWaitForLongOnes(t *testing.T) {
	t.Parallel()
	client, mount := connectBothSlowly(t, 500_000)
	go receive(client)
	go func() {
		for client.Send(wire.Message{Type: wire.MsgReply, Body: make([]byte, 1<<20)}) == nil {
		}
	}()
	if _, err := mount.Receive(); err != nil { // by now the next long message is under way
		t.Fatal(err)
	}
	begun := time.Now()
	if err := client.Send(wire.Message{Type: wire.MsgReply, ID: 7}); err != nil {
		t.Fatal(err)
	}
	for {
		m, err := mount.Receive()
		if err != nil {
			t.Fatal(err)
		}
		if m.ID == 7 {
			break
		}
	}
	if took := time.Since(begun); took > 3*time.Second {
		t.Errorf("it takes %s", took)
	}
}
