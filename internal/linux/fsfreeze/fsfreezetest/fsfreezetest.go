// Package fsfreezetest provides filesystems that tests can freeze. It needs root, util-linux and
// e2fsprogs.
package fsfreezetest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
)

// Enter re-executes the test binary in new mount and PID namespaces, and returns there. The test is
// then PID 1, so watchdogs stay in its cgroups. Call it first in TestMain; it also runs the watchdog.
func Enter() {
	if code, ours := fsfreeze.Main(os.Args); ours {
		os.Exit(code)
	}
	const entered = "FSFREEZETEST_ENTERED"
	if os.Getenv(entered) != "" {
		return
	}
	unshare, err := exec.LookPath("unshare")
	if err == nil {
		args := append([]string{unshare, "--pid", "--mount-proc", "--kill-child"}, os.Args...)
		err = syscall.Exec(unshare, args, append(os.Environ(), entered+"=1"))
	}
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}

// Mount mounts a new ext4 filesystem until the test ends. size is an argument of mkfs.ext4, such as "64M".
func Mount(t testing.TB, size string, mkfsOptions ...string) *beneath.Dir {
	t.Helper()
	image, point := filepath.Join(t.TempDir(), "image"), t.TempDir()
	run(t, "mkfs.ext4", append(mkfsOptions, "-q", "-E", "lazy_journal_init=1", image, size)...)
	run(t, "mount", "-o", "loop,nodev,noinit_itable", image, point)
	dir, err := beneath.OpenRoot(point)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		// A frozen filesystem would keep its loop device even after it is unmounted.
		if err := fsfreeze.Thaw(dir); err != nil {
			t.Error(err)
		}
		dir.Close()
		run(t, "umount", "--lazy", point)
	})
	return dir
}

// BlockWrite creates a file and starts a write to it that a freeze has to wait for: a splice(2) from an empty
// pipe. The write returns when end is called, or the test ends.
func BlockWrite(t testing.TB, path string) (end func()) {
	t.Helper()
	var pipe [2]int
	file, err := os.Create(path)
	if err == nil {
		err = unix.Pipe2(pipe[:], unix.O_CLOEXEC)
	}
	if err != nil {
		t.Fatal(err)
	}
	var writer sync.WaitGroup
	tid := make(chan int)
	writer.Go(func() {
		// A signal would restart the call, and let the freeze complete.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		var old unix.Sigset_t
		_ = unix.PthreadSigmask(unix.SIG_SETMASK, &unix.Sigset_t{Val: [16]uint64{^uint64(0)}}, &old)
		defer func() { _ = unix.PthreadSigmask(unix.SIG_SETMASK, &old, nil) }()
		tid <- unix.Gettid()
		_, _ = unix.Splice(pipe[0], nil, int(file.Fd()), nil, 1, 0)
	})
	end = sync.OnceFunc(func() {
		unix.Close(pipe[1])
		writer.Wait()
		unix.Close(pipe[0])
		file.Close()
	})
	t.Cleanup(end)
	AwaitSyscall(fmt.Sprint("/proc/self/task/", <-tid), unix.SYS_SPLICE)
	return end
}

// AwaitSyscall waits until InSyscall is true.
func AwaitSyscall(pattern string, number int) {
	for !InSyscall(pattern, number) {
		time.Sleep(time.Millisecond)
	}
}

// InSyscall reports whether a thread whose directory in /proc matches pattern is blocked in the system call.
func InSyscall(pattern string, number int) bool {
	files, _ := filepath.Glob(pattern + "/syscall")
	return slices.ContainsFunc(files, func(file string) bool {
		call, _ := os.ReadFile(file)
		return strings.HasPrefix(string(call), fmt.Sprint(number, " "))
	})
}

func run(t testing.TB, program string, args ...string) {
	t.Helper()
	if output, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", program, err, output)
	}
}
