package bridgefs_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
)

// Where flushVariable is set, this program changes that file through a mapping, as numpy.memmap does,
// and syncs it for each line on its standard input.
const flushVariable = "NODE_MOUNTS_BRIDGE_TEST_FLUSH"

func flush(path string) error {
	debug.SetPanicOnFault(true)
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	memory, err := unix.Mmap(int(f.Fd()), 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return err
	}
	copy(memory, "changed")
	fmt.Println("changed")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		if input.Text() == "close" {
			fmt.Println(errors.Join(unix.Munmap(memory), f.Close()))
			continue
		}
		fmt.Println(errors.Join(unix.Msync(memory, unix.MS_SYNC), f.Sync()))
	}
	return nil
}

func TestALostMmapWriteIsAnErrorAtEachFsync(t *testing.T) {
	c := start(t, 2*time.Millisecond, stallTimeout(0))
	must(t, os.WriteFile(filepath.Join(c.laptop, "array"), bytes.Repeat([]byte("0"), os.Getpagesize()), 0o644))
	c.awaitNotifications(t)
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), flushVariable+"="+filepath.Join(c.mount, "array"))
	in, err1 := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	must(t, errors.Join(err1, err2, cmd.Start()))
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	replies := bufio.NewReader(out)
	send := func(what string) string {
		if what != "" {
			fmt.Fprintln(in, what)
		}
		line, err := replies.ReadString('\n')
		must(t, err)
		return strings.ReplaceAll(strings.TrimSpace(line), "\n", "; ")
	}
	send("")
	c.endSession(t)
	t.Log("without a link: ", send("flush"))
	c.near.Restore()
	await.NoError(t, "the mount has reconnected", func() error { _, err := os.Stat(filepath.Join(c.mount, "array")); return err })
	for range 3 {
		result := send("flush")
		text, err := os.ReadFile(filepath.Join(c.laptop, "array"))
		must(t, err)
		if result == "<nil>" && !bytes.HasPrefix(text, []byte("changed")) {
			t.Errorf("fsync returned 0, and the laptop has %.7q", text)
		}
		t.Log(result)
	}
	t.Log(send("close"))
}

func TestMmapWritesOnTheLaptopAreVisibleAfterClose(t *testing.T) {
	c := start(t, 0)
	for _, name := range strings.Split("abcdefgh", "") {
		must(t, os.WriteFile(filepath.Join(c.laptop, name), []byte("old"), 0o644))
	}
	for range 2 {
		c.awaitNotifications(t)
		sh(t, c.mount, "cat *")
	}
	for _, name := range strings.Split("abcdefgh", "") {
		f, err := os.OpenFile(filepath.Join(c.laptop, name), os.O_RDWR, 0)
		must(t, err)
		memory, err := unix.Mmap(int(f.Fd()), 0, 3, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		must(t, err)
		copy(memory, "new")
		must(t, errors.Join(unix.Munmap(memory), f.Close()))
	}
	c.awaitNotifications(t)
	if got := sh(t, c.mount, "cat *"); got != strings.Repeat("new", 8) {
		t.Errorf("the sandbox reads %s", got)
	}
}
