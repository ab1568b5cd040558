package relay

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"sync/atomic"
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
	countBytes func(bytes int)
	buffer     []byte // holds one message; allocated on first use
}

// forward waits for the peer and then copies this endpoint's messages to it. It buffers one message
// at a time, so a slow reader cannot make the relay use more memory.
func (e *endpoint) forward(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	paired := make(chan *endpoint, 1)
	go func() { paired <- e.waitForPeer(ctx) }()
	typ, message, err := e.read(ctx)
	if err != nil {
		cancel()
	}
	peer := <-paired
	if peer == nil {
		return
	}
	defer peer.closePeerLeft()
	for err == nil && !e.revoked.Load() {
		// A healthy peer sends a heartbeat every second and always reads.
		timeoutCtx, done := context.WithTimeout(ctx, idleTimeout)
		e.countBytes(len(message))
		if err = peer.socket.Write(timeoutCtx, typ, message); err == nil {
			typ, message, err = e.read(timeoutCtx)
		}
		done()
	}
	for err == nil { // revoked: wait for the mount to drop its caches and disconnect
		_, _, err = e.read(ctx)
	}
}

// read returns the next message, which is valid until the next call.
func (e *endpoint) read(ctx context.Context) (websocket.MessageType, []byte, error) {
	typ, from, err := e.socket.Reader(ctx)
	if err != nil {
		return typ, nil, err
	}
	if e.buffer == nil {
		e.buffer = make([]byte, maxMessageSize+1)
	}
	n, err := io.ReadFull(from, e.buffer)
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) {
		err = nil
	}
	return typ, e.buffer[:n], err
}

// waitForPeer returns the paired endpoint, or nil if ctx is canceled first.
func (e *endpoint) waitForPeer(ctx context.Context) *endpoint {
	alive := time.NewTicker(keepAliveInterval)
	defer alive.Stop()
	for {
		select {
		case peer := <-e.peer:
			_ = sendEvent(ctx, peer.socket, conn.Event{Event: conn.EventPaired}) // the next write reports any error
			return peer
		case <-alive.C:
			timeoutCtx, done := context.WithTimeout(ctx, idleTimeout)
			if sendEvent(timeoutCtx, e.socket, conn.Event{Event: conn.EventKeepAlive}) != nil || e.socket.Ping(timeoutCtx) != nil {
				_ = e.socket.CloseNow() // for example, a suspended laptop
			}
			done()
		case <-ctx.Done():
			return nil
		}
	}
}

// closePeerLeft notifies an endpoint that its peer has disconnected, and closes it.
func (e *endpoint) closePeerLeft() {
	if !e.revoked.Load() { // otherwise Revoke notifies and closes it
		e.trySend(conn.Event{Event: conn.EventPeerLeft})
		_ = e.socket.CloseNow()
	}
}

// trySend sends an event on a best-effort basis, with a short timeout.
func (e *endpoint) trySend(event conn.Event) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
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
