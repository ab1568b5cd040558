//go:build linux

package upperdir

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// SaveOptions configures [Save]. Its functions may be nil. They must not block, because they can be called while
// writers are paused.
type SaveOptions struct {
	// Header names the base and the owner. Save computes its totals.
	Header layer.Header
	// Parent is the root of a tree whose chunks the sink is certain to contain, or zero. With the index of that tree, Save
	// reads only the files that have changed since.
	Parent pack.Digest
	// IndexDir, unless it is "", is a directory on the node for the indexes of this upper directory. It holds at
	// most two. The caller empties it after a power cut, which can keep a write but lose its ctime.
	IndexDir string
	// Changes, unless it is 0, is what [Changes] has just returned. Save then does not walk the directory for that again.
	Changes int64
	// ExpectsFewChanges omits that estimate if there is an index. A small save then walks the directory only once, but
	// freezes it even if nothing has changed.
	ExpectsFewChanges bool
	// Freeze may be nil only if nothing can write to the mount. The save then needs no space on the node.
	Freeze *Freeze
	// Reserve is called with the total size of the temporary files and the new index, in steps of at least 1 MiB,
	// before they grow. If it fails, the save continues without them. So it does if they and the last index would
	// take more than the size of the copy.
	Reserve func(bytes int64) error
	// Omitted is called at least once for each path that cannot be stored, unless nothing has changed.
	Omitted layer.Omitted
	// Progress is called with the bytes of files that have been passed to the sink. total is an estimate, except in the
	// last call.
	Progress func(written, total int64)
}

// Save stores the upper directory as it is at one instant: like after a power cut that lost no completed write. If
// nothing has changed since the parent, the result has no Root, and the caller discards what the sink has received.
//
// Without a Freeze, the sink gets one tree, which is smaller than the upper filesystem. With one, it also gets the
// chunks that have changed again during the save: at most as much once more.
//
// Its memory is about 3 MiB, or 6 with huge directories (see Stack.ListingSlots), and a Freeze adds up to twice
// scratchMemory. What grows with the number of inodes is in Stack.Tables.
//
// Errors: those of package fsfreeze and of to.
func Save(ctx context.Context, to pack.Sink, s Stack, o SaveOptions) (layer.Result, error) {
	previous := openIndex(o.IndexDir, o.Parent, s.Tables)
	defer previous.close()
	if lossy, canTell := to.(pack.LossReporter); !canTell || lossy.MayHaveLosses() {
		s = s.Walking() // which looks for the content of each file
	}
	var paused time.Duration
	result, err := orWalking(s, func(s Stack) (layer.Result, error) {
		sv := &saver{SaveOptions: o, sink: to, stack: s, index: previous, limits: nodeLimitsOf(s)}
		defer func() { paused += sv.paused }()
		return sv.save(ctx)
	})
	result.Paused = paused
	return result, err
}

// saver is the state of one call of Save.
type saver struct {
	SaveOptions
	sink   pack.Sink
	stack  Stack
	index  *index // that of the parent, or nil
	limits nodeLimits
	space  reservation

	cutter  format.Cutter
	written int64
	paused  time.Duration
	// repairsParent is set if the sink has lacked chunks of the parent. An equal tree is then worth committing.
	repairsParent bool
	// hasFoundChanges is the result of the last walkStill.
	hasFoundChanges bool
}

func (s *saver) newComparison(ctx context.Context) *comparison {
	return &comparison{upper: newUpper(s.stack), index: s.index, chunks: s.sink, survey: s.index.survey(s.stack.scan(ctx, s.index))}
}

// measure completes s.Changes.
func (s *saver) measure(ctx context.Context) (err error) {
	if s.Changes == 0 {
		s.Changes, err = measure(ctx, s.stack, s.index, s.sink)
	}
	return err
}

func (s *saver) save(ctx context.Context) (layer.Result, error) {
	s.space.reserve = s.reserve
	if needsEstimate := !s.ExpectsFewChanges || s.index == nil; needsEstimate {
		if err := s.measure(ctx); err != nil || s.Changes == 0 {
			return layer.Result{}, err
		}
	}
	capture := func(next format.Sink) error { return s.captureLive(ctx, next) }
	if s.Freeze == nil {
		capture = func(next format.Sink) error { return s.captureReadOnly(ctx, next) }
	}
	below := newLowerLayers(s.stack)
	tree := format.NewWriter(s.sink, s.Header, s.stack.Tables)
	nextIndex := newIndexWriter(s.IndexDir, s.limits.index, &s.space)
	defer nextIndex.close()
	b := newBuilder(tree, nextIndex, s.index)
	err := capture(func(e *format.Entry) error {
		if err := s.complete(ctx, below, e); err != nil {
			return err
		}
		if err := below.annotateLink(ctx, e); err != nil {
			return err
		}
		return b.add(ctx, e)
	})
	if err != nil || !s.hasFoundChanges {
		return layer.Result{}, err
	}
	result, err := tree.Finish(ctx)
	if err != nil {
		return layer.Result{}, err
	}
	result.IndexErr = nextIndex.commit(result.Root)
	if s.Progress != nil {
		s.Progress(s.written, s.written)
	}
	if result.Root == s.Parent && !s.repairsParent {
		result.Root = pack.Digest{}
	}
	return result, nil
}

// captureReadOnly passes on all entries of an upper directory without writers.
func (s *saver) captureReadOnly(ctx context.Context, next format.Sink) error {
	// The index must not describe what a power cut can still undo.
	if err := syncfs(s.stack.Upper); err != nil && !s.stack.Salvage {
		return err
	}
	return s.walkStill(ctx, func(upper *directory, e *format.Entry) error {
		if e.Change == format.Changed {
			if err := upper.load(e); err != nil {
				return err
			}
		}
		return next(e)
	})
}

// walkStill is the walk whose entries become the tree. Nothing may write to the upper directory until it returns.
func (s *saver) walkStill(ctx context.Context, visit func(upper *directory, e *format.Entry) error) error {
	// Otherwise a file could change again without getting another ctime.
	defer awaitTick(time.Now())
	c := s.newComparison(ctx)
	c.upper.omitted = s.Omitted
	err := c.run(ctx, func(e *format.Entry) error { return visit(c.upper, e) })
	s.repairsParent = s.repairsParent || c.isStoreIncomplete
	s.hasFoundChanges = c.changed > 0
	return err
}

// complete gives e what the index lacks: its coverage, and the stored form of its content.
func (s *saver) complete(ctx context.Context, below *lowerLayers, e *format.Entry) error {
	covered, err := below.annotate(ctx, e)
	if err != nil || !needsReading(e) {
		return err
	}
	defer covered.close()
	list := format.NewContentWriter(s.sink)
	err = s.eachChunk(e, func(x format.Extent, data []byte) (err error) {
		if data != nil {
			x.Digest, err = s.put(ctx, data)
		}
		if err != nil {
			return err
		}
		covered.compare(x)
		return list.Add(ctx, x)
	})
	if err != nil {
		return err
	}
	e.Same = covered.isEqual(e.Size)
	e.Stored, err = list.Finish(ctx, e.Size)
	return err
}

// eachChunk visits the chunks that a freeze has captured of e, or else those that e has on the disk.
func (s *saver) eachChunk(e *format.Entry, visit format.VisitChunk) error {
	if e.Chunks != nil {
		return e.Chunks(visit)
	}
	return s.cutter.Cut(e.Content, func(offset int64, data []byte) error {
		return visit(format.Extent{Offset: offset, Length: int64(len(data))}, data)
	})
}

// put stores a chunk of a file.
func (s *saver) put(ctx context.Context, data []byte) (pack.Digest, error) {
	if err := context.Cause(ctx); err != nil {
		return pack.Digest{}, err
	}
	digest, err := s.sink.Put(ctx, data)
	if err != nil {
		return pack.Digest{}, err
	}
	s.written += int64(len(data))
	if s.Progress != nil {
		s.Progress(s.written, max(s.written, s.Changes))
	}
	return digest, nil
}

// syncfs writes back the dirty pages of the filesystem of dir.
func syncfs(dir *beneath.Dir) error {
	fd, err := openat(dir.Fd(), "", unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return format.FileError("open the upper directory", err)
	}
	defer unix.Close(fd)
	err = unix.Syncfs(fd)
	return os.NewSyscallError("syncfs", err)
}
