//go:build linux

package upperdir

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// Freeze configures the save of a mount with writers. Its filesystem must support FIFREEZE and have timestamps
// of nanoseconds, and the program must call fsfreeze.Main.
type Freeze struct {
	// Spool is the path for temporary files outside that filesystem, which are unlinked at once. They take about 100
	// bytes for each entry, 100 for each chunk of a changed file, and the chunks that change during the save. A small
	// save needs none, and if there is no room for them, the sink is called while writers are paused.
	Spool string
	// MaxPause limits each of the periods in which writes to the mount are blocked.
	MaxPause time.Duration
	Log      *slog.Logger // may be nil
}

const (
	// fewChanges bytes are copied under the freeze in less time than the extra freeze of an early pass takes.
	fewChanges = 1 << 20
	// maxUnread is how many bytes of files that no early pass has read a freeze copies, if another pass may follow.
	maxUnread = 8 << 20
	// maxAttempts limits the freezes that try to capture the upper directory.
	maxAttempts = 3
)

// errUnread ends a freeze that would have to copy more than maxUnread bytes.
var errUnread = errors.New("large files have changed since the early pass")

// liveCapture finds the state of an upper directory with writers. docs/design/store.md#the-freeze gives the reasons for
// its steps:
//
//  1. Note the time, then freeze and thaw. That waits for the writes in progress and write-protects mapped pages, so
//     every later change of a file sets its ctime to a later time.
//  2. The early pass stores the chunks of the changed files, while the tenant continues.
//  3. Freeze, and compare all entries with the index. Read the changed files whose ctime has moved since step 1, and
//     copy to the spool the chunks that differ from those of the early pass. Thaw.
//  4. Pass on the spool's entries, which stores those chunks and the tree.
//
// A save of few changes starts at step 3. If that meets large files which no early pass has read, it thaws at once, and
// starts over at step 1.
type liveCapture struct {
	*saver
	freezer *fsfreeze.Freezer
	early   *earlyPass
	spool   *spool
}

// captureLive passes on all entries of an upper directory with writers, as they are at one instant.
func (s *saver) captureLive(ctx context.Context, next format.Sink) error {
	early, err := newEarlyPass(s)
	if err != nil {
		return err
	}
	defer early.close()
	l := &liveCapture{saver: s, early: early, spool: &spool{file: s.newScratchFile(), next: next}}
	defer l.spool.file.close()
	if err := l.fillSpool(ctx); err != nil || !s.hasFoundChanges {
		return err
	}
	return l.spool.drain(ctx)
}

// fillSpool takes the steps 1 to 3.
func (l *liveCapture) fillSpool(ctx context.Context) (err error) {
	l.freezer, err = fsfreeze.Start(l.stack.Upper)
	if err != nil {
		return err
	}
	defer l.freezer.Close()
	if err := l.freezer.CgroupError(); err != nil {
		l.warn("the mount stays frozen until the agent restarts if its container is killed during this save", err)
	}
	for attempt := 1; ; attempt++ {
		if attempt > 1 || l.Changes > fewChanges {
			if err := l.runEarlyPass(ctx); err != nil {
				return err
			}
		}
		unreadLimit := int64(maxUnread)
		if attempt == maxAttempts || l.early.isExhausted {
			unreadLimit = format.MaxTotal
		}
		l.spool.reset()
		_, err := l.whileFrozen(ctx, func(ctx context.Context) error { return l.spoolEntries(ctx, unreadLimit) })
		if !errors.Is(err, errUnread) {
			return err
		}
	}
}

func (s *saver) warn(message string, err error) {
	if s.Freeze.Log != nil {
		s.Freeze.Log.Warn(message, "error", err)
	}
}

// awaitWrites freezes and thaws, which waits for the writes in progress (step 1). It returns the time before the
// freeze.
func (l *liveCapture) awaitWrites(ctx context.Context) (time.Time, error) {
	return l.whileFrozen(ctx, func(context.Context) error { return nil })
}

func (l *liveCapture) runEarlyPass(ctx context.Context) error {
	if err := l.measure(ctx); err != nil { // for the total of the progress
		return err
	}
	start, err := l.awaitWrites(ctx)
	if err != nil {
		return err
	}
	return l.early.run(ctx, start)
}

// spoolEntries adds the entries, and the data that changed since the early pass, to the spool (step 3). ctx ends with
// the freeze.
func (l *liveCapture) spoolEntries(ctx context.Context, unreadLimit int64) error {
	var unread int64
	return l.walkStill(ctx, func(upper *directory, e *format.Entry) error {
		if l.early.knowsNoXattrs(e) {
			e.Inode.LacksOrigin = true
		} else if e.Change == format.Changed {
			if err := upper.load(e); err != nil {
				return err
			}
		}
		if !needsReading(e) {
			return l.spool.add(ctx, e)
		}
		unread += format.RoundUp(l.early.unread(e), format.DiskBlock)
		mayStartOver := !l.spool.isBypassed
		if unread > unreadLimit && mayStartOver {
			return errUnread
		}
		e.Chunks = func(visit format.VisitChunk) error { return l.early.compare(ctx, e, visit) }
		return l.spool.add(ctx, e)
	})
}

// whileFrozen calls during while the upper filesystem is frozen. It returns a time before the freeze, which is
// earlier than the ctime of any change after it.
func (l *liveCapture) whileFrozen(ctx context.Context, during func(context.Context) error) (time.Time, error) {
	if err := l.writeBack(); err != nil {
		return time.Time{}, err
	}
	start := time.Now()
	awaitTick(start)
	paused, err := l.freezer.While(ctx, l.Freeze.MaxPause, during)
	l.paused += paused
	if errors.Is(err, fsfreeze.ErrTimeout) {
		return start, fmt.Errorf("%w (%v)", fsfreeze.ErrTimeout, l.Freeze.MaxPause)
	}
	return start, err
}

// writeBack writes the dirty pages, which a freeze would otherwise do while it blocks writers. The tenant dirties more
// meanwhile, so a slow round is followed by another.
func (l *liveCapture) writeBack() error {
	const maxRounds, quickRound = 3, 100 * time.Millisecond
	for range maxRounds {
		start := time.Now()
		if err := syncfs(l.stack.Upper); err != nil {
			return err
		}
		if time.Since(start) < quickRound {
			break
		}
	}
	return nil
}
