package main

import (
	"os"
	"runtime"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Signals that a program ignores, such as SIGCHLD or SIGWINCH, must not fail its reads and
// renames.
func TestAnIgnoredSignalInterruptsNothing(t *testing.T) {
	s := startServer(t)
	content := pattern(32 << 20)
	s.put("large", content)
	m := start(t, s, startEndpoint(t, s.Credentials))
	m.write("here", "x")

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	pid, tid := os.Getpid(), unix.Gettid()
	stop := make(chan struct{})
	var signals sync.WaitGroup
	signals.Go(func() {
		tick := time.NewTicker(200 * time.Microsecond)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				_ = unix.Tgkill(pid, tid, unix.SIGURG) // Go's own, which it takes for nothing
			case <-stop:
				return
			}
		}
	})
	defer func() { close(stop); signals.Wait() }()

	// The calls themselves: package os repeats those that were interrupted.
	fd, err := unix.Open(m.path("large"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	must(t, err)
	defer func() { _ = unix.Close(fd) }()
	buffer := make([]byte, 1<<20)
	for off := 0; off < len(content); {
		n, err := unix.Pread(fd, buffer, int64(off))
		if err != nil || n == 0 {
			t.Fatalf("reading at %d: %d bytes, %v", off, n, err)
		}
		off += n
	}
	for range 200 {
		var room unix.Statfs_t
		if err := unix.Statfs(m.dir, &room); err != nil {
			t.Fatalf("statfs: %v", err)
		}
	}
	for i := range 5 {
		if err := unix.Rename(m.path(map[bool]string{true: "here", false: "there"}[i%2 == 0]), m.path(map[bool]string{true: "there", false: "here"}[i%2 == 0])); err != nil {
			t.Fatalf("rename %d: %v", i, err)
		}
	}
}
