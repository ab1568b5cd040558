package layer

import (
	"context"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// SaveOptions configures [Save]. Its functions may be nil. Reserve and Omitted must not block, because they are
// called while writers are paused.
type SaveOptions struct {
	// Header.Parent is the last archive that the caller has committed, or "". Naming it is what makes its index
	// replace the one before. The save is incremental if IndexDir has that index, and full otherwise.
	Header Header
	// IndexDir, unless it is "", is a directory on the node for the indexes of this upper directory. It holds at
	// most two. The caller empties it after a power cut, which can keep a write but lose its ctime.
	IndexDir string
	// Full makes the save full in any case.
	Full bool
	// Flatten includes the changes of Stack.Snapshot, so that the archive needs only the base. IndexDir is ignored.
	Flatten bool
	// Freeze may be nil only if nothing can write to the mount. The save then needs no space on the node.
	Freeze *Freeze
	// Reserve is called with the total size of the spool and the new index, in steps of at least 1 MiB, before they grow.
	Reserve func(bytes int64) error
	// Omitted is called for each path that cannot be stored, unless nothing has changed.
	Omitted Omitted
	// Progress is called after each write. total is an estimate, except in the last call.
	Progress func(written, total int64)
}

// Result describes a new archive.
type Result struct {
	Header Header
	// Digest is "sha256:HEX". It is "" if nothing has changed since the parent, and nothing was written.
	Digest string
	Size   int64
	// Paused is for how long writes to the mount were blocked.
	Paused time.Duration
	// IndexErr is why the archive has no index. It is valid all the same, but the next save will be full.
	IndexErr error
}

// Save writes the upper directory to w, as it is at one instant: like after a power cut that lost no completed
// write. It does not write to w while writers are paused. A file that has changed in any way, or whose directory
// was renamed, is stored whole. Its memory is about 2 MiB, or 5 with huge directories (see Stack.ListingSlots), plus up
// to 24 bytes for each inode of the filesystem.
//
// Errors: those of package fsfreeze, of the options' functions and of w. With Flatten, also ErrTooLarge.
func Save(ctx context.Context, w io.Writer, s Stack, o SaveOptions) (result Result, err error) {
	sv := saver{SaveOptions: o, stack: s, space: reservation{reserve: o.Reserve}}
	if o.IndexDir == "" || o.Flatten {
		return sv.save(ctx, w)
	}
	index, closeIndex := openIndex(o.IndexDir, o.Header.Parent)
	defer closeIndex()
	if !o.Full && index.Digest != "" {
		// The last save has write-protected all mapped pages, so finding that nothing has changed needs no freeze.
		sv.index = index
		c := newComparison(ctx, s, index)
		err := c.run(ctx)
		if c.isIndexDamaged(ctx) {
			sv.index = File{} // the save will be full
		} else if err != nil || c.changedSize == 0 {
			return Result{}, err
		}
	}
	indexErr := writeIndex(ctx, o.IndexDir, &sv.space, func(next *writer) string {
		sv.nextIndex = next
		result, err = sv.save(ctx, w)
		if err != nil {
			return ""
		}
		return result.Digest
	})
	result.IndexErr = indexErr
	return result, err
}

type saver struct {
	SaveOptions
	stack     Stack
	space     reservation
	index     File // the zero value for a full save
	nextIndex *writer
	paused    time.Duration
	// size estimates the archive.
	size int64
}

// capture passes on the changes of an upper directory that nothing writes to, and writes its index.
func (s *saver) capture(ctx context.Context, changed sink) error {
	// Otherwise a file could change again without getting another ctime.
	defer awaitTick(time.Now())
	c := newComparison(ctx, s.stack, s.index)
	c.changed = func(e *entry) error {
		if err := c.upper.load(e); err != nil {
			return err
		}
		return changed(e)
	}
	c.next = s.nextIndex
	c.upper.omitted = s.Omitted
	err := c.run(ctx)
	s.size = c.changedSize
	return err
}

func (s *saver) save(ctx context.Context, w io.Writer) (Result, error) {
	changes := func(next sink) error { return s.capture(ctx, next) }
	if s.Freeze == nil {
		// The index must not describe what a power cut can still undo.
		if err := syncfs(s.stack.Upper); err != nil {
			return Result{}, err
		}
		if err := s.measure(ctx, newComparison(ctx, s.stack, s.index)); err != nil {
			return Result{}, err
		}
	} else {
		sp, err := s.newSpool(ctx)
		if err != nil {
			return Result{}, err
		}
		defer sp.close()
		if err := s.freezeAndSpool(ctx, sp); err != nil {
			return Result{Paused: s.paused}, err
		}
		changes = func(next sink) error { return sp.entries(ctx).each(next) }
	}

	lower := s.stack
	if s.Flatten && lower.Snapshot != nil {
		if err := s.measure(ctx, &comparison{upper: newDirectory(lower.Snapshot), previous: noEntries(nil)}); err != nil {
			return Result{}, err
		}
		upper := changes
		snapshot := newDirectory(lower.Snapshot)
		changes = func(next sink) error { return flatten(ctx, upper, snapshot.open, s.Omitted, next) }
		lower.Snapshot = nil
	}
	s.Header.Parent = s.index.Digest
	total := s.size
	wrote := func(written int64) error {
		s.report(written, total)
		return nil
	}
	result, err := writeArchive(ctx, w, s.Header, wrote, func(out sink) error {
		return changes(annotate(ctx, lower, out))
	})
	if err == nil {
		s.report(result.Size, 0)
	}
	result.Paused = s.paused
	return result, err
}

// measure adds the changes that c finds to the estimate, if that is needed.
func (s *saver) measure(ctx context.Context, c *comparison) error {
	if s.Progress == nil {
		return nil
	}
	err := c.run(ctx)
	s.size += c.changedSize
	return err
}

func (s *saver) report(written, total int64) {
	if s.Progress != nil {
		s.Progress(written, max(written, total))
	}
}

// syncfs writes back dirty pages, which a freeze would otherwise do while it blocks writers.
func syncfs(dir *beneath.Dir) error {
	fd, err := openat(dir.Fd(), "", unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return fileError("open the upper directory", err)
	}
	defer unix.Close(fd)
	err = unix.Syncfs(fd)
	return os.NewSyscallError("syncfs", err)
}
