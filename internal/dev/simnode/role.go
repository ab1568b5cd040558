package simnode

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// roleEnv names the role of a process that was started as part of a node.
const roleEnv = "NODE_MOUNTS_SIMNODE_ROLE"

// enteredEnv holds the mount namespace that Enter created, such as "mnt:[4026532000]". A child that
// inherits the variable counts as entered only if it is still in that namespace.
const enteredEnv = "NODE_MOUNTS_SIMNODE_NAMESPACE"

const (
	roleHost   = "host"   // plays kubelet in the node's mount namespace
	roleWorker = "worker" // a container's init process, or one of its helpers
	roleExec   = "exec"   // waits for a request, then execs it
	roleWhoami = "whoami" // prints its IDs; used when Exec runs a copy of this binary
)

// self refers to the running binary even where its path does not, as in a container or after `go
// test` has deleted it.
const self = "/proc/self/exe"

// socketFD is the file descriptor on which a role receives requests.
const socketFD = 3

// Main runs the role that this process was started for and exits, or returns if there is none.
// Every binary that uses this package must call it first in main or TestMain.
func Main() {
	role := os.Getenv(roleEnv)
	if role == "" {
		return
	}
	if err := run(role); err != nil {
		fmt.Fprintf(os.Stderr, "simnode %s: %v\n", role, err)
		os.Exit(1)
	}
	os.Exit(0)
}

func run(role string) error {
	// Use the umask of kubelet and container runtimes, not the caller's.
	unix.Umask(0o022)
	switch role {
	case roleHost:
		h := newHost(os.NewFile(socketFD+1, "descriptors"))
		serve(os.NewFile(socketFD, "socket"), dispatch(h.operations()))
	case roleWorker:
		serve(os.NewFile(socketFD, "socket"), newWorker().handle)
	case roleExec:
		return execProgram(os.NewFile(socketFD, "socket"))
	case roleWhoami:
		_, err := fmt.Printf("uid=%d euid=%d gid=%d egid=%d\n", os.Getuid(), os.Geteuid(), os.Getgid(), os.Getegid())
		return err
	default:
		return fmt.Errorf("%s names no role", roleEnv)
	}
	return nil
}

// Enter moves the process into a new, private mount namespace, so that its mounts do not affect the
// machine. It unshares the namespace and re-executes the binary with the same arguments. There is
// no second process, so signals, the exit code and the standard streams need no forwarding. Inside
// that namespace, including in child processes, Enter returns nil immediately.
//
// Call it right after Main, because the exec discards all earlier work. Without CAP_SYS_ADMIN the
// error wraps EPERM.
func Enter() error {
	in, err := entered()
	if in || err != nil {
		return err
	}
	// The namespace belongs to this thread until the exec. The thread is never unlocked, so that it
	// is not reused if the exec fails.
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		if errors.Is(err, unix.EPERM) {
			return fmt.Errorf("a mount namespace needs root's CAP_SYS_ADMIN: unshare: %w", err)
		}
		return fmt.Errorf("creating a mount namespace: unshare: %w", err)
	}
	// If "/" is shared, the new namespace is a peer of the old one, and mounts would propagate to
	// the machine.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("making the mount namespace private: mount: %w", err)
	}
	shadowInitMountinfo()
	ns, err := os.Readlink("/proc/thread-self/ns/mnt")
	if err != nil {
		return fmt.Errorf("reading the mount namespace ID: %w", err)
	}
	if err := os.Setenv(enteredEnv, ns); err != nil {
		return err
	}
	return fmt.Errorf("re-executing the binary: exec: %w", syscall.Exec(executablePath(), os.Args, os.Environ()))
}

// executablePath returns the running binary's path, or self if the path no longer refers to it.
// Executing self would use the mount in the old namespace, which appears in no mount table that an
// agent here can read.
func executablePath() string {
	path, err := os.Executable()
	if err != nil {
		return self
	}
	onDisk, err := os.Stat(path)
	if err != nil {
		return self
	}
	if running, err := os.Stat(self); err != nil || !os.SameFile(onDisk, running) {
		return self
	}
	return path
}

// shadowInitMountinfo binds this process's mountinfo over that of PID 1, which the agent reads as
// its node's mount table. If the bind fails, the agent cannot read that file either and works
// without it.
func shadowInitMountinfo() {
	_ = unix.Mount("/proc/self/mountinfo", "/proc/1/mountinfo", "", unix.MS_BIND, "")
}

// entered reports whether this process is in a namespace that Enter created.
func entered() (bool, error) {
	ns, err := os.Readlink("/proc/self/ns/mnt")
	if err != nil {
		return false, fmt.Errorf("reading the mount namespace ID: %w", err)
	}
	return os.Getenv(enteredEnv) == ns, nil
}

// child is a child process that is killed when we die.
type child struct {
	cmd  *exec.Cmd
	done chan struct{} // closed once it has exited and been reaped
}

// start starts cmd. The parent-death signal is tied to the forking thread rather than the process
// (prctl(2), PR_SET_PDEATHSIG), and Go may terminate threads. So the forking thread stays locked
// until the child has exited.
func start(cmd *exec.Cmd) (*child, error) {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	c := &child{cmd: cmd, done: make(chan struct{})}
	started := make(chan error)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err != nil {
			return
		}
		// The exit status is in cmd.ProcessState.
		_ = cmd.Wait()
		close(c.done)
	}()
	return c, <-started
}

func (c *child) pid() int { return c.cmd.Process.Pid }

// kill kills the child and waits for it. It succeeds if the child has already exited.
func (c *child) kill() error {
	if err := c.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("killing %s: %w", c.cmd.Args[0], err)
	}
	<-c.done
	return nil
}

// stderrWaitDelay limits the wait for an exited process's stderr, which its own children may still
// hold open.
const stderrWaitDelay = time.Second

// raceOptions makes a data race end a role's process, with the report on stderr. An inherited log_path would be resolved
// inside a container, where no test finds the report, and where a read-only root keeps the process from starting.
const raceOptions = "GORACE=halt_on_error=1 atexit_sleep_ms=0"

// role returns a command that runs exe, this binary or a copy, in the named role, with files
// starting at socketFD. label is shown by ps. Stderr goes through a pipe, because an inherited log
// file would look like a file that the Pod has open.
func role(exe, name, label string, files ...*os.File) *exec.Cmd {
	return &exec.Cmd{
		Path:       exe,
		Args:       []string{label},
		Env:        append(os.Environ(), roleEnv+"="+name, raceOptions),
		Stderr:     struct{ io.Writer }{os.Stderr},
		WaitDelay:  stderrWaitDelay,
		ExtraFiles: files,
	}
}

// execProgram implements roleExec. It waits for argv on sock, so that the process can be enrolled
// in a cgroup first, and then execs it. The peer reads either an error or, once exec has closed
// sock, EOF.
func execProgram(sock *os.File) error {
	unix.CloseOnExec(socketFD)
	var req request
	if err := json.NewDecoder(sock).Decode(&req); err != nil {
		return fmt.Errorf("waiting for the program to run: %w", err)
	}
	env := []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", roleEnv + "=" + roleWhoami}
	err := syscall.Exec(req.Argv[0], req.Argv, env)
	err = fmt.Errorf("exec %s: %w", strings.Join(req.Argv, " "), err)
	return json.NewEncoder(sock).Encode(response{Err: wireError(err)})
}
