// Package connlimit limits the unauthenticated connections of an HTTP server, so that they cannot lock out its users.
package connlimit

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"slices"
	"sync"
)

// LimitPending returns the listener that server must serve in place of l. It limits the pending
// connections, those whose request has not been authenticated, by closing an old one for each new
// one. Refusing or queuing new ones instead would let idle connections lock users out.
func LimitPending(server *http.Server, l net.Listener, maxPending int) net.Listener {
	// One request per connection: a reused connection would be old when its request starts.
	server.SetKeepAlivesEnabled(false)
	server.Protocols = new(http.Protocols)
	server.Protocols.SetHTTP1(true)
	server.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		if encrypted, ok := c.(*tls.Conn); ok {
			c = encrypted.NetConn()
		}
		return context.WithValue(ctx, connKey{}, c)
	}
	return &listener{Listener: l, maxPending: maxPending}
}

// connKey is the context key of a request's *trackedConn.
type connKey struct{}

// Protect keeps a request's connection from being evicted until release is called. The caller must
// limit the number of such connections.
func Protect(req *http.Request) (release func()) {
	c, ok := req.Context().Value(connKey{}).(*trackedConn)
	if !ok {
		return func() {}
	}
	c.setProtected(true)
	return func() { c.setProtected(false) }
}

type listener struct {
	net.Listener
	maxPending int

	// mu guards pending, and the closed field of the connections.
	mu      sync.Mutex
	pending []*trackedConn // oldest first
}

// Accept implements [net.Listener].
func (l *listener) Accept() (net.Conn, error) {
	accepted, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &trackedConn{Conn: accepted, listener: l}
	c.host, _, _ = net.SplitHostPort(accepted.RemoteAddr().String())
	c.setProtected(false)
	for evicted := l.nextToEvict(); evicted != nil; evicted = l.nextToEvict() {
		_ = evicted.Close()
	}
	return c, nil
}

// nextToEvict returns nil if the limit is not exceeded, and otherwise the oldest pending connection
// of the host that has the most, so that a flood from one host displaces only its own.
func (l *listener) nextToEvict() *trackedConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.pending) <= l.maxPending {
		return nil
	}
	var oldest *trackedConn
	var most int
	counts := map[string]int{} // by host
	for _, c := range slices.Backward(l.pending) {
		counts[c.host]++
		if counts[c.host] >= most {
			oldest, most = c, counts[c.host]
		}
	}
	return oldest
}

// trackedConn is a connection that is in its listener's pending list unless it is protected or
// closed.
type trackedConn struct {
	net.Conn
	listener *listener
	host     string
	closed   bool
}

func (c *trackedConn) setProtected(protected bool) {
	l := c.listener
	l.mu.Lock()
	defer l.mu.Unlock()
	if protected {
		l.remove(c)
	} else if !c.closed {
		l.pending = append(l.pending, c)
	}
}

// Close implements [net.Conn].
func (c *trackedConn) Close() error {
	c.listener.mu.Lock()
	c.closed = true
	c.listener.remove(c)
	c.listener.mu.Unlock()
	return c.Conn.Close()
}

// remove takes a connection off the pending list. The caller holds l.mu.
func (l *listener) remove(c *trackedConn) {
	l.pending = slices.DeleteFunc(l.pending, func(other *trackedConn) bool { return other == c })
}
