package sandbox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

// exitStatus is that of the launcher's command, which has reported its own error.
type exitStatus int

func (s exitStatus) Error() string {
	return fmt.Sprintf("the command has exited with status %d", int(s))
}

// launch is the first process of a container of the root image. It uses no file of the mount, so that can be rewound.
func launch(ctx context.Context, volume string, argv []string, log io.Writer) error {
	if err := checkTemplate(volume); err != nil {
		return err
	}
	// The next container of this Pod must start as this one has. If that fails here, it tries again.
	defer func() { _ = replaceSymlink(rootStateDir, switchName, rootfs.PodDir) }()
	if err := checkMountTable(); err != nil {
		return err
	}
	var completion sync.WaitGroup
	defer completion.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// The commands of exec and runtime complete the root themselves, so this is for those of `kubectl exec`.
	completion.Go(func() { completeOnceMounted(ctx, volume, log) })
	return supervise(ctx, argv)
}

// checkTemplate finds the mistakes of a Pod's template while the Pod is still in its pool.
func checkTemplate(volume string) error {
	if err := checkRootContainer(); err != nil {
		return err
	}
	if volume != grant.DefaultMountPath {
		return cmdline.Usage(fmt.Errorf("the root image's symlinks do not lead to %s", volume), "mount the gateway volume at "+grant.DefaultMountPath)
	}
	for _, dir := range []string{rootStateDir, runDir} {
		if err := unix.Access(dir, unix.W_OK); err != nil {
			return cmdline.Usage(fmt.Errorf("write to %s: %w", dir, err), "mount an emptyDir there")
		}
	}
	if _, err := os.Readlink(filepath.Join(rootStateDir, switchName)); err != nil {
		return cmdline.Usage(fmt.Errorf("%s has not been prepared: %w", rootStateDir, err), "run `root init` in an init container that has that volume")
	}
	return nil
}

// checkMountTable refuses a volume that would disappear when /etc, /tmp and /var switch to the mount, and anything that
// the container runtime has mounted inside the root, where it would take writes that are never saved.
func checkMountTable() error {
	mounts, err := mnt.ReadMountinfo("/proc/self/mountinfo")
	if err != nil {
		return fmt.Errorf("read the mount table: %w", err)
	}
	for _, m := range mounts {
		if strings.HasPrefix(m.Point, rootfs.Path+"/") {
			return cmdline.WithHint(fmt.Errorf("the container runtime has covered %s", m.Point),
				"this can follow a container that was killed, and the next restart repairs it")
		}
		path, isBeneath := strings.CutPrefix(m.Point, rootfs.PodDir)
		isPodFile := slices.Contains(rootfs.PodFiles(), strings.TrimPrefix(path, "/etc/"))
		if isBeneath && !isPodFile {
			return cmdline.Usage(fmt.Errorf("the root would hide the volume at %s", path), "mount it beneath "+runDir+", or at a new top-level directory")
		}
	}
	return nil
}

// completeOnceMounted returns when the root is complete. It logs why a mount cannot be the root, and waits for another.
func completeOnceMounted(ctx context.Context, volume string, log io.Writer) {
	logged := ""
	for status := range watchStatus(ctx, volume, waitInterval) {
		if !slices.Contains(status.Mounted, rootfs.Target) {
			continue
		}
		_, err := openRoot()
		if err == nil {
			warn(log, findUnlinked())
			return
		}
		if err.Error() != logged {
			cmdline.Print(log, err, cmdline.Hint)
			logged = err.Error()
		}
	}
}

// warn prints a problem that stops nothing, unless it is nil.
func warn(log io.Writer, problem error) {
	if problem != nil {
		fmt.Fprintf(log, "warning: %s\nhint: %s\n", cmdline.Sanitize(problem.Error()), cmdline.Hint(problem))
	}
}

// supervise runs a command, or nothing, until that or a signal ends it. Meanwhile it reaps the processes that have lost
// their parent: a daemon that stays a zombie looks alive to whoever finds its PID file, and so cannot be started again.
func supervise(ctx context.Context, argv []string) error {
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
	var child *os.Process
	if len(argv) > 0 {
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
		if err := cmd.Start(); err != nil {
			return cmdline.WithHint(err, "start a program of the root through `"+binaryName+" exec --`, which waits for the mount")
		}
		child = cmd.Process
	}
	for {
		select {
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
		if _, err := strconv.Atoi(entry.Name()); err != nil {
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
