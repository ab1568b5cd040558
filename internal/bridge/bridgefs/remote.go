package bridgefs

import (
	"context"
	"crypto/rand"
	"errors"
	"math"
	"sync"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// requestTimeout is how long the other computer may say nothing but that it is there: its disk may
	// sleep. While it says more, a slow line needs the time.
	requestTimeout = 30 * time.Second
	// diskTimeout is how long its disk may take to store a file, or to fetch it from a cloud.
	diskTimeout = 10 * time.Minute
	// initialBackoff and longestPause are between two attempts to connect.
	initialBackoff = 100 * time.Millisecond
	maxBackoff     = 2 * time.Second
)

// errDisconnected is what every call answers while the other computer cannot be reached.
const errDisconnected = syscall.ENOTCONN

// remote is the computer that has the folder, over one link after the other.
type remote struct {
	dial    func(context.Context) (*conn.Conn, error)
	mountID string // of this mount: the other end knows by it what it has asked for earlier
	notify  func(n *wire.Notification, changed []wire.FileID)

	mu      sync.Mutex
	session *session // nil: there is no link
}

// session is what is said over one link.
type session struct {
	conn    *conn.Conn
	cache   *metadataCache
	notify  func(n *wire.Notification, changed []wire.FileID) // it returns at once
	mu      sync.Mutex
	lastID  uint64
	pending map[uint64]chan *wire.Reply // nil: the talk has ended
}

// hooks are told of what becomes of the link.
type hooks struct {
	hello        func(*wire.Reply) // of the first answer over each, before anybody asks for more
	connected    func() error      // then; an error ends it
	closing      func()            // it is to end, and can be used still
	disconnected func()            // every call that was under way has failed, and there is no other link yet
}

// run has a link for as long as ctx lasts. It returns when the bridge has ended, or the relay
// lets nobody in.
func (r *remote) run(ctx context.Context, on hooks) error {
	backoff := initialBackoff
	for ctx.Err() == nil {
		t, hello, err := r.connect(ctx)
		var refused *conn.RefusedError
		if errors.As(err, &refused) {
			return err
		}
		if err != nil {
			select {
			case <-time.After(backoff):
			case <-ctx.Done():
			}
			backoff = min(2*backoff, maxBackoff)
			continue
		}
		backoff = initialBackoff
		on.hello(hello)
		r.setSession(t)
		if err := on.connected(); err != nil {
			t.conn.Close()
			return err
		}
		select {
		case <-t.conn.Done():
		case <-ctx.Done():
			on.closing()
		}
		r.setSession(nil)
		t.abort()
		on.disconnected()
		t.conn.Close() // whoever has ended the bridge waits for this
		if err := t.conn.Err(); errors.Is(err, conn.ErrRevoked) {
			return err
		}
	}
	return context.Cause(ctx)
}

func (r *remote) setSession(t *session) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.session = t
}

// current is the present talk.
func (r *remote) current() *session {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.session
}

func (r *remote) connect(ctx context.Context) (*session, *wire.Reply, error) {
	l, err := r.dial(ctx)
	if err != nil {
		return nil, nil, err
	}
	t := &session{conn: l, cache: newMetadataCache(), notify: r.notify, pending: map[uint64]chan *wire.Reply{}}
	go t.receiveLoop()
	go func() { <-l.Done(); t.abort() }() // listen may hear of it later
	hello, err := t.call(&wire.Request{Operation: wire.OpHello, Offset: wire.Version, Text: r.mountID})
	if err != nil {
		l.Close()
	}
	return t, hello, err
}

func newID() string { return rand.Text() }

// receiveLoop hands out the replies until the link ends.
func (t *session) receiveLoop() {
	for {
		m, err := t.conn.Receive()
		if err != nil {
			return
		}
		if m.Type == wire.MsgNotification {
			var n wire.Notification
			if err = n.Decode(m.Body); err == nil {
				t.notify(&n, t.cache.applyNotification(&n))
			}
		} else {
			r := &wire.Reply{}
			if err = r.Decode(m.Body); err == nil {
				t.deliver(m.ID, r)
			}
		}
		if err != nil {
			t.conn.Close()
			return
		}
	}
}

func (t *session) deliver(number uint64, r *wire.Reply) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if to := t.pending[number]; to != nil {
		delete(t.pending, number)
		to <- r // there is room
	}
}

// abort fails what is under way. What was known may be of before a write that has failed.
func (t *session) abort() {
	t.cache.reset(math.MaxUint64)
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, to := range t.pending {
		close(to)
	}
	t.pending = nil
}

// call asks for something and waits for the answer. It may have been done where the error
// is errGone, but will not be later than the next talk begins.
func (t *session) call(req *wire.Request) (*wire.Reply, error) {
	wait, err := t.send(req)
	if err != nil {
		return nil, err
	}
	return wait()
}

// send asks for something. The request may be altered then.
func (t *session) send(req *wire.Request) (wait func() (*wire.Reply, error), err error) {
	if t == nil {
		return nil, errDisconnected
	}
	replyCh := make(chan *wire.Reply, 1)
	t.mu.Lock()
	if t.pending == nil {
		t.mu.Unlock()
		return nil, errDisconnected
	}
	t.lastID++
	number := t.lastID
	t.pending[number] = replyCh
	t.mu.Unlock()
	timeout := requestTimeout
	switch req.Operation {
	case wire.OpOpen, wire.OpRead, wire.OpReadFiles, wire.OpFlush, wire.OpSync, wire.OpClose:
		timeout = diskTimeout
	}
	if t.conn.Send(wire.Message{Type: wire.MsgRequest, ID: number, Body: req.Encode(nil)}) != nil {
		t.abort()
		return nil, errDisconnected
	}
	return func() (*wire.Reply, error) { return t.result(req, t.wait(replyCh, timeout)) }, nil
}

// result checks the response to a request, nil if none came, and caches what it reports.
func (t *session) result(req *wire.Request, r *wire.Reply) (*wire.Reply, error) {
	if r == nil {
		return nil, errDisconnected
	}
	if r.Error == 0 && len(r.Listings) == 0 && (req.Operation == wire.OpList || req.Operation == wire.OpReadFiles) {
		return nil, syscall.EIO // the client is not trusted to follow the protocol
	}
	t.cache.applyReply(req, r)
	if errno := r.Error.Errno(); errno != 0 {
		return nil, errno
	}
	return r, nil
}

// wait returns an answer, nil where the talk ends first. Whoever gives up a request gives up the talk.
func (t *session) wait(replyCh <-chan *wire.Reply, timeout time.Duration) *wire.Reply {
	for left := timeout; left > 0; left = timeout - t.conn.IdleTime() {
		select {
		case r := <-replyCh:
			return r
		case <-time.After(left):
		}
	}
	t.conn.Close()
	return nil
}
