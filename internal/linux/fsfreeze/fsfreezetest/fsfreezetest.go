// Package fsfreezetest provides filesystems that tests can freeze. It needs root, util-linux and
// e2fsprogs.
package fsfreezetest

import (
	"context"
	"errors"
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
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/test/await"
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

// LockDirectory holds the lock of a directory for reading, as any process can: it lists the directory into a
// page whose fault is not served. That is a userfaultfd(2) here, and could be a file of a stalled bridge.
func LockDirectory(t testing.TB, path string) (unlock func()) {
	t.Helper()
	const ioctlAPI, ioctlRegister, version, modeMissing = 0xc018aa3f, 0xc020aa00, 0xaa, 1 // from linux/userfaultfd.h
	page, mmapErr := unix.Mmap(-1, 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	dir, err := os.Open(path)
	if err = errors.Join(mmapErr, err); err != nil {
		t.Fatal(err)
	}
	faults, _, errno := unix.Syscall(unix.SYS_USERFAULTFD, unix.O_CLOEXEC, 0, 0)
	ioctl := func(request uintptr, arg [4]uint64) {
		if errno == 0 {
			_, _, errno = unix.Syscall(unix.SYS_IOCTL, faults, request, uintptr(unsafe.Pointer(&arg)))
		}
	}
	ioctl(ioctlAPI, [4]uint64{version})
	ioctl(ioctlRegister, [4]uint64{uint64(uintptr(unsafe.Pointer(&page[0]))), uint64(len(page)), modeMissing})
	if errno != 0 {
		t.Fatal("userfaultfd:", errno)
	}
	var reader sync.WaitGroup
	reader.Go(func() { _, _ = unix.Getdents(int(dir.Fd()), page) })
	unlock = sync.OnceFunc(func() {
		unix.Close(int(faults))
		reader.Wait()
		if err := errors.Join(dir.Close(), unix.Munmap(page)); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(unlock)
	if _, err := unix.Read(int(faults), make([]byte, 32)); err != nil { // the fault
		t.Fatal(err)
	}
	return unlock
}

// AwaitSyscall waits until InSyscall is true.
func AwaitSyscall(pattern string, number int) {
	// Without a deadline, Poll cannot fail.
	_ = await.Poll(context.Background(), "the system call", func() error {
		if !InSyscall(pattern, number) {
			return errors.New("no thread is in it")
		}
		return nil
	})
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
