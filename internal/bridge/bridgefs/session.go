package bridgefs

import (
	"math"
	"sync"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// requestTimeout ends the session if a request is outstanding and the connection has been idle for
	// this long. It allows for a disk spinning up. Other requests extend it, because a slow network
	// delays replies.
	requestTimeout = 30 * time.Second
	// diskTimeout replaces requestTimeout for operations that may flush a file or download it from
	// cloud storage.
	diskTimeout = 10 * time.Minute
)

// session is the state that the mount shares with the client: its open files and outstanding requests.
// It lasts across connections, until the client has been unreachable for stallTimeout. Requests are sent
// again on each new connection, and the client executes them once; see package wire.
type session struct {
	id           uint64
	stallTimeout time.Duration
	cache        *metadataCache
	notify       func(n *wire.Notification, changed []wire.FileID) // must not block
	slots        chan uint64                                       // the next request ID of each free slot

	// mu guards the fields below, and those of the pending calls.
	mu      sync.Mutex
	conn    *conn.Conn       // the latest, which may have failed
	pending map[uint64]*call // by request ID; nil once the session has ended
	expiry  *time.Timer      // ends the session; nil while connected
}

// call is a request and its result.
type call struct {
	req      *wire.Request
	started  time.Time
	sent     bool // the client may have received it
	canceled bool // no caller waits for it

	done  chan struct{} // closed when reply or err is set
	reply *wire.Reply
	err   error
}

func newSession(hello *wire.Reply, notify func(*wire.Notification, []wire.FileID)) *session {
	stallMillis := min(hello.StallMillis, uint64(wire.MaxStallTimeout.Milliseconds()))
	sess := &session{
		id:           hello.Handle,
		stallTimeout: time.Duration(stallMillis) * time.Millisecond,
		cache:        newMetadataCache(),
		notify:       notify,
		slots:        make(chan uint64, wire.Slots),
		pending:      map[uint64]*call{},
	}
	for id := range uint64(wire.Slots) {
		sess.slots <- id
	}
	return sess
}

// attach continues the session on a connection, and sends the outstanding requests again. It returns
// false if the session has ended.
func (sess *session) attach(c *conn.Conn, hello *wire.Reply) bool {
	sess.mu.Lock()
	defer sess.mu.Unlock()
	if sess.pending == nil {
		return false
	}
	if sess.expiry != nil {
		if stopped := sess.expiry.Stop(); !stopped {
			return false // the timer has fired, and is about to end the session
		}
	}
	sess.cache.reset(hello.Interval.End) // notifications were lost, so replies from before then prove nothing
	sess.conn, sess.expiry = c, nil
	for id, pending := range sess.pending {
		if pending.canceled {
			pending.req = &wire.Request{Operation: wire.OpNoop}
		}
		pending.sent = true
		go send(c, id, pending.req)
	}
	go sess.receiveLoop(c)
	return true
}

// detach disables the cache, and ends the session unless attach is called within the timeout.
func (sess *session) detach(timeout time.Duration) {
	sess.cache.reset(math.MaxUint64)
	sess.mu.Lock()
	defer sess.mu.Unlock()
	sess.expiry = time.AfterFunc(timeout, sess.end)
}

// end fails all outstanding and future requests. It also disables the cache, which may predate a write
// whose reply was lost. It does nothing for a nil session.
func (sess *session) end() {
	if sess == nil {
		return
	}
	sess.mu.Lock()
	defer sess.mu.Unlock()
	sess.cache.reset(math.MaxUint64)
	for id := range sess.pending {
		sess.finishLocked(id, nil, errDisconnected)
	}
	sess.pending = nil
}

func (sess *session) hasEnded() bool {
	sess.mu.Lock()
	defer sess.mu.Unlock()
	return sess.pending == nil
}

// connection returns the connection, or nil if it has failed or sess is nil.
func (sess *session) connection() *conn.Conn {
	if sess == nil {
		return nil
	}
	sess.mu.Lock()
	defer sess.mu.Unlock()
	if sess.conn.Err() != nil {
		return nil
	}
	return sess.conn
}

// isOverdue reports whether a request has timed out on a connection that has been idle for so long.
func (sess *session) isOverdue(idle time.Duration) bool {
	sess.mu.Lock()
	defer sess.mu.Unlock()
	for _, pending := range sess.pending {
		timeout := requestTimeout
		switch pending.req.Operation {
		case wire.OpOpen, wire.OpRead, wire.OpReadFiles, wire.OpFlush, wire.OpSync, wire.OpClose:
			timeout = diskTimeout
		}
		if idle > timeout && time.Since(pending.started) > timeout {
			return true
		}
	}
	return false
}

// receiveLoop dispatches replies and notifications until the connection fails.
func (sess *session) receiveLoop(c *conn.Conn) {
	for {
		m, err := c.Receive()
		if err != nil {
			return
		}
		if err := sess.dispatch(m); err != nil {
			c.Close()
			return
		}
	}
}

// dispatch handles a notification or a reply. It fails if the message is malformed.
func (sess *session) dispatch(m wire.Message) error {
	if m.Type == wire.MsgNotification {
		var n wire.Notification
		if err := n.Decode(m.Body); err != nil {
			return err
		}
		changed := sess.cache.applyNotification(&n)
		sess.notify(&n, changed)
		return nil
	}
	r := &wire.Reply{}
	if err := r.Decode(m.Body); err != nil {
		return err
	}
	sess.deliver(m.ID, r)
	return nil
}

// deliver validates a reply, applies it to the cache, and passes it to the caller.
func (sess *session) deliver(id uint64, r *wire.Reply) {
	sess.mu.Lock()
	defer sess.mu.Unlock()
	pending := sess.pending[id]
	if pending == nil {
		return
	}
	needsListing := pending.req.Operation == wire.OpList || pending.req.Operation == wire.OpReadFiles
	if needsListing && r.Error == 0 && len(r.Listings) == 0 {
		r.Error = wire.ErrorOf(syscall.EIO) // the client is not trusted to follow the protocol
	}
	sess.cache.applyReply(pending.req, r)
	if errno := r.Error.Errno(); errno != 0 {
		sess.finishLocked(id, nil, errno)
		return
	}
	sess.finishLocked(id, r, nil)
	if pending.canceled && r.Handle != 0 { // no caller will close the file that the request has opened
		go func() {
			_, _ = sess.start(caller{}, &wire.Request{Operation: wire.OpClose, At: wire.FileRef{Handle: r.Handle}})
		}()
	}
}

// finishLocked sets the result of a call, and frees its slot. sess.mu must be held.
func (sess *session) finishLocked(id uint64, r *wire.Reply, err error) {
	pending := sess.pending[id]
	delete(sess.pending, id)
	pending.reply, pending.err = r, err
	close(pending.done)
	sess.slots <- id + wire.Slots
}

// call sends a request and waits for the reply, also through a stall. After EINTR the request has had
// no effect. After errDisconnected it may or may not have been executed, but it will not be once the
// mount has reconnected.
func (sess *session) call(from caller, req *wire.Request) (*wire.Reply, error) {
	pending, err := sess.start(from, req)
	if err != nil {
		return nil, err
	}
	return sess.wait(from, pending)
}

// start waits for a free slot, and sends a request. A nil session returns errDisconnected.
func (sess *session) start(from caller, req *wire.Request) (*call, error) {
	if sess == nil {
		return nil, errDisconnected
	}
	id, err := receive(from, sess.slots)
	if err != nil {
		return nil, err
	}
	sess.mu.Lock()
	if sess.pending == nil {
		sess.mu.Unlock()
		sess.slots <- id
		return nil, errDisconnected
	}
	c := sess.conn
	pending := &call{req: req, started: time.Now(), sent: c.Err() == nil, done: make(chan struct{})}
	sess.pending[id] = pending
	sess.mu.Unlock()
	send(c, id, req)
	return pending, nil
}

func send(c *conn.Conn, id uint64, req *wire.Request) {
	// Send fails only if the connection has failed, and attach then sends the request again.
	_ = c.Send(wire.Message{Type: wire.MsgRequest, ID: id, Body: req.Encode(nil)})
}

// wait returns the result of a call, or the error of cancel if the caller is interrupted.
func (sess *session) wait(from caller, pending *call) (*wire.Reply, error) {
	for {
		if _, err := receive(from, pending.done); err == nil {
			return pending.reply, pending.err
		}
		if err := sess.cancel(pending); err != nil {
			return nil, err
		}
	}
}

// cancel abandons a call for an interrupted caller, and returns the caller's error. It returns nil if the
// caller must go on waiting, because a change is on its way over a working connection.
func (sess *session) cancel(pending *call) error {
	sess.mu.Lock()
	defer sess.mu.Unlock()
	switch {
	case pending.reply != nil || pending.err != nil:
		return nil
	case !pending.sent || pending.req.IsReadOnly():
		pending.canceled = true
		return syscall.EINTR
	case sess.conn.Err() != nil:
		pending.canceled = true
		return errDisconnected // not EINTR, after which programs would repeat it
	}
	return nil
}
