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
	// keepAlive is how often somebody who waits hears from the relay: what is between
	// them ends connections on which nothing is said.
	keepAlive = 10 * time.Second
	// quiet is after how long without a word one of two ends that talk is gone.
	quiet = 10 * time.Second
	// longest is in bytes, for one message: a sealed frame.
	longest = 65535
)

// end is one connection.
type end struct {
	socket  *websocket.Conn
	role    conn.Role
	owner   string        // of its bridge
	until   time.Time     // when that expires
	peer    chan *end     // gets the other end, once
	gone    chan struct{} // closed when this one has left
	revoked atomic.Bool   // nothing is passed on any more
	passed  func(bytes int)
	buffer  []byte // for one message, once there is one
}

// pass gives what one end says to the other, one message after the other: nobody can make
// the relay keep more than one.
func (e *end) pass(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	met := make(chan *end, 1)
	go func() { met <- e.wait(ctx) }()
	sort, message, err := e.read(ctx)
	if err != nil {
		cancel()
	}
	peer := <-met
	if peer == nil {
		return
	}
	defer peer.goodbye()
	for err == nil && !e.revoked.Load() {
		// Each end says something every second, and reads whatever comes.
		timed, done := context.WithTimeout(ctx, quiet)
		e.passed(len(message))
		if err = peer.socket.Write(timed, sort, message); err == nil {
			sort, message, err = e.read(timed)
		}
		done()
	}
	for err == nil { // it was revoked, and has to forget what it has read before it leaves
		_, _, err = e.read(ctx)
	}
}

// read reads one message.
func (e *end) read(ctx context.Context) (websocket.MessageType, []byte, error) {
	sort, from, err := e.socket.Reader(ctx)
	if err != nil {
		return sort, nil, err
	}
	if e.buffer == nil {
		e.buffer = make([]byte, longest+1)
	}
	n, err := io.ReadFull(from, e.buffer)
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) {
		err = nil
	}
	return sort, e.buffer[:n], err
}

// wait waits for the other end, and is nil where this one leaves first.
func (e *end) wait(ctx context.Context) *end {
	alive := time.NewTicker(keepAlive)
	defer alive.Stop()
	for {
		select {
		case peer := <-e.peer:
			_ = say(ctx, peer.socket, conn.Event{Event: conn.Paired}) // an error shows when more is written
			return peer
		case <-alive.C:
			timed, done := context.WithTimeout(ctx, quiet)
			if say(timed, e.socket, conn.Event{Event: conn.KeepAlive}) != nil || e.socket.Ping(timed) != nil {
				_ = e.socket.CloseNow() // as one that sleeps
			}
			done()
		case <-ctx.Done():
			return nil
		}
	}
}

// goodbye tells an end that the other one has left.
func (e *end) goodbye() {
	if !e.revoked.Load() { // else it is told so
		e.tell(conn.Event{Event: conn.PeerLeft})
		_ = e.socket.CloseNow()
	}
}

// tell is say for an end that may not listen.
func (e *end) tell(what conn.Event) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = say(ctx, e.socket, what)
}

func say(ctx context.Context, to *websocket.Conn, e conn.Event) error {
	text, err := json.Marshal(e)
	if err != nil {
		return err
	}
	return to.Write(ctx, websocket.MessageText, text)
}
