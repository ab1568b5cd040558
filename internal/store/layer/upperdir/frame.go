//go:build linux

package upperdir

import (
	"encoding/binary"
	"iter"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

// frame precedes each record of an index. It has what a pass over all entries needs, at fixed offsets, so that such a
// pass decodes no record. After the entries of a directory comes a frame with the flag frameEnd, whose body is the
// directory's format.Subtree. No frame refers to another, so those of a subtree can be copied to the next index.
type frame struct {
	flags  frameFlags
	length uint16 // of the body
	inode  uint64
	ctime  int64
	link   format.LinkNumber // with frameLink

	offset int64 // in the index; it is not stored
}

type frameFlags uint8

const (
	frameDir frameFlags = 1 << iota
	frameEnd
	// frameInode is set if the frame has an inode and its ctime. A whiteout needs none, since only its name can change.
	frameInode
	frameLink
	frameRepeated
	frameContent
	// frameMayHaveOrigin marks a file that is not known to lack format.XattrOrigin.
	frameMayHaveOrigin
	// frameVolatile keeps the directories around it from being skipped, because something other than the inode decides
	// what the next tree has there.
	frameVolatile
)

func (f *frame) has(flag frameFlags) bool { return f.flags&flag != 0 }

func (f *frame) set(flag frameFlags, isSet bool) {
	if isSet {
		f.flags |= flag
	}
}

// frameOf returns the frame of an entry of the disk, without its length.
func frameOf(e *format.Entry, placed format.Placement) frame {
	f := frame{inode: e.Inode.Number, ctime: e.Inode.Ctime, link: placed.Link}
	f.set(frameDir, e.IsDir())
	f.set(frameInode, f.inode != 0)
	f.set(frameLink, e.Link != 0)
	f.set(frameRepeated, e.Repeated)
	f.set(frameContent, e.HasContent())
	f.set(frameMayHaveOrigin, hasOwnRecord(e) && !e.Inode.LacksOrigin)
	mayOmitNames := e.IsDir() && len(e.Key)+1+format.MaxName > format.MaxKey
	isReported := mayOmitNames || e.Is(format.TypeAbsent)
	f.set(frameVolatile, isReported || e.Covers == format.CoversUnknown || !placed.IsReusable)
	return f
}

// complete gives the record of a frame what only the frame has.
func (f *frame) complete(e *format.Entry) {
	e.Inode.Number, e.Inode.Ctime = f.inode, f.ctime
	e.Indexed = format.Indexed{Offset: f.offset, Link: f.link.Number}
}

func (f *frame) appendTo(b []byte) []byte {
	le := binary.LittleEndian
	b = le.AppendUint16(append(b, byte(f.flags)), f.length)
	if f.has(frameInode) {
		b = le.AppendUint64(le.AppendUint64(b, f.inode), uint64(f.ctime))
	}
	if f.has(frameLink) {
		b = le.AppendUint32(le.AppendUint32(b, f.link.Number), f.link.FirstTry)
	}
	return b
}

func (r *reader) frame() frame {
	le := binary.LittleEndian
	f := frame{offset: r.offset()}
	b := r.take(3)
	f.flags = frameFlags(b[0])
	f.length = le.Uint16(b[1:])
	if f.has(frameInode) {
		b = r.take(16)
		f.inode = le.Uint64(b)
		f.ctime = int64(le.Uint64(b[8:]))
	}
	if f.has(frameLink) {
		b = r.take(8)
		f.link.Number = le.Uint32(b)
		f.link.FirstTry = le.Uint32(b[4:])
	}
	return f
}

// framedRecord returns the next record of an index, or nil after the last.
func (r *reader) framedRecord() (*format.Entry, error) {
	for r.offset() < r.size && r.err == nil {
		f := r.frame()
		if f.has(frameEnd) {
			r.take(int(f.length))
			continue
		}
		e := r.record()
		f.complete(e)
		return e, r.err
	}
	return nil, r.err
}

// subtree yields the next frame, which is a directory's, and all up to its end, each with its body. Both are valid until
// the next. It ends early if r.err is set.
func (r *reader) subtree() iter.Seq2[*frame, []byte] {
	return func(yield func(*frame, []byte) bool) {
		var f frame
		for depth := 0; ; {
			f = r.frame()
			body := r.take(int(f.length))
			if r.err != nil || !yield(&f, body) {
				return
			}
			if f.has(frameDir) {
				depth++
			} else if f.has(frameEnd) {
				depth--
			}
			if depth == 0 {
				return
			}
		}
	}
}

// subtreeAt returns the summary of the directory whose frames end at that offset.
func (x *index) subtreeAt(end int64) (s format.Subtree, _ error) {
	var body [format.SubtreeSize]byte
	_, err := x.file.ReadAt(body[:], end-format.SubtreeSize)
	return format.ParseSubtree(body[:]), format.FileError("read the index", err)
}
