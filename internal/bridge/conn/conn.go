// Package conn connects the two ends of a bridge over a relay, which can read nothing of
// what they say and can change, repeat or leave out nothing without ending the connection.
package conn

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
	"github.com/flynn/noise"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// heartbeatInterval is how often an end says that it is there, and silence after how long without
	// a word the other one counts as gone.
	heartbeatInterval = time.Second
	heartbeatTimeout  = 3 * time.Second

	// sendQueueLen is how many frames wait to be sent before whoever sends more waits too.
	sendQueueLen = 16
)

// ErrPeerTimeout is that nothing was heard from the other end.
var ErrPeerTimeout = errors.New("the other end does not answer")

// ErrPeerLeft is that the other end is not connected to the relay any more.
var ErrPeerLeft = errors.New("the other end has left")

// ErrRevoked is that the bridge was revoked. The relay waits for Close.
var ErrRevoked = errors.New("the folder is shared no more")

// ErrClosed is that this end has closed the connection.
var ErrClosed = errors.New("the connection was closed")

// Conn is one connection between the two ends. What is sent arrives in whole messages, but
// not always in order: short messages overtake long ones.
type Conn struct {
	socket                   *websocket.Conn
	sendCipher, recvCipher   *noise.CipherState
	smallFrames, largeFrames chan []byte
	reassembler              wire.Reassembler
	readBuf                  []byte
	peerTimer                *time.Timer
	ctx                      context.Context //nolint:containedctx // for whoever waits, with the reason
	cancel                   context.CancelCauseFunc
	writer                   sync.WaitGroup

	lastAwake atomic.Int64 // when this end last was, in nanoseconds since 1970: also a computer that sleeps counts those

	lastActivity atomic.Int64 // when anything but a sign of life last went or came, as now says it

	start       time.Time    // both ends count microseconds, each from its own begin
	clockOffset atomic.Int64 // how much more the other end has counted, by its last sign of life; 0: none has come
	rtt         atomic.Int64
}

func newConn(socket *websocket.Conn, sendCipher, recvCipher *noise.CipherState) *Conn {
	c := &Conn{
		socket: socket, sendCipher: sendCipher, recvCipher: recvCipher, smallFrames: make(chan []byte, sendQueueLen), largeFrames: make(chan []byte, sendQueueLen),
		readBuf: make([]byte, wire.MaxFrameSize+17), start: time.Now(),
	}
	c.lastAwake.Store(time.Now().UnixNano())
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	c.peerTimer = time.AfterFunc(heartbeatTimeout, func() { c.fail(ErrPeerTimeout) })
	c.writer.Go(c.writeLoop)
	go c.heartbeatLoop()
	return c
}

// fail ends the link for the first reason that is given. The connection stays until Close.
func (c *Conn) fail(cause error) {
	c.cancel(cause)
	c.peerTimer.Stop()
}

// Close ends the link, if it has not ended, and its connection. What was not sent is not
// sent any more.
func (c *Conn) Close() {
	c.fail(ErrClosed)
	_ = c.socket.CloseNow()
	c.writer.Wait()
}

// Done is closed when the link has ended.
func (c *Conn) Done() <-chan struct{} { return c.ctx.Done() }

// Err says why the link has ended, nil before.
func (c *Conn) Err() error { return context.Cause(c.ctx) }

// Send hands a message over. An error means that the other end may have it or not.
func (c *Conn) Send(m wire.Message) error {
	queue := c.smallFrames
	if len(m.Body) > wire.MaxFrameSize/2 {
		queue = c.largeFrames
	}
	for frame := range wire.Frames(m) {
		select {
		case queue <- frame:
			c.lastActivity.Store(c.now())
		case <-c.Done():
			return c.Err()
		}
	}
	return nil
}

// writeLoop sends the frames that wait, the short messages first.
func (c *Conn) writeLoop() {
	var sealed []byte
	for {
		var frame []byte
		select {
		case frame = <-c.smallFrames:
		default:
			select {
			case frame = <-c.smallFrames:
			case frame = <-c.largeFrames:
			case <-c.Done():
				return
			}
		}
		err := c.checkAlive()
		if err == nil {
			sealed, err = c.sendCipher.Encrypt(sealed[:0], nil, frame)
		}
		if err == nil {
			err = c.socket.Write(context.Background(), websocket.MessageBinary, sealed)
		}
		if err != nil {
			c.fail(err)
			return
		}
	}
}

// heartbeatLoop says each second that this end is there, and notes it also while a slow line takes nothing.
func (c *Conn) heartbeatLoop() {
	for c.checkAlive() == nil {
		c.lastAwake.Store(time.Now().UnixNano())
		for frame := range wire.Frames(c.heartbeat()) {
			select {
			case c.smallFrames <- frame:
			default: // the other end hears enough
			}
		}
		select {
		case <-time.After(heartbeatInterval):
		case <-c.Done():
		}
	}
}

// checkAlive is an error where the other end has given up by now what it has asked for: this end has
// failed, or has slept for too long.
func (c *Conn) checkAlive() error {
	if time.Now().UnixNano()-c.lastAwake.Load() > int64(heartbeatTimeout) {
		c.fail(ErrPeerTimeout)
	}
	return c.Err()
}

// now is in microseconds.
func (c *Conn) now() int64 { return time.Since(c.start).Microseconds() }

// heartbeat says what time it is here, and what time it would be at the other end if its last
// one had come at once.
func (c *Conn) heartbeat() wire.Message {
	now := c.now()
	m := wire.Message{Type: wire.MsgHeartbeat, ID: uint64(now)}
	if offset := c.clockOffset.Load(); offset != 0 {
		m.Body = binary.AppendUvarint(nil, uint64(now+offset))
	}
	return m
}

// updateRTT learns from a sign of life how long the way is, there and back.
func (c *Conn) updateRTT(m wire.Message) {
	now := c.now()
	c.clockOffset.Store(int64(m.ID) - now)
	if echoed, n := binary.Uvarint(m.Body); n > 0 {
		c.rtt.Store(now - int64(echoed))
	}
}

// RTT is how long a message and its answer are on the way, 0 while nobody knows: it is
// measured each second.
func (c *Conn) RTT() time.Duration {
	return time.Duration(c.rtt.Load()) * time.Microsecond
}

// IdleTime is for how long nothing but signs of life went or came.
func (c *Conn) IdleTime() time.Duration {
	return time.Duration(c.now()-c.lastActivity.Load()) * time.Microsecond
}

// Receive returns the next message. One goroutine may call it. Where the link ends because the other
// end is silent, Receive returns only after Close.
func (c *Conn) Receive() (wire.Message, error) {
	for {
		frame, err := c.readFrame()
		if err == nil {
			var m wire.Message
			var complete bool
			m, complete, err = c.reassembler.Add(frame)
			if !complete || m.Type != wire.MsgHeartbeat {
				c.lastActivity.Store(c.now())
			}
			switch {
			case complete && m.Type == wire.MsgHeartbeat:
				c.updateRTT(m)
			case complete:
				if err = c.checkAlive(); err == nil {
					return m, nil
				}
			}
		}
		if err != nil {
			c.fail(err)
			return wire.Message{}, c.Err()
		}
	}
}

// readFrame reads and opens one frame.
func (c *Conn) readFrame() ([]byte, error) {
	typ, r, err := c.socket.Reader(context.Background()) // both end with Close
	if err != nil {
		return nil, err
	}
	if typ == websocket.MessageText { // the relay's own word
		var e Event
		if err := json.NewDecoder(r).Decode(&e); err == nil && e.Event == EventRevoked {
			return nil, ErrRevoked
		}
		return nil, ErrPeerLeft
	}
	n, err := io.ReadFull(r, c.readBuf)
	if !errors.Is(err, io.ErrUnexpectedEOF) { // the buffer has room for more than any frame
		return nil, errors.Join(wire.ErrInvalidFrame, err)
	}
	c.peerTimer.Reset(heartbeatTimeout)
	return c.recvCipher.Decrypt(nil, nil, c.readBuf[:n])
}
