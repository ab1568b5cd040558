package supervisor

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// DefaultGrace is the time between SIGTERM and SIGKILL for the children at shutdown. It is
	// shorter than kubelet's default grace period of 30 s.
	DefaultGrace = 25 * time.Second

	defaultChildren = 1024

	maxConnections     = 256
	requestTimeout     = 5 * time.Second  // to read a request, and to write each response packet
	startTimeout       = 10 * time.Second // for a child to execute its program
	killTimeout        = 5 * time.Second  // for a child to exit after SIGKILL
	outputTimeout      = time.Second      // to drain an exited child's output, which a descendant may hold open
	memoryPollInterval = time.Second
	idlePollInterval   = 100 * time.Millisecond
)

// Server is a supervisor. The zero value works. The program must call confined.Main.
type Server struct {
	Version   string
	CacheRoot string        // root-owned directory for the children's caches; "" disables caches
	Grace     time.Duration // 0 means DefaultGrace
	// ShutdownDelay is how long Serve continues after its context is canceled, if children are running.
	ShutdownDelay time.Duration
	// MaxChildren limits the running children; 0 means 1024. The same number of the most recent
	// exited children is kept.
	MaxChildren int
	Log         *slog.Logger // nil discards
	Output      *Output      // receives the children's output; nil discards
}

// service is the state of a running Server.
type service struct {
	Server
	info     Info
	listener *net.TCPListener
	root     *os.Root       // CacheRoot, or nil
	work     sync.WaitGroup // cache removals, and children whose exit is not recorded yet
	panics   atomic.Uint64  // see Info.Panics

	mu           sync.Mutex        // guards the fields below and each child's exit
	children     []*child          // oldest first
	running      int               // running children, plus starts in progress
	caches       map[string]*cache // names in use or being removed
	shuttingDown bool
}

// Serve handles requests on l until ctx is canceled and ShutdownDelay has passed, and closes l. It then
// sends SIGTERM to the children, and SIGKILL to those that remain after Grace. During that time it keeps
// responding but starts no children. It returns an error if setup or the listener fails.
func (s *Server) Serve(ctx context.Context, l *net.UnixListener) error {
	defer func() { _ = l.Close() }()
	v := &service{Server: *s, caches: map[string]*cache{}}
	v.Log = cmp.Or(v.Log, slog.New(slog.DiscardHandler))
	if v.Grace <= 0 {
		v.Grace = DefaultGrace
	}
	if v.MaxChildren <= 0 {
		v.MaxChildren = defaultChildren
	}
	v.info = Info{Protocol: Protocol, Instance: rand.Text(), Version: s.Version, CacheRoot: s.CacheRoot}
	var err error
	v.listener, err = listenLoopback(ctx)
	if err != nil {
		return fmt.Errorf("listen for the agent: %w", err)
	}
	defer func() { _ = v.listener.Close() }()
	if err := v.openCaches(); err != nil {
		return err
	}
	v.Log.Info("the supervisor is listening", "socket", l.Addr().String(), "instance", v.info.Instance, "version", s.Version,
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
		v.awaitIdle()
	case err = <-failed:
	}
	v.shutdown()
	return err
}

// awaitIdle waits until no child is running, for at most ShutdownDelay. When a node is emptied or shut down,
// the supervisor may get SIGTERM together with the Pods that still have to save to their mounts.
func (s *service) awaitIdle() {
	s.Log.Info("terminating", "delay", s.ShutdownDelay.String())
	for end := time.Now().Add(s.ShutdownDelay); time.Now().Before(end); time.Sleep(idlePollInterval) {
		if !slices.ContainsFunc(s.snapshot(), func(k *child) bool { return s.view(k).Exit == nil }) {
			return
		}
	}
}

// listenLoopback creates the listener that is passed to agents.
func listenLoopback(ctx context.Context) (*net.TCPListener, error) {
	var config net.ListenConfig
	// The socket is duplicated into another process, so keep it plain TCP.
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
		slots <- struct{}{} // excess connections wait in the backlog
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
		// Out of file descriptors or memory, which is transient.
		s.Log.Warn("accepting a connection failed", "error", err)
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

// serve handles the one request of a connection.
func (s *service) serve(c *net.UnixConn) {
	defer func() { _ = c.Close() }()
	uid, err := peerUID(c)
	if err != nil || uid != 0 {
		s.Log.Warn("rejected a request from a non-root user", "uid", uid, "error", err)
		return
	}
	if err := c.SetReadDeadline(time.Now().Add(requestTimeout)); err != nil {
		return
	}
	b, files, err := receive(c)
	defer files.close()
	if err != nil && !errors.Is(err, errTruncated) {
		s.Log.Debug("reading a request failed", "error", err)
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
		s.Log.Warn("a request failed", "error", refused.Message)
	}
	s.respond(c, response{Failure: refused})
}

// respond sends one response packet and reports whether that succeeded.
func (s *service) respond(c *net.UnixConn, a response, descriptors ...int) bool {
	a.Info = s.info
	a.Panics = s.panics.Load()
	err := c.SetWriteDeadline(time.Now().Add(requestTimeout))
	if err == nil {
		err = send(c, a, descriptors...)
	}
	if err != nil {
		s.Log.Debug("sending a response failed", "error", err)
	}
	return err == nil
}

// handle executes a request and sends the response. If it returns an error, the caller sends that
// instead.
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
		k.output.catchUp()
		s.respond(c, response{Children: []Child{s.view(k)}})
		return nil
	}
	s.respond(c, response{})
	return nil
}

// respondWithFD sends a response with a file descriptor. It returns an error if the descriptor is
// closed.
func (s *service) respondWithFD(c *net.UnixConn, a response, descriptor syscall.Conn) error {
	raw, err := descriptor.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Control(func(fd uintptr) { s.respond(c, a, int(fd)) })
}

// handleStart starts a child. If the response cannot be sent, it kills the child, because the
// client will start another.
func (s *service) handleStart(c *net.UnixConn, o *startRequest, files receivedFiles) error {
	k, err := s.start(o, files)
	if err != nil {
		return err
	}
	if !s.respond(c, response{Children: []Child{s.view(k)}}, int(k.pidfd.Fd())) {
		s.Log.Warn("killing a child whose client disconnected", "use", o.Use, "id", k.id)
		k.signal(unix.SIGKILL)
	}
	go s.finish(k)
	return nil
}
