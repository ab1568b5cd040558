// Package replayer is the process that repeats the client's changes as system calls on a bridge's mount, because only
// system calls raise inotify events. The FUSE daemon responds to these calls without executing them. See
// docs/design/filesystems.md#inotify-events.
package replayer

import (
	"encoding/gob"
	"errors"
	"os"
	"os/exec"
	"path"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
)

// Flag, followed by the mount's path, makes [Main] run. File descriptor 3 is a socket to the daemon.
const Flag = "--replay-in="

// Recognized is the daemon's response to a lookup of Call.Token. No other lookup fails with it.
const Recognized = unix.ENOMSG

// Op is a system call.
type Op int

// The system calls.
const (
	Touch Op = iota // utimensat
	Mknod
	Mkdir
	Symlink
	Unlink
	Rmdir
)

// Call is a message from the daemon, in gob encoding. The response is one byte, once the call has returned.
type Call struct {
	Token string // a secret name, whose lookup identifies the replayer's thread
	Op    Op
	Path  string // relative to the mount
}

// SocketPair returns both ends of the connection.
func SocketPair() (daemon, replayer *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	return os.NewFile(uintptr(fds[0]), "replayer"), os.NewFile(uintptr(fds[1]), "daemon"), nil
}

// Start runs this program as the replayer of a mount point, until the returned socket is closed.
func Start(mountPoint string) (*os.File, error) {
	daemon, replayer, err := SocketPair()
	if err != nil {
		return nil, err
	}
	defer replayer.Close()
	cmd := &exec.Cmd{Path: "/proc/self/exe", Args: []string{os.Args[0], Flag + mountPoint}, Env: []string{}, ExtraFiles: []*os.File{replayer}}
	if err := cmd.Start(); err != nil {
		return nil, errors.Join(err, daemon.Close())
	}
	go func() { _ = cmd.Wait() }()
	return daemon, nil
}

// Main runs the replayer if the arguments ask for it, and reports whether they did.
func Main(args []string) bool {
	if len(args) != 1 || !strings.HasPrefix(args[0], Flag) {
		return false
	}
	runtime.LockOSThread() // FUSE requests carry a thread ID
	daemon := os.NewFile(3, "daemon")
	mountPoint := strings.TrimPrefix(args[0], Flag)
	calls := gob.NewDecoder(daemon)
	for {
		var c Call
		if err := calls.Decode(&c); err != nil {
			return true
		}
		_ = c.run(mountPoint)          // the daemon fails the calls that have become obsolete
		_, _ = daemon.Write([]byte{0}) // if this fails, so does Decode
	}
}

// run makes the call, only inside a filesystem that has recognized this thread: the mount point may have
// been unmounted or covered, and the client chooses the path.
func (c *Call) run(mountPoint string) error {
	root, err := unix.Open(mountPoint, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(root)
	if err := unix.Fstatat(root, path.Base(c.Token), &unix.Stat_t{}, unix.AT_SYMLINK_NOFOLLOW); !errors.Is(err, Recognized) {
		return unix.EXDEV
	}
	// Touch needs a descriptor of the file itself, and the other calls need one of its directory.
	at, name := path.Split("./" + c.Path)
	if c.Op == Touch {
		at = c.Path
	}
	fd, err := unix.Openat2(root, at, &unix.OpenHow{
		Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_XDEV | unix.RESOLVE_NO_SYMLINKS,
	})
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	switch c.Op {
	case Mknod:
		return unix.Mknodat(fd, name, unix.S_IFREG, 0)
	case Mkdir:
		return unix.Mkdirat(fd, name, 0)
	case Symlink:
		return unix.Symlinkat(".", fd, name)
	case Unlink:
		return unix.Unlinkat(fd, name, 0)
	case Rmdir:
		return unix.Unlinkat(fd, name, unix.AT_REMOVEDIR)
	default: // setting only the mtime raises IN_MODIFY
		return unix.UtimesNanoAt(fd, "", []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Nsec: unix.UTIME_NOW}}, unix.AT_EMPTY_PATH)
	}
}
