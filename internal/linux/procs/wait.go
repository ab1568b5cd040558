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

// rescanInterval is the delay between scans while they return ErrIncomplete. Otherwise there is no
// polling: a pidfd wakes the waiter.
const rescanInterval = 200 * time.Millisecond

// WaitPodExit blocks until the Pod has no processes, including any that start while it waits. Use
// it only for a terminating Pod: a running Pod may also have no processes between two containers.
// It keeps one process open at a time, blocks no OS thread and sends no signals.
//
// Errors: those of List, and that of ctx, which also wraps ErrIncomplete if incomplete scans were
// the reason for waiting.
func (f *Finder) WaitPodExit(ctx context.Context, podUID string) error {
	// Require two consecutive empty scans. If pids have just wrapped around, one scan can miss both
	// a parent that forks and exits, and its child.
	for empty := 0; empty < 2; {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("waiting for the processes of pod %s to exit: %w", podUID, err)
		}
		ps, err := f.List(podUID)
		if err != nil && !errors.Is(err, ErrIncomplete) {
			return err
		}
		switch {
		case len(ps) > 0:
			empty = 0
			for _, p := range ps { // all must exit, so the order does not matter
				if err := f.WaitProcessExit(ctx, p); err != nil {
					return fmt.Errorf("waiting for process %d of pod %s to exit: %w", p.PID, podUID, err)
				}
			}
		case err != nil:
			empty = 0
			select {
			case <-time.After(rescanInterval):
			case <-ctx.Done():
				return fmt.Errorf("waiting for the processes of pod %s to exit: %w: %w", podUID, ctx.Err(), err)
			}
		default:
			empty++
		}
	}
	return nil
}

// WaitProcessExit blocks until the process has exited or ctx is done.
func (f *Finder) WaitProcessExit(ctx context.Context, p Process) error {
	fd, err := unix.PidfdOpen(p.PID, unix.PIDFD_NONBLOCK)
	if errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
		return nil // the process has exited, or a thread has reused its pid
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

// WaitExit blocks until the process that pidfd refers to has exited or ctx is done. The process may
// be in another PID namespace. pidfd is switched to non-blocking mode.
func WaitExit(ctx context.Context, pidfd *os.File) error {
	own, err := unix.FcntlInt(pidfd.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("dup pidfd", err)
	}
	if err := unix.SetNonblock(own, true); err != nil {
		unix.Close(own)
		return fmt.Errorf("make the pidfd non-blocking: %w", err)
	}
	f := os.NewFile(uintptr(own), "pidfd") // non-blocking, so the runtime poller handles it
	defer f.Close()
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	// A deadline in the past ends the read.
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

// readable polls a pidfd without blocking. A pidfd becomes readable when all threads of its process
// have exited.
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
