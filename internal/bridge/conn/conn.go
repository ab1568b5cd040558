// Package conn connects the two peers of a bridge through a relay, with end-to-end encryption. The
// relay cannot read the traffic, and any frame that it alters, replays or drops breaks the
// connection.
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
	// heartbeatInterval is how often a peer sends a heartbeat. A connection fails when no frame has
	// arrived for heartbeatTimeout.
	heartbeatInterval = 500 * time.Millisecond
	heartbeatTimeout  = 3 * time.Second

	// maxEncryptedFrameSize is in bytes. Encryption adds an authentication tag.
	maxEncryptedFrameSize = wire.MaxFrameSize + 16

	// sendQueueLen is how many frames can be queued before Send blocks.
	sendQueueLen = 4

	// shutdownTimeout is how long Shutdown waits for the peer to disconnect.
	shutdownTimeout = time.Second
)

// ErrPeerTimeout means that no frame arrived from the peer in time.
var ErrPeerTimeout = errors.New("the peer is not responding")

// ErrPeerLeft means that the peer disconnected from the relay.
var ErrPeerLeft = errors.New("the peer disconnected")

// ErrShutdown means that the peer has called [Conn.Shutdown].
var ErrShutdown = errors.New("the peer ended the session")

// ErrRevoked means that the bridge was revoked. The relay waits for [Conn.Close] before it confirms
// the revocation.
var ErrRevoked = errors.New("the folder is no longer shared")

// ErrClosed means that [Conn.Close] was called.
var ErrClosed = errors.New("the connection was closed")

// Conn is an encrypted connection between the two peers. It delivers whole messages, but not always
// in order: small messages overtake large ones, which are sent one after the other.
type Conn struct {
	socket                   *websocket.Conn
	sendCipher, recvCipher   *noise.CipherState
	smallFrames, largeFrames chan []byte
	largeMu                  sync.Mutex // held while the frames of a large message are queued
	reassembler              wire.Reassembler
	readBuf, writeBuf        []byte // each holds one encrypted frame
	peerTimer                *time.Timer
	ctx                      context.Context //nolint:containedctx // signals failure to waiters, with the cause
	cancel                   context.CancelCauseFunc
	writer                   sync.WaitGroup

	lastAwake atomic.Int64 // when heartbeatLoop last ran, in Unix nanoseconds: unlike the monotonic clock, these advance during suspend

	// These are times as Conn.now returns them.
	lastReceived atomic.Int64 // when a frame last arrived
	lastActivity atomic.Int64 // when a frame of a request or a reply was last sent or received

	start       time.Time    // each peer counts microseconds from its own start
	clockOffset atomic.Int64 // the peer's clock minus ours, as of its last heartbeat; 0 before the first
	rtt         atomic.Int64 // in microseconds
}

func newConn(socket *websocket.Conn, sendCipher, recvCipher *noise.CipherState) *Conn {
	c := &Conn{
		socket:      socket,
		sendCipher:  sendCipher,
		recvCipher:  recvCipher,
		smallFrames: make(chan []byte, sendQueueLen),
		largeFrames: make(chan []byte, sendQueueLen),
		reassembler: wire.Reassembler{Limit: wire.MaxMessageSize},
		readBuf:     make([]byte, maxEncryptedFrameSize+1),
		start:       time.Now(),
	}
	c.lastAwake.Store(time.Now().UnixNano())
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	c.peerTimer = time.AfterFunc(heartbeatTimeout, func() { c.fail(ErrPeerTimeout) })
	c.writer.Go(c.writeLoop)
	go c.heartbeatLoop()
	return c
}

// fail marks the connection as failed. The first cause wins. The socket stays open until Close.
func (c *Conn) fail(cause error) {
	c.cancel(cause)
	c.peerTimer.Stop()
}

// Close closes the connection and discards the frames that are still queued.
func (c *Conn) Close() {
	c.fail(ErrClosed)
	_ = c.socket.CloseNow()
	c.writer.Wait()
}

// Shutdown notifies the peer that no reconnect will follow, and closes the connection.
func (c *Conn) Shutdown() {
	timer := time.AfterFunc(shutdownTimeout, c.Close)
	defer timer.Stop()
	_ = c.Send(wire.Message{Type: wire.MsgShutdown})
	<-c.Done()
	c.Close()
}

// SetReceiveLimit sets the size in bytes of the largest message that the peer may send. Call it
// before Receive.
func (c *Conn) SetReceiveLimit(size int) { c.reassembler.Limit = size }

// Context returns a context that is canceled when the connection has failed or was closed.
func (c *Conn) Context() context.Context { return c.ctx }

// Done returns a channel that is closed when the connection has failed or was closed.
func (c *Conn) Done() <-chan struct{} { return c.ctx.Done() }

// Err returns why the connection failed, or nil while it is usable.
func (c *Conn) Err() error { return context.Cause(c.ctx) }

// Send queues a message, and blocks while the queue is full. After an error, the peer may or may
// not have received the message.
func (c *Conn) Send(m wire.Message) error {
	queue := c.smallFrames
	if len(m.Body) > wire.MaxFrameSize/2 {
		queue = c.largeFrames
		c.largeMu.Lock()
		defer c.largeMu.Unlock()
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

// writeLoop encrypts and sends the queued frames, until the connection fails.
func (c *Conn) writeLoop() {
	for {
		frame, ok := c.nextFrame()
		if !ok {
			return
		}
		if err := c.writeFrame(frame); err != nil {
			c.fail(err)
			return
		}
	}
}

// nextFrame waits for a queued frame, and prefers those of small messages. It returns false if the connection
// has failed.
func (c *Conn) nextFrame() (frame []byte, ok bool) {
	select {
	case frame = <-c.smallFrames:
		return frame, true
	default:
	}
	select {
	case frame = <-c.smallFrames:
		return frame, true
	case frame = <-c.largeFrames:
		return frame, true
	case <-c.Done():
		return nil, false
	}
}

// writeFrame encrypts and sends one frame. Only writeLoop may call it.
func (c *Conn) writeFrame(frame []byte) (err error) {
	if err := c.checkAlive(); err != nil {
		return err
	}
	c.writeBuf, err = c.sendCipher.Encrypt(c.writeBuf[:0], nil, frame)
	if err != nil {
		return err
	}
	return c.socket.Write(context.Background(), websocket.MessageBinary, c.writeBuf)
}

// heartbeatLoop sends heartbeats, and updates lastAwake even while a slow network blocks sending.
func (c *Conn) heartbeatLoop() {
	for c.checkAlive() == nil {
		c.lastAwake.Store(time.Now().UnixNano())
		for frame := range wire.Frames(c.heartbeat()) {
			select {
			case c.smallFrames <- frame:
			default: // the queued frames keep the connection alive
			}
		}
		select {
		case <-time.After(heartbeatInterval):
		case <-c.Done():
		}
	}
}

// checkAlive returns an error if the connection has failed, or if this process was suspended for
// longer than heartbeatTimeout. In both cases the peer may have reported its pending requests as
// failed, so they must not be executed.
func (c *Conn) checkAlive() error {
	sinceAwake := time.Duration(time.Now().UnixNano() - c.lastAwake.Load())
	if sinceAwake > heartbeatTimeout {
		c.fail(ErrPeerTimeout)
	}
	return c.Err()
}

// now returns the microseconds since the connection started.
func (c *Conn) now() int64 { return time.Since(c.start).Microseconds() }

// heartbeat returns a message with our clock and our estimate of the peer's. The estimate assumes
// that the peer's last heartbeat arrived without delay.
func (c *Conn) heartbeat() wire.Message {
	now := c.now()
	m := wire.Message{Type: wire.MsgHeartbeat, ID: uint64(now)}
	if offset := c.clockOffset.Load(); offset != 0 {
		m.Body = binary.AppendUvarint(nil, uint64(now+offset))
	}
	return m
}

// updateRTT computes the clock offset and the round-trip time from the peer's heartbeat.
func (c *Conn) updateRTT(m wire.Message) {
	now := c.now()
	c.clockOffset.Store(int64(m.ID) - now)
	if echoed, n := binary.Uvarint(m.Body); n > 0 {
		c.rtt.Store(now - int64(echoed))
	}
}

// RTT returns the round-trip time to the peer, or 0 before the first measurement. Every heartbeat
// updates it.
func (c *Conn) RTT() time.Duration {
	return time.Duration(c.rtt.Load()) * time.Microsecond
}

// Silence returns how long ago the last frame arrived.
func (c *Conn) Silence() time.Duration {
	return time.Duration(c.now()-c.lastReceived.Load()) * time.Microsecond
}

// IdleTime returns how long nothing was sent but heartbeats, and no request or reply has arrived.
func (c *Conn) IdleTime() time.Duration {
	return time.Duration(c.now()-c.lastActivity.Load()) * time.Microsecond
}

// Receive returns the next message. Only one goroutine may call it. After [ErrPeerTimeout], a
// blocked Receive returns only when Close is called.
func (c *Conn) Receive() (wire.Message, error) {
	m, err := c.receive()
	if err != nil {
		c.fail(err)
		return wire.Message{}, c.Err()
	}
	return m, nil
}

// receive returns the next message that is not a heartbeat.
func (c *Conn) receive() (wire.Message, error) {
	for {
		m, err := c.readMessage()
		if err != nil {
			return m, err
		}
		switch m.Type {
		case wire.MsgHeartbeat:
			c.updateRTT(m)
		case wire.MsgShutdown:
			return m, ErrShutdown
		default:
			return m, c.checkAlive()
		}
	}
}

// readMessage reads frames until one of them completes a message.
func (c *Conn) readMessage() (wire.Message, error) {
	for {
		frame, err := c.readFrame()
		if err != nil {
			return wire.Message{}, err
		}
		m, complete, err := c.reassembler.Add(frame)
		// The type of an incomplete message is not known yet, so each of its frames counts as activity.
		if !complete || m.Type == wire.MsgRequest || m.Type == wire.MsgReply {
			c.lastActivity.Store(c.now())
		}
		if err != nil || complete {
			return m, err
		}
	}
}

// readFrame reads and decrypts one frame.
func (c *Conn) readFrame() ([]byte, error) {
	typ, r, err := c.socket.Reader(context.Background()) // Close unblocks this and the read below
	if err != nil {
		return nil, err
	}
	if typ == websocket.MessageText { // text messages are events from the relay
		var e Event
		if err := json.NewDecoder(r).Decode(&e); err == nil && e.Event == EventRevoked {
			return nil, ErrRevoked
		}
		return nil, ErrPeerLeft
	}
	n, err := io.ReadFull(r, c.readBuf)
	if !errors.Is(err, io.ErrUnexpectedEOF) { // the buffer is larger than any valid frame
		return nil, errors.Join(wire.ErrInvalidFrame, err)
	}
	c.peerTimer.Reset(heartbeatTimeout)
	c.lastReceived.Store(c.now())
	return c.recvCipher.Decrypt(nil, nil, c.readBuf[:n])
}
