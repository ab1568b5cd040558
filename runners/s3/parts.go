package main

import (
	"context"
	"io"
	"slices"
	"sort"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/blockcache"
	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// partState is where the content of a part is:
//
//	partHole, partStored   a change touches it     → partCached
//	partCached             the cache is full       → partEvicting
//	partEvicting           it is spilled           → partStored
//	partEvicting           it is uploaded directly → partUploaded
//
// Only the last two transitions happen without the inode's lock.
type partState int

const (
	partHole     partState = iota // a hole in the buffer's file
	partCached                    // in the buffer's file
	partEvicting                  // likewise, but it must not change
	partStored                    // in its source
	partUploaded                  // in the multipart upload, where it can be neither read nor changed
)

// part is a range of a stream. If the file ends within it, it is a hole or cached.
type part struct {
	number   int32
	off, end int64
	state    partState
	source   partSource
	changed  time.Time
}

// partSource is the object that has a stored part: the file's own, or a temporary one.
type partSource struct {
	path      string
	version   objectstore.Version
	base      int64 // the offset in the file at which the object starts
	temporary *objectstore.Temporary
}

func (p *part) size() int64 { return p.end - p.off }

// partsIn returns the parts that overlap a range.
func (s *stream) partsIn(off, end int64) []*part {
	if off >= end {
		return nil
	}
	for i := len(s.parts); i == 0 || s.parts[i-1].end < end; i++ {
		p := &part{number: int32(i + 1)}
		if i > 0 {
			p.off = s.parts[i-1].end
		}
		p.end = p.off + streamPartSize<<(i/partsPerSize)
		s.parts = append(s.parts, p)
	}
	indexOf := func(off int64) int {
		return sort.Search(len(s.parts), func(i int) bool { return s.parts[i].end > off })
	}
	return slices.Clip(s.parts[indexOf(off) : indexOf(end-1)+1])
}

// setState changes a part's state, and the stream's totals.
func (s *stream) setState(p *part, state partState) {
	count := func(size int64) {
		if p.state == partCached || p.state == partEvicting {
			s.cached += size
		}
		if p.state == partEvicting {
			s.evicting += size
		}
	}
	count(-p.size())
	p.state = state
	count(p.size())
}

// touchedParts returns the parts that must be cached for a change: those that it writes, and the one within
// which the existing content ends.
func (wb *writeBuffer) touchedParts(c change) []*part {
	parts, kept := wb.stream.partsIn(c.off, c.end), min(wb.inode.length, c.length)
	if last := wb.stream.partsIn(kept, kept+1)[0]; last.off < kept && last.state != partHole && !slices.Contains(parts, last) {
		parts = append(parts, last)
	}
	return parts
}

// awaitEvictions waits for the evictions of the parts that a change touches or cuts off, and returns
// errAlreadyStreamed if one of them is uploaded.
func (f *filesystem) awaitEvictions(wb *writeBuffer, c change) error {
	s := wb.stream
	if s == nil {
		return nil
	}
	parts := wb.touchedParts(c)
	if c.length >= streamPartSize { // otherwise truncateStream ends the upload
		parts = append(parts, s.partsIn(c.length, wb.inode.length)...)
	}
	for _, p := range parts {
		if err := f.await(s, func() bool { return p.state != partEvicting }); err != nil {
			return err
		}
		if p.state == partUploaded {
			return errAlreadyStreamed
		}
	}
	return nil
}

// loadParts gets the parts that a change touches into the cache. Their space must be reserved.
func (f *filesystem) loadParts(wb *writeBuffer, c change) error {
	for _, p := range wb.touchedParts(c) {
		if from := p.source; p.state == partStored {
			if err := f.retryDuringOutage(func() error {
				return f.download(wb, f.object(from.path, from.version), from.base, p.off, min(p.end, from.base+from.version.Size))
			}); err != nil {
				return err
			}
			if from.temporary != nil {
				f.removeTemporaries(wb.stream, from.temporary)
			}
		}
		wb.stream.setState(p, partCached)
		p.changed = time.Now()
	}
	return nil
}

// truncateStream drops the parts beyond the file's length, or the stream if less than one part is left.
func (f *filesystem) truncateStream(wb *writeBuffer) {
	if wb.inode.length < streamPartSize {
		f.stopStream(wb)
		return
	}
	for _, p := range wb.stream.parts {
		if p.off >= wb.inode.length {
			wb.stream.setState(p, partHole)
		}
	}
}

// evictParts starts evicting the least recently changed parts that a change does not need, until they amount
// to the desired bytes. It returns their size.
func (f *filesystem) evictParts(wb *writeBuffer, c change, desired int64) (size int64) {
	s, touched := wb.stream, wb.touchedParts(c)
	if s.sealed || desired <= 0 {
		return 0
	}
	spill := wb.inode.randomAccess && !s.spillDenied
	parts := slices.DeleteFunc(slices.Clone(s.parts), func(p *part) bool {
		mayChange := p.off == 0 || p.end > max(wb.extent, c.off)-streamWindow
		// A part that the change cuts off must not enter the upload.
		return p.state != partCached || p.end > wb.inode.length || slices.Contains(touched, p) || p.end > c.length || mayChange && !spill
	})
	slices.SortStableFunc(parts, func(a, b *part) int { return a.changed.Compare(b.changed) })
	for i := 0; i < len(parts) && size < desired; i++ {
		size += parts[i].size()
		f.evict(wb, parts[i], spill)
	}
	return size
}

// evict moves a part from the cache to a temporary object or to the upload, in the background.
func (f *filesystem) evict(wb *writeBuffer, p *part, spill bool) {
	s, next, to := wb.stream, partUploaded, partSource{base: p.off}
	if spill {
		next, to.temporary = partStored, f.store.NewTemporary()
		to.path, s.temporaries[to.temporary] = to.temporary.Path, true
	}
	hasSpilled := slices.ContainsFunc(s.parts, func(p *part) bool { return p.source.temporary != nil })
	s.setState(p, partEvicting)
	f.startPart(s, func(ctx context.Context) (err error) {
		content := io.NewSectionReader(wb.file, p.off, p.size())
		if !spill {
			return s.upload.PutPart(ctx, p.number, content)
		}
		to.version, err = to.temporary.Put(content)
		if objectstore.IsAccessDenied(err) && hasSpilled { // the program may rely on it by now, so wait as in an outage
			return objectstore.SafeError("the server no longer allows temporary objects")
		} else if objectstore.IsAccessDenied(err) {
			next, err = partCached, nil
		}
		return err
	}, func() {
		s.setState(p, next)
		if next == partCached {
			s.spillDenied = true
			return
		}
		p.source = to
		_ = blockcache.PunchHole(wb.file, p.off, p.size()) // checked at startup
		wb.reserved -= p.size()
		f.addFreeSpace(p.size())
	})
}

// readStream fills buf from the parts of a stream. The inode must be locked.
func (f *filesystem) readStream(wb *writeBuffer, reader *blockcache.Reader, buf []byte, off int64) (err error) {
	for len(buf) > 0 && err == nil {
		p := wb.stream.partsIn(off, off+1)[0]
		state, from, piece := p.state, p.source, buf[:min(int64(len(buf)), p.end-off)]
		f.withoutLock(func() {
			switch state {
			case partUploaded:
				err = errAlreadyStreamed
			case partStored:
				_, err = f.blocks.ReadAt(reader, f.object(from.path, from.version), piece, off-from.base)
			default:
				_, err = wb.file.ReadAt(piece, off)
			}
		})
		if p.state == state { // otherwise it was punched out meanwhile
			buf, off = buf[len(piece):], off+int64(len(piece))
		}
	}
	return err
}
