//go:build linux

package upperdir

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// spool holds the entries of a frozen filesystem, so that they are hashed, compressed and stored after the thaw. If it
// runs out of room, it passes them on at once. That lengthens the pause, but no full disk can prevent a save.
//
// The record of a file that needs reading is followed by its chunks, each with its digest or its data.
type spool struct {
	file *scratchFile
	next format.Sink
	// size is the end of the last complete entry in file.
	size int64
	// isBypassed is set once the spool has run out of room.
	isBypassed bool
	scratch    []byte
}

// The tags that follow the record of a file.
const (
	tagEnd = iota
	tagDigest
	tagData
)

// reset discards the entries. None may have been passed on.
func (s *spool) reset() {
	s.file.reset()
	s.size = 0
}

func (s *spool) add(ctx context.Context, e *format.Entry) error {
	if s.isBypassed {
		return s.next(e)
	}
	err := s.write(e)
	if !errors.Is(err, errNoRoom) {
		return err
	}
	s.isBypassed = true
	if err := s.drain(ctx); err != nil {
		return err
	}
	return s.next(e)
}

func (s *spool) write(e *format.Entry) error {
	s.scratch = format.AppendNumbers(s.scratch[:0], uint64(e.Change), e.Inode.Number, uint64(e.Inode.Ctime), uint64(e.Indexed.Offset))
	s.scratch = appendRecord(s.scratch, e)
	if err := s.file.append(s.scratch); err != nil {
		return err
	}
	if needsReading(e) {
		if err := e.Chunks(s.writeChunk); err != nil {
			return err
		}
		if err := s.file.append([]byte{tagEnd}); err != nil {
			return err
		}
	}
	s.size = s.file.size()
	return nil
}

func (s *spool) writeChunk(x format.Extent, data []byte) error {
	tag, body := uint64(tagData), data
	if data == nil {
		tag, body = tagDigest, x.Digest[:]
	}
	s.scratch = format.AppendNumbers(s.scratch[:0], tag, uint64(x.Offset), uint64(x.Length))
	if err := s.file.append(s.scratch); err != nil {
		return err
	}
	return s.file.append(body)
}

// drain passes on all entries, and empties the spool. The receiver must visit the chunks of each file that needs
// reading.
func (s *spool) drain(ctx context.Context) error {
	defer s.reset()
	r := newReader(s.file, s.size)
	entries := &format.Stream{Read: r.spooledRecord}
	return entries.Each(func(e *format.Entry) error {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		e.Chunks = func(visit format.VisitChunk) error { return s.readChunks(r, visit) }
		return s.next(e)
	})
}

// spooledRecord returns the next entry of a spool, or nil after the last.
func (r *reader) spooledRecord() (*format.Entry, error) {
	if r.offset() == r.size {
		return nil, r.err
	}
	change := format.Change(r.number())
	inode := uint64(r.number())
	ctime := r.number()
	offset := r.number()
	e := r.record()
	e.Change, e.Inode.Number, e.Inode.Ctime, e.Indexed.Offset = change, inode, ctime, offset
	return e, r.err
}

func (s *spool) readChunks(r *reader, visit format.VisitChunk) error {
	for {
		tag := r.number()
		if tag == tagEnd {
			return r.err
		}
		var x format.Extent
		x.Offset = r.number()
		x.Length = int64(r.length(pack.MaxChunk))
		var data []byte
		if tag == tagData {
			s.scratch = slices.Grow(s.scratch[:0], int(x.Length))
			data = s.scratch[:x.Length]
			r.read(data)
		} else {
			r.read(x.Digest[:])
		}
		if r.err != nil {
			return r.err
		}
		if err := visit(x, data); err != nil {
			return err
		}
	}
}

// scratchMemory is the most that a scratchFile keeps in memory. It is enough for the records of 50,000 entries.
const scratchMemory = 6 << 20

// errNoRoom means that a scratchFile has used its memory, and cannot write to the node's disk.
var errNoRoom = errors.New("there is no room for a temporary file on the node")

// scratchFile is temporary data. It keeps its end in memory, and all before that in an unlinked file on the node.
type scratchFile struct {
	saver    *saver
	file     *os.File // nil until the memory is full for the first time
	onDisk   int64
	reserved int64 // the most that onDisk has been
	memory   []byte
}

func (s *saver) newScratchFile() *scratchFile { return &scratchFile{saver: s} }

func (f *scratchFile) size() int64 { return f.onDisk + int64(len(f.memory)) }

func (f *scratchFile) reset() { f.onDisk, f.memory = 0, f.memory[:0] }

func (f *scratchFile) close() {
	if f.file != nil {
		f.file.Close()
	}
}

// append adds all of p, or returns errNoRoom and changes nothing.
func (f *scratchFile) append(p []byte) error {
	needed := len(f.memory) + len(p)
	if needed > scratchMemory {
		if err := f.flush(); err != nil {
			f.saver.warn("a save has no temporary file on the node, and may pause writes for longer", err)
			return errNoRoom
		}
	} else if needed > cap(f.memory) {
		grown := make([]byte, 0, min(2*needed, scratchMemory))
		f.memory = append(grown, f.memory...)
	}
	f.memory = append(f.memory, p...)
	return nil
}

// flush moves the memory to the disk.
func (f *scratchFile) flush() (err error) {
	if growth := f.size() - f.reserved; growth > 0 {
		if err := f.saver.space.add(growth); err != nil {
			return fmt.Errorf("reserve space: %w", err)
		}
		f.reserved += growth
	}
	if f.file == nil {
		f.file, err = createUnlinked(f.saver.Freeze.Spool)
		if err != nil {
			return format.FileError("create the file", err)
		}
	}
	if _, err := f.file.WriteAt(f.memory, f.onDisk); err != nil {
		return format.FileError("write the file", err)
	}
	f.onDisk = f.size()
	f.memory = f.memory[:0]
	return nil
}

// ReadAt implements io.ReaderAt for ranges that have been appended.
func (f *scratchFile) ReadAt(p []byte, offset int64) (n int, err error) {
	if offset < f.onDisk {
		n, err = f.file.ReadAt(p[:min(int64(len(p)), f.onDisk-offset)], offset)
	}
	if err != nil || n == len(p) {
		return n, err
	}
	return n + copy(p[n:], f.memory[offset+int64(n)-f.onDisk:]), nil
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
