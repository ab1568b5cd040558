package sandbox

import (
	"context"
	"iter"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/contract/statusfile"
)

// watchStatus yields the result of statusfile.Read at once, and then at least every maxInterval, until
// ctx is done.
//
// It polls, because gVisor does not forward the node's inotify events, and because all Pods of a user
// ID share the node's 128 inotify instances. With runc, the kernel signals POLLPRI on the mount table
// (proc_pid_mounts(5)) just before the agent updates the file, and the interval then starts again at
// one millisecond.
func watchStatus(ctx context.Context, volume string, maxInterval time.Duration) iter.Seq2[statusfile.Status, error] {
	return func(yield func(statusfile.Status, error) bool) {
		// os.Open would register the file with Go's poller, which would consume the events. After an
		// error, fd is -1, which poll(2) ignores.
		fd, err := unix.Open("/proc/self/mountinfo", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err == nil {
			defer unix.Close(fd)
		}
		interval := time.Millisecond
		for ctx.Err() == nil {
			status, err := statusfile.Read(volume)
			if !yield(status, err) {
				return
			}
			mountTable := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLPRI}}
			events, _ := unix.Poll(mountTable, int(interval.Milliseconds())) // EINTR only shortens the wait
			interval = min(2*interval, maxInterval)
			if events > 0 {
				interval = time.Millisecond
			}
		}
	}
}
