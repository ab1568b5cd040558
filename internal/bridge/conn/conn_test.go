package conn_test

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
	"github.com/datalayer/node-mounts/test/await"
)

// latency is how long a pipeRelay takes to pass on a frame.
const latency = 50 * time.Millisecond

// pipeRelay pairs two peers without a network, so that a test can run in fake time.
type pipeRelay struct {
	t        *testing.T
	accepted chan net.Conn
	frames   map[conn.Role]chan []byte // by receiver
	isLossy  atomic.Bool               // it drops every frame
}

func startPipeRelay(t *testing.T) *pipeRelay {
	r := &pipeRelay{
		t: t, accepted: make(chan net.Conn),
		frames: map[conn.Role]chan []byte{conn.RoleClient: make(chan []byte), conn.RoleMount: make(chan []byte)},
	}
	go func() { _ = http.Serve(r, r) }()        // it returns when the test ends
	t.Cleanup(func() { await.Expiry(latency) }) // for the frames in flight
	return r
}

func (r *pipeRelay) Accept() (net.Conn, error) {
	select {
	case c := <-r.accepted:
		return c, nil
	case <-r.t.Context().Done():
		return nil, net.ErrClosed
	}
}

func (*pipeRelay) Close() error   { return nil }
func (*pipeRelay) Addr() net.Addr { return &net.UnixAddr{} }

// ServeHTTP serves the peer whose role is the host name.
func (r *pipeRelay) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	ctx, own, other := r.t.Context(), conn.Role(request.Host), conn.RoleMount
	if own == conn.RoleMount {
		other = conn.RoleClient
	}
	socket, err := websocket.Accept(w, request, nil)
	if err != nil {
		r.t.Error(err)
		return
	}
	defer func() { _ = socket.CloseNow() }()
	socket.SetReadLimit(-1)
	_, _, _ = socket.Read(ctx) // the token; Dial reports a failure of this and of the next call
	_ = socket.Write(ctx, websocket.MessageText, []byte(`{"event":"`+conn.EventPaired+`"}`))
	go r.deliver(ctx, r.frames[own], socket)
	for {
		_, frame, err := socket.Read(ctx)
		if err != nil {
			return
		}
		await.SimulatedLatency(latency)
		if r.isLossy.Load() {
			continue
		}
		select {
		case r.frames[other] <- frame:
		case <-ctx.Done():
		}
	}
}

func (*pipeRelay) deliver(ctx context.Context, frames <-chan []byte, to *websocket.Conn) {
	for {
		select {
		case frame := <-frames:
			_ = to.Write(ctx, websocket.MessageBinary, frame) // the peer may have left
		case <-ctx.Done():
			return
		}
	}
}

func (r *pipeRelay) dial(role conn.Role) (*conn.Conn, error) {
	client := &http.Client{Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		r.accepted <- far
		return near, nil
	}}}
	c, err := conn.Dial(r.t.Context(), client, "ws://"+string(role)+"/bridges/b", "signed#"+strings.Repeat("A", 43), role)
	if err == nil {
		r.t.Cleanup(c.Close)
	}
	return c, err
}

// connect connects both peers. The client receives in the background, and expects only heartbeats.
func (r *pipeRelay) connect() (client, mount *conn.Conn) {
	r.t.Helper()
	dialed := make(chan error)
	go func() {
		var err error
		client, err = r.dial(conn.RoleClient)
		dialed <- err
	}()
	mount, err := r.dial(conn.RoleMount)
	if err := errors.Join(err, <-dialed); err != nil {
		r.t.Fatal(err)
	}
	go func() { _, _ = client.Receive() }()
	return client, mount
}

func TestTheRoundTripTimeExcludesTheWaitForTheNextHeartbeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, mount := startPipeRelay(t).connect()
		go func() { _, _ = mount.Receive() }()
		await.Expiry(5 * time.Second)
		if rtt := mount.RTT(); rtt != 2*latency {
			t.Errorf("the measured RTT is %s, want %s", rtt, 2*latency)
		}
	})
}

func TestALostConnectionIsDetectedWithinSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		relay := startPipeRelay(t)
		client, mount := relay.connect()
		go func() { _, _ = mount.Receive() }()
		await.Expiry(time.Minute)
		if err := errors.Join(client.Err(), mount.Err()); err != nil {
			t.Fatalf("while frames arrive: %v", err)
		}
		relay.isLossy.Store(true)
		await.Expiry(4 * time.Second)
		if !errors.Is(client.Err(), conn.ErrPeerTimeout) || !errors.Is(mount.Err(), conn.ErrPeerTimeout) {
			t.Errorf("the client has %v, and the mount %v", client.Err(), mount.Err())
		}
	})
}

// After the laptop's address has changed, the relay may pair a mount with the old connection.
func TestDialGivesUpOnASilentPeerWithinSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		if _, err := startPipeRelay(t).dial(conn.RoleMount); err == nil || time.Since(start) > 4*time.Second {
			t.Errorf("after %s: %v", time.Since(start), err)
		}
	})
}

// For example, a directory is listed while a large file is read.
func TestAShortMessageOvertakesALongOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, mount := startPipeRelay(t).connect()
		go func() { _ = client.Send(wire.Message{Type: wire.MsgReply, ID: 1, Body: make([]byte, 1<<20)}) }()
		synctest.Wait() // the long message is under way
		if err := client.Send(wire.Message{Type: wire.MsgReply, ID: 2}); err != nil {
			t.Fatal(err)
		}
		for _, want := range []uint64{2, 1} {
			if m, err := mount.Receive(); err != nil || m.ID != want {
				t.Fatalf("got message %d, want %d: %v", m.ID, want, err)
			}
		}
	})
}
