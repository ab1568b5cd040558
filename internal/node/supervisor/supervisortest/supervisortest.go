// Package supervisortest runs a supervisor as a separate process that tests can kill and restart.
package supervisortest

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/confined"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/textlog"
)

// dirEnv makes the test binary run as a supervisor in the given directory.
const dirEnv = "SUPERVISORTEST_DIR"

// Main runs the supervisor or a child and exits, if the test binary was re-executed as one. Call it
// first in TestMain.
func Main() {
	if code, ours := confined.Main(os.Args); ours {
		os.Exit(code)
	}
	if dir := os.Getenv(dirEnv); dir != "" {
		if err := serve(dir); err != nil {
			fmt.Fprintln(os.Stderr, "a supervisor:", err)
			os.Exit(1)
		}
		os.Exit(0)
	}
}

func serve(dir string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	l, err := supervisor.Listen(filepath.Join(dir, "socket", socketName))
	if err != nil {
		return err
	}
	output := supervisor.NewOutput(os.Stderr)
	s := supervisor.Server{
		Version: "test", Grace: 5 * time.Second, CacheRoot: filepath.Join(dir, "cache"), Output: output,
		Log: slog.New(slog.NewTextHandler(output, &slog.HandlerOptions{Level: slog.LevelWarn})),
	}
	return s.Serve(ctx, l)
}

const socketName = "supervisor.sock"

// Process is a running supervisor.
type Process struct {
	t      testing.TB
	dir    string
	cmd    *exec.Cmd
	exited chan struct{}
	log    textlog.Log // output of all runs, including the children's
}

// Start starts a supervisor that is killed when the test ends. The test fails if a child reported a
// panic or a data race.
func Start(t testing.TB) *Process {
	t.Helper()
	dir, err := os.MkdirTemp("", "supervisor")
	if err != nil {
		t.Fatal(err)
	}
	// Children must be able to traverse it to reach their caches.
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	k := &Process{t: t, dir: dir}
	k.Start()
	t.Cleanup(func() {
		k.Kill()
		textlog.FailOnCrash(t, k.log.String())
		_ = os.RemoveAll(dir)
	})
	return k
}

// Start restarts the supervisor after Kill, and waits until it responds.
func (k *Process) Start() {
	k.t.Helper()
	for _, name := range []string{"socket", "cache"} {
		if err := os.MkdirAll(filepath.Join(k.dir, name), 0o755); err != nil {
			k.t.Fatal(err)
		}
	}
	k.cmd = exec.Command("/proc/self/exe")
	k.cmd.Env = append(os.Environ(), dirEnv+"="+k.dir)
	k.cmd.Stderr = io.MultiWriter(os.Stderr, &k.log)
	k.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := k.cmd.StdoutPipe()
	if err != nil {
		k.t.Fatal(err)
	}
	started := make(chan error)
	k.exited = make(chan struct{})
	go func() {
		// The death signal is tied to the thread that forks (prctl(2)).
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := k.cmd.Start()
		started <- err
		if err == nil {
			_, _ = io.Copy(io.Discard, out) // returns when the supervisor exits
			_ = k.cmd.Wait()
		}
		close(k.exited)
	}()
	if err := <-started; err != nil {
		k.t.Fatal(err)
	}
	await.NoError(k.t, "the supervisor responds", func() error {
		_, err := k.Client().Info(k.t.Context())
		return err
	})
}

// Kill kills the supervisor, and with it its children.
func (k *Process) Kill() {
	_ = k.cmd.Process.Kill()
	<-k.exited
}

// Socket returns the path of the supervisor's socket.
func (k *Process) Socket() string { return filepath.Join(k.dir, "socket", socketName) }

// Client returns a client of the supervisor.
func (k *Process) Client() *supervisor.Client {
	return &supervisor.Client{Dial: supervisor.DialSocket(k.Socket()), Timeout: 10 * time.Second}
}

// Children returns the running children.
func (k *Process) Children() []supervisor.Child {
	k.t.Helper()
	_, all, err := k.Client().List(k.t.Context())
	if err != nil {
		k.t.Fatal(err)
	}
	var running []supervisor.Child
	for _, c := range all {
		if c.Exit == nil {
			running = append(running, c)
		}
	}
	return running
}

// PID returns the PID of the child with the given Use. It finds the process by its UID, which is
// unique to each child.
func (k *Process) PID(use string) int {
	k.t.Helper()
	uid := -1
	for _, c := range k.Children() {
		if c.Use == use {
			uid = c.UID
		}
	}
	found, err := filepath.Glob("/proc/[0-9]*/status")
	if err != nil {
		k.t.Fatal(err)
	}
	for _, status := range found {
		b, err := os.ReadFile(status)
		if err != nil || !strings.Contains(string(b), fmt.Sprintf("\nPPid:\t%d\n", k.cmd.Process.Pid)) || !strings.Contains(string(b), fmt.Sprintf("\nUid:\t%d\t", uid)) {
			continue
		}
		pid, err := strconv.Atoi(filepath.Base(filepath.Dir(status)))
		if err != nil {
			k.t.Fatal(err)
		}
		return pid
	}
	k.t.Fatalf("no process serves %s", use)
	return 0
}
