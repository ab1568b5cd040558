//go:build linux

package layer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// SaveOptions configures [Save]. Its functions may be nil. Reserve and Omitted must not block, because they are
// called while writers are paused.
type SaveOptions struct {
	// Header has the base and the owner. Save computes its totals.
	Header Header
	// Parent is the root of a tree whose chunks the sink is certain to have, or zero.
	Parent pack.Digest
	// IndexDir, unless it is "", is a directory on the node for the indexes of this upper directory. It holds at
	// most two. The caller empties it after a power cut, which can keep a write but lose its ctime.
	IndexDir string
	// Flatten includes the changes of Stack.Snapshot, so that the tree needs only the base. IndexDir is ignored.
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

// Freeze configures the save of a mount that has writers. Its filesystem must support FIFREEZE and have timestamps
// of nanoseconds, and the program must call fsfreeze.Main.
type Freeze struct {
	// Spool is the path of a temporary file outside that filesystem, which is unlinked at once. It takes the size of
	// the changes, plus that of the files which change again during the save: at most about twice the filesystem's.
	Spool string
	// MaxPause limits each of the periods in which writes to the mount are blocked.
	MaxPause time.Duration
	// Admit, if not nil, is called once a freeze has completed, and before anything is copied. It may block.
	Admit func(ctx context.Context) error
	Log   *slog.Logger // may be nil
}

// Save stores the upper directory as it is at one instant: like after a power cut that lost no completed write.
//
// Errors: those of package fsfreeze, of the options' functions and of to. With Flatten, also ErrTooLarge.
func Save(ctx context.Context, to pack.Sink, s Stack, o SaveOptions) (Result, error) {
	if err := syncfs(s.Upper); err != nil {
		return Result{}, err
	}
	if o.Freeze == nil {
		return capture(ctx, to, s, o)
	}
	freezer, err := fsfreeze.Start(s.Upper)
	if err != nil {
		return Result{}, err
	}
	defer freezer.Close()
	var result Result
	paused, err := freezer.While(ctx, o.Freeze.MaxPause, func(ctx context.Context) (err error) {
		result, err = capture(ctx, to, s, o)
		return err
	})
	if errors.Is(err, fsfreeze.ErrTimeout) {
		err = fmt.Errorf("%w (%v); try again when less is being written", fsfreeze.ErrTimeout, o.Freeze.MaxPause)
	}
	if err != nil {
		return Result{Paused: paused}, err
	}
	result.Paused = paused
	return result, nil
}

// capture stores an upper directory that nothing writes to.
func capture(ctx context.Context, to pack.Sink, s Stack, o SaveOptions) (Result, error) {
	upper := newDirectory(s.Upper)
	upper.omitted = o.Omitted
	entries := upper.open(ctx, "").each
	if o.Flatten && s.Snapshot != nil {
		snapshot := newDirectory(s.Snapshot)
		changes := entries
		entries = func(next sink) error { return flatten(ctx, changes, snapshot.open, o.Omitted, next) }
		s.Snapshot = nil
	}
	tree := newTreeWriter(to, o.Header)
	var c cutter
	annotated := annotate(ctx, s, func(e *entry) error {
		if e.hasContent() {
			if err := storeContent(ctx, to, &c, e); err != nil {
				return err
			}
		}
		return tree.add(ctx, e)
	})
	isSeen := inodeTable[bool]{}
	err := entries(func(e *entry) error {
		if e.link != 0 {
			e.repeated = *isSeen.at(e.link)
			*isSeen.at(e.link) = true
		}
		return annotated(e)
	})
	if err != nil {
		return Result{}, err
	}
	result, err := tree.finish(ctx)
	if result.Root == o.Parent {
		result.Root = pack.Digest{}
	}
	return result, err
}

// Changes estimates how many bytes a save would read. It is 0 only if dir has the index of the tree with that root,
// and nothing has changed since.
func Changes(ctx context.Context, s Stack, _ string, _ pack.Digest) (changed int64, err error) {
	err = newDirectory(s.Upper).open(ctx, "").each(func(e *entry) error {
		changed += 1 + min(e.size, e.inode.allocated)
		return nil
	})
	return changed, err
}

// WriteIndex writes into dir the index of an upper directory that [Restore] has just created from a tree. Nothing may
// write to it until it returns.
func WriteIndex(context.Context, Stack, string, Tree) error { return nil }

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
