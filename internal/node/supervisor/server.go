package supervisor

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// DefaultGrace is how long children have between SIGTERM and SIGKILL when the supervisor
	// ends: shorter than the 30 s that kubelet gives it.
	DefaultGrace = 25 * time.Second

	defaultChildren = 1024

	maxConnections     = 256
	requestTimeout     = 5 * time.Second  // for a client to send its request, and to take each part of the answer
	startTimeout       = 10 * time.Second // for a child to execute its program
	killTimeout        = 5 * time.Second  // for a child to end by SIGKILL
	outputTimeout      = time.Second      // for the output of a child that has ended, which a helper may hold open
	memoryPollInterval = time.Second      // between two looks at the memory of the children
)

// Server is a supervisor. The zero value works.
type Server struct {
	Version   string
	CacheRoot string        // a folder of root's for the children's caches; "" none
	Grace     time.Duration // 0: DefaultGrace
	// MaxChildren is how many children may run; 0: 1024. Of those that have ended and are
	// not forgotten as many are kept, the latest.
	MaxChildren int
	Log         *slog.Logger // nil: none
	Output      *Output      // where the children's lines go; nil: nowhere
}

// service is a Server at work.
type service struct {
	Server
	info     Info
	listener *net.TCPListener
	root     *os.Root       // CacheRoot; nil: none
	work     sync.WaitGroup // removals of caches, and children whose end is being recorded
	panics   atomic.Uint64  // see Info.Panics

	mu           sync.Mutex
	children     []*child        // the oldest first
	running      int             // of them, and starts under way
	caches       map[string]bool // names in use or being removed
	shuttingDown bool
}

// Serve answers on l, and closes it, until ctx ends. Then it sends SIGTERM to the
// children, waits for them while it goes on answering, but starts none, and sends
// SIGKILL to those that are left after Grace. An error says why it could not begin, or
// go on.
func (s *Server) Serve(ctx context.Context, l *net.UnixListener) error {
	defer func() { _ = l.Close() }()
	v := &service{Server: *s, caches: map[string]bool{}}
	if v.Log == nil {
		v.Log = slog.New(slog.DiscardHandler)
	}
	if v.Grace <= 0 {
		v.Grace = DefaultGrace
	}
	if v.MaxChildren <= 0 {
		v.MaxChildren = defaultChildren
	}
	v.info = Info{Protocol: Protocol, Instance: rand.Text(), Version: s.Version, CacheRoot: s.CacheRoot}
	var err error
	if v.listener, err = listenLoopback(ctx); err != nil {
		return fmt.Errorf("listen for the agent: %w", err)
	}
	defer func() { _ = v.listener.Close() }()
	if err := v.openCaches(); err != nil {
		return err
	}
	v.Log.Info("the supervisor answers", "socket", l.Addr().String(), "instance", v.info.Instance, "version", s.Version,
		"port", v.listener.Addr().(*net.TCPAddr).Port, "cacheRoot", s.CacheRoot)

	background, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	if os.Getpid() == 1 {
		go reapOrphans(background)
	}
	go v.watchMemory(background)
	failed := make(chan error, 1)
	go func() { failed <- v.accept(background, l) }()
	select {
	case <-ctx.Done():
		err = nil
	case err = <-failed:
	}
	v.shutdown()
	return err
}

// listenLoopback makes the socket that is handed to agents.
func listenLoopback(ctx context.Context) (*net.TCPListener, error) {
	var config net.ListenConfig
	// A copy of the socket is used in another process: a plain one has no surprises.
	config.SetMultipathTCP(false)
	l, err := config.Listen(ctx, "tcp4", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	return l.(*net.TCPListener), nil
}

// accept serves connections until the listener is closed.
func (s *service) accept(ctx context.Context, l *net.UnixListener) error {
	defer context.AfterFunc(ctx, func() { _ = l.Close() })()
	slots := make(chan struct{}, maxConnections)
	for {
		slots <- struct{}{} // the others wait in the backlog
		c, err := l.AcceptUnix()
		if err == nil {
			go func() {
				defer func() { <-slots }()
				s.serve(c)
			}()
			continue
		}
		<-slots
		if ctx.Err() != nil {
			return nil
		}
		if errors.Is(err, net.ErrClosed) {
			return err
		}
		// No descriptor is left, or no memory: that passes.
		s.Log.Warn("no connection can be accepted", "error", err)
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

// serve answers one request.
func (s *service) serve(c *net.UnixConn) {
	defer func() { _ = c.Close() }()
	uid, err := peerUID(c)
	if err != nil || uid != 0 {
		s.Log.Warn("a request that is not root's was refused", "uid", uid, "error", err)
		return
	}
	if err := c.SetReadDeadline(time.Now().Add(requestTimeout)); err != nil {
		return
	}
	b, files, err := receive(c)
	defer files.close()
	if err != nil && !errors.Is(err, errTruncated) {
		s.Log.Debug("a connection without a request", "error", err)
		return
	}
	if err == nil {
		err = s.handle(c, b, files)
	}
	if err == nil {
		return
	}
	refused, ok := errors.AsType[*failure](err)
	if !ok {
		refused = &failure{codeFailed, err.Error()}
	}
	if refused.Code == codeRefused || refused.Code == codeFailed {
		s.Log.Warn("a request was not done", "why", refused.Message)
	}
	s.respond(c, response{Failure: refused})
}

// respond sends one packet of an answer and says whether it was taken.
func (s *service) respond(c *net.UnixConn, a response, descriptors ...int) bool {
	a.Info = s.info
	a.Panics = s.panics.Load()
	err := c.SetWriteDeadline(time.Now().Add(requestTimeout))
	if err == nil {
		err = send(c, a, descriptors...)
	}
	if err != nil {
		s.Log.Debug("an answer was not taken", "error", err)
	}
	return err == nil
}

// handle does what a request asks for and answers it, or says why not.
func (s *service) handle(c *net.UnixConn, b []byte, files receivedFiles) error {
	r, err := decode(b, len(files))
	if err != nil {
		return err
	}
	switch r.Op {
	case opStart:
		return s.handleStart(c, r.Start, files)
	case opList:
		parts := chunks(s.list())
		for i, part := range parts {
			if !s.respond(c, response{Children: part, More: i+1 < len(parts)}) {
				break
			}
		}
		return nil
	case opListener:
		return s.respondWithFD(c, response{}, s.listener)
	case opStop:
		if k := s.find(r.ID); k != nil {
			k.stop(time.Duration(min(max(0, r.Grace), maxGrace.Milliseconds())) * time.Millisecond)
		}
	case opForget:
		if err := s.forget(r.ID); err != nil {
			return err
		}
	case opChild, opPidfd:
		k := s.find(r.ID)
		if k == nil {
			return &failure{codeUnknownChild, ErrUnknownChild.Error()}
		}
		if r.Op == opPidfd {
			if s.respondWithFD(c, response{Children: []Child{s.view(k)}}, k.pidfd) != nil {
				return &failure{codeExited, ErrExited.Error()}
			}
			return nil
		}
		k.awaitExitRecord()
		s.respond(c, response{Children: []Child{s.view(k)}})
		return nil
	}
	s.respond(c, response{})
	return nil
}

// respondWithFD sends an answer and a descriptor. An error says that this is closed.
func (s *service) respondWithFD(c *net.UnixConn, a response, descriptor syscall.Conn) error {
	raw, err := descriptor.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Control(func(fd uintptr) { s.respond(c, a, int(fd)) })
}

// handleStart starts a child. One whose client does not take the answer is ended: the
// client will start another.
func (s *service) handleStart(c *net.UnixConn, o *startRequest, files receivedFiles) error {
	k, err := s.start(o, files)
	if err != nil {
		return err
	}
	if !s.respond(c, response{Children: []Child{s.view(k)}}, int(k.pidfd.Fd())) {
		s.Log.Warn("a child was ended, because its client has gone", "use", o.Use, "id", k.id)
		k.signal(unix.SIGKILL)
	}
	go s.finish(k)
	return nil
}
