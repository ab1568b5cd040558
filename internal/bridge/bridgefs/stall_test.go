package bridgefs_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/bridgetest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

// stall is longer than it takes both peers to drop a silent connection.
const stall = 4 * time.Second

// background starts a script in the sandbox. The channel receives its result.
func (c *chain) background(t *testing.T, script string) (*exec.Cmd, <-chan error) {
	t.Helper()
	cmd := shellIn(t.Context(), c.mount, script)
	var out strings.Builder
	cmd.Env, cmd.Stdout, cmd.Stderr = shellEnv(), &out, &out
	must(t, cmd.Start())
	done := make(chan error, 1)
	go func() {
		if err := cmd.Wait(); err != nil {
			done <- fmt.Errorf("%s: %w\n%s", script, err, &out)
		}
		close(done)
	}()
	return cmd, done
}

// waitForFile waits until a file exists on the laptop.
func (c *chain) waitForFile(t *testing.T, name string) {
	t.Helper()
	await.NoError(t, name+" is on the laptop", func() error { _, err := os.Stat(filepath.Join(c.laptop, name)); return err })
}

func TestGitCheckoutWaitsThroughAnOutage(t *testing.T) {
	t.Parallel()
	for name, begin := range map[string]func(*chain){
		"a stall at the laptop":   func(c *chain) { c.far.Freeze() },
		"a stall at the sandbox":  func(c *chain) { c.near.Freeze() },
		"a broken connection":     func(c *chain) { c.far.Cut() },
		"the laptop's IP changes": func(c *chain) { c.far.Blackhole() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := start(t, 10*time.Millisecond)
			c.onLaptop(t, `git init -q -b empty; git commit -qm none --allow-empty; git switch -qc full
				for i in $(seq 100 139); do echo $i >$i; done; git add .; git commit -qm all; git switch -q empty`)
			_, done := c.background(t, "git checkout full")
			c.waitForFile(t, "105")
			begin(c)
			await.Expiry(stall)
			c.near.Restore()
			c.far.Restore()
			must(t, <-done)
			if got := sh(t, c.laptop, "git status --short; ls | wc -l; ls .git/*.lock 2>/dev/null || :"); got != "40\n" {
				t.Errorf("the laptop has %q", got)
			}
		})
	}
}

// The connection breaks again and again, before or after the laptop has executed a request.
//
//soak:also filesystems
func TestAppendsAndRenamesTakeEffectOnce(t *testing.T) {
	t.Parallel()
	c := start(t, 10*time.Millisecond)
	const count = 60
	random := soak.Rand(t)
	_, done := c.background(t, fmt.Sprintf(`mkdir 0; exec 3>>log 4<>removed; rm removed
		for i in $(seq %d); do echo $i >&3; mv -T $((i-1)) $i; echo $i >&4; done`, count))
	for running := true; running; {
		select {
		case err := <-done:
			must(t, err)
			running = false
		case <-time.After(time.Duration(200+random.IntN(100)) * time.Millisecond):
			if c.folder.Activity().Mounts > 0 {
				c.near.Cut()
				c.near.Restore()
			}
		}
	}
	if got, want := sh(t, c.laptop, "ls; cat log"), sh(t, c.laptop, fmt.Sprintf("echo %d; echo log; seq %[1]d", count)); got != want {
		t.Errorf("the laptop has %q", got)
	}
}

func TestNothingIsServedFromTheCacheDuringAStall(t *testing.T) {
	t.Parallel()
	c := start(t, 2*time.Millisecond)
	c.writeOnLaptop(t, "f", "a")
	h := c.hold(t, "f")
	h.want(allWork)
	c.far.Freeze()
	write(t, filepath.Join(c.laptop, "f"), "b")
	await.Expiry(1500 * time.Millisecond) // the connection is silent, and not yet dropped
	time.AfterFunc(stall, c.far.Restore)
	h.want("bbb++")
}

func TestASignalEndsACallDuringAnOutage(t *testing.T) {
	t.Parallel()
	c := start(t, 2*time.Millisecond, stallTimeout(time.Hour))
	c.onLaptop(t, "echo one >f; echo one >log; head -c 1M /dev/zero >large")
	sh(t, c.mount, "ls")
	c.far.Freeze()
	var results []<-chan error
	var callers []*exec.Cmd
	for _, script := range []string{"cat large", "mv f g", "dd if=/dev/zero of=log oflag=append conv=notrunc count=1", "mkdir d"} {
		cmd, done := c.background(t, "exec "+script)
		callers, results = append(callers, cmd), append(results, done)
	}
	for _, cmd := range callers {
		bridgetest.AwaitBlocked(t, cmd.Process.Pid)
	}
	for _, cmd := range callers {
		must(t, cmd.Process.Signal(syscall.SIGKILL))
	}
	for _, done := range results {
		if <-done == nil {
			t.Error("a call succeeded without a network")
		}
	}
	c.far.Restore()
	if got := sh(t, c.mount, "touch z; ls; cat log"); got != "f\nlarge\nlog\nz\none\n" {
		t.Errorf("a canceled call took effect later: %q", got)
	}
}

func TestCallsFailAfterTheStallTimeoutAndThenAtOnce(t *testing.T) {
	t.Parallel()
	c := start(t, 0, stallTimeout(time.Second))
	c.far.Cut()
	for range 100 {
		if err := os.Mkdir(filepath.Join(c.mount, "d"), 0o755); !errors.Is(err, syscall.ENOTCONN) {
			t.Fatalf("mkdir: %v", err)
		}
	}
	c.far.Restore()
	await.NoError(t, "the mount has reconnected", func() error { return os.Mkdir(filepath.Join(c.mount, "d"), 0o755) })
}

func TestAnEndOfSharingDoesNotWaitForTheStallTimeout(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*testing.T, *chain){
		"revoked during an outage": func(t *testing.T, c *chain) {
			c.far.Cut()
			c.awaitDisconnected(t)
			must(t, c.relay.Revoke(t.Context(), c.bridge.UID))
		},
		"stopped on the laptop": func(t *testing.T, c *chain) { must(t, c.folder.Close()) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := start(t, 2*time.Millisecond, stallTimeout(time.Hour))
			c.writeOnLaptop(t, "f", "a")
			h := c.hold(t, "f")
			h.want(allWork)
			end(t, c)
			h.want(noneWorks)
		})
	}
}
