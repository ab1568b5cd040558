package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// defaultTimeout is longer than the server's startTimeout.
const defaultTimeout = 15 * time.Second

// Client calls a supervisor. Each call opens its own connection, so a Client is stateless and safe
// for concurrent use. Calls fail with ErrUnavailable, ErrUnknownChild, ErrExited, a *RemoteError,
// or an error about their arguments.
type Client struct {
	// Dial connects to the supervisor. It must return a *net.UnixConn of the network "unixpacket";
	// see DialSocket.
	Dial func(ctx context.Context) (net.Conn, error)
	// Timeout limits each call. 0 means 15 s.
	Timeout time.Duration
}

// Info returns the supervisor's version and instance.
func (c *Client) Info(ctx context.Context) (Info, error) {
	resp, _, err := c.call(ctx, request{Op: opInfo})
	return resp.Info, err
}

// List returns all children, oldest first, including exited ones that have not been forgotten.
func (c *Client) List(ctx context.Context) (Info, []Child, error) {
	resp, _, err := c.call(ctx, request{Op: opList})
	return resp.Info, resp.Children, err
}

// Start starts a child and returns once its program has been executed. The returned file is a
// non-blocking pidfd that becomes readable when the child exits; the caller must close it. If the
// connection breaks, the child may exist despite the error, and List shows it.
func (c *Client) Start(ctx context.Context, s Start) (Info, Child, *os.File, error) {
	if s.Program == nil {
		return Info{}, Child{}, nil, errors.New("start a child: no program")
	}
	req := startRequest{
		Use: s.Use, Note: s.Note, Args: asBytes(s.Args), Env: asBytes(s.Env), UID: s.UID, GID: s.GID,
		Memory: s.Memory, CacheName: s.CacheName, KeepCache: s.KeepCache, Files: len(s.Files),
	}
	if err := req.check(); err != nil {
		return Info{}, Child{}, nil, fmt.Errorf("start a child: %w", err)
	}
	var own []int
	defer func() {
		for _, fd := range own {
			unix.Close(fd)
		}
	}()
	for _, f := range append([]*os.File{s.Program}, s.Files...) {
		fd, err := duplicate(f)
		if err != nil {
			return Info{}, Child{}, nil, fmt.Errorf("start a child: %w", err)
		}
		own = append(own, fd)
	}
	resp, pidfd, err := c.call(ctx, request{Op: opStart, Start: &req}, own...)
	if err != nil {
		return resp.Info, Child{}, nil, err
	}
	if len(resp.Children) != 1 || pidfd == nil {
		pidfd.Close()
		return resp.Info, Child{}, nil, errMalformedResponse
	}
	return resp.Info, resp.Children[0], pidfd, nil
}

// Pidfd returns a pidfd like that of Start, for a child that an earlier agent started. It returns
// ErrExited if the child has exited.
func (c *Client) Pidfd(ctx context.Context, id string) (*os.File, error) {
	return c.descriptor(ctx, request{Op: opPidfd, ID: id})
}

// Child returns the state of one child. Exit is set as soon as the child's pidfd is readable.
func (c *Client) Child(ctx context.Context, id string) (Child, error) {
	resp, _, err := c.call(ctx, request{Op: opChild, ID: id})
	if err != nil {
		return Child{}, err
	}
	if len(resp.Children) != 1 {
		return Child{}, errMalformedResponse
	}
	return resp.Children[0], nil
}

// Stop sends the child SIGTERM, and SIGKILL after grace, which is capped at ten minutes. It does
// not wait. Stopping an exited or unknown child succeeds.
func (c *Client) Stop(ctx context.Context, id string, grace time.Duration) error {
	_, _, err := c.call(ctx, request{Op: opStop, ID: id, Grace: grace.Milliseconds()})
	return err
}

// Forget removes an exited child from the list, and releases its kept cache. It succeeds for an
// unknown child and fails for a running one.
func (c *Client) Forget(ctx context.Context, id string) error {
	_, _, err := c.call(ctx, request{Op: opForget, ID: id})
	return err
}

// Listener returns a duplicate of the supervisor's TCP listener, which is on a loopback port in the
// supervisor's network namespace. The socket listens for as long as the supervisor runs, even after
// the duplicate is closed, so connections queue up while no agent accepts them.
func (c *Client) Listener(ctx context.Context) (net.Listener, error) {
	f, err := c.descriptor(ctx, request{Op: opListener})
	if err != nil {
		return nil, err
	}
	defer f.Close()
	l, err := net.FileListener(f)
	if err != nil {
		return nil, fmt.Errorf("use the supervisor's socket: %w", err)
	}
	return l, nil
}

var errMalformedResponse = &RemoteError{"malformed response"}

// descriptor sends a request whose response is a file descriptor.
func (c *Client) descriptor(ctx context.Context, r request) (*os.File, error) {
	_, f, err := c.call(ctx, r)
	if err != nil {
		return nil, err
	}
	if f == nil {
		return nil, errMalformedResponse
	}
	return f, nil
}

// call sends one request. It returns the reassembled response and the file descriptor sent with it,
// if any.
func (c *Client) call(ctx context.Context, r request, descriptors ...int) (response, *os.File, error) {
	timeout := c.Timeout
	if timeout <= 0 {
		timeout = defaultTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := c.Dial(ctx)
	if err != nil {
		return response{}, nil, unavailable(ctx, err)
	}
	defer func() { _ = conn.Close() }()
	u, ok := conn.(*net.UnixConn)
	if !ok {
		return response{}, nil, fmt.Errorf("%w: a connection of type %T", ErrUnavailable, conn)
	}
	if r.Op == opStart {
		// Only the response identifies the new child. A call that was canceled now would leave a child
		// that the agent cannot stop.
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), timeout)
		defer cancel()
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	r.Protocol = Protocol
	if err := send(u, r, descriptors...); err != nil {
		return response{}, nil, unavailable(ctx, err)
	}
	return receiveResponse(ctx, u)
}

// receiveResponse reads the packets of one response, and returns it with the file descriptor that it carries, if any.
func receiveResponse(ctx context.Context, conn *net.UnixConn) (response, *os.File, error) {
	var all response
	for {
		packet, files, err := receivePacket(conn)
		if err != nil {
			return response{}, nil, unavailable(ctx, err)
		}
		if packet.Failure == nil && len(files) == 1 {
			return packet, files[0], nil
		}
		files.close()
		if packet.Failure != nil {
			return response{Info: packet.Info}, nil, packet.Failure.asError()
		}
		all.Info = packet.Info
		all.Children = append(all.Children, packet.Children...)
		if !packet.More {
			return all, nil, nil
		}
	}
}

// receivePacket reads and decodes one packet of a response. The caller must close the files.
func receivePacket(conn *net.UnixConn) (response, receivedFiles, error) {
	content, files, err := receive(conn)
	if err != nil {
		files.close()
		return response{}, nil, err
	}
	var packet response
	if err := json.Unmarshal(content, &packet); err != nil {
		files.close()
		return response{}, nil, err
	}
	return packet, files, nil
}

// unavailable wraps a connection error in ErrUnavailable. If ctx is done, its cause replaces err.
func unavailable(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, err)
}

// duplicate dups f. It avoids (*os.File).Fd, which would switch the shared file description to
// blocking mode.
func duplicate(f *os.File) (int, error) {
	raw, err := f.SyscallConn()
	if err != nil {
		return -1, err
	}
	fd := -1
	controlErr := raw.Control(func(n uintptr) {
		fd, err = unix.FcntlInt(n, unix.F_DUPFD_CLOEXEC, 0)
	})
	if controlErr != nil {
		return -1, controlErr
	}
	if err != nil {
		return -1, os.NewSyscallError("dup", err)
	}
	return fd, nil
}
