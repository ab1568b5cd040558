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
	// keepAliveInterval is how often somebody who waits hears from the relay: what is between
	// them ends connections on which nothing is said.
	keepAliveInterval = 10 * time.Second
	// idleTimeout is after how long without a word one of two ends that talk is gone.
	idleTimeout = 10 * time.Second
	// maxMessageSize is in bytes, for one message: a sealed frame.
	maxMessageSize = 65535
)

// endpoint is one connection.
type endpoint struct {
	socket     *websocket.Conn
	role       conn.Role
	owner      string         // of its bridge
	expires    time.Time      // when that expires
	peer       chan *endpoint // gets the other end, once
	done       chan struct{}  // closed when this one has left
	revoked    atomic.Bool    // nothing is passed on any more
	countBytes func(bytes int)
	buffer     []byte // for one message, once there is one
}

// forward gives what one end says to the other, one message after the other: nobody can make
// the relay keep more than one.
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
		// Each end says something every second, and reads whatever comes.
		timeoutCtx, done := context.WithTimeout(ctx, idleTimeout)
		e.countBytes(len(message))
		if err = peer.socket.Write(timeoutCtx, typ, message); err == nil {
			typ, message, err = e.read(timeoutCtx)
		}
		done()
	}
	for err == nil { // it was revoked, and has to forget what it has read before it leaves
		_, _, err = e.read(ctx)
	}
}

// read reads one message.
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

// waitForPeer waits for the other end, and is nil where this one leaves first.
func (e *endpoint) waitForPeer(ctx context.Context) *endpoint {
	alive := time.NewTicker(keepAliveInterval)
	defer alive.Stop()
	for {
		select {
		case peer := <-e.peer:
			_ = sendEvent(ctx, peer.socket, conn.Event{Event: conn.EventPaired}) // an error shows when more is written
			return peer
		case <-alive.C:
			timeoutCtx, done := context.WithTimeout(ctx, idleTimeout)
			if sendEvent(timeoutCtx, e.socket, conn.Event{Event: conn.EventKeepAlive}) != nil || e.socket.Ping(timeoutCtx) != nil {
				_ = e.socket.CloseNow() // as one that sleeps
			}
			done()
		case <-ctx.Done():
			return nil
		}
	}
}

// closePeerLeft tells an end that the other one has left.
func (e *endpoint) closePeerLeft() {
	if !e.revoked.Load() { // else it is told so
		e.trySend(conn.Event{Event: conn.EventPeerLeft})
		_ = e.socket.CloseNow()
	}
}

// trySend is say for an end that may not listen.
func (e *endpoint) trySend(what conn.Event) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = sendEvent(ctx, e.socket, what)
}

func sendEvent(ctx context.Context, to *websocket.Conn, e conn.Event) error {
	text, err := json.Marshal(e)
	if err != nil {
		return err
	}
	return to.Write(ctx, websocket.MessageText, text)
}
