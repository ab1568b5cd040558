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
	partHole     partState = iota // it was never written, and is a hole in the buffer's file
	partCached                    // it is in the buffer's file
	partEvicting                  // it is in the buffer's file, but is being uploaded and must not change
	partStored                    // it is in the object that part.source names
	partUploaded                  // it is in the multipart upload, where it can be neither read nor changed
)

// part is a range of a stream. If the file ends within it, it is a hole or cached.
type part struct {
	number   int32 // in the multipart upload, from 1
	off, end int64 // in the file
	state    partState
	source   partSource // valid in the state partStored
	changed  time.Time  // when a change last touched it
}

// partSource is the object that has a stored part: the file's own, or a temporary one.
type partSource struct {
	path      string
	version   objectstore.Version
	base      int64                  // the offset in the file at which the object starts
	temporary *objectstore.Temporary // nil for the file's own object
}

func (p *part) size() int64 { return p.end - p.off }

// partsIn returns the parts that overlap a range. It adds holes to the stream until they cover the range.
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
	s.addToTotals(p.state, -p.size())
	p.state = state
	s.addToTotals(p.state, p.size())
}

func (s *stream) addToTotals(state partState, bytes int64) {
	if state == partCached || state == partEvicting {
		s.cached += bytes
	}
	if state == partEvicting {
		s.evicting += bytes
	}
}

// partAt returns the part that contains an offset.
func (s *stream) partAt(off int64) *part { return s.partsIn(off, off+1)[0] }

// touchedParts returns the parts that must be cached for a change: those that it writes, and the one within
// which the existing content ends.
func (wb *writeBuffer) touchedParts(c change) []*part {
	parts := wb.stream.partsIn(c.off, c.end)
	kept := min(wb.inode.length, c.length)
	last := wb.stream.partAt(kept)
	isPartlyFilled := last.off < kept && last.state != partHole
	if isPartlyFilled && !slices.Contains(parts, last) {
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
		if err := f.awaitStream(s, func() bool { return p.state != partEvicting }); err != nil {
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
		if p.state == partStored {
			if err := f.downloadPart(wb, p); err != nil {
				return err
			}
		}
		wb.stream.setState(p, partCached)
		p.changed = time.Now()
	}
	return nil
}

// downloadPart copies a stored part into the buffer's file, and removes its temporary object.
func (f *filesystem) downloadPart(wb *writeBuffer, p *part) error {
	source := p.source
	object := f.object(source.path, source.version)
	end := min(p.end, source.base+source.version.Size)
	err := f.retryDuringOutage(func() error { return f.download(wb, object, source.base, p.off, end) })
	if err != nil {
		return err
	}
	if source.temporary != nil {
		f.removeTemporaries(wb.stream, source.temporary)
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
	s := wb.stream
	touched := wb.touchedParts(c)
	if s.sealed || desired <= 0 {
		return 0
	}
	spills := wb.inode.randomAccess && !s.spillDenied
	var candidates []*part
	for _, p := range s.parts {
		if p.state != partCached || slices.Contains(touched, p) {
			continue
		}
		// A part that is not full, or that the change cuts off, must not enter the upload.
		staysFull := p.end <= min(wb.inode.length, c.length)
		// Even a sequential writer may go back to the header, or to what it has just written.
		mayChange := p.off == 0 || p.end > max(wb.extent, c.off)-streamWindow
		mayLeave := spills || !mayChange
		if staysFull && mayLeave {
			candidates = append(candidates, p)
		}
	}
	slices.SortStableFunc(candidates, func(a, b *part) int { return a.changed.Compare(b.changed) })
	for _, p := range candidates {
		if size >= desired {
			break
		}
		size += p.size()
		if spills {
			f.spillPart(wb, p)
		} else {
			f.uploadPart(wb, p)
		}
	}
	return size
}

// uploadPart moves a part from the cache to the multipart upload, in the background.
func (f *filesystem) uploadPart(wb *writeBuffer, p *part) {
	s := wb.stream
	send := func(ctx context.Context) error {
		return s.upload.PutPart(ctx, p.number, io.NewSectionReader(wb.file, p.off, p.size()))
	}
	s.setState(p, partEvicting)
	f.startPart(s, send, func() {
		s.setState(p, partUploaded)
		p.source = partSource{}
		f.freePart(wb, p)
	})
}

// spillPart moves a part from the cache to a temporary object, in the background. If the credentials have never
// allowed that, the part stays cached, and the stream spills no more.
func (f *filesystem) spillPart(wb *writeBuffer, p *part) {
	s := wb.stream
	temporary := f.store.NewTemporary()
	s.temporaries[temporary] = true
	hasSpilled := slices.ContainsFunc(s.parts, func(other *part) bool { return other.source.temporary != nil })
	var version objectstore.Version
	isDenied := false
	send := func(context.Context) (err error) {
		version, err = temporary.Put(io.NewSectionReader(wb.file, p.off, p.size()))
		if !objectstore.IsAccessDenied(err) {
			return err
		}
		if hasSpilled { // the program may rely on it by now, so wait as in an outage
			return objectstore.SafeError("the server no longer allows temporary objects")
		}
		isDenied = true
		return nil
	}
	s.setState(p, partEvicting)
	f.startPart(s, send, func() {
		if isDenied {
			s.setState(p, partCached)
			s.spillDenied = true
			return
		}
		s.setState(p, partStored)
		p.source = partSource{path: temporary.Path, version: version, base: p.off, temporary: temporary}
		f.freePart(wb, p)
	})
}

// freePart frees the cache space of a part that has been evicted.
func (f *filesystem) freePart(wb *writeBuffer, p *part) {
	_ = blockcache.PunchHole(wb.file, p.off, p.size()) // the block cache has checked at startup that this works
	wb.reserved -= p.size()
	f.addFreeSpace(p.size())
}

// readStream fills buf from the parts of a stream. The inode must be locked.
func (f *filesystem) readStream(wb *writeBuffer, reader *blockcache.Reader, buf []byte, off int64) (err error) {
	for len(buf) > 0 {
		p := wb.stream.partAt(off)
		state := p.state
		source := p.source
		piece := buf[:min(int64(len(buf)), p.end-off)]
		f.withoutLock(func() {
			switch state {
			case partUploaded:
				err = errAlreadyStreamed
			case partStored:
				_, err = f.blocks.ReadAt(reader, f.object(source.path, source.version), piece, off-source.base)
			default:
				_, err = wb.file.ReadAt(piece, off)
			}
		})
		if err != nil {
			return err
		}
		if p.state != state {
			continue // it may have been punched out during the read
		}
		buf = buf[len(piece):]
		off += int64(len(piece))
	}
	return nil
}
