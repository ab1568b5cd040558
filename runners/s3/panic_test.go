package main

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/fuselog"
	"github.com/datalayer/node-mounts/test/textlog"
)

// Without a transport, statfs(2) panics while it has released the lock.
func TestAPanicInAHandlerIsLoggedAndFailsOnlyItsRequest(t *testing.T) {
	dir := t.TempDir()
	device := newMount(t, dir)
	fd, err := unix.Dup(int(device.Fd())) // go-fuse closes it
	if err := errors.Join(err, device.Close()); err != nil {
		t.Fatal(err)
	}
	var log textlog.Log
	o := options{fuseFD: fd, cacheDir: t.TempDir(), cacheSize: 1 << 20}
	go func() { _ = serve(t.Context(), o, &bucket{}, nil, fuselog.New(&log)) }()
	for range 2 { // the second needs the lock
		if err := unix.Statfs(dir, &unix.Statfs_t{}); !errors.Is(err, syscall.EIO) {
			t.Errorf("statfs: %v", err)
		}
	}
	if !fuselog.IsPanic(log.String()) || !strings.Contains(log.String(), "(*filesystem).StatFs") {
		t.Errorf("the log is %q", log.String())
	}
	if err := unix.Stat(dir, &unix.Stat_t{}); err != nil {
		t.Errorf("the next request: %v", err)
	}
}
