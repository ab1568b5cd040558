package credentials

import (
	"container/list"
	"net"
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
	open *list.List // of *conn, oldest first
}

type conn struct {
	net.Conn
	listener *evictingListener
	once     sync.Once
	element  *list.Element
}

func (b *evictingListener) Accept() (net.Conn, error) {
	c, err := b.Listener.Accept()
	if err != nil {
		return nil, err
	}
	tracked := &conn{Conn: c, listener: b}
	b.mu.Lock()
	tracked.element = b.open.PushBack(tracked)
	var oldest *conn
	if b.open.Len() > b.max {
		oldest, _ = b.open.Front().Value.(*conn)
	}
	b.mu.Unlock()
	if oldest != nil {
		_ = oldest.Close() // evicted; the error is irrelevant
	}
	return tracked, nil
}

func (c *conn) Close() error {
	c.once.Do(func() {
		c.listener.mu.Lock()
		c.listener.open.Remove(c.element)
		c.listener.mu.Unlock()
	})
	return c.Conn.Close()
}
