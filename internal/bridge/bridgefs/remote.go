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
		sess, hello, err := r.connect(ctx)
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
		r.setSession(sess)
		if err := on.connected(); err != nil {
			sess.conn.Close()
			return err
		}
		select {
		case <-sess.conn.Done():
		case <-ctx.Done():
			on.closing()
		}
		r.setSession(nil)
		sess.abort()
		on.disconnected()
		sess.conn.Close() // only now: the relay confirms a revocation when the mount disconnects
		if err := sess.conn.Err(); errors.Is(err, conn.ErrRevoked) {
			return err
		}
	}
	return context.Cause(ctx)
}

func (r *remote) setSession(sess *session) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.session = sess
}

// current returns the current session, or nil while disconnected.
func (r *remote) current() *session {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.session
}

func (r *remote) connect(ctx context.Context) (*session, *wire.Reply, error) {
	c, err := r.dial(ctx)
	if err != nil {
		return nil, nil, err
	}
	sess := &session{conn: c, cache: newMetadataCache(), notify: r.notify, pending: map[uint64]chan *wire.Reply{}}
	go sess.receiveLoop()
	go func() { <-c.Done(); sess.abort() }() // receiveLoop may stay blocked after the connection fails
	hello, err := sess.call(&wire.Request{Operation: wire.OpHello, Offset: wire.Version, Text: r.mountID})
	if err != nil {
		c.Close()
	}
	return sess, hello, err
}

func newID() string { return rand.Text() }

// receiveLoop dispatches replies and notifications until the connection fails.
func (sess *session) receiveLoop() {
	for {
		m, err := sess.conn.Receive()
		if err != nil {
			return
		}
		if m.Type == wire.MsgNotification {
			var n wire.Notification
			if err = n.Decode(m.Body); err == nil {
				sess.notify(&n, sess.cache.applyNotification(&n))
			}
		} else {
			r := &wire.Reply{}
			if err = r.Decode(m.Body); err == nil {
				sess.deliver(m.ID, r)
			}
		}
		if err != nil {
			sess.conn.Close()
			return
		}
	}
}

func (sess *session) deliver(id uint64, r *wire.Reply) {
	sess.mu.Lock()
	defer sess.mu.Unlock()
	if replyCh := sess.pending[id]; replyCh != nil {
		delete(sess.pending, id)
		replyCh <- r // buffered, so it does not block
	}
}

// abort fails all pending requests. It also disables the cache, which may predate a write whose
// reply was lost.
func (sess *session) abort() {
	sess.cache.reset(math.MaxUint64)
	sess.mu.Lock()
	defer sess.mu.Unlock()
	for _, replyCh := range sess.pending {
		close(replyCh)
	}
	sess.pending = nil
}

// call sends a request and waits for the reply. After errDisconnected the request may or may not
// have been executed, but it will not be once the next session has started.
func (sess *session) call(req *wire.Request) (*wire.Reply, error) {
	wait, err := sess.send(req)
	if err != nil {
		return nil, err
	}
	return wait()
}

// send sends a request and returns a function that waits for the reply. A nil session returns
// errDisconnected.
func (sess *session) send(req *wire.Request) (wait func() (*wire.Reply, error), err error) {
	if sess == nil {
		return nil, errDisconnected
	}
	replyCh := make(chan *wire.Reply, 1)
	sess.mu.Lock()
	if sess.pending == nil {
		sess.mu.Unlock()
		return nil, errDisconnected
	}
	sess.lastID++
	id := sess.lastID
	sess.pending[id] = replyCh
	sess.mu.Unlock()
	timeout := requestTimeout
	switch req.Operation {
	case wire.OpOpen, wire.OpRead, wire.OpReadFiles, wire.OpFlush, wire.OpSync, wire.OpClose:
		timeout = diskTimeout
	}
	if sess.conn.Send(wire.Message{Type: wire.MsgRequest, ID: id, Body: req.Encode(nil)}) != nil {
		sess.abort()
		return nil, errDisconnected
	}
	return func() (*wire.Reply, error) { return sess.result(req, sess.wait(replyCh, timeout)) }, nil
}

// result validates the reply to a request and applies it to the cache. A nil reply means that the
// session failed.
func (sess *session) result(req *wire.Request, r *wire.Reply) (*wire.Reply, error) {
	if r == nil {
		return nil, errDisconnected
	}
	if r.Error == 0 && len(r.Listings) == 0 && (req.Operation == wire.OpList || req.Operation == wire.OpReadFiles) {
		return nil, syscall.EIO // the client is not trusted to follow the protocol
	}
	sess.cache.applyReply(req, r)
	if errno := r.Error.Errno(); errno != 0 {
		return nil, errno
	}
	return r, nil
}

// wait returns the reply, or nil if the session fails first. On timeout it closes the connection,
// so that the abandoned request cannot take effect after a later one.
func (sess *session) wait(replyCh <-chan *wire.Reply, timeout time.Duration) *wire.Reply {
	for left := timeout; left > 0; left = timeout - sess.conn.IdleTime() {
		select {
		case r := <-replyCh:
			return r
		case <-time.After(left):
		}
	}
	sess.conn.Close()
	return nil
}
