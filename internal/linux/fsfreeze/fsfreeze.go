// Package fsfreeze blocks the writes to a filesystem for a limited time, like fsfreeze(8).
//
// A filesystem stays frozen when the process that froze it dies, and its writers cannot even be
// killed until it is thawed. So a watchdog process does both the freezing and the thawing. It thaws
// when its parent asks, exits, or exceeds a time limit. It runs in the cgroups of PID 1, and so
// survives when all processes of its parent's container are killed at once.
//
// FIFREEZE waits for the writes in progress, and blocks new ones meanwhile. Nothing can cancel it, and a write can last
// forever, as a splice(2) from an idle pipe does. The parent therefore abandons such a watchdog, which thaws as soon as
// its freeze completes. The watchdog holds a flock(2) on the directory until then.
package fsfreeze

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// ErrTimeout is returned if the filesystem was thawed because the time limit had passed.
var ErrTimeout = errors.New("writes would have been blocked for longer than the limit")

// ErrBlocked is returned if a freeze has not completed in time.
var ErrBlocked = errors.New("the freeze is waiting for a write that does not return")

// minFreezeTimeout leaves the watchdog the time to start, however short the limit on the pause is.
const minFreezeTimeout = 5 * time.Second

// Freezer freezes one filesystem. It is not safe for concurrent use, but several Freezers of one
// directory take turns.
type Freezer struct {
	dir       *os.File
	watchdog  *exec.Cmd
	requests  io.WriteCloser
	responses *json.Decoder
	freezing  sync.WaitGroup // reads the response to FIFREEZE
	cgroupErr error
}

// Start starts a watchdog for the filesystem of dir. The program must call [Main], and the caller
// must call Close.
func Start(dir *beneath.Dir) (*Freezer, error) {
	file, err := dir.Reopen()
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
	f.requests, err = f.watchdog.StdinPipe()
	if err != nil {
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

// Close ends the watchdog. It does not wait for that.
func (f *Freezer) Close() {
	f.requests.Close()
	go func() {
		f.freezing.Wait()
		_ = f.watchdog.Wait() // While has reported any failure that matters
		f.dir.Close()
	}()
}

// While freezes the filesystem, calls during, and thaws it. It returns for how long writes were
// blocked. during may read from the filesystem, but must not write to it.
//
// While succeeds only if the filesystem was frozen for all of during. After limit, it is thawed,
// during's context is cancelled, and the error is ErrTimeout. The limit includes the writeback of
// dirty pages with which a freeze starts, but cannot interrupt it; call syncfs(2) first.
//
// If the freeze itself takes that long, the error is ErrBlocked. After that error or one of ctx, the
// caller must call Close at once.
func (f *Freezer) While(ctx context.Context, limit time.Duration, during func(ctx context.Context) error) (paused time.Duration, err error) {
	if err := f.freeze(ctx, limit); err != nil {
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
	f.send(request{}) // thaw
	if thawErr := <-thawed; thawErr != nil {
		err = thawErr
	}
	return paused, err
}

// ShutDown shuts an ext4 filesystem down while it is frozen. So each write has either reached the disk, or fails. The
// watchdog does that itself, because only it knows that it has not thawed yet.
//
// The errors are those of While. The filesystem keeps working after ErrBlocked, ErrTimeout or an error of ctx.
func (f *Freezer) ShutDown(ctx context.Context, limit time.Duration) error {
	if err := f.freeze(ctx, limit); err != nil {
		return err
	}
	f.send(request{ShutDown: true})
	_, err := f.receive("FITHAW")
	return err
}

// freeze returns once the watchdog has frozen the filesystem.
func (f *Freezer) freeze(ctx context.Context, limit time.Duration) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	f.send(request{Limit: limit})
	frozen := make(chan error, 1)
	f.freezing.Go(func() {
		_, err := f.receive("FIFREEZE")
		frozen <- err
	})
	select {
	case err := <-frozen:
		return err
	case <-time.After(max(limit, minFreezeTimeout)):
		return ErrBlocked
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// send can only fail if the watchdog has exited, which receive reports.
func (f *Freezer) send(r request) { _ = json.NewEncoder(f.requests).Encode(r) }

// receive waits for the result of the watchdog's next ioctl.
func (f *Freezer) receive(ioctl string) (paused time.Duration, err error) {
	var r response
	if err := f.responses.Decode(&r); err != nil {
		// The watchdog may have left the filesystem frozen. Its lock is no obstacle to thawing that,
		// because f.dir is the same open file description.
		thawErr := lockAndThaw(f.dir)
		return 0, errors.Join(errors.New("the watchdog for the freeze was killed"), thawErr)
	}
	switch {
	case r.TimedOut:
		return r.Paused, ErrTimeout
	case r.ShutDownErr != "":
		return r.Paused, errors.New(r.ShutDownErr)
	case r.Errno == unix.EINVAL && ioctl == "FITHAW":
		return r.Paused, errors.New("another process thawed the filesystem too early")
	case r.Errno != 0:
		return r.Paused, os.NewSyscallError(ioctl, r.Errno)
	}
	return r.Paused, nil
}

// Thaw thaws the filesystem of dir, unless a watchdog is in charge of it. It is not an error if that is not frozen.
func Thaw(dir *beneath.Dir) error {
	err := WhileThawed(context.Background(), dir, 0, func() error { return nil })
	if errors.Is(err, ErrBlocked) {
		return nil
	}
	return err
}

// WhileThawed calls write while no Freezer of dir has frozen the filesystem or is about to. Any other write can
// block its thread beyond the reach of SIGKILL. If a freeze outlasts timeout or ctx, the error is ErrBlocked.
func WhileThawed(ctx context.Context, dir *beneath.Dir, timeout time.Duration, write func() error) error {
	const interval = 20 * time.Millisecond
	file, err := dir.Reopen()
	if err != nil {
		return err
	}
	defer file.Close()
	start := time.Now()
	for {
		err := lockAndThaw(file)
		if err == nil {
			return write()
		}
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return err
		}
		if ctx.Err() != nil || time.Since(start) >= timeout {
			return ErrBlocked
		}
		time.Sleep(interval)
	}
}

// lockAndThaw takes the lock on dir, and thaws the filesystem if it is frozen. It returns EWOULDBLOCK
// while the watchdog of another Freezer holds the lock.
func lockAndThaw(dir *os.File) error {
	if err := lock(int(dir.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return err
	}
	errno := ioctl(int(dir.Fd()), fiThaw)
	if errno != 0 && errno != unix.EINVAL { // EINVAL means that it was not frozen
		return os.NewSyscallError("FITHAW", errno)
	}
	return nil
}
