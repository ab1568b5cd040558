// Package lockfile gives one process at a time exclusive use of a directory, through flock(2) on a
// file in it.
package lockfile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// ErrLocked is returned by Acquire if another process holds the lock.
var ErrLocked = errors.New("another process holds the lock")

// Acquire locks the file at path, creating it if necessary, until Release is called or the process
// exits. The file may be on a read-only filesystem. It is not deleted on release: two processes
// could then lock different inodes under the same name.
//
// A killed process cannot exit while one of its threads is blocked on unresponsive storage. It runs
// no more code, but keeps its locks until that call returns. Acquire detects this case and replaces
// the file with a new one, copying the content if the disk has space.
//
// Errors: ErrLocked.
func Acquire(path string) (*os.File, error) {
	// Lock the directory too, or two processes that find a killed holder would both replace the
	// file.
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	defer Release(dir)
	if err := flock(dir, unix.LOCK_EX); err != nil {
		return nil, err
	}
	deadline := time.Now().Add(exitTimeout)
	for {
		f, err := tryLock(path)
		if !errors.Is(err, ErrLocked) {
			return f, err
		}
		if isKilled(holderPID(path)) {
			return replace(path)
		}
		if time.Now().After(deadline) {
			return nil, err
		}
		time.Sleep(retryInterval)
	}
}

// exitTimeout is how long Acquire waits for the holder to exit: between being killed and exiting, a
// process briefly looks like a running one.
const (
	exitTimeout   = 2 * time.Second
	retryInterval = 10 * time.Millisecond
)

// Release unlocks and closes f. The explicit unlock is needed because a child that has been forked
// but has not called execve yet shares the descriptor, and with it the lock.
func Release(f *os.File) {
	_ = flock(f, unix.LOCK_UN) // on failure, Close still releases the lock
	f.Close()
}

func tryLock(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if errors.Is(err, unix.EROFS) {
		f, err = os.Open(path)
	}
	if err != nil {
		return nil, err
	}
	if err := flock(f, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// replace puts a new, locked file with the same content in the place of one that a killed process has locked.
func replace(path string) (*os.File, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if err := os.Remove(path); err != nil {
		return nil, err
	}
	f, err := tryLock(path)
	if err != nil {
		return nil, err
	}
	_, _ = f.WriteAt(content, 0) // a full disk must not prevent locking
	return f, nil
}

func flock(f *os.File, how int) error {
	for {
		err := unix.Flock(int(f.Fd()), how)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case errors.Is(err, unix.EWOULDBLOCK):
			return fmt.Errorf("%s: %w", f.Name(), ErrLocked)
		case err != nil:
			return &os.PathError{Op: "flock", Path: f.Name(), Err: err}
		default:
			return nil
		}
	}
}

// holderPID returns the pid that holds the lock on path. It returns 0 if the holder is in another
// PID namespace, or if the filesystem reports different device numbers in stat(2) and /proc/locks.
func holderPID(path string) (pid int) {
	locks, err := os.ReadFile("/proc/locks")
	if err != nil {
		return 0
	}
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return 0
	}
	file := fmt.Sprintf("%02x:%02x:%d", unix.Major(st.Dev), unix.Minor(st.Dev), st.Ino)
	for line := range strings.Lines(string(locks)) {
		// 1: FLOCK  ADVISORY  WRITE 4711 fe:00:1234 0 EOF
		fields := strings.Fields(line)
		if len(fields) > 5 && fields[1] == "FLOCK" && fields[5] == file {
			pid, _ = strconv.Atoi(fields[4])
			return pid
		}
	}
	return 0
}

// isKilled reports whether the process has been killed. It checks only the main thread: other
// threads of a Go program outlive it only while they are blocked in a system call. A process whose
// status cannot be read counts as alive.
func isKilled(pid int) bool {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	return err == nil && isExiting(string(status))
}

// isExiting reports whether status, in the format of proc_pid_status(5), describes a thread that
// has exited or has SIGKILL pending.
func isExiting(status string) bool {
	for line := range strings.Lines(status) {
		name, value, _ := strings.Cut(line, ":")
		value = strings.TrimSpace(value)
		switch name {
		case "State":
			if strings.HasPrefix(value, "Z") || strings.HasPrefix(value, "X") {
				return true
			}
		case "SigPnd", "ShdPnd":
			const sigkill = 1 << (unix.SIGKILL - 1)
			pending, err := strconv.ParseUint(value, 16, 64)
			if err == nil && pending&sigkill != 0 {
				return true
			}
		}
	}
	return false
}
