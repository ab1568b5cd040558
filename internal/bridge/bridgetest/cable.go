// Package bridgetest has what tests of bridges need: a network that is as far, as slow and
// as unreliable as the one between a person's computer and a cluster.
package bridgetest

import (
	"bytes"
	"errors"
	"net"
	"sync"
	"testing"
	"time"
)

// Proxy passes TCP connections on to an address, until something happens to it.
type Proxy struct {
	target   string
	delay    time.Duration // one way
	listener net.Listener

	mu         sync.Mutex
	conns      map[net.Conn]bool
	isCut      bool
	rate       int           // bytes per second, each way; 0: as many as come
	frozen     chan struct{} // closed when it thaws; nil: it is not frozen
	blackholed chan struct{} // closed when those who are connected now have no way any more
	closed     chan struct{} // closed with the cable
}

// NewProxy lays a cable to an address, over which everything takes a while.
func NewProxy(t testing.TB, to string, delay time.Duration) *Proxy {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &Proxy{target: to, delay: delay, listener: l, conns: map[net.Conn]bool{}, blackholed: make(chan struct{}), closed: make(chan struct{})}
	go p.accept()
	t.Cleanup(func() { _ = l.Close(); p.Cut(); close(p.closed) })
	return p
}

// Address is where the cable begins.
func (p *Proxy) Address() string { return p.listener.Addr().String() }

// Cut ends all connections, and those that are made until Mend.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isCut = true
	for conn := range p.conns {
		_ = conn.Close()
	}
}

// Freeze keeps everything back until Mend.
func (p *Proxy) Freeze() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.frozen == nil {
		p.frozen = make(chan struct{})
	}
}

// Blackhole is that a computer has another address now: nothing arrives any more over the connections that
// there are, and nobody is told.
func (p *Proxy) Blackhole() {
	p.mu.Lock()
	defer p.mu.Unlock()
	close(p.blackholed)
	p.blackholed = make(chan struct{})
}

// Throttle lets no more bytes through in a second, each way.
func (p *Proxy) Throttle(rate int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rate = rate
}

// Restore makes it whole again. What was kept back arrives now.
func (p *Proxy) Restore() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isCut = false
	if p.frozen != nil {
		close(p.frozen)
		p.frozen = nil
	}
}

func (p *Proxy) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return
		}
		go p.connect(client)
	}
}

func (p *Proxy) connect(client net.Conn) {
	defer func() { _ = client.Close() }()
	server, err := net.Dial("tcp", p.target)
	if err != nil {
		return
	}
	defer func() { _ = server.Close() }()
	p.mu.Lock()
	isCut, blackholed := p.isCut, p.blackholed
	if !isCut {
		p.conns[client], p.conns[server] = true, true
	}
	p.mu.Unlock()
	if isCut {
		return
	}
	var both sync.WaitGroup
	both.Go(func() { p.forward(client, server, blackholed) })
	both.Go(func() { p.forward(server, client, blackholed) })
	both.Wait()
	p.mu.Lock()
	delete(p.conns, client)
	delete(p.conns, server)
	p.mu.Unlock()
}

type chunk struct {
	data []byte
	due  time.Time
}

// forward takes what comes and gives it on when its time has come.
func (p *Proxy) forward(from, to net.Conn, blackholed <-chan struct{}) {
	inFlight := make(chan chunk, 1024)
	go func() {
		defer close(inFlight)
		for buffer := make([]byte, 64<<10); ; {
			n, err := from.Read(buffer)
			if n > 0 {
				inFlight <- chunk{bytes.Clone(buffer[:n]), time.Now().Add(p.delay)}
			}
			p.mu.Lock()
			rate := p.rate
			p.mu.Unlock()
			if rate > 0 {
				<-time.After(time.Duration(n) * time.Second / time.Duration(rate))
			}
			if err != nil {
				return
			}
		}
	}()
	for next := range inFlight {
		if p.delay > 0 {
			<-time.After(time.Until(next.due))
		}
		p.mu.Lock()
		frozen := p.frozen
		p.mu.Unlock()
		if frozen != nil {
			<-frozen
		}
		select {
		case <-blackholed:
			<-p.closed
		default:
		}
		if _, err := to.Write(next.data); err != nil {
			break
		}
	}
	select {
	case <-blackholed:
		<-p.closed
	default:
	}
	_ = errors.Join(from.Close(), to.Close())
	for range inFlight {
	}
}
