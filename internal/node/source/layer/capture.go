package layer

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
)

// capture is the upper directory at one instant: its metadata in memory, and its data in the spool.
type capture struct {
	upper  node
	used   memory
	spool  *spool
	paused time.Duration
}

// take captures the upper directory. To keep the pause short, it copies most data beforehand:
//
//  1. Note the time, then freeze and thaw. That waits for the writes in progress and write-protects
//     mapped pages, so every later change of a file sets its ctime to the noted time or later.
//  2. Copy the files with an earlier ctime, while the tenant continues.
//  3. Freeze, read all metadata, copy the files whose ctime is not that of their copy, and thaw.
func (c *capture) take(ctx context.Context, upper *beneath.Dir, o WriteOptions) error {
	freezer, err := fsfreeze.Start(upper)
	if err != nil {
		return err
	}
	defer freezer.Close()
	if err := freezer.CgroupError(); err != nil && o.Log != nil {
		o.Log.Warn("the mount stays frozen until the agent restarts if its container is killed during this snapshot", "error", err)
	}
	whileFrozen := func(during func(context.Context) error) error {
		paused, err := freezer.While(ctx, o.MaxPause, during)
		c.paused += paused
		if errors.Is(err, fsfreeze.ErrTimeout) {
			return fmt.Errorf("%w (%v); take the snapshot when less is being written", fsfreeze.ErrTimeout, o.MaxPause)
		}
		return err
	}

	var start unix.Timespec
	noteTime := func() error {
		if err := syncfs(upper); err != nil {
			return err
		}
		if err := unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &start); err != nil { // no ctime lags behind this clock
			return os.NewSyscallError("clock_gettime", err)
		}
		return whileFrozen(func(context.Context) error { return nil })
	}
	if err = noteTime(); err == nil && o.Admit != nil {
		queued := time.Now()
		// What has changed during a long wait would otherwise be copied while writers are blocked.
		if err = o.Admit(ctx); err == nil && time.Since(queued) > time.Second {
			err = noteTime()
		}
	}
	if err != nil {
		return err
	}

	c.spool = newSpool(upper, o)
	early := scanner{discard: true, visit: func(dir int, path string, st *unix.Stat_t) error {
		return c.spool.addEarly(ctx, dir, path, st, start)
	}}
	if _, err := early.scan(ctx, upper); err != nil {
		return err
	}

	if err := syncfs(upper); err != nil {
		return err
	}
	err = whileFrozen(func(ctx context.Context) (err error) {
		final := scanner{frozen: true, visit: func(dir int, path string, st *unix.Stat_t) error {
			return c.spool.addFinal(ctx, dir, path, st)
		}}
		c.upper, err = final.scan(ctx, upper)
		c.used = final.used
		return err
	})
	if err != nil {
		return err
	}
	return c.spool.flush()
}

// syncfs writes back dirty pages, which a freeze would otherwise do while it blocks writers.
func syncfs(dir *beneath.Dir) error {
	fd, err := openDir(dir.Fd(), ".")
	if err != nil {
		return fileError("open the upper directory", err)
	}
	defer closeFD(fd)
	return os.NewSyscallError("syncfs", unix.Syncfs(fd))
}
