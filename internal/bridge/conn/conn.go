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
	// pulse is how often an end says that it is there, and silence after how long without
	// a word the other one counts as gone.
	pulse   = time.Second
	silence = 3 * time.Second

	// queued is how many frames wait to be sent before whoever sends more waits too.
	queued = 16
)

// ErrSilent is that nothing was heard from the other end.
var ErrSilent = errors.New("the other end does not answer")

// ErrLeft is that the other end is not connected to the relay any more.
var ErrLeft = errors.New("the other end has left")

// ErrEnded is that the bridge was revoked. The relay waits for Close.
var ErrEnded = errors.New("the folder is shared no more")

// ErrClosed is that this end has closed the connection.
var ErrClosed = errors.New("the connection was closed")

// Link is one connection between the two ends. What is sent arrives in whole messages, but
// not always in order: short messages overtake long ones.
type Link struct {
	socket         *websocket.Conn
	seals, opens   *noise.CipherState
	short, long    chan []byte
	joiner         wire.Joiner
	sealed         []byte
	watch          *time.Timer
	ended          context.Context //nolint:containedctx // for whoever waits, with the reason
	end            context.CancelCauseFunc
	writerHasEnded sync.WaitGroup

	awake atomic.Int64 // when this end last was, in nanoseconds since 1970: also a computer that sleeps counts those

	moved atomic.Int64 // when anything but a sign of life last went or came, as now says it

	begun    time.Time    // both ends count microseconds, each from its own begin
	ahead    atomic.Int64 // how much more the other end has counted, by its last sign of life; 0: none has come
	distance atomic.Int64
}

func newLink(socket *websocket.Conn, seals, opens *noise.CipherState) *Link {
	l := &Link{
		socket: socket, seals: seals, opens: opens, short: make(chan []byte, queued), long: make(chan []byte, queued),
		sealed: make([]byte, wire.LongestFrame+17), begun: time.Now(),
	}
	l.awake.Store(time.Now().UnixNano())
	l.ended, l.end = context.WithCancelCause(context.Background())
	l.watch = time.AfterFunc(silence, func() { l.fail(ErrSilent) })
	l.writerHasEnded.Go(l.write)
	go l.stayAwake()
	return l
}

// fail ends the link for the first reason that is given. The connection stays until Close.
func (l *Link) fail(why error) {
	l.end(why)
	l.watch.Stop()
}

// Close ends the link, if it has not ended, and its connection. What was not sent is not
// sent any more.
func (l *Link) Close() {
	l.fail(ErrClosed)
	_ = l.socket.CloseNow()
	l.writerHasEnded.Wait()
}

// Ended is closed when the link has ended.
func (l *Link) Ended() <-chan struct{} { return l.ended.Done() }

// Err says why the link has ended, nil before.
func (l *Link) Err() error { return context.Cause(l.ended) }

// Send hands a message over. An error means that the other end may have it or not.
func (l *Link) Send(m wire.Message) error {
	queue := l.short
	if len(m.Body) > wire.LongestFrame/2 {
		queue = l.long
	}
	for frame := range wire.Frames(m) {
		select {
		case queue <- frame:
			l.moved.Store(l.now())
		case <-l.Ended():
			return l.Err()
		}
	}
	return nil
}

// write sends the frames that wait, the short messages first.
func (l *Link) write() {
	var sealed []byte
	for {
		var frame []byte
		select {
		case frame = <-l.short:
		default:
			select {
			case frame = <-l.short:
			case frame = <-l.long:
			case <-l.Ended():
				return
			}
		}
		err := l.counts()
		if err == nil {
			sealed, err = l.seals.Encrypt(sealed[:0], nil, frame)
		}
		if err == nil {
			err = l.socket.Write(context.Background(), websocket.MessageBinary, sealed)
		}
		if err != nil {
			l.fail(err)
			return
		}
	}
}

// stayAwake says each second that this end is there, and notes it also while a slow line takes nothing.
func (l *Link) stayAwake() {
	for l.counts() == nil {
		l.awake.Store(time.Now().UnixNano())
		for frame := range wire.Frames(l.signOfLife()) {
			select {
			case l.short <- frame:
			default: // the other end hears enough
			}
		}
		select {
		case <-time.After(pulse):
		case <-l.Ended():
		}
	}
}

// counts is an error where the other end has given up by now what it has asked for: this end has
// failed, or has slept for too long.
func (l *Link) counts() error {
	if time.Now().UnixNano()-l.awake.Load() > int64(silence) {
		l.fail(ErrSilent)
	}
	return l.Err()
}

// now is in microseconds.
func (l *Link) now() int64 { return time.Since(l.begun).Microseconds() }

// signOfLife says what time it is here, and what time it would be at the other end if its last
// one had come at once.
func (l *Link) signOfLife() wire.Message {
	now := l.now()
	m := wire.Message{Sort: wire.Alive, Number: uint64(now)}
	if ahead := l.ahead.Load(); ahead != 0 {
		m.Body = binary.AppendUvarint(nil, uint64(now+ahead))
	}
	return m
}

// measure learns from a sign of life how long the way is, there and back.
func (l *Link) measure(m wire.Message) {
	now := l.now()
	l.ahead.Store(int64(m.Number) - now)
	if here, n := binary.Uvarint(m.Body); n > 0 {
		l.distance.Store(now - int64(here))
	}
}

// Distance is how long a message and its answer are on the way, 0 while nobody knows: it is
// measured each second.
func (l *Link) Distance() time.Duration {
	return time.Duration(l.distance.Load()) * time.Microsecond
}

// Still is for how long nothing but signs of life went or came.
func (l *Link) Still() time.Duration {
	return time.Duration(l.now()-l.moved.Load()) * time.Microsecond
}

// Receive returns the next message. One goroutine may call it. Where the link ends because the other
// end is silent, Receive returns only after Close.
func (l *Link) Receive() (wire.Message, error) {
	for {
		frame, err := l.frame()
		if err == nil {
			var m wire.Message
			var whole bool
			m, whole, err = l.joiner.Add(frame)
			if !whole || m.Sort != wire.Alive {
				l.moved.Store(l.now())
			}
			switch {
			case whole && m.Sort == wire.Alive:
				l.measure(m)
			case whole:
				if err = l.counts(); err == nil {
					return m, nil
				}
			}
		}
		if err != nil {
			l.fail(err)
			return wire.Message{}, l.Err()
		}
	}
}

// frame reads and opens one frame.
func (l *Link) frame() ([]byte, error) {
	sort, from, err := l.socket.Reader(context.Background()) // both end with Close
	if err != nil {
		return nil, err
	}
	if sort == websocket.MessageText { // the relay's own word
		var e Event
		if err := json.NewDecoder(from).Decode(&e); err == nil && e.Event == Ended {
			return nil, ErrEnded
		}
		return nil, ErrLeft
	}
	n, err := io.ReadFull(from, l.sealed)
	if !errors.Is(err, io.ErrUnexpectedEOF) { // the buffer has room for more than any frame
		return nil, errors.Join(wire.ErrFrame, err)
	}
	l.watch.Reset(silence)
	return l.opens.Decrypt(nil, nil, l.sealed[:n])
}
