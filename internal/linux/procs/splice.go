package procs

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// RestartSplices makes the Pod's threads repeat the splice(2) calls in which they wait to write to the filesystem
// dev. Such a call counts as a write in progress while its pipe is empty, which blocks a freeze; a repeated one
// waits for the thaw. The threads notice nothing. Those that cannot be traced are left alone.
func (f *Finder) RestartSplices(podUID string, dev mnt.Dev) {
	ps, _ := f.List(podUID) // a partial result is of use too
	for _, p := range ps {
		_, _ = inspect(f, p.Container, p.PID, func() (struct{}, error) {
			f.restartSplicesOf(p.PID, dev)
			return struct{}{}, nil
		})
	}
}

func (f *Finder) restartSplicesOf(pid int, dev mnt.Dev) {
	tasks, _ := filepath.Glob(filepath.Join(f.dir, strconv.Itoa(pid), "task/*"))
	for _, task := range tasks {
		if splicesTo(task, dev) {
			tid, _ := strconv.Atoi(filepath.Base(task))
			interrupt(tid)
		}
	}
}

// splicesTo reports whether the thread with this directory in /proc is blocked in a splice to a file on dev.
func splicesTo(task string, dev mnt.Dev) bool {
	var number, in, offset, out uint64 // see proc_pid_syscall(5)
	call, _ := os.ReadFile(task + "/syscall")
	_, err := fmt.Sscan(string(call), &number, &in, &offset, &out)
	if err != nil || number != unix.SYS_SPLICE {
		return false
	}
	var stx unix.Statx_t
	err = unix.Statx(unix.AT_FDCWD, fmt.Sprint(task, "/fd/", out), unix.AT_STATX_DONT_SYNC, 0, &stx)
	return err == nil && dev == mnt.Dev{Major: stx.Dev_major, Minor: stx.Dev_minor}
}

// interrupt has the kernel restart a thread's system call, without a signal. The kernel detaches from the thread
// when the tracing thread exits, so even a killed caller leaves nothing stopped.
func interrupt(tid int) {
	_ = thread.RunDisposable(func() error {
		if err := unix.PtraceSeize(tid); err != nil {
			return err
		}
		return unix.PtraceInterrupt(tid)
	})
}
