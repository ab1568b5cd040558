package main

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/blockcache"
	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// Sizes in bytes. Tests shrink them.
var (
	// streamPartSize is the size of a stream's first parts, and so of the header that stays in the cache.
	streamPartSize int64 = objectstore.PartSize
	// streamWindow is how much before the end of a stream always stays in the cache.
	streamWindow int64 = 16 << 20
)

const (
	// partsPerSize is after how many parts their size doubles, so that S3's 10,000 parts suffice.
	partsPerSize = 1000
	// maxHeadroom is in bytes; see makeRoom.
	maxHeadroom = 128 << 20
	// partRetryInterval is the delay before a part is sent again.
	partRetryInterval = time.Second
	// abortTimeout is how long shutdown waits for multipart uploads to be aborted.
	abortTimeout = 2 * time.Second
)

// errAlreadyStreamed is the error for an access to the middle of a stream.
const errAlreadyStreamed = objectstore.SafeError("a file that is larger than the cache was accessed in a part that is already uploaded: write it sequentially, or raise the cache's size")

// minStreamCache is the smallest cache that can stream: a header, a part in flight, and a window that
// ends within another part.
func minStreamCache() int64 { return 3*streamPartSize + streamWindow }

// stream is the multipart upload of a write buffer that does not fit into the cache. The range from
// streamPartSize to end is frozen: it is uploaded or on its way, and can be neither read nor written.
// The object changes only when the upload is completed, by close(2) or fsync(2).
type stream struct {
	upload   *objectstore.Upload
	writerID string
	ctx      context.Context //nolint:containedctx // it lasts as long as the stream, and cancels its parts
	cancel   context.CancelFunc
	end      int64
	nextPart int32 // the number of the part that starts at end
	sealed   bool  // all parts are started, including the header and the window

	pending   int   // parts that are not uploaded
	releasing int64 // bytes of those that leave the cache afterwards
	released  int64 // frozen bytes that are not in the cache

	err          error     // of the last attempt to upload a part
	failingSince time.Time // when the attempts that led to err began
}

func partSize(number int32) int64 { return streamPartSize << ((number - 1) / partsPerSize) }

// isFrozen reports whether a range overlaps the frozen one. s may be nil.
func (s *stream) isFrozen(off, end int64) bool {
	return s != nil && max(off, streamPartSize) < min(end, s.end)
}

// isLost reports whether the upload can never be completed.
func (s *stream) isLost() bool {
	return errors.Is(s.err, objectstore.ErrUploadLost) || errors.Is(s.err, objectstore.ErrReplaced)
}

// stalled returns the error if there is no point in waiting for the pending parts.
func (s *stream) stalled() error {
	if s.err != nil && (s.isLost() || objectstore.IsAccessDenied(s.err) || time.Since(s.failingSince) > throttleTimeout) {
		return s.err
	}
	return nil
}

// canStream reports whether a buffer may become a stream, and has a part to freeze before an offset.
func (f *filesystem) canStream(wb *writeBuffer, off int64) bool {
	return off >= 2*streamPartSize+streamWindow && f.cacheSize >= minStreamCache() && wb.inode.isLinked() && !wb.awaitsRetry()
}

func (f *filesystem) startStream(wb *writeBuffer) (err error) {
	relPath, _ := f.path(wb.inode)
	s := &stream{writerID: rand.Text(), end: streamPartSize, nextPart: 2}
	f.withoutLock(func() {
		for start := time.Now(); ; time.Sleep(partRetryInterval) { // a lost response leaves only an empty upload
			s.upload, err = f.store.CreateUpload(relPath, s.writerID)
			if !objectstore.IsInDoubt(err) || time.Since(start) > idleTimeout {
				return
			}
		}
	})
	if err == nil {
		s.ctx, s.cancel = context.WithCancel(context.Background())
		wb.stream = s
	}
	return err
}

// streamFromObject makes a new buffer a stream whose middle the server copies from the first size bytes
// of the object. This lets a program append to a file that is larger than the cache.
func (f *filesystem) streamFromObject(wb *writeBuffer, size int64, c change) error {
	planned := stream{end: streamPartSize, nextPart: 2}
	for planned.end+partSize(planned.nextPart) <= size-streamWindow {
		planned.end, planned.nextPart = planned.end+partSize(planned.nextPart), planned.nextPart+1
	}
	if planned.isFrozen(c.off, c.end) {
		return errAlreadyStreamed
	}
	if err := f.startStream(wb); err != nil {
		return err
	}
	s, version := wb.stream, wb.inode.version
	for s.end < planned.end {
		number, off, length := s.advance()
		s.released += length
		f.startPart(s, func(ctx context.Context) error {
			return s.upload.CopyPart(ctx, number, s.upload.Path, version, off, length)
		}, func() {})
	}
	return nil
}

// advance freezes the next part, and returns it.
func (s *stream) advance() (number int32, off, length int64) {
	number, off, length = s.nextPart, s.end, partSize(s.nextPart)
	s.nextPart, s.end = number+1, off+length
	return number, off, length
}

// shed freezes and uploads parts that lie a window before an offset, until they amount to the wanted
// bytes. It returns their size.
func (f *filesystem) shed(wb *writeBuffer, before, wanted int64) (size int64) {
	for s := wb.stream; size < wanted && !s.sealed && s.end+partSize(s.nextPart) <= before-streamWindow; {
		number, off, length := s.advance()
		size, s.releasing = size+length, s.releasing+length
		f.startPart(s, func(ctx context.Context) error {
			if err := s.upload.PutPart(ctx, number, io.NewSectionReader(wb.file, off, length)); err != nil {
				return err
			}
			_ = blockcache.PunchHole(wb.file, off, length) // checked at startup; the part cannot be sent again
			return nil
		}, func() {
			s.releasing, s.released = s.releasing-length, s.released+length
			freed := min(length, wb.reserved) // a hole may not have been reserved yet
			wb.reserved -= freed
			f.addFreeSpace(freed)
		})
	}
	return size
}

// startPart calls send in the background until it succeeds, and then done with f.mu held. It gives up if
// the stream is lost or stopped.
func (f *filesystem) startPart(s *stream, send func(context.Context) error, done func()) {
	s.pending++
	go func() {
		defer f.withLock(func() { s.pending--; f.changed.Broadcast() })
		for s.ctx.Err() == nil && !f.attemptPart(s, send, done) {
			select {
			case <-time.After(partRetryInterval):
			case <-s.ctx.Done():
			}
		}
	}()
}

// attemptPart returns false if the part must be sent again. It locks f.mu.
func (f *filesystem) attemptPart(s *stream, send func(context.Context) error, done func()) bool {
	select {
	case f.parts <- struct{}{}:
	case <-s.ctx.Done():
		return true
	}
	start := time.Now()
	err := send(s.ctx)
	<-f.parts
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

// prepareStream returns an error if a stream cannot take a change. If its upload has failed, it completes
// that first, and the file has no buffer afterwards.
func (f *filesystem) prepareStream(n *inode, c change) error {
	s := n.buffer.stream
	switch {
	case s.sealed:
		return f.uploadLocked(n)
	case s.isFrozen(c.off, c.end), c.length < s.end:
		return errAlreadyStreamed
	}
	return nil
}

// uploadRemainingParts seals a stream of size bytes, and waits until the server has all parts.
func (f *filesystem) uploadRemainingParts(wb *writeBuffer, size int64) error {
	s := wb.stream
	if !s.sealed {
		f.shed(wb, size, size)
		s.sealed = true
		// The header and the window stay readable, in case the upload fails.
		send := func(number int32, off int64) {
			f.startPart(s, func(ctx context.Context) error {
				return s.upload.PutPart(ctx, number, io.NewSectionReader(wb.file, off, min(partSize(number), size-off)))
			}, func() {})
		}
		send(1, 0)
		for rest := *s; rest.end < size; {
			number, off, _ := rest.advance()
			send(number, off)
		}
	}
	for s.pending > 0 && s.stalled() == nil {
		f.withoutLock(func() { time.Sleep(pollInterval) })
	}
	return s.stalled()
}

// stopStream aborts a buffer's stream, if it has one. The frozen range is lost. The inode must be locked.
func (f *filesystem) stopStream(wb *writeBuffer) {
	s := wb.stream
	if s == nil {
		return
	}
	s.sealed = true
	s.cancel()
	for s.pending > 0 { // a part must not punch a hole into later content
		f.changed.Wait()
	}
	wb.stream = nil
	f.aborting++
	go func() {
		s.upload.Abort(context.Background())
		f.withLock(func() { f.aborting-- })
	}()
}

// abortStreams aborts the multipart uploads that are left at shutdown. It locks f.mu.
func (f *filesystem) abortStreams() {
	ctx, cancel := context.WithTimeout(context.Background(), abortTimeout)
	defer cancel()
	f.mu.Lock()
	defer f.mu.Unlock()
	var uploads []*objectstore.Upload
	for wb := range f.buffers {
		if wb.stream != nil {
			uploads = append(uploads, wb.stream.upload)
		}
	}
	for _, u := range uploads {
		f.withoutLock(func() { u.Abort(ctx) })
	}
	for f.aborting > 0 && ctx.Err() == nil {
		f.withoutLock(func() { time.Sleep(pollInterval) })
	}
}
