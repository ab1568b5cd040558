package e2e_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/test/node"
)

// testStore is a test's access to the store of its release. Directories are relative to the store's root.
type testStore interface {
	// location is the argument of the offline commands.
	location() string
	// local returns a local directory that has the present files of a directory.
	local(t *testing.T, dir string) string
	// hang blocks every access to a pack in a directory, until the hang or the test ends.
	hang(t *testing.T, dir string) *hang
	// hangWrites blocks only the creation of packs.
	hangWrites(t *testing.T, dir string) *hang
}

// hang blocks calls to the store. Unlike a frozen filesystem, it lets a blocked process be killed.
type hang struct {
	blocked atomic.Int32
	// end lets all calls continue.
	end func()
}

// await waits until count calls have been blocked in total. Twenty saves that share less than one core need about 90
// seconds before one of them uploads.
func (h *hang) await(t *testing.T, count int32) {
	t.Helper()
	must(t, node.Until(within(t, 5*time.Minute), "a save or restore", func(context.Context) error {
		if n := h.blocked.Load(); n < count {
			return fmt.Errorf("%d calls are blocked, want %d", n, count)
		}
		return nil
	}))
}

// awaitRetries interrupts the blocked calls, and waits until each hang has blocked another.
func awaitRetries(t *testing.T, hangs []*hang, interrupt func()) {
	t.Helper()
	var before []int32
	for _, h := range hangs {
		before = append(before, h.blocked.Load())
	}
	interrupt()
	for i, h := range hangs {
		h.await(t, before[i]+1)
	}
}

// volumeStore is the store on a world's claim.
type volumeStore struct{ w *world }

func (s volumeStore) location() string { return s.w.claim(storedir.Root) }

func (s volumeStore) local(_ *testing.T, dir string) string { return s.w.claim(storedir.Root, dir) }

func (s volumeStore) hang(t *testing.T, dir string) *hang {
	return blockOpens(t, s.local(t, dir), ".pack")
}

func (s volumeStore) hangWrites(t *testing.T, dir string) *hang {
	return blockOpens(t, s.local(t, dir), ".partial")
}

// blockOpens blocks every open(2) of a file in dir whose name contains part.
func blockOpens(t *testing.T, dir, part string) *hang {
	t.Helper()
	must(t, os.MkdirAll(dir, 0o700))
	fd, err := unix.FanotifyInit(unix.FAN_CLASS_CONTENT|unix.FAN_CLOEXEC|unix.FAN_NONBLOCK, unix.O_RDONLY|unix.O_CLOEXEC)
	must(t, err)
	events := os.NewFile(uintptr(fd), "fanotify")
	h := &hang{end: func() { _ = events.Close() }}
	t.Cleanup(h.end)
	must(t, unix.FanotifyMark(fd, unix.FAN_MARK_ADD, unix.FAN_OPEN_PERM|unix.FAN_EVENT_ON_CHILD, unix.AT_FDCWD, dir))
	go func() {
		var event unix.FanotifyEventMetadata
		for {
			if binary.Read(events, binary.NativeEndian, &event) != nil {
				return
			}
			if name, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", event.Fd)); strings.Contains(path.Base(name), part) {
				h.blocked.Add(1)
				defer unix.Close(int(event.Fd)) // a response names its event by this number, so it must not be reused
				continue
			}
			_ = binary.Write(events, binary.NativeEndian, unix.FanotifyResponse{Fd: event.Fd, Response: unix.FAN_ALLOW}) // or it has ended
			_ = unix.Close(int(event.Fd))
		}
	}()
	return h
}
