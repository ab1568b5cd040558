package bridgefs

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
)

const (
	// pollInterval is how often a blocked call checks a condition for which there is no event.
	pollInterval = 20 * time.Millisecond

	// interruptAfter is how long the client must have been silent before a signal interrupts a call, if
	// the mount cannot find out which signal it is.
	interruptAfter = 5 * time.Second
)

// caller is the process for which a request is made. It decides whether a wait may be interrupted.
// The zero value, for background work, is never interrupted.
type caller struct {
	signaled <-chan struct{} // closed when the process has received any signal
	mustStop func() bool     // polled after that
}

// until returns a caller that is interrupted when a channel is closed.
func until(stop <-chan struct{}) caller { return caller{stop, func() bool { return true }} }

// caller returns the caller of a FUSE request.
//
// The kernel sends FUSE_INTERRUPT for every signal, and does not restart the system call, whatever
// SA_RESTART says. Git's progress timer must not end a checkout, but Ctrl-C must. If the process is in
// another PID namespace, as in a Pod, the signal is unknown, and counts only in a long stall.
func (f *filesystem) caller(signaled <-chan struct{}, in *fuse.InHeader) caller {
	if f.replayer.hasSent(in) {
		return f.replayerCaller()
	}
	pid := in.Pid
	return caller{signaled, func() bool {
		if f.sharesPIDNamespace && pid != 0 {
			if status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)); err == nil {
				return pendingSignals(status)&terminatingSignals != 0
			}
		}
		return f.remote.silence() >= interruptAfter
	}}
}

// terminatingSignals is a mask in the format of proc_pid_status(5). The kernel adds SIGKILL for every
// other signal that kills a process.
const terminatingSignals = 1<<(syscall.SIGHUP-1) | 1<<(syscall.SIGINT-1) | 1<<(syscall.SIGQUIT-1) | 1<<(syscall.SIGKILL-1) | 1<<(syscall.SIGTERM-1)

var pendingField = regexp.MustCompile(`(?m)^(?:Sig|Shd)Pnd:\s+([0-9a-f]+)$`)

// pendingSignals returns the signals that are pending for a thread or its process.
func pendingSignals(status []byte) (all uint64) {
	for _, match := range pendingField.FindAllSubmatch(status, -1) {
		mask, _ := strconv.ParseUint(string(match[1]), 16, 64) // matched above
		all |= mask
	}
	return all
}

func (c caller) isInterrupted() bool { return isClosed(c.signaled) && c.mustStop() }

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// receive receives from a channel, or returns EINTR if the caller is interrupted first.
func receive[T any](c caller, ch <-chan T) (value T, err error) {
	select {
	case value = <-ch:
		return value, nil
	case <-c.signaled:
	}
	for {
		select {
		case value = <-ch:
			return value, nil
		case <-time.After(pollInterval):
			if c.mustStop() {
				return value, syscall.EINTR
			}
		}
	}
}

// lock is a mutex that is held across requests to the client, so waiting for it can be interrupted.
type lock chan struct{}

func newLock() lock {
	l := make(lock, 1)
	l.release()
	return l
}

func (l lock) acquire(c caller) error {
	_, err := receive(c, l)
	return err
}

func (l lock) release() { l <- struct{}{} }
