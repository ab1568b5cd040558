// Package bridgetest simulates the network between a user's computer and a cluster, with latency,
// limited bandwidth and outages.
package bridgetest

import (
	"bytes"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/await"
)

// Proxy is a TCP proxy that injects faults.
type Proxy struct {
	target   string
	delay    time.Duration // one way
	listener net.Listener
	received atomic.Int64 // bytes, from both sides

	// mu guards conns, isCut, rate, frozen and blackholed.
	mu         sync.Mutex
	conns      map[net.Conn]bool
	isCut      bool
	rate       int           // bytes per second in each direction; 0 means unlimited
	frozen     chan struct{} // closed by Restore; nil unless frozen
	blackholed chan struct{} // closed by Blackhole, for the connections that exist then
	closed     chan struct{} // closed when the test finishes
}

// NewProxy starts a proxy to an address, with a delay in each direction. It stops when the test
// finishes.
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

// Address returns the address that the proxy listens on.
func (p *Proxy) Address() string { return p.listener.Addr().String() }

// Bytes returns how many bytes the proxy has received, in both directions together.
func (p *Proxy) Bytes() int64 { return p.received.Load() }

// Cut closes all connections, and closes new ones until Restore is called.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isCut = true
	for conn := range p.conns {
		_ = conn.Close()
	}
}

// Freeze holds back all data until Restore is called.
func (p *Proxy) Freeze() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.frozen == nil {
		p.frozen = make(chan struct{})
	}
}

// Blackhole silently stops delivering data on the existing connections, as when a laptop's IP
// address changes. New connections work.
func (p *Proxy) Blackhole() {
	p.mu.Lock()
	defer p.mu.Unlock()
	close(p.blackholed)
	p.blackholed = make(chan struct{})
}

// Throttle limits each direction to rate bytes per second.
func (p *Proxy) Throttle(rate int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rate = rate
}

// Restore undoes Cut and Freeze, and delivers the data that was held back.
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

// receive reads from a connection at the throttled rate, and closes inFlight at its end.
func (p *Proxy) receive(from net.Conn, inFlight chan<- chunk) {
	defer close(inFlight)
	const slack = 5 * time.Millisecond // read ahead of the link, so that a late timer does not leave it idle
	var linkFree time.Time
	for buffer := make([]byte, 64<<10); ; {
		n, err := from.Read(buffer[:p.chunkSize(len(buffer))])
		p.received.Add(int64(n))
		if now := time.Now(); linkFree.Before(now) {
			linkFree = now
		}
		p.mu.Lock()
		if p.rate > 0 {
			linkFree = linkFree.Add(time.Duration(n) * time.Second / time.Duration(p.rate))
		}
		p.mu.Unlock()
		if n > 0 {
			inFlight <- chunk{bytes.Clone(buffer[:n]), linkFree.Add(p.delay)}
		}
		if err != nil {
			return
		}
		if wait := time.Until(linkFree) - slack; wait > 0 {
			await.SimulatedLatency(wait)
		}
	}
}

// chunkSize returns what the link carries in 20 ms, up to a limit. A chunk arrives all at once, which a
// large one on a slow link would not.
func (p *Proxy) chunkSize(limit int) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.rate == 0 {
		return limit
	}
	return min(limit, p.rate/50+1)
}

// forward copies one direction of a connection, applying the delay and the faults.
func (p *Proxy) forward(from, to net.Conn, blackholed <-chan struct{}) {
	inFlight := make(chan chunk, 1024)
	go p.receive(from, inFlight)
	for next := range inFlight {
		if wait := time.Until(next.due); wait > 0 {
			await.SimulatedLatency(wait)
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
