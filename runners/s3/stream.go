package main

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// Sizes in bytes. Tests shrink them.
var (
	// streamPartSize is the size of a stream's first parts, and so of the header that stays in the cache.
	streamPartSize int64 = objectstore.PartSize
	// streamWindow is how much before the end of a sequential stream stays in the cache.
	streamWindow int64 = 16 << 20
	// minKeptSize is how long the unchanged start of a file must be for the server to copy it, instead of
	// receiving it again. It does not apply to streams.
	minKeptSize int64 = objectstore.MinPartSize
)

const (
	// partsPerSize is after how many parts their size doubles, so that S3's 10,000 parts suffice.
	partsPerSize = 1000
	// maxHeadroom limits how many bytes of the cache makeRoom frees in advance.
	maxHeadroom = 128 << 20
	// partRetryInterval is the delay before a part is sent again.
	partRetryInterval = time.Second
	// abortTimeout is how long after shutdownTimeout the temporaries of streams may be removed.
	abortTimeout = 2 * time.Second
)

// errAlreadyStreamed is the error for an access to a part in the state partUploaded.
const errAlreadyStreamed = objectstore.SafeError("a file that is larger than the cache was accessed in a part that is already uploaded: open it for reading and writing, or raise the cache's size")

// minStreamCache is the smallest cache that can stream: a header, a part in flight, and a window that
// ends within another part.
func minStreamCache() int64 { return 3*streamPartSize + streamWindow }

// stream is the multipart upload of a write buffer that does not fit into the cache. The object changes
// only when the upload is completed, by close(2) or fsync(2).
//
// The parts of an incomplete upload cannot be read. So only a sequential writer's parts go there directly.
// With inode.randomAccess they are spilled to temporary objects, which the server copies at the end.
type stream struct {
	upload   *objectstore.Upload
	writerID string          // in the metadata of the upload; see writeBuffer.writerID
	ctx      context.Context //nolint:containedctx // it lasts as long as the stream, and cancels its parts
	cancel   context.CancelFunc

	parts       []*part                         // in order; those that follow are holes
	temporaries map[*objectstore.Temporary]bool // to remove when the stream ends
	spillDenied bool                            // the credentials do not cover objectstore.TempDir
	sealed      bool                            // the last parts are being uploaded or the stream has stopped, so no more are evicted

	pending  int   // requests for parts that have not succeeded
	cached   int64 // bytes of the parts in the cache
	evicting int64 // bytes of those that are leaving it

	err          error     // of the last attempt to upload a part
	failingSince time.Time // when the attempts that led to err began
}

// isLost reports whether the upload can never be completed.
func (s *stream) isLost() bool {
	return errors.Is(s.err, objectstore.ErrUploadLost) || errors.Is(s.err, objectstore.ErrReplaced)
}

// stalled returns the error if there is no point in waiting for the pending parts.
func (s *stream) stalled() error {
	if s.err == nil {
		return nil
	}
	isPermanent := s.isLost() || objectstore.IsAccessDenied(s.err)
	if isPermanent || time.Since(s.failingSince) > throttleTimeout {
		return s.err
	}
	return nil
}

// canStream reports whether a buffer may become a stream, and has a part to evict before an offset.
func (f *filesystem) canStream(wb *writeBuffer, off int64) bool {
	hasPartToEvict := off >= 2*streamPartSize+streamWindow
	mayUpload := wb.inode.isLinked() && !wb.awaitsRetry()
	return hasPartToEvict && mayUpload && f.cacheSize >= minStreamCache()
}

// startStream makes a buffer a stream, whose parts up to its extent are cached.
func (f *filesystem) startStream(wb *writeBuffer) (err error) {
	relPath, _ := f.path(wb.inode)
	s := &stream{writerID: rand.Text()}
	err = f.retryDuringOutage(func() (err error) { // a lost response leaves only an empty upload
		f.withoutLock(func() { s.upload, err = f.store.CreateUpload(relPath, s.writerID) })
		return err
	})
	if err != nil {
		return err
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.temporaries = map[*objectstore.Temporary]bool{s.upload.Temporary: true}
	for _, p := range s.partsIn(0, wb.extent) {
		s.setState(p, partCached)
	}
	wb.stream = s
	return nil
}

// retryDuringOutage repeats a request that a write depends on, because a failed write discards the file.
func (f *filesystem) retryDuringOutage(do func() error) error {
	start := time.Now()
	for {
		err := do()
		isFinal := errors.Is(err, objectstore.ErrReplaced) || errors.Is(err, syscall.ENOSPC) || objectstore.IsAccessDenied(err)
		if err == nil || isFinal || time.Since(start) > throttleTimeout+idleTimeout {
			return err
		}
		f.sleep(partRetryInterval)
	}
}

// streamFromObject makes a new buffer a stream whose parts are stored in the first size bytes of the object.
func (f *filesystem) streamFromObject(wb *writeBuffer, size int64) error {
	if err := f.startStream(wb); err != nil {
		return err
	}
	for _, p := range wb.stream.partsIn(0, size) {
		p.state = partStored
		p.source = partSource{path: wb.stream.upload.Path, version: wb.inode.version}
	}
	return f.truncateBuffer(wb, size)
}

// startPart calls send in the background until it succeeds, and then done with f.mu held. It gives up if
// the stream is lost or stopped.
func (f *filesystem) startPart(s *stream, send func(context.Context) error, done func()) {
	s.pending++
	go func() {
		defer f.withLock(func() {
			s.pending--
			f.changed.Broadcast()
		})
		for s.ctx.Err() == nil {
			if isOver := f.attemptPart(s, send, done); isOver {
				return
			}
			select {
			case <-time.After(partRetryInterval):
			case <-s.ctx.Done():
			}
		}
	}()
}

// attemptPart sends a part once, and returns false if it must be sent again. It locks f.mu.
func (f *filesystem) attemptPart(s *stream, send func(context.Context) error, done func()) bool {
	select {
	case f.parts <- struct{}{}:
	case <-s.ctx.Done():
		return true
	}
	start := time.Now()
	err := send(s.ctx)
	<-f.parts
	if objectstore.IsStalled(err) { // a single stalled request is not an outage, so its time does not count
		start = time.Now()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if s.err == nil {
		s.failingSince = start
	}
	if !s.isLost() {
		s.err = err
	}
	if err == nil {
		done()
	}
	return err == nil || s.isLost()
}

// awaitStream waits until isDone returns true. It returns the stream's error if the stream stalls first, or is lost.
func (f *filesystem) awaitStream(s *stream, isDone func() bool) error {
	for !isDone() && s.stalled() == nil {
		f.sleep(pollInterval)
	}
	if isDone() && !s.isLost() {
		return nil
	}
	return s.err
}

// uploadRemainingParts seals a stream of size bytes, and waits until the upload has all parts. Cached parts
// stay readable, in case it fails.
func (f *filesystem) uploadRemainingParts(wb *writeBuffer, size int64) error {
	s := wb.stream
	isIdle := func() bool { return s.pending == 0 }
	if err := f.awaitStream(s, isIdle); err != nil {
		return err
	}
	if s.sealed { // an earlier call has started all parts
		return nil
	}
	s.sealed = true
	for _, p := range s.partsIn(0, size) {
		state := p.state
		source := p.source
		length := min(p.end, size) - p.off
		if state == partUploaded {
			continue
		}
		f.startPart(s, func(ctx context.Context) error {
			if state == partStored {
				return s.upload.CopyPart(ctx, p.number, source.path, source.version, p.off-source.base, length)
			}
			return s.upload.PutPart(ctx, p.number, io.NewSectionReader(wb.file, p.off, length))
		}, func() {})
	}
	return f.awaitStream(s, isIdle)
}

// stopStream ends a buffer's stream, if it has one, and removes its temporaries. The inode must be locked.
func (f *filesystem) stopStream(wb *writeBuffer) {
	s := wb.stream
	if s == nil {
		return
	}
	s.sealed = true
	s.cancel()
	for s.pending > 0 { // a part must neither punch a hole into later content nor arrive after its removal
		f.changed.Wait()
	}
	wb.stream = nil
	f.removeTemporaries(s, slices.Collect(maps.Keys(s.temporaries))...)
}

// removeTemporaries removes some of a stream's temporaries in the background.
func (f *filesystem) removeTemporaries(s *stream, all ...*objectstore.Temporary) {
	for _, t := range all {
		delete(s.temporaries, t)
	}
	f.removals++
	go func() {
		objectstore.Remove(all...)
		f.withLock(func() { f.removals-- })
	}()
}

// abortStreams removes the temporaries that are left at shutdown, until a deadline. It locks f.mu.
func (f *filesystem) abortStreams(deadline time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for wb := range f.buffers {
		if s := wb.stream; s != nil {
			f.removeTemporaries(s, slices.Collect(maps.Keys(s.temporaries))...)
		}
	}
	for f.removals > 0 && time.Now().Before(deadline) {
		f.sleep(pollInterval)
	}
}
