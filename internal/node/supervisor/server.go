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
	svc := &service{Server: *s, caches: map[string]*cache{}}
	svc.Log = cmp.Or(svc.Log, slog.New(slog.DiscardHandler))
	if svc.Grace <= 0 {
		svc.Grace = DefaultGrace
	}
	if svc.MaxChildren <= 0 {
		svc.MaxChildren = defaultChildren
	}
	svc.info = Info{Protocol: Protocol, Instance: rand.Text(), Version: s.Version, CacheRoot: s.CacheRoot}
	var err error
	svc.listener, err = listenLoopback(ctx)
	if err != nil {
		return fmt.Errorf("listen for the agent: %w", err)
	}
	defer func() { _ = svc.listener.Close() }()
	if err := svc.openCaches(); err != nil {
		return err
	}
	svc.Log.Info("the supervisor is listening", "socket", l.Addr().String(), "instance", svc.info.Instance, "version", s.Version,
		"port", svc.listener.Addr().(*net.TCPAddr).Port, "cacheRoot", s.CacheRoot)

	background, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	if os.Getpid() == 1 {
		go reapOrphans(background)
	}
	go svc.watchMemory(background)
	failed := make(chan error, 1)
	go func() { failed <- svc.accept(background, l) }()
	select {
	case <-ctx.Done():
		svc.awaitIdle()
	case err = <-failed:
	}
	svc.shutdown()
	return err
}

// awaitIdle waits until no child is running, for at most ShutdownDelay. When a node is emptied or shut down,
// the supervisor may get SIGTERM together with the Pods that still have to save to their mounts.
func (s *service) awaitIdle() {
	s.Log.Info("terminating", "delay", s.ShutdownDelay.String())
	isRunning := func(proc *child) bool { return s.describe(proc).Exit == nil }
	end := time.Now().Add(s.ShutdownDelay)
	for time.Now().Before(end) && slices.ContainsFunc(s.allChildren(), isRunning) {
		time.Sleep(idlePollInterval)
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
	if errors.Is(err, errTruncated) {
		s.respondWithError(c, err)
		return
	}
	if err != nil {
		s.Log.Debug("reading a request failed", "error", err)
		return
	}
	if err := s.handle(c, b, files); err != nil {
		s.respondWithError(c, err)
	}
}

// respondWithError sends err as the response, and logs it unless it is routine.
func (s *service) respondWithError(c *net.UnixConn, err error) {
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
func (s *service) respond(c *net.UnixConn, resp response, descriptors ...int) bool {
	resp.Info = s.info
	resp.Panics = s.panics.Load()
	if err := c.SetWriteDeadline(time.Now().Add(requestTimeout)); err != nil {
		s.Log.Debug("setting the deadline of a response failed", "error", err)
		return false
	}
	if err := send(c, resp, descriptors...); err != nil {
		s.Log.Debug("sending a response failed", "error", err)
		return false
	}
	return true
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
		s.handleList(c)
		return nil
	case opListener:
		return s.respondWithFD(c, response{}, s.listener)
	case opStop:
		if proc := s.find(r.ID); proc != nil {
			milliseconds := min(max(0, r.Grace), maxGrace.Milliseconds())
			proc.stop(time.Duration(milliseconds) * time.Millisecond)
		}
	case opForget:
		if err := s.forget(r.ID); err != nil {
			return err
		}
	case opChild:
		return s.handleChild(c, r.ID)
	case opPidfd:
		return s.handlePidfd(c, r.ID)
	}
	s.respond(c, response{})
	return nil
}

// handleList sends all children, in as many packets as they need.
func (s *service) handleList(c *net.UnixConn) {
	parts := chunks(s.list())
	for i, part := range parts {
		sent := s.respond(c, response{Children: part, More: i+1 < len(parts)})
		if !sent {
			return
		}
	}
}

// handleChild sends the state of one child, including all that it has printed so far.
func (s *service) handleChild(c *net.UnixConn, id string) error {
	proc := s.find(id)
	if proc == nil {
		return &failure{codeUnknownChild, ErrUnknownChild.Error()}
	}
	proc.awaitExitRecord()
	proc.output.catchUp()
	s.respond(c, response{Children: []Child{s.describe(proc)}})
	return nil
}

// handlePidfd sends the pidfd of a running child.
func (s *service) handlePidfd(c *net.UnixConn, id string) error {
	proc := s.find(id)
	if proc == nil {
		return &failure{codeUnknownChild, ErrUnknownChild.Error()}
	}
	err := s.respondWithFD(c, response{Children: []Child{s.describe(proc)}}, proc.pidfd)
	if err != nil { // the pidfd is closed when the child exits
		return &failure{codeExited, ErrExited.Error()}
	}
	return nil
}

// respondWithFD sends a response with a file descriptor. It returns an error if the descriptor is
// closed.
func (s *service) respondWithFD(c *net.UnixConn, resp response, descriptor syscall.Conn) error {
	raw, err := descriptor.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Control(func(fd uintptr) { s.respond(c, resp, int(fd)) })
}

// handleStart starts a child. If the response cannot be sent, it kills the child, because the
// client will start another.
func (s *service) handleStart(c *net.UnixConn, req *startRequest, files receivedFiles) error {
	proc, err := s.start(req, files)
	if err != nil {
		return err
	}
	sent := s.respond(c, response{Children: []Child{s.describe(proc)}}, int(proc.pidfd.Fd()))
	if !sent {
		s.Log.Warn("killing a child whose client disconnected", "use", req.Use, "id", proc.id)
		proc.signal(unix.SIGKILL)
	}
	go s.finish(proc)
	return nil
}
