package bridgefs_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

// If holdVariable is set, this program opens and maps that file, and reads it for each line of input.
const holdVariable = "NODE_MOUNTS_BRIDGE_TEST_HOLD"

// hold responds to each line with one character per access: a read of the first byte by descriptor, by
// mapping and by name, a stat and a readdir. "-" is an error.
func hold(path string) {
	debug.SetPanicOnFault(true)
	f, err := os.Open(path)
	if err != nil {
		fmt.Println(err)
		return
	}
	memory, err := unix.Mmap(int(f.Fd()), 0, os.Getpagesize(), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		fmt.Println(err)
		return
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		var results []string
		for _, way := range []func(b []byte) error{
			func(b []byte) error { _, err := f.ReadAt(b, 0); return err },
			func(b []byte) (err error) {
				defer func() {
					if recover() != nil {
						err = unix.EIO
					}
				}()
				b[0] = memory[0]
				return nil
			},
			func(b []byte) error { all, err := os.ReadFile(path); copy(b, all); return err },
			func(b []byte) error { _, err := os.Stat(path); b[0] = '+'; return err },
			func(b []byte) error { _, err := os.ReadDir(filepath.Dir(path)); b[0] = '+'; return err },
		} {
			b := make([]byte, 1)
			if err := way(b); err != nil {
				b[0] = '-'
			}
			results = append(results, string(b))
		}
		fmt.Println(strings.Join(results, ""))
	}
}

// holder is a program in the sandbox that has a file open.
type holder struct {
	t   *testing.T
	in  io.Writer
	out *bufio.Reader
}

func (c *chain) hold(t *testing.T, name string) *holder {
	t.Helper()
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), holdVariable+"="+filepath.Join(c.mount, name))
	in, err1 := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	if err := errors.Join(err1, err2, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	return &holder{t, in, bufio.NewReader(out)}
}

// reads returns the result of each access.
func (h *holder) reads() string {
	h.t.Helper()
	fmt.Fprintln(h.in)
	line, err := h.out.ReadString('\n')
	if err != nil {
		h.t.Fatal(err)
	}
	return strings.TrimSpace(line)
}

func (h *holder) want(want string) {
	h.t.Helper()
	if got := h.reads(); got != want {
		h.t.Errorf("the reads return %s, want %s", got, want)
	}
}

const allWork, noneWorks = "aaa++", "-----"

// waitFor waits until the accesses have these results.
func (h *holder) waitFor(want string) {
	h.t.Helper()
	await.NoError(h.t, "the reads return "+want, func() error {
		if got := h.reads(); got != want {
			return fmt.Errorf("the reads return %s, want %s", got, want)
		}
		return nil
	})
}

func TestAfterTheStallTimeoutEveryCallFailsAndNothingStaleIsRead(t *testing.T) {
	for name, beginOutage := range map[string]func(*chain){
		"the sandbox's side is cut":    func(c *chain) { c.near.Cut() },
		"the laptop's side is cut":     func(c *chain) { c.far.Cut() },
		"the sandbox's side is frozen": func(c *chain) { c.near.Freeze() },
		"the laptop's side is frozen":  func(c *chain) { c.far.Freeze() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := start(t, 2*time.Millisecond, stallTimeout(0))
			c.writeOnLaptop(t, "f", "a")
			h := c.hold(t, "f")
			h.want(allWork)
			beginOutage(c)
			h.waitFor(noneWorks)
			write(t, filepath.Join(c.laptop, "f"), "b")
			h.want(noneWorks)
			c.near.Restore()
			c.far.Restore()
			h.waitFor("bbb++")
		})
	}
}

// Shutdown waits for writes in flight, but not for a laptop that sleeps.
func TestShutdownDoesNotWaitForAnUnreachableLaptop(t *testing.T) {
	t.Parallel()
	c := start(t, 0, stallTimeout(time.Hour))
	f := c.create(t, "f")
	c.near.Freeze()
	defer c.near.Restore() // ends a shutdown that does wait
	if _, err := f.WriteString("a line"); err != nil {
		t.Fatal(err)
	}
	var hasEnded atomic.Bool
	go func() { c.end(); hasEnded.Store(true) }()
	await.Until(t, "the mount's program has ended", hasEnded.Load)
}

// The laptop does not keep the files of a mount open after it has lost the connection.
func TestTheLaptopClosesTheFilesOfADisconnectedMount(t *testing.T) {
	t.Parallel()
	c := start(t, 0, stallTimeout(0))
	c.create(t, "f")
	isOpen := func() error {
		fds, err := os.ReadDir("/proc/self/fd")
		for _, fd := range fds {
			if at, _ := os.Readlink("/proc/self/fd/" + fd.Name()); at == filepath.Join(c.laptop, "f") {
				return errors.New("it is open")
			}
		}
		return err
	}
	if isOpen() == nil {
		t.Fatal("the laptop has not opened it")
	}
	c.far.Freeze()
	await.NoError(t, "the laptop closes the file", isOpen)
}

// The laptop comes home, and has another address there.
func TestTheMountRecoversAfterTheLaptopChangesAddress(t *testing.T) {
	t.Parallel()
	c := start(t, 0)
	c.far.Blackhole()
	must(t, os.Mkdir(filepath.Join(c.laptop, "moved"), 0o755)) // only a new connection can show it
	c.waitForName(t, "moved")
}

// The kernel has requested megabytes when the first of them arrive. In make soak, they take longer than
// the timeout for a disk.
//
//soak:also filesystems
func TestALargeFileIsReadOverASlowLine(t *testing.T) {
	t.Parallel()
	c := start(t, 0)
	want := bytes.Repeat([]byte("a line\n"), 1_200_000)
	c.writeOnLaptop(t, "data", string(want))
	rate := soak.Size(4_000_000, 100_000)
	c.far.Throttle(rate)
	if got, err := os.ReadFile(filepath.Join(c.mount, "data")); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%d of %d bytes are read, %v", len(got), len(want), err)
	}
}

func TestAfterARevocationNothingIsRead(t *testing.T) {
	c := start(t, 20*time.Millisecond)
	c.writeOnLaptop(t, "f", "a")
	h := c.hold(t, "f")
	h.want(allWork)
	if err := c.relay.Revoke(t.Context(), c.bridge.UID); err != nil {
		t.Fatal(err)
	}
	h.want(noneWorks)
	if _, err := c.relay.State(t.Context(), c.bridge.UID); err == nil || !strings.Contains(err.Error(), "revoked") {
		t.Errorf("the bridge is there: %v", err)
	}
}

func write(t *testing.T, path, content string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
		t.Fatal(err)
	}
}

// A write that cannot be delivered fails the next call, instead of appearing to have succeeded.
func TestAnUnacknowledgedWriteIsAnErrorAtClose(t *testing.T) {
	c := start(t, 2*time.Millisecond, stallTimeout(0))
	f, err := os.Create(filepath.Join(c.mount, "f"))
	if err != nil {
		t.Fatal(err)
	}
	c.near.Freeze()
	if _, err := f.Write(bytes.Repeat([]byte("a"), 1000)); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err == nil {
		t.Error("close returned 0, although the write was not acknowledged")
	}
	c.near.Restore()
}
