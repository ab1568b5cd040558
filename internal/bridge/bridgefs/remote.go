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
	// requestTimeout fails a request once the connection has carried only heartbeats for this long.
	// It allows for a disk spinning up. Other traffic extends it, because a slow network delays
	// replies.
	requestTimeout = 30 * time.Second
	// diskTimeout replaces requestTimeout for operations that may flush a file or download it from
	// cloud storage.
	diskTimeout = 10 * time.Minute
	// The delay between connection attempts doubles from initialBackoff up to maxBackoff.
	initialBackoff = 100 * time.Millisecond
	maxBackoff     = 2 * time.Second
)

// errDisconnected is returned by every operation while the client is unreachable.
const errDisconnected = syscall.ENOTCONN

// remote maintains the connection to the client, with a new session after each reconnect.
type remote struct {
	dial    func(context.Context) (*conn.Conn, error)
	mountID string // random; lets the client recognize this mount's previous session
	notify  func(n *wire.Notification, changed []wire.FileID)

	// mu guards session.
	mu      sync.Mutex // guards lastID and pending
	session *session   // nil while disconnected
}

// session is the state of one connection to the client.
type session struct {
	conn    *conn.Conn
	cache   *metadataCache
	notify  func(n *wire.Notification, changed []wire.FileID) // must not block
	mu      sync.Mutex                                        // guards lastID and pending
	lastID  uint64
	pending map[uint64]chan *wire.Reply // by request ID; nil after abort
}

// hooks are called by remote.run as the connection changes state.
type hooks struct {
	hello        func(*wire.Reply) // with the reply to each OpHello, before any other request is sent
	connected    func() error      // after hello, once the session is current; an error stops run
	closing      func()            // when ctx is canceled, while the session is still usable
	disconnected func()            // after all pending requests have failed, before reconnecting
}

// run connects and reconnects until ctx is canceled, the bridge is revoked or the relay refuses the
// connection.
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
		t.conn.Close() // only now: the relay confirms a revocation when the mount disconnects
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

// current returns the current session, or nil while disconnected.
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
	go func() { <-l.Done(); t.abort() }() // receiveLoop may stay blocked after the connection fails
	hello, err := t.call(&wire.Request{Operation: wire.OpHello, Offset: wire.Version, Text: r.mountID})
	if err != nil {
		l.Close()
	}
	return t, hello, err
}

func newID() string { return rand.Text() }

// receiveLoop dispatches replies and notifications until the connection fails.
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
		to <- r // buffered, so it does not block
	}
}

// abort fails all pending requests. It also disables the cache, which may predate a write whose
// reply was lost.
func (t *session) abort() {
	t.cache.reset(math.MaxUint64)
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, to := range t.pending {
		close(to)
	}
	t.pending = nil
}

// call sends a request and waits for the reply. After errDisconnected the request may or may not
// have been executed, but it will not be once the next session has started.
func (t *session) call(req *wire.Request) (*wire.Reply, error) {
	wait, err := t.send(req)
	if err != nil {
		return nil, err
	}
	return wait()
}

// send sends a request and returns a function that waits for the reply. A nil session returns
// errDisconnected.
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

// result validates the reply to a request and applies it to the cache. A nil reply means that the
// session failed.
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

// wait returns the reply, or nil if the session fails first. On timeout it closes the connection,
// so that the abandoned request cannot take effect after a later one.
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
