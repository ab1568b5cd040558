package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"
)

// front is the S3 port. It proxies bytes to the gateway's own socket, so that the port can be closed
// and reopened, and responses can be stalled.
type front struct {
	addr    net.Addr
	backend string

	mu       sync.Mutex
	listener net.Listener
	conns    map[net.Conn]struct{}
	stalled  chan struct{} // nil, or closed when bytes may flow
}

// step is how many bytes are carried before a stall is looked for.
const step = 256 << 10

func newFront(address, backend string) (*front, error) {
	reserved, err := reservePort(address)
	if err != nil {
		return nil, fmt.Errorf("reserving the port of %s: %w", address, err)
	}
	l, err := net.ListenTCP("tcp4", reserved)
	if err != nil {
		return nil, err
	}
	return &front{addr: l.Addr(), backend: backend, listener: l, conns: map[net.Conn]struct{}{}}, nil
}

func (f *front) open() { go f.accept(f.listener) }

func (f *front) accept(l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		go f.carry(conn)
	}
}

func (f *front) carry(client net.Conn) {
	defer func() { _ = client.Close() }()
	server, err := net.Dial("unix", f.backend)
	if err != nil {
		return
	}
	defer func() { _ = server.Close() }()
	if !f.keep(client) {
		return
	}
	defer f.drop(client)
	done := make(chan struct{}, 2)
	go func() { f.copy(server, client); done <- struct{}{} }()
	go func() { f.copy(client, server); done <- struct{}{} }()
	// Neither protocol goes on with half a connection.
	<-done
}

func (f *front) copy(to io.Writer, from io.Reader) {
	for {
		if _, err := io.CopyN(to, from, step); err != nil {
			return
		}
		f.mu.Lock()
		stalled := f.stalled
		f.mu.Unlock()
		if stalled != nil {
			<-stalled
		}
	}
}

// keep registers a connection. It returns false if the port has been closed meanwhile.
func (f *front) keep(conn net.Conn) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.listener == nil {
		return false
	}
	f.conns[conn] = struct{}{}
	return true
}

func (f *front) drop(conn net.Conn) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.conns, conn)
}

func (f *front) stall(until chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stalled = until
}

func (f *front) refuse() {
	f.mu.Lock()
	defer f.mu.Unlock()
	_ = f.listener.Close()
	f.listener = nil
	for conn := range f.conns {
		_ = conn.Close()
	}
}

// reservePort binds an IPv4 address until the process exits, and returns it with its port. The socket never listens. So
// without a listener connections are refused, and still no other process is assigned the port.
func reservePort(address string) (*net.TCPAddr, error) {
	addr, err := net.ResolveTCPAddr("tcp4", address)
	if err != nil {
		return nil, err
	}
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	// SO_REUSEADDR allows a second bind, as long as neither socket listens.
	if err := syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1); err != nil {
		return nil, err
	}
	wanted := &syscall.SockaddrInet4{Port: addr.Port}
	copy(wanted.Addr[:], addr.IP.To4())
	if err := syscall.Bind(fd, wanted); err != nil {
		return nil, err
	}
	bound, err := syscall.Getsockname(fd)
	if err != nil {
		return nil, err
	}
	addr.Port = bound.(*syscall.SockaddrInet4).Port
	return addr, nil
}

func (f *front) listen() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	l, err := net.Listen("tcp4", f.addr.String())
	if err != nil {
		return fmt.Errorf("the port was taken while it was closed: %w", errors.Unwrap(err))
	}
	f.listener = l
	go f.accept(l)
	return nil
}
