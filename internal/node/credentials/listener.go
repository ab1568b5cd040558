package credentials

import (
	"container/list"
	"net"
	"sync"
)

// evictingListener is a listener whose connections are at most max: for one more, the oldest
// is closed. A process that holds connections and says nothing must not keep the
// others from their credentials, whose connections last milliseconds; who it is
// cannot be known before it has shown a token.
type evictingListener struct {
	net.Listener
	max int

	mu   sync.Mutex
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
		_ = oldest.Close() // whoever had it is not waited for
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
