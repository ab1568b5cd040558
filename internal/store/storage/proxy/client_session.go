package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/store/storage"
)

const (
	// restartTimeout is how long a call waits for a Server that is not running, and reconnectInterval how often it looks.
	restartTimeout    = 5 * time.Second
	reconnectInterval = 50 * time.Millisecond

	// minBytesPerSecond is the slowest transfer that does not time out. In a drain, all saves of a node share its link.
	minBytesPerSecond = 64 << 10
	// typicalCopySize is assumed as the size of a file that is copied, which the Client does not know.
	typicalCopySize = 16 << 20
	// maxQueued is how much a large read or write may wait behind: 110 Pods with a pack of 16 MiB each.
	maxQueued = 110 * 16 << 20
)

// withQueue returns how many bytes the Server may have to move before it has read or written size bytes. A transfer that
// gave up in that queue would fail its whole save or restore, and on a slow link none might ever finish.
// The wait still ends if the bucket is away, because the Server gives up a request that makes no progress.
func withQueue(size int64) int64 {
	if size <= smallRead {
		return size
	}
	return size + maxQueued
}

// errDisconnected means that the Server is not running, or has ended during a call. The cause is only quoted, never
// wrapped: a missing socket must not read as a missing file, nor a closed connection as the end of one.
var errDisconnected = errors.New("the store proxy is not running, or has been restarted")

func disconnected(cause error) error {
	if errno, ok := errors.AsType[syscall.Errno](cause); ok {
		cause = errno // without the socket's path
	}
	return unavailablef("%w (%s): if this lasts, see the log of the container store-proxy", errDisconnected, cause.Error())
}

func unavailablef(format string, args ...any) error {
	return storage.UnavailableError{Err: fmt.Errorf(format, args...)}
}

// session is the connection of one call, or of one new file.
type session struct {
	ctx          context.Context //nolint:containedctx // it applies to all calls of a storage.Writer
	client       Client
	conn         net.Conn
	stopWatching func() bool
	timeout      time.Duration // of the current request
}

// open returns a session on which nothing has been sent.
func (c Client) open(ctx context.Context) (*session, error) {
	return c.start(ctx, func(*session) error { return nil })
}

// repeatable runs a call that does no harm if it takes effect twice.
func (c Client) repeatable(ctx context.Context, call func(*session) error) error {
	s, err := c.start(ctx, call)
	if err != nil {
		return err
	}
	s.close()
	return nil
}

// start returns a session on which first has succeeded. It tries new ones while the Server may be restarting.
func (c Client) start(ctx context.Context, first func(*session) error) (*session, error) {
	var giveUpAt time.Time
	for {
		s, err := c.startOnce(ctx, first)
		if !errors.Is(err, errDisconnected) {
			return s, err
		}
		if giveUpAt.IsZero() {
			giveUpAt = time.Now().Add(min(restartTimeout, c.Timeout))
		}
		if time.Now().After(giveUpAt) {
			return nil, err
		}
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-time.After(reconnectInterval):
		}
	}
}

func (c Client) startOnce(ctx context.Context, first func(*session) error) (*session, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	conn, err := connect(ctx, c.Socket)
	if err != nil {
		return nil, disconnected(err)
	}
	s := &session{ctx: ctx, client: c, conn: conn}
	s.stopWatching = context.AfterFunc(ctx, func() { _ = conn.Close() })
	if err := first(s); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *session) close() {
	s.stopWatching()
	_ = s.conn.Close()
}

// exchange sends a request, and returns the first response unless that reports an error. The request may make the
// Server move transferSize bytes, which extends its timeout.
func (s *session) exchange(r request, payload []byte, transferSize int64) (response, error) {
	if err := context.Cause(s.ctx); err != nil { // the connection may not be closed yet
		return response{}, err
	}
	r.Caller = s.client.Caller
	s.timeout = s.client.Timeout + time.Duration(transferSize/minBytesPerSecond)*time.Second
	if err := s.conn.SetDeadline(time.Now().Add(s.timeout)); err != nil {
		return response{}, s.explain(err)
	}
	if err := writeFrame(s.conn, r, payload); err != nil {
		return response{}, s.explain(err)
	}
	return s.receive(r)
}

// receive returns the next response to a request, unless it reports an error.
func (s *session) receive(to request) (response, error) {
	var r response
	if err := readHeader(s.conn, &r); err != nil {
		return response{}, s.explain(err)
	}
	return r, r.err(to)
}

func (s *session) readPayload(p []byte) error {
	if _, err := io.ReadFull(s.conn, p); err != nil {
		return s.explain(err)
	}
	return nil
}

// explain returns the error of a call whose connection has failed.
func (s *session) explain(err error) error {
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return unavailablef("the store's bucket has not responded within %s: check its server, the network policies, and the log of the container store-proxy", s.timeout)
	}
	return disconnected(err)
}
