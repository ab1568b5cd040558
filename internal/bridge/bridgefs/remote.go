package bridgefs

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// The delay between connection attempts doubles from initialBackoff up to maxBackoff.
	initialBackoff = 100 * time.Millisecond
	maxBackoff     = 2 * time.Second

	// maxSilence is how long after the last frame the cache is still used. It is two heartbeats.
	maxSilence = time.Second
)

// errDisconnected is returned by every operation once the client has been unreachable for the stall
// timeout.
const errDisconnected = syscall.ENOTCONN

// remote maintains the connection to the client, and the session that runs over it.
type remote struct {
	dial    func(context.Context) (*conn.Conn, error)
	mountID string // random; lets the client recognize this mount's previous session
	notify  func(n *wire.Notification, changed []wire.FileID)
	session atomic.Pointer[session] // the latest, which may have ended
}

// hooks are called by remote.run as the connection changes state.
type hooks struct {
	hello     func(*wire.Reply) // with the reply to each OpHello, before any other request is sent
	connected func() error      // after hello, once the session is current; an error stops run
	closing   func(caller)      // when ctx is canceled, while the connection is still usable
	stalled   func()            // when the connection has failed and requests wait for the next; must not block
	ended     func()            // when the session has ended while connected, and all requests have failed
}

// run connects and reconnects until ctx is canceled, the bridge is revoked or the relay refuses the
// connection.
func (r *remote) run(ctx context.Context, on hooks) error {
	defer func() { r.current().end() }()
	for backoff := initialBackoff; ctx.Err() == nil; {
		c, err := r.dial(ctx)
		if _, refused := errors.AsType[*conn.RefusedError](err); refused {
			return err
		}
		var sess *session
		if err == nil {
			sess = r.startSession(ctx, c, on)
		}
		if sess == nil {
			select {
			case <-time.After(backoff):
			case <-ctx.Done():
			}
			backoff = min(2*backoff, maxBackoff)
			continue
		}
		backoff = initialBackoff
		if err := on.connected(); err != nil {
			c.Shutdown()
			return err
		}
		r.supervise(ctx, sess, c, on)
		c.Close() // only now: the relay confirms a revocation when the mount disconnects
		if err := c.Err(); errors.Is(err, conn.ErrRevoked) {
			return err
		}
	}
	return context.Cause(ctx)
}

// startSession resumes the current session on a new connection, or starts a new one if the client no
// longer has it. On failure it closes the connection and returns nil.
func (r *remote) startSession(ctx context.Context, c *conn.Conn, on hooks) *session {
	sess := r.current()
	req := &wire.Request{Operation: wire.OpHello, Offset: wire.Version, Text: r.mountID}
	if sess != nil {
		req.At.Handle = sess.id
	}
	hello, err := exchangeHello(ctx, c, req)
	if err != nil {
		c.Close()
		return nil
	}
	on.hello(hello)
	if sess == nil || sess.id != hello.Handle {
		sess.end()
		sess = newSession(hello, r.notify)
	}
	if !sess.attach(c, hello) {
		c.Close()
		return nil
	}
	r.session.Store(sess)
	return sess
}

// exchangeHello sends the first request of a connection, and returns the reply.
func exchangeHello(ctx context.Context, c *conn.Conn, req *wire.Request) (*wire.Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// Closing the connection unblocks Receive.
	stopOnTimeout := context.AfterFunc(ctx, c.Close)
	defer stopOnTimeout()
	stopOnFailure := context.AfterFunc(c.Context(), c.Close)
	defer stopOnFailure()
	if err := c.Send(wire.Message{Type: wire.MsgRequest, Body: req.Encode(nil)}); err != nil {
		return nil, err
	}
	m, err := c.Receive()
	if err != nil {
		return nil, err
	}
	hello := &wire.Reply{}
	if err := hello.Decode(m.Body); err != nil {
		return nil, err
	}
	if hello.Error != 0 {
		return nil, hello.Error.Errno()
	}
	return hello, nil
}

// supervise blocks while a connection is in use. It then ends the session, or leaves it waiting for the
// next connection.
func (r *remote) supervise(ctx context.Context, sess *session, c *conn.Conn, on hooks) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for ctx.Err() == nil && c.Err() == nil && !sess.isOverdue(c.IdleTime()) {
		select {
		case <-c.Done():
		case <-ctx.Done():
		case <-tick.C:
		}
	}
	if ctx.Err() != nil {
		on.closing(until(c.Done()))
	}
	err := c.Err()
	isEndedByPeer := errors.Is(err, conn.ErrRevoked) || errors.Is(err, conn.ErrShutdown)
	switch {
	case err == nil: // the mount is stopping, or the client's disk does not respond
		sess.end()
		on.ended()
		c.Shutdown()
	case ctx.Err() != nil, isEndedByPeer, c.Silence() >= sess.stallTimeout:
		sess.end()
		on.ended()
	default:
		sess.detach(sess.stallTimeout - c.Silence())
		on.stalled()
	}
}

// current returns the session, which may be waiting for a connection, or nil if it has ended.
func (r *remote) current() *session {
	if sess := r.session.Load(); sess != nil && !sess.hasEnded() {
		return sess
	}
	return nil
}

// ready returns the session once the client is known to be reachable, so that the cache may be used.
// It fails with errDisconnected after the stall timeout, or with EINTR.
func (r *remote) ready(from caller) (*session, error) {
	for {
		sess := r.current()
		if sess == nil {
			return nil, errDisconnected
		}
		if c := sess.connection(); c != nil && c.Silence() < maxSilence {
			return sess, nil
		}
		if from.isInterrupted() {
			return nil, syscall.EINTR
		}
		time.Sleep(pollInterval)
	}
}

// silence returns how long ago the last frame arrived from the client.
func (r *remote) silence() time.Duration {
	sess := r.session.Load()
	sess.mu.Lock()
	defer sess.mu.Unlock()
	return sess.conn.Silence()
}
