// Package confined starts programs that nobody trusts: git for a tenant's repository, and
// what serves a mount.
//
// Such a program is an unprivileged user without capabilities or a way to any. It has the
// arguments, environment and descriptors of its exec.Cmd and nothing else of the process
// that starts it, and ends with that process. A Fence also hides files and processes.
//
// Go's SysProcAttr cannot do this in the order that it takes. So this program is started
// once more, reads from a socket what it is to become, gives everything up and executes
// the other program.
package confined

import (
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// Argv0 is the first argument of a process that is about to become another program.
const Argv0 = "node-mounts-confined"

// Spec is what a program may do.
type Spec struct {
	UID, GID  int            // never 0
	Limits    map[int]uint64 // by resource, see setrlimit(2)
	Isolation *Isolation     // nil: it sees what its user may see
	// ExecLastFile executes the last of the command's ExtraFiles instead of its Path. The program
	// does not keep that one.
	ExecLastFile bool
}

// execRequest is what the new process is told. It may hold secrets, so it is no argument.
type execRequest struct {
	Spec      Spec
	Path, Dir string
	Args, Env []string
}

// Start starts the program of cmd and returns when it is being executed, or why it is not.
// The end of ctx ends a start, but no program that runs.
//
// The caller must call wait, which is cmd.Wait. Until then nobody else gets the process's
// number. What the program has started in its session ends with it.
func Start(ctx context.Context, cmd *exec.Cmd, s Spec) (wait func() error, err error) {
	sock, childSock, err := socketPair()
	if err != nil {
		return nil, err
	}
	defer sock.Close()
	req := execRequest{Spec: s, Path: cmd.Path, Dir: cmd.Dir, Args: cmd.Args, Env: cmd.Env}
	// The program itself, also when its file has been replaced since it started.
	cmd.Path, cmd.Dir, cmd.Env = "/proc/self/exe", "/", []string{}
	cmd.Args = []string{Argv0, strconv.Itoa(firstExtraFD + len(cmd.ExtraFiles))}
	cmd.ExtraFiles = append(cmd.ExtraFiles[:len(cmd.ExtraFiles):len(cmd.ExtraFiles)], childSock)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	if s.Isolation != nil {
		cmd.SysProcAttr.Unshareflags = unix.CLONE_NEWNS // and, by Go, every mount made private
		// The kernel ends every process of a pid namespace with its first one.
		cmd.SysProcAttr.Cloneflags = unix.CLONE_NEWPID | unix.CLONE_NEWIPC
	}
	wait, err = fork(cmd)
	childSock.Close()
	if err != nil {
		return nil, fmt.Errorf("start a process: %w", err)
	}

	stop := context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })
	defer stop()
	// Why a process ended before it read this is what wait says.
	_ = gob.NewEncoder(sock).Encode(req)
	// The link is closed when the program is executed. What comes before is why it is not.
	const most = 4 << 10
	childErr, _ := io.ReadAll(io.LimitReader(sock, most))
	if ctx.Err() == nil && len(childErr) == 0 {
		return wait, nil
	}
	_ = cmd.Process.Kill()
	_ = wait()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return nil, errors.New(string(childErr))
}

// firstExtraFD is the descriptor of the first of a command's ExtraFiles.
const firstExtraFD = 3

func socketPair() (ours, childSock *os.File, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	return os.NewFile(uintptr(pair[0]), "link"), os.NewFile(uintptr(pair[1]), "link"), nil
}

// fork starts cmd on a thread that lives as long as the process: the kernel ends the
// process with that thread.
func fork(cmd *exec.Cmd) (wait func() error, err error) {
	started, reap, done := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	go func() {
		done <- thread.RunDisposable(func() error {
			if err := cmd.Start(); err != nil {
				return err
			}
			close(started)
			<-reap
			return waitForSession(cmd)
		})
	}()
	select {
	case <-started:
	case err := <-done:
		return nil, err
	}
	return func() error {
		close(reap)
		return <-done
	}, nil
}

// waitForSession waits for cmd, and ends what it has started: a helper that lives on would
// keep its descriptors, and with them a mount.
func waitForSession(cmd *exec.Cmd) error {
	pid := cmd.Process.Pid
	for errors.Is(unix.Waitid(unix.P_PID, pid, nil, unix.WEXITED|unix.WNOWAIT, nil), unix.EINTR) {
		continue
	}
	// The process is a zombie: its number is nobody else's yet.
	_ = unix.Kill(-pid, unix.SIGKILL)
	return cmd.Wait()
}

// Main runs this process as one that becomes another program, if it was started as one,
// and says whether it was. A program that calls Start calls Main before anything else, and
// exits with code.
func Main(args []string) (code int, ours bool) {
	if len(args) != 2 || args[0] != Argv0 {
		return 0, false
	}
	// What follows is done to this thread alone. execve ends the others, and the process is
	// what this thread is then.
	runtime.LockOSThread()
	fd, err := strconv.Atoi(args[1])
	if err != nil {
		return 1, true
	}
	sock := os.NewFile(uintptr(fd), "link")
	err = confineAndExec(sock, fd)
	_, _ = io.WriteString(sock, err.Error()) // a parent that has gone needs no answer
	return 1, true
}

// confineAndExec does not return when it succeeds.
func confineAndExec(sock *os.File, fd int) error {
	var m execRequest
	if err := gob.NewDecoder(sock).Decode(&m); err != nil {
		return fmt.Errorf("read what to become: %w", err)
	}
	if m.Spec.ExecLastFile {
		fd--
		m.Path = fmt.Sprintf("/proc/self/fd/%d", fd)
	}
	if m.Spec.Isolation != nil {
		if err := m.Spec.Isolation.applyMounts(); err != nil {
			return err
		}
	}
	if err := setLimits(m.Spec.Limits); err != nil {
		return err
	}
	if m.Spec.Isolation != nil {
		if err := m.Spec.Isolation.applyLandlock(m.Path); err != nil {
			return fmt.Errorf("landlock: %w", err)
		}
	}
	if err := dropPrivileges(m.Spec.UID, m.Spec.GID); err != nil {
		return err
	}
	if err := os.Chdir(m.Dir); err != nil {
		return err
	}
	if err := setParentDeathSignal(sock); err != nil {
		return err
	}
	// This process may have been given descriptors that nobody meant for it.
	if err := unix.CloseRange(uint(fd), math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		return fmt.Errorf("close what is not the program's: %w", err)
	}
	return fmt.Errorf("execute the program: %w", explainExecError(syscall.Exec(m.Path, m.Args, m.Env)))
}

func setLimits(limits map[int]uint64) error {
	unix.Umask(0o022)
	// A program that SIGXFSZ kills says nothing; one whose write fails says why. What is
	// ignored stays so across execve.
	signal.Ignore(unix.SIGXFSZ)
	for resource, value := range limits {
		if err := unix.Setrlimit(resource, &unix.Rlimit{Cur: value, Max: value}); err != nil {
			return fmt.Errorf("set limit %d: %w", resource, err)
		}
	}
	// 0 would still let the node's core_pattern hand a core, with a secret in it, to a
	// program. 1 is too small for any core, and to the kernel means that none is made.
	if err := unix.Setrlimit(unix.RLIMIT_CORE, &unix.Rlimit{Cur: 1, Max: 1}); err != nil {
		return fmt.Errorf("set the limit of core files: %w", err)
	}
	// Who starts this is among the last that a node short of memory ends. What runs for
	// tenants is among the first, before their Pods.
	if err := os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0); err != nil {
		return fmt.Errorf("be ended first where memory is short: %w", err)
	}
	return nil
}

// explainExecError adds what to do to an error of execve.
func explainExecError(err error) error {
	switch {
	case errors.Is(err, unix.ETXTBSY):
		return fmt.Errorf("%w: somebody has it open for writing", err)
	case errors.Is(err, unix.EACCES):
		return fmt.Errorf("%w: its user may not execute it, or its filesystem is mounted noexec", err)
	case errors.Is(err, unix.ENOENT):
		return fmt.Errorf("%w: it is not there, or its dynamic linker is not in this image", err)
	}
	return err
}
