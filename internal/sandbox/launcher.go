package sandbox

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// helperName is how ps lists those of our processes that run beside the commands.
const helperName = "sandbox-helper"

// hideName replaces the name and the command line of this process with helperName. Otherwise `pkill node`, the usual way
// to stop a development server, would end the container. os.Args is unusable afterwards.
func hideName() {
	_ = os.WriteFile("/proc/self/comm", []byte(helperName), 0) // the process works under any name
	// These strings point into the memory that /proc shows as the command line.
	for i, arg := range os.Args {
		memory := unsafe.Slice(unsafe.StringData(arg), len(arg))
		if i == 0 {
			memory = memory[copy(memory, helperName):]
		}
		clear(memory)
	}
}

// exitStatus is that of a child process, which has reported its own error.
type exitStatus int

func (s exitStatus) Error() string {
	return fmt.Sprintf("the command has exited with status %d", int(s))
}

// exitError returns the exitStatus of a process, or nil for success.
func exitError(status syscall.WaitStatus) error {
	switch {
	case status.Signaled():
		return exitStatus(128 + status.Signal()) // as a shell reports it
	case status.ExitStatus() != 0:
		return exitStatus(status.ExitStatus())
	}
	return nil
}

// supervise is the launcher's main loop, in every pool.
// It runs a command, which may be nil, until that or a signal ends it. Meanwhile it reaps the processes that have lost
// their parent: a daemon that stays a zombie looks alive to whoever finds its PID file, and so cannot be started again.
//
// The command gets at most the allowed capabilities. background runs beside it, and its error ends the supervision.
func supervise(ctx context.Context, cmd *exec.Cmd, allowed capabilities, background func() error) error {
	// Signals are dropped while their channel is full, and a burst of exits must not displace a SIGTERM.
	exited, forwarded := make(chan os.Signal, 1), make(chan os.Signal, 1)
	signal.Notify(exited, unix.SIGCHLD)
	signal.Notify(forwarded, unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2)
	if ctx.Err() != nil {
		return nil // SIGTERM has come before that
	}
	// With shareProcessNamespace, this is not process 1.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("become the reaper of orphans: %w", err)
	}
	hideName()
	child, err := startChild(cmd, allowed)
	if err != nil {
		return err
	}
	backgroundResult := make(chan error, 1)
	go func() { backgroundResult <- background() }()
	idle := make(chan struct{})
	awaitIdle := sync.OnceFunc(func() { go closeWhenIdle(idle, child.Pid) })
	for {
		select {
		case err := <-backgroundResult:
			if err != nil {
				return err
			}
		case received := <-forwarded:
			if child == nil {
				return nil
			}
			_ = child.Signal(received) // SIGCHLD follows if it has exited
			if received == unix.SIGTERM && isSandboxd(child) {
				awaitIdle()
			}
		case <-idle:
			_ = child.Kill() // or it has exited
			return nil
		case <-exited:
			if hasExited, err := reap(child); hasExited {
				return err
			}
		}
	}
}

// startChild returns nil if cmd is nil.
func startChild(cmd *exec.Cmd, allowed capabilities) (*os.Process, error) {
	if cmd == nil {
		return nil, nil
	}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	err := thread.RunDisposable(func() error {
		if err := allowed.limitChildren(); err != nil {
			return err
		}
		return cmd.Start()
	})
	return cmd.Process, err
}

// reap waits for all processes that have exited. If child is one of them, err is its exitStatus, or nil for success.
func reap(child *os.Process) (hasExited bool, err error) {
	for {
		var status syscall.WaitStatus
		pid, _ := syscall.Wait4(-1, &status, unix.WNOHANG, nil) // it fails only if there is no child
		if pid <= 0 {
			return false, nil
		}
		if child != nil && pid == child.Pid {
			return true, exitError(status)
		}
	}
}
