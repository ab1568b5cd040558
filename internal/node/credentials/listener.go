package credentials

import (
	"net"
	"slices"
	"sync"
)

// evictingListener limits open connections to max by closing the oldest. Requests last
// milliseconds, and a client cannot be identified before it sends a token, so this is how idle
// connections are kept from starving other processes. Those that are kept alive for ProcessPath are
// older than any request for credentials, so they are closed first, and their clients reconnect.
type evictingListener struct {
	net.Listener
	max int

	mu   sync.Mutex // guards open
	open []*conn    // oldest first
}

type conn struct {
	net.Conn
	listener *evictingListener
}

func (l *evictingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	tracked := &conn{Conn: c, listener: l}
	l.mu.Lock()
	l.open = append(l.open, tracked)
	oldest := l.open[0]
	full := len(l.open) > l.max
	l.mu.Unlock()
	if full {
		_ = oldest.Close() // evicted; the error is irrelevant
	}
	return tracked, nil
}

func (c *conn) Close() error {
	c.listener.mu.Lock()
	c.listener.open = slices.DeleteFunc(c.listener.open, func(other *conn) bool { return other == c })
	c.listener.mu.Unlock()
	return c.Conn.Close()
}
