package layer

import (
	"cmp"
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
	var start time.Time
	whileFrozen := func(during func(context.Context) error) error {
		if err := syncfs(s.stack.Upper); err != nil {
			return err
		}
		start = time.Now()
		awaitTick(start)
		paused, err := freezer.While(ctx, s.Freeze.MaxPause, during)
		s.paused += paused
		if errors.Is(err, fsfreeze.ErrTimeout) {
			return fmt.Errorf("%w (%v); try again when less is being written", fsfreeze.ErrTimeout, s.Freeze.MaxPause)
		}
		return err
	}
	nothing := func(context.Context) error { return nil }
	if err = whileFrozen(nothing); err == nil && s.Freeze.Admit != nil {
		queued := time.Now()
		// What has changed during a long wait would otherwise be copied while writers are blocked.
		if err = s.Freeze.Admit(ctx); err == nil && time.Since(queued) > time.Second {
			err = whileFrozen(nothing)
		}
	}
	if err == nil {
		err = s.newComparison(ctx, func(e *entry) error { return sp.addEarly(e, start) }).run(ctx)
	}
	if err == nil {
		err = whileFrozen(func(ctx context.Context) error {
			return s.capture(ctx, func(e *entry) error { return sp.addFinal(ctx, e) })
		})
	}
	if err != nil {
		return err
	}
	return cmp.Or(sp.data.out.Flush(), sp.records.finish())
}

// spool is a temporary copy of the changes.
type spool struct {
	data, records *writer
	files         [2]*os.File // of these
	early         inodeTable[earlyCopy]
}

type earlyCopy struct{ offset, ctime int64 }

func (s *saver) newSpool(ctx context.Context) (_ *spool, err error) {
	sp := &spool{early: inodeTable[earlyCopy]{}}
	for i := range sp.files {
		sp.files[i], err = os.OpenFile(s.Freeze.Spool, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
		if err := cmp.Or(err, os.Remove(s.Freeze.Spool)); err != nil {
			sp.close()
			return nil, fileError("create a temporary file on the node", err)
		}
	}
	sp.data, sp.records = newFileWriter(ctx, sp.files[0], &s.space), newFileWriter(ctx, sp.files[1], &s.space)
	return sp, nil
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
	if !e.hasContent() || e.inode.ctime > start.UnixNano() || sp.early.at(e.inode.number).ctime != 0 {
		return nil
	}
	offset, left := sp.data.size, e.inode.allocated
	err := sp.data.content(func(visit visitData) error {
		return e.content(func(offset int64, data []byte) error {
			// A writer could fill the holes just ahead of the copy, and punch them again behind it.
			if left -= int64(len(data)); left < 0 {
				return unix.ENOENT
			}
			return visit(offset, data)
		})
	})
	if err == nil {
		*sp.early.at(e.inode.number) = earlyCopy{offset, e.inode.ctime}
	}
	return ignoreVanished(err)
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
	return cmp.Or(sp.records.record(e), sp.data.content(func(visit visitData) error {
		return e.content(func(offset int64, data []byte) error { return cmp.Or(context.Cause(ctx), visit(offset, data)) })
	}))
}

func (sp *spool) entries(ctx context.Context) *stream {
	data := newReader(ctx, File{ReaderAt: sp.files[0], Size: sp.data.size})
	records := newReader(ctx, File{ReaderAt: sp.files[1], Size: sp.records.size})
	return &stream{read: func() (*entry, error) {
		e, err := records.record()
		if e != nil {
			offset := int64(e.note)
			e.note, e.content = 0, func(visit visitData) error { return data.seek(offset).content(e.size, visit) }
		}
		return e, err
	}}
}
