package layer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
)

// Freeze configures the save of a mount that has writers. Its filesystem must support FIFREEZE and have timestamps
// of nanoseconds, and the program must call fsfreeze.Main.
type Freeze struct {
	// Spool is the path of a temporary file outside that filesystem, which is unlinked at once. It takes the size of
	// the archive, plus that of the files which change again during the save: at most about twice the filesystem's.
	Spool string
	// MaxPause limits each of the periods in which writes to the mount are blocked.
	MaxPause time.Duration
	// Admit, if not nil, is called once a freeze has completed, and before anything is copied. It may block.
	Admit func(ctx context.Context) error
	Log   *slog.Logger // may be nil
}

// freezeAndSpool captures the changes. To keep the pause short, it copies most data beforehand:
//
//  1. Note the time, then freeze and thaw. That waits for the writes in progress and write-protects
//     mapped pages, so every later change of a file sets its ctime to the noted time or later.
//  2. Copy the changed files with an earlier ctime, while the tenant continues.
//  3. Freeze, compare all metadata, copy the files whose ctime is not that of their copy, and thaw.
func (s *saver) freezeAndSpool(ctx context.Context, sp *spool) error {
	freezer, err := fsfreeze.Start(s.stack.Upper)
	if err != nil {
		return err
	}
	defer freezer.Close()
	if err := freezer.CgroupError(); err != nil && s.Freeze.Log != nil {
		s.Freeze.Log.Warn("the mount stays frozen until the agent restarts if its container is killed during this save", "error", err)
	}
	start, err := s.awaitWrites(ctx, freezer)
	if err != nil {
		return err
	}
	early := newComparison(ctx, s.stack, s.index)
	early.changed = func(e *entry) error { return sp.addEarly(e, start) }
	if err := early.run(ctx); err != nil {
		return err
	}
	_, err = s.whileFrozen(ctx, freezer, func(ctx context.Context) error {
		return s.capture(ctx, func(e *entry) error { return sp.addFinal(ctx, e) })
	})
	if err != nil {
		return err
	}
	if err := sp.data.out.Flush(); err != nil {
		return err
	}
	return sp.records.finish()
}

// awaitWrites is the first step of freezeAndSpool, and then waits for Freeze.Admit. It returns the noted time.
func (s *saver) awaitWrites(ctx context.Context, freezer *fsfreeze.Freezer) (time.Time, error) {
	nothing := func(context.Context) error { return nil }
	start, err := s.whileFrozen(ctx, freezer, nothing)
	if err != nil || s.Freeze.Admit == nil {
		return start, err
	}
	queued := time.Now()
	if err := s.Freeze.Admit(ctx); err != nil {
		return start, err
	}
	if time.Since(queued) <= time.Second {
		return start, nil
	}
	// What has changed during a long wait would otherwise be copied while writers are blocked.
	return s.whileFrozen(ctx, freezer, nothing)
}

// whileFrozen calls during while the upper filesystem is frozen. It returns a time before the freeze, which is
// earlier than the ctime of any change after it.
func (s *saver) whileFrozen(ctx context.Context, freezer *fsfreeze.Freezer, during func(context.Context) error) (time.Time, error) {
	if err := syncfs(s.stack.Upper); err != nil {
		return time.Time{}, err
	}
	start := time.Now()
	awaitTick(start)
	paused, err := freezer.While(ctx, s.Freeze.MaxPause, during)
	s.paused += paused
	if errors.Is(err, fsfreeze.ErrTimeout) {
		return start, fmt.Errorf("%w (%v); try again when less is being written", fsfreeze.ErrTimeout, s.Freeze.MaxPause)
	}
	return start, err
}

// spool holds the changes in temporary files on the node, from the freeze until they are in the archive.
type spool struct {
	data, records *writer
	files         [2]*os.File // those of data and records
	early         inodeTable[earlyCopy]
}

// earlyCopy locates the content that addEarly has spooled, and has the ctime that its file had before.
type earlyCopy struct{ offset, ctime int64 }

func (s *saver) newSpool(ctx context.Context) (_ *spool, err error) {
	sp := &spool{early: inodeTable[earlyCopy]{}}
	for i := range sp.files {
		sp.files[i], err = createUnlinked(s.Freeze.Spool)
		if err != nil {
			sp.close()
			return nil, fileError("create a temporary file on the node", err)
		}
	}
	sp.data = newFileWriter(ctx, sp.files[0], &s.space)
	sp.records = newFileWriter(ctx, sp.files[1], &s.space)
	return sp, nil
}

// createUnlinked returns an empty file that no longer has the name path.
func createUnlinked(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	if err := os.Remove(path); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

func newFileWriter(ctx context.Context, f *os.File, space *reservation) *writer {
	return newWriter(ctx, 64<<10, func(p []byte) error {
		if err := space.add(int64(len(p))); err != nil {
			return err
		}
		_, err := f.Write(p)
		return fileError("write a temporary file on the node", err)
	})
}

func (sp *spool) close() {
	for _, f := range sp.files {
		f.Close()
	}
}

// addEarly copies a file that has not changed since start. It may change during the copy.
func (sp *spool) addEarly(e *entry, start time.Time) error {
	if !e.hasContent() || e.inode.ctime > start.UnixNano() {
		return nil
	}
	early := sp.early.at(e.inode.number)
	if early.ctime != 0 {
		return nil // it was copied under another name
	}
	offset := sp.data.size
	left := e.inode.allocated
	err := sp.data.content(func(visit visitData) error {
		return e.content(func(offset int64, data []byte) error {
			// A writer could fill the holes just ahead of the copy, and punch them again behind it.
			left -= int64(len(data))
			if left < 0 {
				return unix.ENOENT // treat it as vanished: addFinal copies it
			}
			return visit(offset, data)
		})
	})
	if err != nil {
		return ignoreVanished(err)
	}
	*early = earlyCopy{offset, e.inode.ctime}
	return nil
}

// addFinal adds an entry of the frozen filesystem. ctx ends with the freeze.
func (sp *spool) addFinal(ctx context.Context, e *entry) error {
	if !e.hasContent() {
		return sp.records.record(e)
	}
	if early := sp.early.at(e.inode.number); early.ctime == e.inode.ctime {
		e.note = uint64(early.offset)
		return sp.records.record(e)
	}
	e.note = uint64(sp.data.size)
	if err := sp.records.record(e); err != nil {
		return err
	}
	return sp.data.content(func(visit visitData) error {
		return e.content(func(offset int64, data []byte) error {
			if err := context.Cause(ctx); err != nil {
				return err
			}
			return visit(offset, data)
		})
	})
}

func (sp *spool) entries(ctx context.Context) *stream {
	data := newReader(ctx, File{ReaderAt: sp.files[0], Size: sp.data.size})
	records := newReader(ctx, File{ReaderAt: sp.files[1], Size: sp.records.size})
	return &stream{read: func() (*entry, error) {
		e, err := records.record()
		if e != nil {
			offset := int64(e.note)
			e.note = 0
			e.content = func(visit visitData) error { return data.seek(offset).content(e.size, visit) }
		}
		return e, err
	}}
}
