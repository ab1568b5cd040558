package fsfreeze_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze/fsfreezetest"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

const agentArgv0 = "agent"

func TestMain(m *testing.M) {
	fsfreezetest.Enter()
	if os.Args[0] == agentArgv0 {
		fmt.Println(runAgent(os.Args[1], os.Args[2]))
		return
	}
	os.Exit(m.Run())
}

// runAgent waits for a line on stdin, and then freezes path until the watchdog ends that.
func runAgent(path, limitText string) error {
	_, readErr := bufio.NewReader(os.Stdin).ReadString('\n')
	limit, limitErr := time.ParseDuration(limitText)
	dir, err := beneath.OpenRoot(path)
	if err := errors.Join(readErr, limitErr, err); err != nil {
		return err
	}
	f, err := fsfreeze.Start(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.CgroupError(); err != nil {
		return err
	}
	_, err = f.While(context.Background(), limit, func(ctx context.Context) error {
		fmt.Println("frozen")
		<-ctx.Done()
		return nil
	})
	return err
}

// startAgent returns a process that has frozen dir, and its further output.
func startAgent(t *testing.T, dir *beneath.Dir, limit string, cgroups ...string) (*os.Process, io.Reader) {
	t.Helper()
	cmd := &exec.Cmd{Path: "/proc/self/exe", Args: []string{agentArgv0, dir.Path(), limit}}
	stdin, err := cmd.StdinPipe()
	check(t, err)
	stdout, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	for _, cgroup := range cgroups {
		check(t, os.WriteFile(cgroup+"/cgroup.procs", []byte(strconv.Itoa(cmd.Process.Pid)), 0))
	}
	fmt.Fprintln(stdin)
	output := bufio.NewReader(stdout)
	if line, _ := output.ReadString('\n'); line != "frozen\n" {
		t.Fatalf("the agent printed %q", line)
	}
	return cmd.Process, output
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func start(t *testing.T, dir *beneath.Dir) *fsfreeze.Freezer {
	t.Helper()
	f, err := fsfreeze.Start(dir)
	check(t, err)
	t.Cleanup(f.Close)
	check(t, f.CgroupError())
	return f
}

func freeze(dir *beneath.Dir) error { return ioctl(dir, fsfreeze.FIFREEZE) }

func ioctl(dir *beneath.Dir, request uint) error {
	file, err := os.Open(dir.Path())
	if err != nil {
		return err
	}
	defer file.Close()
	return unix.IoctlSetInt(int(file.Fd()), request, 0)
}

func wantFrozen(t *testing.T, dir *beneath.Dir) {
	t.Helper()
	if err := freeze(dir); !errors.Is(err, unix.EBUSY) {
		t.Errorf("the filesystem is not frozen: FIFREEZE returned %v", err)
	}
}

func awaitWritable(t *testing.T, dir *beneath.Dir) {
	t.Helper()
	written := make(chan error, 1)
	go func() { written <- os.WriteFile(filepath.Join(dir.Path(), "file"), []byte("x"), 0o600) }()
	select {
	case err := <-written:
		check(t, err)
	case <-time.After(time.Minute):
		t.Fatal("the filesystem stays frozen")
	}
}

func TestTheFilesystemIsFrozenOnlyDuringEachCall(t *testing.T) {
	dir := fsfreezetest.Mount(t, "16M")
	f := start(t, dir)
	for _, want := range []error{nil, io.ErrClosedPipe, nil} {
		paused, err := f.While(t.Context(), time.Hour, func(context.Context) error {
			wantFrozen(t, dir)
			return want
		})
		if !errors.Is(err, want) || paused == 0 {
			t.Errorf("While returned %v, %v; want a pause and %v", paused, err, want)
		}
		awaitWritable(t, dir)
	}
}

func TestAnEarlyThawIsAnError(t *testing.T) {
	dir := fsfreezetest.Mount(t, "16M")
	f := start(t, dir)
	awaitCancellation := func(ctx context.Context) error {
		<-ctx.Done()
		awaitWritable(t, dir)
		return nil
	}
	if _, err := f.While(t.Context(), time.Millisecond, awaitCancellation); !errors.Is(err, fsfreeze.ErrTimeout) {
		t.Errorf("after the limit: %v", err)
	}
	_, err := f.While(t.Context(), time.Hour, func(context.Context) error { return ioctl(dir, fsfreeze.FITHAW) })
	if err == nil || !strings.Contains(err.Error(), "another process") {
		t.Errorf("after a thaw by another process: %v", err)
	}
	_, err = f.While(t.Context(), time.Hour, func(ctx context.Context) error {
		check(t, f.KillWatchdog())
		return awaitCancellation(ctx)
	})
	if err == nil || !strings.Contains(err.Error(), "killed") {
		t.Errorf("after the watchdog was killed: %v", err)
	}
}

func TestAFreezeByAnotherProgramIsLeftToThaw(t *testing.T) {
	dir := fsfreezetest.Mount(t, "16M")
	check(t, freeze(dir))
	_, err := start(t, dir).While(t.Context(), time.Hour, func(context.Context) error { return nil })
	if !errors.Is(err, unix.EBUSY) {
		t.Errorf("While returned %v", err)
	}
	wantFrozen(t, dir)
	check(t, fsfreeze.Thaw(dir))
	check(t, fsfreeze.Thaw(dir))
	awaitWritable(t, dir)
}

func TestThawLeavesAFreezeToItsWatchdog(t *testing.T) {
	dir := fsfreezetest.Mount(t, "16M")
	_, err := start(t, dir).While(t.Context(), time.Hour, func(context.Context) error { return fsfreeze.Thaw(dir) })
	check(t, err)
}

func TestAnAbandonedFreezeIsThawedWhenItCompletes(t *testing.T) {
	for _, watchdog := range []string{"alive", "killed"} {
		t.Run(watchdog, func(t *testing.T) {
			dir := fsfreezetest.Mount(t, "16M")
			endWrite := fsfreezetest.BlockWrite(t, dir.Path()+"/log")
			f, err := fsfreeze.Start(dir)
			check(t, err)
			ctx, cancel := context.WithCancel(t.Context())
			go func() {
				defer cancel()
				fsfreezetest.AwaitSyscall(fmt.Sprintf("/proc/%d/task/*", f.WatchdogPID()), unix.SYS_IOCTL)
			}()
			if _, err := f.While(ctx, time.Hour, func(context.Context) error { return nil }); !errors.Is(err, context.Canceled) {
				t.Errorf("While returned %v", err)
			}
			f.Close()
			if watchdog == "killed" {
				check(t, f.KillWatchdog())
			}
			endWrite()
			awaitWritable(t, dir)
		})
	}
}

func TestFreezersOfOneDirectoryTakeTurns(t *testing.T) {
	dir := fsfreezetest.Mount(t, "16M")
	var all sync.WaitGroup
	for _, f := range []*fsfreeze.Freezer{start(t, dir), start(t, dir)} {
		all.Go(func() {
			for range 10 {
				if _, err := f.While(t.Context(), time.Hour, func(context.Context) error { return nil }); err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
}

func TestTheFilesystemIsThawedWhenTheAgentIsKilled(t *testing.T) {
	dir := fsfreezetest.Mount(t, "16M")
	agent, _ := startAgent(t, dir, "1h")
	wantFrozen(t, dir)
	check(t, agent.Kill())
	awaitWritable(t, dir)
}

func TestTheFilesystemIsThawedWhenTheAgentIsStopped(t *testing.T) {
	dir := fsfreezetest.Mount(t, "16M")
	agent, output := startAgent(t, dir, "300ms")
	check(t, agent.Signal(unix.SIGSTOP))
	awaitWritable(t, dir)
	check(t, agent.Signal(unix.SIGCONT))
	if result, _ := io.ReadAll(output); !strings.Contains(string(result), fsfreeze.ErrTimeout.Error()) {
		t.Errorf("the agent printed %q", result)
	}
}

// createCgroups creates a child of the test's cgroup in the v2 hierarchy and in that of the v1
// controller pids, as far as the machine has them.
func createCgroups(t *testing.T) (dirs []string) {
	t.Helper()
	own, err := os.ReadFile("/proc/self/cgroup")
	check(t, err)
	table, err := os.Open("/proc/self/mountinfo")
	check(t, err)
	defer table.Close()
	mounts, err := mnt.ParseMountinfo(table)
	check(t, err)
	for line := range strings.Lines(string(own)) {
		parent, err := fsfreeze.CgroupDir(mounts, strings.TrimSpace(line))
		if err == nil && (strings.HasPrefix(line, "0::") || strings.Contains(line, ":pids:")) {
			dir, err := os.MkdirTemp(parent, "fsfreeze-test-")
			check(t, err)
			t.Cleanup(func() { check(t, os.Remove(dir)) })
			dirs = append(dirs, dir)
		}
	}
	if len(dirs) == 0 {
		t.Fatal("no cgroup filesystem is mounted")
	}
	return dirs
}

func TestTheFilesystemIsThawedWhenTheAgentsWholeCgroupIsKilled(t *testing.T) {
	dir, cgroups := fsfreezetest.Mount(t, "16M"), createCgroups(t)
	startAgent(t, dir, "1h", cgroups...)
	wantFrozen(t, dir)
	// Stopping them first leaves none the time to react to the death of another.
	for _, signal := range []unix.Signal{unix.SIGSTOP, unix.SIGKILL} {
		for _, cgroup := range cgroups {
			members, err := os.ReadFile(cgroup + "/cgroup.procs")
			check(t, err)
			for member := range strings.FieldsSeq(string(members)) {
				if pid, _ := strconv.Atoi(member); pid > 1 {
					_ = unix.Kill(pid, signal) // it may have been killed as a member of the other cgroup
				}
			}
		}
	}
	awaitWritable(t, dir)
}

func TestCgroupsAreFoundOnMachinesAndInNodeContainers(t *testing.T) {
	mounts := []mnt.Mount{
		{FSType: "tmpfs", Root: "/", Point: "/sys/fs/cgroup"},
		{FSType: "cgroup", Root: "/", Point: "/sys/fs/cgroup/cpuset"},
		{FSType: "cgroup", Root: "/", Point: "/sys/fs/cgroup/cpu,cpuacct"},
		{FSType: "cgroup", Root: "/docker/a", Point: "/sys/fs/cgroup/systemd"},
		{FSType: "cgroup2", Root: "/../..", Point: "/sys/fs/cgroup/unified"},
	}
	for line, want := range map[string]string{
		"3:cpuacct,cpu:/":                     "/sys/fs/cgroup/cpu,cpuacct",
		"3:cpu,cpuacct:/a:b":                  "/sys/fs/cgroup/cpu,cpuacct/a:b",
		"1:name=systemd:/docker/a/init.scope": "/sys/fs/cgroup/systemd/init.scope",
		"1:name=systemd:/docker/a":            "/sys/fs/cgroup/systemd",
		"1:name=systemd:/docker/ab":           "",
		"0::/../../init.scope":                "/sys/fs/cgroup/unified/init.scope",
		"4:memory:/":                          "",
	} {
		if got, err := fsfreeze.CgroupDir(mounts, line); got != want || (err == nil) != (want != "") {
			t.Errorf("%s: got %q, %v; want %q", line, got, err, want)
		}
	}
}
