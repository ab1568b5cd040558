package cache

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/await"
)

// TestMain runs the tests in their own mount namespace.
func TestMain(m *testing.M) {
	const variable = "NODE_MOUNTS_TEST_UNSHARED"
	if os.Getenv(variable) != "" {
		os.Exit(m.Run())
	}
	runtime.LockOSThread() // for Pdeathsig
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), variable+"=1"), os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		fmt.Fprintln(os.Stderr, "the tests, which require root, failed:", err)
		os.Exit(1)
	}
}

// fixture is a cache with a fake clock.
type fixture struct {
	*Cache

	t       *testing.T
	root    string
	elapsed atomic.Int64
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{t: t, root: filepath.Join(t.TempDir(), "cache")}
	f.restart("boot 1")
	f.Recover(nil)
	return f
}

// restart closes the cache and opens it again. It does not call Recover.
func (f *fixture) restart(boot string) {
	f.t.Helper()
	if f.Cache != nil {
		f.Close()
	}
	c, err := Open(Config{Root: f.root, BootID: boot, Now: func() time.Time { return time.Unix(1e9, f.elapsed.Load()) }})
	must(f.t, err)
	f.t.Cleanup(c.Close)
	f.Cache = c
}

func (f *fixture) advance(d time.Duration) { f.elapsed.Add(int64(d)) }

// writeFile returns a fetch function that creates one file and reports 100 bytes.
func writeFile(content string) func(context.Context, string) (int64, error) {
	return func(_ context.Context, dir string) (int64, error) {
		return 100, os.WriteFile(filepath.Join(dir, "file"), []byte(content), 0o644)
	}
}

// add fetches entries whose content and consumer equal their key, and returns the last directory.
func (f *fixture) add(keys ...string) (dir string) {
	f.t.Helper()
	for _, key := range keys {
		var err error
		dir, err = f.Get(f.t.Context(), key, key, writeFile(key))
		must(f.t, err)
	}
	return dir
}

// list returns the names in a subdirectory of the cache, formatted as "[a b]".
func (f *fixture) list(dir string) string {
	f.t.Helper()
	found, err := os.ReadDir(filepath.Join(f.root, dir))
	must(f.t, err)
	var names []string
	for _, e := range found {
		names = append(names, e.Name())
	}
	return fmt.Sprint(names)
}

func (f *fixture) expectOnDisk(want string) {
	f.t.Helper()
	if ready, jobs := f.list(readyDir), f.list(jobsDir); ready != want || jobs != "[]" {
		f.t.Errorf("ready/ has %s and jobs/ has %s, expected %s and nothing", ready, jobs, want)
	}
}

func (f *fixture) awaitWaiters(key string, n int) {
	f.t.Helper()
	await.Until(f.t, "the callers wait", func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		return f.flights[key] != nil && f.flights[key].waiters == n
	})
}

func (f *fixture) awaitFlights() {
	f.t.Helper()
	await.Until(f.t, "nothing is running", func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		return len(f.running) == 0
	})
}

func (f *fixture) awaitCleanup() {
	f.t.Helper()
	await.Until(f.t, "no job directory is left", func() bool { return f.list(jobsDir) == "[]" })
}

func expectContent(t *testing.T, dir, want string) {
	t.Helper()
	if got, err := os.ReadFile(filepath.Join(dir, "file")); err != nil || string(got) != want {
		t.Errorf("the file in %s holds %q (%v), expected %q", dir, got, err, want)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
