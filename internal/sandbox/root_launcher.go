package sandbox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/mnt/pivot"
	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// exitStatus is that of the launcher's command, which has reported its own error.
type exitStatus int

func (s exitStatus) Error() string {
	return fmt.Sprintf("the command has exited with status %d", int(s))
}

// launch is the first process of a container of the root image. It uses no file of the mount, so that can be rewound.
func launch(ctx context.Context, volume string, argv []string, log io.Writer) error {
	table, err := mnt.ReadMountinfo("/proc/self/mountinfo")
	if err != nil {
		return fmt.Errorf("read the mount table: %w", err)
	}
	if err := checkTemplate(volume, table); err != nil {
		return err
	}
	if runsInGVisor() {
		allowed, err := nest()
		if err != nil {
			return err
		}
		return supervise(ctx, argv, allowed, func() error { return followRoot(ctx, pivot.Volumes(table), log) })
	}
	if err := os.Chdir(rootfs.LauncherDir); err != nil { // a pivot would move a working directory of "/" into the root
		return err
	}
	return supervise(ctx, argv, boundingSet(), func() error {
		warn(log, awaitRoot(ctx, volume)) // for `kubectl exec`: other commands fill /run themselves
		return nil
	})
}

// checkTemplate finds the mistakes of a Pod's template while the Pod is still in its pool.
func checkTemplate(volume string, table []mnt.Mount) error {
	if err := checkRootContainer(); err != nil {
		return err
	}
	// A container that restarts can be in its root before it gets here.
	if err := pivot.CheckRootImage(); err != nil && !isInRoot() {
		return cmdline.Usage(fmt.Errorf("%w, and what is written there would be lost", err), "set securityContext.readOnlyRootFilesystem: true")
	}
	if volume != grant.DefaultMountPath {
		return cmdline.Usage(fmt.Errorf("a root cannot come from %s", volume), "mount the gateway volume at "+grant.DefaultMountPath)
	}
	isInTheWay := func(m mnt.Mount) bool { return m.Point == rootfs.GatewayParent || m.Point == rootfs.LauncherDir }
	if i := slices.IndexFunc(table, isInTheWay); i >= 0 && !isInRoot() {
		return cmdline.Usage(fmt.Errorf("a root cannot keep a volume at %s", table[i].Point), "change its mountPath")
	}
	for _, dir := range []string{rootfs.StateDir, runDir} {
		if err := unix.Access(dir, unix.W_OK); err != nil {
			return cmdline.Usage(fmt.Errorf("write to %s: %w", dir, err), "mount an emptyDir there")
		}
	}
	if runsInGVisor() {
		return checkGVisor(table)
	}
	uids, err := user.CurrentProcessUIDMap()
	if err != nil {
		return fmt.Errorf("read the mapping of user IDs: %w", err)
	}
	if isNodeNamespace := len(uids) == 1 && uids[0].Count == math.MaxUint32; isNodeNamespace {
		return cmdline.Usage(errors.New("a root needs a user namespace or gVisor"), "set hostUsers: false, or the runtimeClassName of gVisor")
	}
	return nil
}

func checkGVisor(table []mnt.Mount) error {
	isReadOnlyGateway := func(m mnt.Mount) bool { return m.Point == grant.DefaultMountPath && m.Flags&mnt.ReadOnly != 0 }
	if slices.ContainsFunc(table, isReadOnlyGateway) {
		return cmdline.Usage(errors.New("under gVisor, the root would be read-only"), "remove readOnly from the volumeMount of the gateway volume")
	}
	return nil
}

// warn prints a problem that stops nothing, unless it is nil.
func warn(log io.Writer, problem error) {
	if problem != nil {
		fmt.Fprintf(log, "warning: %s\nhint: %s\n", cmdline.Sanitize(problem.Error()), cmdline.Hint(problem))
	}
}

// supervise runs a command, or nothing, until that or a signal ends it. Meanwhile it reaps the processes that have lost
// their parent: a daemon that stays a zombie looks alive to whoever finds its PID file, and so cannot be started again.
//
// The command gets at most the allowed capabilities. background runs beside it, and its error ends the supervision.
func supervise(ctx context.Context, argv []string, allowed capabilities, background func() error) error {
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
	child, err := startChild(argv, allowed)
	if err != nil {
		return err
	}
	backgroundResult := make(chan error, 1)
	go func() { backgroundResult <- background() }()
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
		case <-exited:
			if hasExited, err := reap(child); hasExited {
				return err
			}
		}
	}
}

// startChild returns nil if argv is empty.
func startChild(argv []string, allowed capabilities) (*os.Process, error) {
	if len(argv) == 0 {
		return nil, nil
	}
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	err := thread.RunDisposable(func() error {
		if err := allowed.limitChildren(); err != nil {
			return err
		}
		if err := cmd.Start(); err != nil {
			return cmdline.WithHint(err, "start a program of the root through `"+binaryName+" exec --`, which waits for the mount")
		}
		return nil
	})
	return cmd.Process, err
}

// reap waits for all processes that have exited. If child is one of them, err is its exitStatus, or nil for success.
func reap(child *os.Process) (hasExited bool, err error) {
	for {
		var status unix.WaitStatus
		pid, _ := unix.Wait4(-1, &status, unix.WNOHANG, nil) // it fails only if there is no child
		switch {
		case pid <= 0:
			return false, nil
		case child == nil || pid != child.Pid:
		case status.Signaled():
			return true, exitStatus(128 + status.Signal()) // as a shell reports it
		case status.ExitStatus() != 0:
			return true, exitStatus(status.ExitStatus())
		default:
			return true, nil
		}
	}
}

// listRootProcesses returns "PID NAME" for each process that does not run a program of the root image. Under gVisor,
// the node cannot know them.
func listRootProcesses() ([]string, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("list the processes: %w", err)
	}
	var processes []string
	for _, entry := range entries {
		if pid, err := strconv.Atoi(entry.Name()); err != nil || pid == 1 {
			continue
		}
		dir := filepath.Join("/proc", entry.Name())
		program, err := os.Readlink(dir + "/exe") // that of another user cannot be read, and so is listed
		hasExited := errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ESRCH)
		if hasExited || strings.HasPrefix(program, rootfs.LauncherDir+"/") {
			continue
		}
		name, _ := os.ReadFile(dir + "/comm") // it may exit meanwhile
		processes = append(processes, entry.Name()+" "+cmdline.Sanitize(strings.TrimSpace(string(name))))
	}
	return processes, nil
}
