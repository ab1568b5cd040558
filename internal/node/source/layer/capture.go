package layer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
)

// capture is the upper directory at one instant: its metadata in memory, and its data in the spool.
type capture struct {
	upper  []node
	used   memory
	spool  *spool
	paused time.Duration
}

// take captures the upper directory. To keep the pause short, it copies most data beforehand:
//
//  1. Note the time, then freeze and thaw. That waits for the writes in progress and write-protects
//     mapped pages, so every later change of a file sets its ctime to the noted time or later.
//  2. Copy the files with an earlier ctime, while the tenant continues.
//  3. Freeze, read all metadata, copy the files whose ctime is not that of their copy, and thaw.
func (c *capture) take(ctx context.Context, upper *beneath.Dir, o WriteOptions) error {
	freezer, err := fsfreeze.Start(upper)
	if err != nil {
		return err
	}
	defer freezer.Close()
	if err := freezer.CgroupError(); err != nil && o.Log != nil {
		o.Log.Warn("the mount stays frozen until the agent restarts if its container is killed during this snapshot", "error", err)
	}
	whileFrozen := func(during func(context.Context) error) error {
		paused, err := freezer.While(ctx, o.MaxPause, during)
		c.paused += paused
		if errors.Is(err, fsfreeze.ErrTimeout) {
			return fmt.Errorf("%w (%v); take the snapshot when less is being written", fsfreeze.ErrTimeout, o.MaxPause)
		}
		return err
	}

	if err := syncfs(upper); err != nil {
		return err
	}
	var start unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &start); err != nil { // no ctime lags behind this clock
		return os.NewSyscallError("clock_gettime", err)
	}
	if err := whileFrozen(func(context.Context) error { return nil }); err != nil {
		return err
	}

	c.spool = newSpool(o)
	early := scanner{discard: true, visit: func(dir int, path string, st *unix.Stat_t) error {
		return c.spool.addEarly(ctx, dir, path, st, start)
	}}
	if _, err := early.scan(ctx, upper); err != nil {
		return err
	}

	if err := syncfs(upper); err != nil {
		return err
	}
	c.spool.counted = 0
	err = whileFrozen(func(ctx context.Context) (err error) {
		final := scanner{visit: func(dir int, path string, st *unix.Stat_t) error {
			return c.spool.addFinal(ctx, dir, path, st)
		}}
		c.upper, err = final.scan(ctx, upper)
		c.used = final.used
		return err
	})
	if err != nil {
		return err
	}
	return c.spool.flush()
}

// syncfs writes back dirty pages, which a freeze would otherwise do while it blocks writers.
func syncfs(dir *beneath.Dir) error {
	fd, err := openDir(dir.Fd(), ".")
	if err != nil {
		return fileError("open the upper directory", err)
	}
	defer closeFD(fd)
	return os.NewSyscallError("syncfs", unix.Syncfs(fd))
}

// spool is a temporary file with the data of the upper directory's files.
type spool struct {
	file    *os.File
	size    int64  // including pending
	pending []byte // not yet written
	space   reservation
	index   map[uint64]extent // by inode number
	// counted is the sum of the sizes of the files that the current scan has seen.
	counted, maxBytes int64
}

// extent is the copy of one file.
type extent struct {
	offset, size int64
	ctime        int64
	final        bool // it is known to be the content at the time of the freeze
}

func newSpool(o WriteOptions) *spool {
	return &spool{
		file: o.Spool, pending: make([]byte, 0, bufferSize), space: reservation{reserve: o.Reserve},
		index: map[uint64]extent{}, maxBytes: o.MaxBytes,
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
	_, name := split(path)
	f, err := openFile(dir, name, st) // which may be another file by now
	if err != nil {
		return pathError("open", path, err)
	}
	defer f.close()
	if changedSince(st, start) {
		return nil
	}
	if err := s.count(path, st.Size); err != nil {
		return err
	}
	e, err := s.copy(ctx, f, path, st)
	if errors.Is(err, io.EOF) { // it was truncated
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
	if err := s.count(path, st.Size); err != nil {
		return err
	}
	if !copied || e.size != st.Size || e.ctime != st.Ctim.Nano() {
		_, name := split(path)
		f, err := openFile(dir, name, st)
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

func (s *spool) count(path string, size int64) error {
	if size > s.maxBytes-s.counted {
		return fmt.Errorf("%w: with %s, the files have more than %s, counting the holes of sparse files; delete some",
			ErrTooLarge, quote(path), grant.FormatSize(s.maxBytes))
	}
	s.counted += size
	return nil
}

// copy appends st.Size bytes of f. It returns io.EOF if f is shorter.
func (s *spool) copy(ctx context.Context, f file, path string, st *unix.Stat_t) (extent, error) {
	e := extent{offset: s.size, size: st.Size, ctime: st.Ctim.Nano()}
	if err := s.space.add(e.size); err != nil {
		return e, err
	}
	for end := e.offset + e.size; s.size < end; {
		if len(s.pending) == cap(s.pending) {
			if err := errors.Join(context.Cause(ctx), s.flush()); err != nil {
				return e, err
			}
		}
		free := s.pending[len(s.pending):cap(s.pending)]
		n, err := f.Read(free[:min(int64(len(free)), end-s.size)])
		if err != nil {
			return e, pathError("read", path, err)
		}
		s.pending = s.pending[:len(s.pending)+n]
		s.size += int64(n)
	}
	return e, nil
}

func (s *spool) flush() error {
	_, err := s.file.WriteAt(s.pending, s.size-int64(len(s.pending)))
	s.pending = s.pending[:0]
	return fileError("write a temporary copy on the node", err)
}

// content returns the data of a file of the capture.
func (s *spool) content(n node) io.Reader {
	return io.NewSectionReader(s.file, s.index[n.ino].offset, n.size)
}
