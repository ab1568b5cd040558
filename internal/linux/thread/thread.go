// Package thread makes calls that change the thread which makes them: the namespaces it
// is in, or the user it is to the kernel.
package thread

import (
	"errors"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/panics"
)

// RunDisposable makes call on a thread that ends with it, so that nothing else ever runs on what
// call has made of the thread. It returns when call does. A panic in call is its error.
//
// The process's first thread is not taken: it does not end before the process, and is
// what others see of the process in /proc.
func RunDisposable(call func() error) error {
	done := make(chan error, 1)
	go func() {
		// Never unlocked: the runtime ends a thread with its locked goroutine.
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			// Held here until another thread has made the call.
			defer runtime.UnlockOSThread()
			done <- RunDisposable(call)
			return
		}
		done <- panics.Catch(call)
	}()
	return <-done
}

// RunAsUser makes call as another user of files, without root's rights to them. To signals the
// thread stays root's: no process of that user can end it, and this process with it.
func RunAsUser(uid, gid int, call func() error) error {
	return RunDisposable(func() error {
		// These change the thread alone; the same calls of package syscall change them all.
		if err := errors.Join(unix.Setgroups(nil), unix.Setfsgid(gid), unix.Setfsuid(uid)); err != nil {
			return err
		}
		return call()
	})
}

// RunOffMainThread makes call on a thread other than the process's first. That one is given the
// signals for the process, also while it hangs in a call, and nobody would hear of them.
func RunOffMainThread(call func()) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if unix.Gettid() != unix.Getpid() {
		call()
		return
	}
	done := make(chan struct{}) // until then nobody else has the first one
	go func() {
		defer close(done)
		RunOffMainThread(call)
	}()
	<-done
}
