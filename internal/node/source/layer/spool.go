package layer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
)

// spool is a temporary file with the content of the upper directory's files, as the archive has it.
type spool struct {
	file     *os.File
	size     int64  // including pending
	pending  []byte // not yet written
	space    reservation
	index    map[uint64]extent // by inode number
	maxBytes int64
	// nodev is set if the upper directory is on a mount with that option.
	nodev bool
}

// extent is the copy of one file.
type extent struct {
	offset, length int64 // in the spool
	size, ctime    int64 // of the file
	sparse         bool  // it is in the format of typeSparse
	final          bool  // it is known to be the content at the time of the freeze
}

func newSpool(upper *beneath.Dir, o WriteOptions) *spool {
	var fs unix.Statfs_t
	nodev := unix.Fstatfs(upper.Fd(), &fs) == nil && fs.Flags&unix.ST_NODEV != 0
	return &spool{
		file: o.Spool, pending: make([]byte, 0, bufferSize), space: reservation{reserve: o.Reserve},
		index: map[uint64]extent{}, maxBytes: o.MaxBytes, nodev: nodev,
	}
}

// changedSince reports whether a file may have changed at or after t.
func changedSince(st *unix.Stat_t, t unix.Timespec) bool {
	if st.Ctim.Nsec == 0 { // ext4 with 128-byte inodes stores whole seconds
		return st.Ctim.Sec >= t.Sec
	}
	return st.Ctim.Nano() >= t.Nano()
}

// addEarly copies a file that has not changed since start. It may change during the copy.
func (s *spool) addEarly(ctx context.Context, dir int, path string, st *unix.Stat_t, start unix.Timespec) error {
	if _, copied := s.index[st.Ino]; copied || st.Size == 0 {
		return nil
	}
	f, err := s.open(dir, path, st) // which may be another file by now
	if err != nil {
		return pathError("open", path, err)
	}
	defer f.close()
	if changedSince(st, start) {
		return nil
	}
	e, err := s.copy(ctx, f, path, st)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) { // it was truncated
		return nil
	}
	s.index[st.Ino] = e
	return err
}

// addFinal ensures that the spool has the content of a file of the frozen filesystem.
func (s *spool) addFinal(ctx context.Context, dir int, path string, st *unix.Stat_t) error {
	e, copied := s.index[st.Ino]
	if e.final || st.Size == 0 {
		return nil
	}
	if !copied || e.size != st.Size || e.ctime != st.Ctim.Nano() {
		f, err := s.open(dir, path, st)
		if err != nil {
			return pathError("open", path, err)
		}
		defer f.close()
		if e, err = s.copy(ctx, f, path, st); err != nil {
			return err
		}
	}
	e.final = true
	s.index[st.Ino] = e
	return nil
}

// open is openFile. Where no device can be opened, it skips the detour through /proc, which takes a
// fifth of the time of a snapshot of small files.
func (s *spool) open(dir int, path string, st *unix.Stat_t) (file, error) {
	_, name := split(path)
	if s.nodev {
		fd, err := openat(dir, name, readFlags)
		if err == nil && unix.Fstat(fd, st) == nil && st.Mode&unix.S_IFMT == unix.S_IFREG {
			return file(fd), nil
		}
		closeFD(fd)
	}
	return openFile(dir, name, st)
}

// copy appends the first st.Size bytes of f. The error is io.EOF or io.ErrUnexpectedEOF if f is shorter.
func (s *spool) copy(ctx context.Context, f file, path string, st *unix.Stat_t) (e extent, err error) {
	e = extent{offset: s.size, size: st.Size, ctime: st.Ctim.Nano(), sparse: mayBeSparse(st)}
	if e.sparse {
		err = f.eachRange(st.Size, func(offset, length int64) error { return s.append(ctx, rangePrefix(offset, length), f, length) })
	} else {
		err = s.append(ctx, nil, f, st.Size)
	}
	e.length = s.size - e.offset
	return e, pathError("make a temporary copy of", path, err)
}

// append appends prefix, and the next length bytes of f.
func (s *spool) append(ctx context.Context, prefix []byte, f file, length int64) error {
	total := int64(len(prefix)) + length
	if s.size+total > s.maxBytes {
		return fmt.Errorf("%w: more than %s were copied; take the snapshot when less is being written", ErrTooLarge, grant.FormatSize(s.maxBytes))
	}
	if err := errors.Join(context.Cause(ctx), s.space.add(total)); err != nil {
		return err
	}
	s.pending, s.size = append(s.pending, prefix...), s.size+int64(len(prefix))
	if length > int64(bufferSize-len(s.pending)) {
		if err := s.flush(); err != nil {
			return err
		}
	}
	if length > bufferSize {
		return s.send(ctx, f, length)
	}
	extended := s.pending[:len(s.pending)+int(length)]
	if _, err := io.ReadFull(f, extended[len(s.pending):]); err != nil {
		return err
	}
	s.pending, s.size = extended, s.size+length
	return nil
}

// send appends a large file without copying it through this process. copy_file_range(2) does not
// work across filesystems.
func (s *spool) send(ctx context.Context, f file, size int64) error {
	const chunk = 4 << 20
	for end := s.size + size; s.size < end; {
		var n int
		err := beneath.IgnoringEINTR(func() (err error) {
			n, err = unix.Sendfile(int(s.file.Fd()), int(f), nil, int(min(chunk, end-s.size)))
			return err
		})
		if err := errors.Join(err, context.Cause(ctx)); err != nil {
			return err
		}
		if n == 0 {
			return io.ErrUnexpectedEOF
		}
		s.size += int64(n)
	}
	return nil
}

func (s *spool) flush() error {
	_, err := s.file.Write(s.pending)
	s.pending = s.pending[:0]
	return fileError("write a temporary copy on the node", err)
}

// content returns the data of a file of the capture.
func (s *spool) content(n node) io.Reader {
	return io.NewSectionReader(s.file, s.index[n.ino].offset, s.index[n.ino].length)
}
