package procs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// rescanInterval is between two scans while processes cannot be looked into. It
// passes at no other time: the end of a process wakes the waiter.
const rescanInterval = 200 * time.Millisecond

// WaitPodExit returns nil when the Pod has no process any more. It is meant for
// a Pod that is being deleted: between two containers of one that goes on there
// may be none either. Processes that start while it waits are waited for too.
// It holds one descriptor at a time and blocks no thread, and it signals
// nothing.
//
// Errors: the context's, with ErrCannotTell where that was what kept it; those
// of Of.
func (f *Finder) WaitPodExit(ctx context.Context, podUID string) error {
	// A process may start another and end between the moments at which a scan
	// passes the two, if pids have just wrapped: one empty scan is no proof.
	for empty := 0; empty < 2; {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("waiting for the pod %s to end: %w", podUID, err)
		}
		ps, err := f.List(podUID)
		if err != nil && !errors.Is(err, ErrIncomplete) {
			return err
		}
		switch {
		case len(ps) > 0:
			empty = 0
			for _, p := range ps { // all have to end, so the order does not matter
				if err := f.waitOne(ctx, p); err != nil {
					return fmt.Errorf("waiting for process %d of the pod %s to end: %w", p.PID, podUID, err)
				}
			}
		case err != nil:
			empty = 0
			select {
			case <-time.After(rescanInterval):
			case <-ctx.Done():
				return fmt.Errorf("waiting for the pod %s to end: %w: %w", podUID, ctx.Err(), err)
			}
		default:
			empty++
		}
	}
	return nil
}

func (f *Finder) waitOne(ctx context.Context, p Process) error {
	fd, err := unix.PidfdOpen(p.PID, unix.PIDFD_NONBLOCK)
	if errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
		return nil // it has ended, or the number is a thread's by now
	}
	if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	pidfd := os.NewFile(uintptr(fd), "pidfd")
	defer pidfd.Close()
	// Check for pid reuse after opening the pidfd. Only the pidfd decides whether the process
	// has exited: a listing of /proc/PID/task can miss threads while others are exiting.
	d, _, err := openDir(filepath.Join(f.dir, strconv.Itoa(p.PID)))
	if errors.Is(err, ErrExited) {
		return nil
	}
	if err != nil {
		return err
	}
	d.Close()
	if d.start != p.Start {
		return nil
	}
	return WaitExit(ctx, pidfd)
}

// WaitExit waits until the process of a pidfd has ended. The pidfd may be of another
// pid namespace, and is made non-blocking.
func WaitExit(ctx context.Context, pidfd *os.File) error {
	own, err := unix.FcntlInt(pidfd.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err == nil {
		err = unix.SetNonblock(own, true)
	}
	if err != nil {
		return os.NewSyscallError("dup pidfd", err)
	}
	f := os.NewFile(uintptr(own), "pidfd") // which the poller takes, as it does not block
	defer f.Close()
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { _ = f.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	var pollErr error
	err = conn.Read(func(fd uintptr) bool {
		var exited bool
		exited, pollErr = readable(int(fd))
		return exited || pollErr != nil
	})
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return ctx.Err()
	}
	return errors.Join(err, pollErr)
}

// readable asks without waiting. A pidfd is readable when its process, with
// all of its threads, has ended.
func readable(fd int) (bool, error) {
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	for {
		n, err := unix.Poll(fds, 0)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		return n > 0, os.NewSyscallError("poll", err)
	}
}
