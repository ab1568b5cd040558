// Package thread runs functions that change per-thread kernel state, such as namespaces or the
// filesystem user ID, without affecting other goroutines.
package thread

import (
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// RunDisposable runs call on an OS thread that is destroyed afterwards, so that no other goroutine
// inherits the state that call changed. It returns call's error, or a panic in call as an error.
//
// It never uses the main thread, which cannot be destroyed and which represents the process in
// /proc.
func RunDisposable(call func() error) error {
	done := make(chan error, 1)
	go func() {
		// Never unlocked: the runtime destroys a thread when its locked goroutine exits.
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			// Keep the main thread occupied, so that the nested call gets another one.
			defer runtime.UnlockOSThread()
			done <- RunDisposable(call)
			return
		}
		done <- panics.Catch(call)
	}()
	return <-done
}

// RunAsUser runs call with the given filesystem user and group ID and supplementary groups, and
// so without root's file privileges. The real and effective IDs remain root's, so that user's
// processes cannot signal the thread and thereby kill this process.
func RunAsUser(uid, gid int, call func() error, groups ...int) error {
	return RunDisposable(func() error {
		// These affect only the calling thread; syscall.Setgroups would affect all threads.
		if err := unix.Setgroups(groups); err != nil {
			return os.NewSyscallError("setgroups", err)
		}
		if err := unix.Setfsgid(gid); err != nil {
			return os.NewSyscallError("setfsgid", err)
		}
		if err := unix.Setfsuid(uid); err != nil {
			return os.NewSyscallError("setfsuid", err)
		}
		return call()
	})
}

// RunOffMainThread runs call on any thread but the main one. The kernel prefers the main thread for
// process-directed signals even while it is blocked in a system call, so a hung call there would
// keep the signals from being handled.
func RunOffMainThread(call func()) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if unix.Gettid() != unix.Getpid() {
		call()
		return
	}
	done := make(chan struct{}) // the main thread stays occupied until this is closed
	go func() {
		defer close(done)
		RunOffMainThread(call)
	}()
	<-done
}

// Enter moves the calling thread, which must be disposable, into the namespace at path; see setns(2).
func Enter(path string, kind int) error {
	ns, err := os.Open(path)
	if err != nil {
		return err
	}
	defer ns.Close()
	err = unix.Setns(int(ns.Fd()), kind)
	return os.NewSyscallError("setns "+path, err)
}
