package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/store/storage"
)

const (
	// sendTimeout limits the sending of a response, whose turn other calls may be waiting for.
	sendTimeout = 30 * time.Second
	// acceptBackoff follows an error of the listener, such as a lack of file descriptors.
	acceptBackoff = 100 * time.Millisecond
)

// Server serves a storage to Clients that run as root, or as the Server's own user. Set its fields, and call Serve.
type Server struct {
	Storage storage.Storage
	// Probe implements Client.Probe.
	Probe func(ctx context.Context) error
	// Observe is called, concurrently, at the end of each call. A new file counts as one.
	Observe func(Call)
	// Grace is how long the running calls may take once Serve is to return.
	Grace time.Duration
	Log   *slog.Logger

	limits *limits
}

// Call describes a call that has ended.
type Call struct {
	Op     Op
	Name   string
	Result Result
	// Message is the text of the error, if there was one.
	Message string
	// Bytes is how much content was read or written.
	Bytes int64
	// Duration is the time that the storage took, without the waits for a turn or for the Client's next request.
	Duration time.Duration
}

// Serve serves the listener until ctx is canceled, and closes it. It returns once all calls have ended.
func (s *Server) Serve(ctx context.Context, listener *net.UnixListener) {
	s.limits = newLimits()
	stopWatching := context.AfterFunc(ctx, func() { _ = listener.Close() })
	defer stopWatching()
	callCtx, cancelCalls := context.WithCancel(context.WithoutCancel(ctx))
	defer cancelCalls()
	var connections sync.WaitGroup
	for {
		conn, err := listener.AcceptUnix()
		if errors.Is(err, net.ErrClosed) {
			break
		}
		if err != nil {
			s.Log.Error("accepting a connection", "error", err)
			<-time.After(acceptBackoff)
			continue
		}
		connections.Go(func() { s.serveConnection(callCtx, conn) })
	}
	graceTimer := time.AfterFunc(s.Grace, cancelCalls)
	defer graceTimer.Stop()
	connections.Wait()
}

// connection is the Server's side of a session.
type connection struct {
	*Server
	conn   net.Conn
	cancel context.CancelFunc // ends the call, and closes conn
	// frames has the requests. It is closed when the connection ends.
	frames chan frame
	call   Call
}

type frame struct {
	request
	payload []byte
}

func (s *Server) serveConnection(ctx context.Context, conn *net.UnixConn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	if err := checkPeer(conn); err != nil {
		s.Log.Warn("refusing a connection", "error", err)
		return
	}
	c := &connection{Server: s, conn: conn, cancel: cancel, frames: make(chan frame)}
	go func() {
		defer cancel() // this is how a Client cancels its call
		c.readFrames(ctx)
	}()
	if first, ok := <-c.frames; ok {
		c.serve(ctx, first.request)
	}
}

// readFrames delivers complete frames until the connection ends. All payloads share one buffer, because a Client sends
// a request only after the response to the one before.
func (c *connection) readFrames(ctx context.Context) {
	defer close(c.frames)
	var buffer []byte
	for {
		var f frame
		if err := readHeader(c.conn, &f.request); err != nil {
			return
		}
		if f.Size < 0 || f.Size > maxWrite {
			return
		}
		buffer = slices.Grow(buffer[:0], f.Size)
		f.payload = buffer[:f.Size]
		if _, err := io.ReadFull(c.conn, f.payload); err != nil {
			return
		}
		select {
		case c.frames <- f:
		case <-ctx.Done():
			return
		}
	}
}

// serve runs the call that a connection's first request starts.
func (c *connection) serve(ctx context.Context, r request) {
	if r.Op == opProbe {
		c.send(responseTo(c.Probe(ctx)), nil)
		return
	}
	if err := r.validate(); err != nil {
		c.send(responseTo(err), nil)
		return
	}
	c.call = Call{Op: r.Op, Name: r.Name, Result: ResultCanceled}
	defer func() { c.Observe(c.call) }()
	switch r.Op {
	case OpRead:
		c.read(ctx, r)
	case OpList, OpListAll:
		c.list(ctx, r)
	case OpCreate:
		c.create(ctx, r)
	case OpCopy:
		c.finish(ctx, c.inTurn(ctx, r, func() error { return c.Storage.Copy(ctx, r.From, r.Name) }))
	case OpDelete:
		c.finish(ctx, c.inTurn(ctx, r, func() error { return c.Storage.Delete(ctx, r.Name) }))
	}
}

// validate checks the first request of a call on the storage.
func (r request) validate() error {
	hasValidFrom := r.Op != OpCopy || fs.ValidPath(r.From)
	switch {
	case !slices.Contains(Ops(), r.Op):
		return fmt.Errorf("the store proxy has no operation %.20q", r.Op)
	case !fs.ValidPath(r.Name) || !hasValidFrom:
		return errors.New("the request has an invalid name")
	case r.Offset < 0 || r.Length < 0 || r.Length > maxRead:
		return errors.New("the request has an invalid range")
	}
	return nil
}

// inTurn runs a call on the storage once its caller may have another.
func (c *connection) inTurn(ctx context.Context, r request, call func() error) error {
	endTurn, err := c.limits.calls.Wait(ctx, r.Caller)
	if err != nil {
		return err
	}
	defer endTurn()
	return c.timed(call)
}

func (c *connection) timed(call func() error) error {
	start := time.Now()
	err := call()
	c.call.Duration += time.Since(start)
	return err
}

// send sends a response, and reports whether it could.
func (c *connection) send(r response, payload []byte) bool {
	if err := c.conn.SetWriteDeadline(time.Now().Add(sendTimeout)); err != nil {
		return false
	}
	return writeFrame(c.conn, r, payload) == nil
}

// finish ends a call with a response that has nothing but its result. A canceled call gets none, so that a Client
// repeats what the end of the Server has interrupted.
func (c *connection) finish(ctx context.Context, err error) {
	if err != nil && ctx.Err() != nil {
		return
	}
	r := responseTo(err)
	c.call.Result, c.call.Message = r.Result, r.Message
	c.send(r, nil)
}

// read passes the content on in parts, so that its memory does not depend on its length.
func (c *connection) read(ctx context.Context, r request) {
	endTurn, err := c.limits.awaitRead(ctx, r.Caller, r.Length)
	if err != nil {
		return
	}
	defer endTurn()
	var n int
	err = c.timed(func() (err error) {
		n, err = storage.Stream(ctx, c.Storage, storage.Range{Name: r.Name, Offset: r.Offset, Length: r.Length}, c.sendContent)
		return err
	})
	isEOF := err == io.EOF //nolint:errorlint // a wrapped one is the end of a connection, and not of the file
	if err != nil && !isEOF {
		c.finish(ctx, err)
		return
	}
	c.call.Result, c.call.Bytes = ResultOK, int64(n)
	c.send(response{Result: ResultOK, At: n, EOF: isEOF}, nil)
}

// sendContent implements storage.Consumer.
func (c *connection) sendContent(content io.Reader, size int) error {
	buffer := make([]byte, min(size, readBuffer))
	for at := 0; at < size; at += len(buffer) {
		part := buffer[:min(size-at, len(buffer))]
		if _, err := io.ReadFull(content, part); err != nil {
			return err
		}
		if !c.send(response{Result: ResultOK, At: at, Size: len(part), More: true}, part) {
			c.cancel() // A retry must not send anything after half a frame.
			return context.Canceled
		}
	}
	return nil
}

// list leaves out the names that no file of the store can have. Anything may have put objects into a bucket.
func (c *connection) list(ctx context.Context, r request) {
	var entries []storage.Entry
	err := c.inTurn(ctx, r, func() (err error) {
		if r.Op == OpListAll {
			entries, err = c.Storage.ListAll(ctx, r.Name)
		} else {
			entries, err = c.Storage.ListPrefix(ctx, r.Name, r.Prefix)
		}
		return err
	})
	if err != nil {
		c.finish(ctx, err)
		return
	}
	c.call.Result = ResultOK
	entries = slices.DeleteFunc(entries, r.isInvalidEntry)
	for len(entries) > entriesPerResponse {
		if !c.send(response{Result: ResultOK, Entries: entries[:entriesPerResponse], More: true}, nil) {
			return
		}
		entries = entries[entriesPerResponse:]
	}
	c.send(response{Result: ResultOK, Entries: entries}, nil)
}

// create serves a new file. It holds no turn between two requests, which a tenant can delay.
func (c *connection) create(ctx context.Context, r request) {
	var file storage.Writer
	err := c.inTurn(ctx, r, func() (err error) {
		file, err = c.Storage.Create(ctx, r.Name)
		return err
	})
	if err != nil {
		c.finish(ctx, err)
		return
	}
	defer file.Abort()
	for c.send(response{Result: ResultOK}, nil) {
		next := <-c.frames
		switch next.Op {
		case opWrite:
			if err := c.write(file, next.payload); err != nil {
				file.Abort()
				c.finish(ctx, err)
				return
			}
		case opCommit:
			c.finish(ctx, c.inTurn(ctx, r, file.Commit))
			return
		case opAbort:
			file.Abort()
			c.send(response{Result: ResultOK}, nil)
			return
		default: // the connection has ended
			return
		}
	}
}

// write takes no turn. The storage usually only adds the bytes to a temporary file.
func (c *connection) write(file storage.Writer, p []byte) error {
	return c.timed(func() error {
		n, err := file.Write(p)
		c.call.Bytes += int64(n)
		return err
	})
}
