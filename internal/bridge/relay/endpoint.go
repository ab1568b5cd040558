package relay

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/coder/websocket"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
)

const (
	// keepAliveInterval is how often the relay sends to an endpoint that waits for its peer.
	// Proxies and load balancers close idle connections.
	keepAliveInterval = 10 * time.Second
	// idleTimeout is how long an endpoint may be unresponsive before the relay disconnects it.
	idleTimeout = 10 * time.Second
	// maxMessageSize is the size in bytes of the largest encrypted frame.
	maxMessageSize = 65535
)

// endpoint is the connection of one client or mount to the relay.
type endpoint struct {
	socket     *websocket.Conn
	role       conn.Role
	owner      string         // of its bridge
	expires    time.Time      // of its bridge
	peer       chan *endpoint // receives the paired endpoint, once
	done       chan struct{}  // closed when this endpoint is unregistered
	revoked    atomic.Bool    // stops forwarding
	hungUp     bool           // its side closed the connection; only the goroutine that reads uses this
	countBytes func(n int)
	buffer     bytes.Buffer // holds one message; allocated on first use
}

// forward waits for the peer and then copies this endpoint's messages to it. It buffers one message
// at a time, so a slow reader cannot make the relay use more memory.
func (e *endpoint) forward(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	paired := make(chan *endpoint, 1)
	go func() { paired <- e.waitForPeer(ctx) }()
	message, err := e.read(ctx)
	if err != nil {
		cancel()
	}
	peer := <-paired
	if peer == nil {
		return
	}
	defer peer.closePeerLeft()
	for err == nil && !e.revoked.Load() {
		message, err = e.writeAndRead(ctx, peer, message)
	}
	for err == nil { // revoked: wait for the mount to drop its caches and disconnect
		_, err = e.read(ctx)
	}
}

// writeAndRead writes a message to the peer, and returns this endpoint's next one.
func (e *endpoint) writeAndRead(ctx context.Context, peer *endpoint, message []byte) ([]byte, error) {
	// A healthy endpoint sends frequent heartbeats and always reads.
	ctx, cancel := context.WithTimeout(ctx, idleTimeout)
	defer cancel()
	e.countBytes(len(message))
	err := peer.socket.Write(ctx, websocket.MessageBinary, message)
	// A revocation closes the client first, which must not disconnect the mount.
	if err != nil && !e.revoked.Load() {
		return nil, err
	}
	return e.read(ctx)
}

// read returns the next message, which is valid until the next call. It fails if the message
// exceeds the socket's read limit or is cut off.
func (e *endpoint) read(ctx context.Context) (_ []byte, err error) {
	defer func() { e.hungUp = e.hungUp || isHangUp(err) }()
	typ, from, err := e.socket.Reader(ctx)
	if err != nil {
		return nil, err
	}
	if typ != websocket.MessageBinary {
		return nil, errors.New("a text message would reach the peer as an event of the relay")
	}
	e.buffer.Reset()
	e.buffer.Grow(maxMessageSize + 1 + bytes.MinRead) // otherwise ReadFrom doubles it
	_, err = e.buffer.ReadFrom(from)
	return e.buffer.Bytes(), err
}

// isHangUp reports whether a read failed because the other side closed the connection, rather than the relay.
func isHangUp(err error) bool {
	isEOF := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	isCloseFrame := websocket.CloseStatus(err) != -1
	return isEOF || isCloseFrame || errors.Is(err, syscall.ECONNRESET)
}

// waitForPeer returns the paired endpoint, or nil if ctx is canceled first.
func (e *endpoint) waitForPeer(ctx context.Context) *endpoint {
	alive := time.NewTicker(keepAliveInterval)
	defer alive.Stop()
	for {
		select {
		case peer := <-e.peer:
			// This does not use ctx: canceling a write closes its socket, and the peer would miss why it was closed.
			peer.trySend(conn.Event{Event: conn.EventPaired}, time.Now().Add(idleTimeout))
			return peer
		case <-alive.C:
			if err := e.keepAlive(ctx); err != nil {
				_ = e.socket.CloseNow() // for example, a suspended laptop
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// keepAlive sends a keepalive event, and checks that the endpoint responds to a ping.
func (e *endpoint) keepAlive(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, idleTimeout)
	defer cancel()
	if err := sendEvent(ctx, e.socket, conn.Event{Event: conn.EventKeepAlive}); err != nil {
		return err
	}
	return e.socket.Ping(ctx)
}

// closePeerLeft notifies an endpoint that its peer has disconnected, and closes it.
func (e *endpoint) closePeerLeft() {
	if !e.revoked.Load() { // otherwise closeRevoked notifies and closes it
		e.trySend(conn.Event{Event: conn.EventPeerLeft}, time.Now().Add(time.Second))
		_ = e.socket.CloseNow()
	}
}

// closeRevoked notifies an endpoint that its bridge was revoked, and closes it. A mount has until
// the deadline to drop its caches and disconnect.
func (e *endpoint) closeRevoked(deadline time.Time) {
	e.trySend(conn.Event{Event: conn.EventRevoked}, deadline)
	if e.role == conn.RoleMount {
		e.waitDone(deadline)
	}
	_ = e.socket.CloseNow()
}

// waitDone waits until the endpoint has disconnected or the deadline has passed.
func (e *endpoint) waitDone(deadline time.Time) {
	select {
	case <-e.done:
	case <-time.After(time.Until(deadline)):
	}
}

// trySend sends an event on a best-effort basis.
func (e *endpoint) trySend(event conn.Event, deadline time.Time) {
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	_ = sendEvent(ctx, e.socket, event)
}

func sendEvent(ctx context.Context, to *websocket.Conn, e conn.Event) error {
	text, err := json.Marshal(e)
	if err != nil {
		return err
	}
	return to.Write(ctx, websocket.MessageText, text)
}
