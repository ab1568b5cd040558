// Package fsfreeze blocks the writes to a filesystem for a limited time, like fsfreeze(8).
//
// A filesystem stays frozen when the process that froze it dies, and its writers cannot even be
// killed until it is thawed. So a watchdog process does both the freezing and the thawing. It thaws
// when its parent asks, exits, or exceeds a time limit. It runs in the cgroups of PID 1, and so
// survives when all processes of its parent's container are killed at once.
package fsfreeze

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// ErrTimeout is returned if the filesystem was thawed because the time limit had passed.
var ErrTimeout = errors.New("writes would have been blocked for longer than the limit")

// Freezer freezes one filesystem. It is not safe for concurrent use, but several Freezers of one
// directory take turns.
type Freezer struct {
	dir       *os.File
	watchdog  *exec.Cmd
	requests  io.WriteCloser
	responses *json.Decoder
	cgroupErr error
}

// Start starts a watchdog for the filesystem of dir. The program must call [Main], and the caller
// must call Close.
func Start(dir *beneath.Dir) (*Freezer, error) {
	file, err := open(dir)
	if err != nil {
		return nil, err
	}
	f := &Freezer{dir: file, watchdog: &exec.Cmd{
		// /proc/self/exe is the running binary even if its file has since been replaced.
		Path: "/proc/self/exe", Args: []string{Argv0}, Dir: "/", Env: []string{},
		ExtraFiles: []*os.File{file}, SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}}
	if err := f.start(); err != nil {
		file.Close()
		return nil, fmt.Errorf("start the watchdog for a freeze: %w", err)
	}
	f.cgroupErr = moveToInitCgroups(f.watchdog.Process.Pid)
	return f, nil
}

func (f *Freezer) start() (err error) {
	if f.requests, err = f.watchdog.StdinPipe(); err != nil {
		return err
	}
	responses, err := f.watchdog.StdoutPipe()
	if err != nil {
		return err
	}
	f.responses = json.NewDecoder(responses)
	return f.watchdog.Start()
}

// CgroupError returns why the watchdog is still in the caller's cgroups, or nil. The Freezer works
// regardless, but killing such a cgroup leaves the filesystem frozen until [Thaw] is called.
func (f *Freezer) CgroupError() error { return f.cgroupErr }

// Close ends the watchdog.
func (f *Freezer) Close() {
	f.requests.Close()
	_ = f.watchdog.Wait() // While has reported any failure that matters
	f.dir.Close()
}

// While freezes the filesystem, calls during, and thaws it. It returns for how long writes were
// blocked. during may read from the filesystem, but must not write to it.
//
// While succeeds only if the filesystem was frozen for all of during. After limit, it is thawed,
// during's context is cancelled, and the error is ErrTimeout. The limit includes the writeback of
// dirty pages with which a freeze starts, but cannot interrupt it; call syncfs(2) first.
func (f *Freezer) While(ctx context.Context, limit time.Duration, during func(ctx context.Context) error) (paused time.Duration, err error) {
	if err := context.Cause(ctx); err != nil {
		return 0, err
	}
	f.send(request{Limit: limit})
	if _, err := f.receive("FIFREEZE"); err != nil {
		return 0, err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	thawed := make(chan error, 1)
	go func() {
		var err error
		paused, err = f.receive("FITHAW")
		cancel(err)
		thawed <- err
	}()
	err = during(ctx)
	f.send(request{})
	if thawErr := <-thawed; thawErr != nil {
		err = thawErr
	}
	return paused, err
}

// send can only fail if the watchdog has exited, which receive reports.
func (f *Freezer) send(r request) { _ = json.NewEncoder(f.requests).Encode(r) }

// receive waits for the result of the watchdog's next ioctl.
func (f *Freezer) receive(ioctl string) (paused time.Duration, err error) {
	var r response
	switch err := f.responses.Decode(&r); {
	case err != nil:
		// The descriptor shares the watchdog's lock, so this cannot end another Freezer's turn.
		return 0, errors.Join(errors.New("the watchdog for the freeze was killed"), lock(int(f.dir.Fd()), unix.LOCK_EX), thaw(f.dir))
	case r.TimedOut:
		return r.Paused, ErrTimeout
	case r.Errno == unix.EINVAL && ioctl == "FITHAW":
		return r.Paused, errors.New("another process thawed the filesystem too early")
	case r.Errno != 0:
		return r.Paused, os.NewSyscallError(ioctl, r.Errno)
	}
	return r.Paused, nil
}

// Thaw thaws the filesystem of dir. It is not an error if that is not frozen.
func Thaw(dir *beneath.Dir) error {
	file, err := open(dir)
	if err != nil {
		return err
	}
	defer file.Close()
	return thaw(file)
}

func thaw(dir *os.File) error {
	if errno := ioctl(int(dir.Fd()), fiThaw); errno != 0 && errno != unix.EINVAL {
		return os.NewSyscallError("FITHAW", errno)
	}
	return nil
}

// open returns a descriptor for ioctl(2), which rejects those with O_PATH.
func open(dir *beneath.Dir) (*os.File, error) {
	fd, err := unix.Openat(dir.Fd(), ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("openat", err)
	}
	return os.NewFile(uintptr(fd), dir.Path()), nil
}
