// Package confined starts untrusted processes: git for a tenant's repository, and the FUSE servers
// of mounts.
//
// A confined process runs as an unprivileged user, has no capabilities and cannot gain any. It
// inherits only the arguments, environment and file descriptors of its exec.Cmd, and is killed when
// its parent exits. None of its descendants outlives it. An Isolation additionally hides files and
// other processes from it.
//
// syscall.SysProcAttr cannot apply these steps in the required order. Start therefore re-executes
// the current binary as a helper, which reads an execRequest from a socket, drops its privileges
// and executes the target program.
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
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// Argv0 is the argv[0] that identifies the re-executed helper process.
const Argv0 = "node-mounts-confined"

// Spec describes the identity and the restrictions of a confined process.
type Spec struct {
	UID, GID  int            // must not be 0
	Limits    map[int]uint64 // soft and hard limit by RLIMIT_* resource, see setrlimit(2)
	Isolation *Isolation     // if nil, only the user's permissions restrict access
	// ExecLastFile executes the last of the command's ExtraFiles instead of its Path. The process
	// does not inherit that descriptor.
	ExecLastFile bool
}

// execRequest describes the program to execute. It may contain secrets, so it is sent over a socket
// and not on the command line.
type execRequest struct {
	Spec      Spec
	Path, Dir string
	Args, Env []string
}

// Start starts cmd under the restrictions in s. It returns once execve(2) has succeeded, or with
// the error that prevented it. Cancelling ctx aborts the start but does not affect a running
// process.
//
// The caller must call wait in place of cmd.Wait; until then the pid cannot be reused. When the
// process exits, wait kills the rest of its process group.
func Start(ctx context.Context, cmd *exec.Cmd, s Spec) (wait func() error, err error) {
	sock, childSock, err := socketPair()
	if err != nil {
		return nil, err
	}
	defer sock.Close()
	req := execRequest{Spec: s, Path: cmd.Path, Dir: cmd.Dir, Args: cmd.Args, Env: cmd.Env}
	// /proc/self/exe is the running binary even if its file has since been replaced.
	cmd.Path = "/proc/self/exe"
	cmd.Dir = "/"
	cmd.Env = []string{}
	cmd.Args = []string{Argv0, strconv.Itoa(firstExtraFD + len(cmd.ExtraFiles))}
	cmd.ExtraFiles = append(slices.Clip(cmd.ExtraFiles), childSock)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	if s.Isolation != nil {
		cmd.SysProcAttr.Unshareflags = unix.CLONE_NEWNS // Go then also makes every mount private
		// When the init process of a PID namespace exits, the kernel kills all others in it.
		cmd.SysProcAttr.Cloneflags = unix.CLONE_NEWPID | unix.CLONE_NEWIPC
	}
	wait, err = fork(cmd)
	childSock.Close()
	if err != nil {
		return nil, fmt.Errorf("start a process: %w", err)
	}

	stop := context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })
	defer stop()
	// If the helper exits before reading the request, wait reports the reason.
	_ = gob.NewEncoder(sock).Encode(req)
	// A successful execve closes the socket. Anything written before that is an error message.
	const maxErrorLen = 4 << 10
	childErr, _ := io.ReadAll(io.LimitReader(sock, maxErrorLen))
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

// firstExtraFD is the descriptor number of exec.Cmd.ExtraFiles[0] in the child.
const firstExtraFD = 3

func socketPair() (ours, childSock *os.File, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	return os.NewFile(uintptr(pair[0]), "link"), os.NewFile(uintptr(pair[1]), "link"), nil
}

// fork starts cmd from a thread that stays alive until wait is called. The kernel sends the
// parent-death signal when the creating thread exits, not the process (see prctl(2)).
func fork(cmd *exec.Cmd) (wait func() error, err error) {
	started := make(chan struct{})
	reap := make(chan struct{}) // closed by wait
	done := make(chan error, 1)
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

// waitForSession waits for cmd to exit and then kills its process group. A surviving child would
// keep inherited descriptors open, and with them a mount.
func waitForSession(cmd *exec.Cmd) error {
	pid := cmd.Process.Pid
	for {
		err := unix.Waitid(unix.P_PID, pid, nil, unix.WEXITED|unix.WNOWAIT, nil)
		if !errors.Is(err, unix.EINTR) {
			break
		}
	}
	// The process is an unreaped zombie, so its pid cannot have been reused.
	_ = unix.Kill(-pid, unix.SIGKILL)
	return cmd.Wait()
}

// Main runs the helper if args identify this process as one, and reports in ours whether they did.
// A binary that calls Start must call Main first thing in main, and exit with code if ours is true.
func Main(args []string) (code int, ours bool) {
	if len(args) != 2 || args[0] != Argv0 {
		return 0, false
	}
	// Some of the following steps affect only the calling thread. execve destroys all other
	// threads, and the new program gets this thread's credentials and restrictions.
	runtime.LockOSThread()
	fd, err := strconv.Atoi(args[1])
	if err != nil {
		return 1, true
	}
	sock := os.NewFile(uintptr(fd), "link")
	err = confineAndExec(sock, fd)
	_, _ = io.WriteString(sock, err.Error()) // fails only if the parent has exited
	return 1, true
}

// confineAndExec reads the request from sock, whose descriptor number is fd, applies the
// restrictions and executes the program. It returns only on failure.
func confineAndExec(sock *os.File, fd int) error {
	var req execRequest
	if err := gob.NewDecoder(sock).Decode(&req); err != nil {
		return fmt.Errorf("read the exec request: %w", err)
	}
	if req.Spec.ExecLastFile {
		fd-- // the program's descriptor precedes the socket's, and must be closed on exec too
		req.Path = fmt.Sprintf("/proc/self/fd/%d", fd)
	}
	if req.Spec.Isolation != nil {
		if err := req.Spec.Isolation.applyMounts(); err != nil {
			return err
		}
	}
	if err := setLimits(req.Spec.Limits); err != nil {
		return err
	}
	if req.Spec.Isolation != nil {
		if err := req.Spec.Isolation.applyLandlock(req.Path); err != nil {
			return fmt.Errorf("landlock: %w", err)
		}
	}
	if err := dropPrivileges(req.Spec.UID, req.Spec.GID); err != nil {
		return err
	}
	if req.Spec.Isolation == nil { // otherwise all descendants end with the PID namespace
		if err := forbidLeavingProcessGroup(); err != nil {
			return err
		}
	}
	if err := os.Chdir(req.Dir); err != nil {
		return fmt.Errorf("enter the working directory: %w", err)
	}
	if err := setParentDeathSignal(sock); err != nil {
		return err
	}
	// Do not leak descriptors that this process inherited unintentionally.
	if err := unix.CloseRange(uint(fd), math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		return fmt.Errorf("set close-on-exec on inherited file descriptors: %w", err)
	}
	err := syscall.Exec(req.Path, req.Args, req.Env)
	return fmt.Errorf("execute the program: %w", explainExecError(err))
}

// setLimits sets the umask, the resource limits and the OOM score that the program inherits.
func setLimits(limits map[int]uint64) error {
	unix.Umask(0o022)
	// A process killed by SIGXFSZ prints nothing, whereas one whose write fails with EFBIG reports
	// the error. Ignored signals stay ignored across execve.
	signal.Ignore(unix.SIGXFSZ)
	for resource, value := range limits {
		if err := unix.Setrlimit(resource, &unix.Rlimit{Cur: value, Max: value}); err != nil {
			return fmt.Errorf("set limit %d: %w", resource, err)
		}
	}
	// With a limit of 0, a core_pattern that pipes to a program would still receive a core dump,
	// secrets included. The kernel treats 1 as "no dump" for pipes, and it is too small for any
	// core file.
	if err := unix.Setrlimit(unix.RLIMIT_CORE, &unix.Rlimit{Cur: 1, Max: 1}); err != nil {
		return fmt.Errorf("set RLIMIT_CORE: %w", err)
	}
	// The parent is among the OOM killer's last choices. A process that works for a tenant must not
	// inherit that: it should be killed first, before the tenants' Pods.
	if err := os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0); err != nil {
		return fmt.Errorf("set oom_score_adj: %w", err)
	}
	return nil
}

// explainExecError adds the likely cause to an error from execve.
func explainExecError(err error) error {
	switch {
	case errors.Is(err, unix.ETXTBSY):
		return fmt.Errorf("%w: another process has it open for writing", err)
	case errors.Is(err, unix.EACCES):
		return fmt.Errorf("%w: the user has no permission to execute it, or its filesystem is mounted noexec", err)
	case errors.Is(err, unix.ENOENT):
		return fmt.Errorf("%w: it does not exist, or its dynamic linker is not in this image", err)
	}
	return err
}
