//go:build linux

package upperdir

import (
	"bytes"
	"encoding/binary"
	"hash"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// index describes the upper directory as one tree records it: for each entry, the state of its inode together with its
// stored form. A save therefore reads neither an unchanged file nor the store.
//
// Its file is named after the tree's root, so no crash can pair it with another tree. It consists of frames, the newest
// ctime in them, and a checksum of indexVersion, all that, and the root. A file that does not match it counts as missing.
type index struct {
	file        *os.File
	size        int64 // of the frames
	newestCtime int64
	tables      table.Space
	// files holds, for each file with content and a single name, the offset of its frame. It is nil until it is needed.
	files  *table.Dense[int64]
	lookup *reader
}

const (
	// indexVersion must change whenever a frame or a record does, except for a new flag whose absence is safe.
	indexVersion = "node-mounts index 2\n"
	footerSize   = 8 + crc32.Size
)

// openIndex returns the index of the tree with that root, or nil if dir contains no intact one. It removes all other
// files.
func openIndex(dir string, root pack.Digest, tables table.Space) *index {
	if dir == "" {
		return nil
	}
	files, _ := os.ReadDir(dir) // without an index, a save reads every file
	for _, f := range files {
		if !f.IsDir() && f.Name() != root.String() {
			_ = os.Remove(filepath.Join(dir, f.Name())) // the next save tries again
		}
	}
	return readIndex(dir, root, tables)
}

// openNewestIndex returns the index that was written last, or nil. Any index is true of the inodes that have not changed
// since, whether or not its tree was committed. It removes no file.
func openNewestIndex(dir string, tables table.Space) *index {
	var newest pack.Digest
	var written time.Time
	files, _ := os.ReadDir(dir) // without an index, no file stays
	for _, f := range files {
		root, _ := pack.ParseDigest(f.Name())
		info, err := f.Info()
		if err == nil && !root.IsZero() && info.ModTime().After(written) {
			newest, written = root, info.ModTime()
		}
	}
	return readIndex(dir, newest, tables)
}

func readIndex(dir string, root pack.Digest, tables table.Space) *index {
	if root.IsZero() {
		return nil
	}
	f, err := os.Open(filepath.Join(dir, root.String()))
	if err != nil {
		return nil
	}
	x := &index{file: f, tables: tables}
	if !x.verify(root) {
		x.close()
		return nil
	}
	return x
}

func (x *index) close() {
	if x != nil {
		x.file.Close()
	}
}

// newIndexHash need only notice accidents, because no tenant can write to an index.
func newIndexHash() hash.Hash {
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	sum.Write([]byte(indexVersion))
	return sum
}

func (x *index) verify(root pack.Digest) (isIntact bool) {
	info, err := x.file.Stat()
	if err != nil {
		return false
	}
	x.size = info.Size() - footerSize
	sum := newIndexHash()
	var footer [footerSize]byte
	if _, err := io.CopyN(sum, x.file, x.size); err != nil {
		return false
	}
	if _, err := x.file.ReadAt(footer[:], x.size); err != nil {
		return false
	}
	x.newestCtime = int64(binary.LittleEndian.Uint64(footer[:]))
	sum.Write(footer[:8])
	sum.Write(root[:])
	return bytes.Equal(footer[8:], sum.Sum(nil))
}

// readerAt returns a reader of the frames from that offset on.
func (x *index) readerAt(offset int64) *reader {
	r := newReader(x.file, x.size)
	r.seek(offset)
	return r
}

// findFile returns the record with the inode number of e, wherever that was, or nil. x may be nil.
func (x *index) findFile(e *format.Entry) (*format.Entry, error) {
	if x == nil || !e.HasContent() || e.Inode.Ctime > x.newestCtime {
		return nil, nil
	}
	if x.files == nil {
		x.findFiles()
	}
	offset := x.files.Get(e.Inode.Number)
	if offset == 0 { // that is the root's
		return nil, x.lookup.err
	}
	x.lookup.seek(offset)
	f := x.lookup.frame()
	x.lookup.number() // the key is relative to that of another record
	x.lookup.string(format.MaxName)
	was := x.lookup.attributes()
	f.complete(was)
	return was, x.lookup.err
}

func (x *index) findFiles() {
	x.files = table.NewDense[int64](x.tables)
	x.lookup = x.readerAt(0)
	for f := range x.lookup.subtree() {
		if f.has(frameContent) && !f.has(frameLink) {
			x.files.Set(f.inode, f.offset)
		}
	}
}

// records reads an index in the order of its keys.
type records struct {
	*format.Stream
	reader *reader
}

// records returns all entries. x may be nil.
func (x *index) records() records {
	if x == nil {
		return records{Stream: format.NoEntries(nil)}
	}
	r := x.readerAt(0)
	return records{Stream: &format.Stream{Read: r.framedRecord}, reader: r}
}

// awaitTick returns once every new ctime is later than t. The kernel takes them from a clock that lags by some
// milliseconds.
func awaitTick(t time.Time) {
	for {
		var coarse unix.Timespec
		err := unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &coarse)
		if err != nil || coarse.Nano() > t.UnixNano() {
			return
		}
		if time.Now().UnixNano() < t.UnixNano() { // the clock was set back
			return
		}
		time.Sleep(time.Millisecond)
	}
}
