package layer

import (
	"encoding/binary"
	"errors"
	"io"

	"golang.org/x/sys/unix"
)

// A file with holes has a type of its own, because archive/tar cannot write GNU's sparse files, and reads
// their holes as zeros. Its content is its ranges of data in ascending order, each after a prefix with its
// offset and length as big-endian 64-bit integers.
const (
	typeSparse = 'H'
	// recordSize has the size of such a file.
	recordSize = "NODEMOUNTS.size"
	prefixSize = 16
)

func mayBeSparse(st *unix.Stat_t) bool { return st.Blocks*512 < st.Size }

func rangePrefix(offset, length int64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(offset)), uint64(length))
}

// seek returns the next offset of data or of a hole, but at most size.
func (f file) seek(offset int64, whence int, size int64) (int64, error) {
	next, err := unix.Seek(int(f), offset, whence)
	if errors.Is(err, unix.ENXIO) {
		return size, nil
	}
	return min(next, size), err
}

// eachRange calls visit for each range of data in the first size bytes of f, with f positioned at its start.
func (f file) eachRange(size int64, visit func(offset, length int64) error) error {
	for end := int64(0); ; {
		start, err := f.seek(end, unix.SEEK_DATA, size)
		if err != nil || start == size {
			return err
		}
		if end, err = f.seek(start, unix.SEEK_HOLE, size); err == nil {
			_, err = unix.Seek(int(f), start, io.SeekStart)
		}
		if err == nil {
			err = visit(start, end-start)
		}
		if err != nil {
			return err
		}
	}
}
