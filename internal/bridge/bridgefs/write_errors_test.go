package bridgefs_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/test/await"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (c *chain) create(t *testing.T, name string) *os.File {
	t.Helper()
	f, err := os.Create(filepath.Join(c.mount, name))
	must(t, err)
	t.Cleanup(func() { _ = f.Close() })
	return f
}

// Short messages overtake long ones, and pieces that follow one another are sent as one.
func TestTheLastOfTwoOverlappingWritesWins(t *testing.T) {
	const page = 4096
	c := start(t, 20*time.Millisecond)
	f := c.create(t, "f")
	for _, w := range []struct {
		letter   byte
		size, at int
	}{{'A', 256 * page, page}, {'B', page, 0}, {'B', page, page}, {'C', page, 2048 * page}} {
		_, err := f.WriteAt(bytes.Repeat([]byte{w.letter}, w.size), int64(w.at))
		must(t, err)
	}
	must(t, f.Sync())
	text, err := os.ReadFile(filepath.Join(c.laptop, "f"))
	must(t, err)
	if text[page] != 'B' {
		t.Errorf("the laptop has %c", text[page])
	}
}

// The program retries only the write that returned the error.
func TestAWriteThatWasLostIsAnErrorAtEachFsyncAndAtClose(t *testing.T) {
	c := start(t, 20*time.Millisecond, stallTimeout(0))
	f := c.create(t, "f")
	c.near.Freeze() // so that it never arrives
	_, err := f.WriteString("lost")
	must(t, err)
	c.near.Cut()
	for deadline := time.Now().Add(20 * time.Second); ; {
		if _, err = f.WriteAt([]byte("kept"), 4); err == nil {
			if text, _ := os.ReadFile(filepath.Join(c.laptop, "f")); len(text) == 8 {
				break
			}
		} else {
			c.near.Restore()
		}
		if time.Now().After(deadline) {
			t.Fatal("nothing is written")
		}
	}
	text, err := os.ReadFile(filepath.Join(c.laptop, "f"))
	must(t, err)
	first, second := f.Sync(), f.Sync()
	if first == nil || second == nil || f.Close() == nil {
		t.Errorf("fsync or close returned 0, and the laptop has %q", text)
	}
}

// Where mapVariable is set, this program writes that file through a mapping: a server of its own
// could not have it wait for a page.
const mapVariable = "NODE_MOUNTS_BRIDGE_TEST_MAP"

const mapped = 8 << 20 // bytes

func writeMapped(path string) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	if err := f.Truncate(mapped); err != nil {
		return err
	}
	memory, err := unix.Mmap(int(f.Fd()), 0, mapped, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	copy(memory, bytes.Repeat([]byte("B"), mapped))
	return unix.Munmap(memory)
}

func TestMmapWritesAfterCloseReachTheClient(t *testing.T) {
	c := start(t, 20*time.Millisecond)
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), mapVariable+"="+filepath.Join(c.mount, "f"))
	if text, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	for deadline := time.Now().Add(20 * time.Second); ; {
		text, err := os.ReadFile(filepath.Join(c.laptop, "f"))
		must(t, err)
		if bytes.Count(text, []byte("B")) == mapped {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d of %d bytes are on the laptop", bytes.Count(text, []byte("B")), mapped)
		}
	}
}

// A request fails during an outage, and reaches the laptop when the network recovers.
func TestAFailedRequestIsNotExecutedLater(t *testing.T) {
	c := start(t, 2*time.Millisecond, stallTimeout(0))
	on := filepath.Join(c.laptop, "thesis")
	must(t, c.edit("thesis", []byte("one"), false))
	_, err := os.Stat(filepath.Join(c.mount, "thesis"))
	must(t, err)
	c.far.Freeze()
	if os.Remove(filepath.Join(c.mount, "thesis")) == nil {
		t.Fatal("it was removed without a network")
	}
	must(t, os.WriteFile(on, []byte("two"), 0o644))
	c.far.Restore()
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); {
		if text, _ := os.ReadFile(filepath.Join(c.mount, "thesis")); string(text) == "two" {
			break
		}
	}
	if text, err := os.ReadFile(on); err != nil || string(text) != "two" {
		t.Errorf("the laptop has %q, %v", text, err)
	}
}

// A disk gives the number of a file that is gone to the next one that is made.
func TestADescriptorOfARemovedFileReachesNoOther(t *testing.T) {
	c := start(t, 2*time.Millisecond, stallTimeout(0))
	old := c.create(t, "old")
	number := inode(t, filepath.Join(c.laptop, "old"))
	must(t, os.Remove(filepath.Join(c.mount, "old")))
	c.endSession(t)
	other := ""
	for i := 0; i < 100 && other == ""; i++ {
		name := fmt.Sprint("new", i)
		must(t, os.WriteFile(filepath.Join(c.laptop, name), nil, 0o644))
		if inode(t, filepath.Join(c.laptop, name)) == number {
			other = name
		}
	}
	if other == "" {
		t.Log("this disk does not use numbers again")
		return
	}
	c.near.Restore()
	await.NoError(t, "the mount has reconnected", func() error { _, err := os.Stat(filepath.Join(c.mount, other)); return err })
	failed := old.Truncate(4560)
	if attr, err := os.Stat(filepath.Join(c.laptop, other)); err != nil || attr.Size() != 0 || failed == nil {
		t.Errorf("truncate of the removed file: %v; the other one: %v, %v", failed, attr, err)
	}
}

func inode(t *testing.T, path string) uint64 {
	t.Helper()
	attr, err := os.Stat(path)
	must(t, err)
	return attr.Sys().(*syscall.Stat_t).Ino
}

// A lost write that has not been reported yet is reported to a process that opens the file afterwards.
func TestALostWriteIsReportedToTheFirstFsync(t *testing.T) {
	c := start(t, 20*time.Millisecond, stallTimeout(0))
	f := c.create(t, "f")
	c.near.Freeze() // so that it never arrives
	_, err := f.WriteString("lost")
	must(t, err)
	c.endSession(t)
	c.near.Restore()
	var second *os.File
	await.NoError(t, "the mount has reconnected", func() (err error) {
		second, err = os.OpenFile(filepath.Join(c.mount, "f"), os.O_RDWR, 0)
		return err
	})
	defer second.Close()
	if text, _ := os.ReadFile(filepath.Join(c.laptop, "f")); second.Sync() == nil && string(text) != "lost" {
		t.Errorf("fsync returned 0, and the laptop has %q", text)
	}
}

// The cached attributes predate the lost write.
func TestAStatInterruptedByADisconnectReturnsNoStaleAttributes(t *testing.T) {
	c := start(t, 20*time.Millisecond, stallTimeout(0))
	f := c.create(t, "f")
	_, err := f.WriteString("kept")
	must(t, errors.Join(err, f.Sync()))
	_, err = f.Stat()
	must(t, err)
	c.near.Freeze() // so that it never arrives
	_, err = f.WriteString("lost")
	must(t, err)
	time.AfterFunc(200*time.Millisecond, c.near.Cut) // most likely while the next call waits
	if attr, err := f.Stat(); err == nil && attr.Size() != 8 {
		t.Errorf("after 8 bytes were written, there are %d", attr.Size())
	}
}
