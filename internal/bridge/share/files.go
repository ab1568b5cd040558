package share

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"runtime"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// open opens an existing file. It truncates only after verifying that it opened the intended file.
func (s *session) open(req *wire.Request, reply *wire.Reply) error {
	mayModify := req.Flags&(wire.FlagWrite|wire.FlagTruncate) != 0
	if s.folder.readOnly && mayModify {
		return syscall.EROFS
	}
	s.folder.renameMu.RLock()
	defer s.folder.renameMu.RUnlock()
	local, attr, err := s.resolve(req.At)
	if err != nil {
		return err
	}
	if attr.Type != wire.TypeRegular {
		return syscall.EISDIR
	}
	if mayModify {
		if err := s.folder.checkModify(req.Operation, local, attr); err != nil {
			return err
		}
	}
	f, err := s.folder.root.OpenFile(local, openFlags(req.Flags)|openNonblock|openNoAtime, 0)
	if errors.Is(err, syscall.EPERM) { // only the owner may use openNoAtime
		f, err = s.folder.root.OpenFile(local, openFlags(req.Flags)|openNonblock, 0)
	}
	if err != nil {
		return err
	}
	return s.finishOpen(f, reply, func(current wire.Attributes) error {
		if current.ID != attr.ID {
			return syscall.ESTALE // replaced between resolve and open
		}
		if req.Flags&wire.FlagTruncate != 0 {
			return f.Truncate(0)
		}
		if req.Flags&wire.FlagRead != 0 && current.Size <= min(req.Size, wire.MaxDataSize) {
			return readAt(f, 0, current.Size, reply)
		}
		return nil
	})
}

// create creates a new file. It never opens an existing one: that goes through open and its checks.
func (s *session) create(req *wire.Request, reply *wire.Reply) error {
	lock := s.folder.lockerFor(req.Name)
	lock.Lock()
	defer lock.Unlock()
	local, err := s.newEntry(req.Operation, req.At, req.Name, wire.TypeRegular)
	if err != nil {
		return err
	}
	f, err := s.folder.createFile(local, openFlags(req.Flags), fs.FileMode(req.Mode&0o777))
	if errors.Is(err, fs.ErrExist) && req.Flags&wire.FlagExclusive == 0 {
		return syscall.ESTALE // created concurrently: the kernel repeats the lookup
	}
	if err != nil {
		return err
	}
	return s.finishOpen(f, reply, func(wire.Attributes) error {
		err := f.Chmod(fs.FileMode(req.Mode & 0o777)) // bypass the umask, as in mkdir
		if err == nil && isOnLocalFS(f) {
			reply.CanSetAttr = 1
		}
		return nil
	})
}

// finishOpen calls prepare for a newly opened file, and assigns it a handle. On error it closes the file.
func (s *session) finishOpen(f *os.File, reply *wire.Reply, prepare func(wire.Attributes) error) error {
	attr, err := prepareOpened(f, prepare)
	if err != nil {
		_ = f.Close()
		return err
	}
	whenRead := reply.Attributes // set if prepare has read the content
	whenRead.Atime = attr.Atime
	if whenRead != attr {
		reply.Data = nil // the file changed after the data was read
	}
	reply.Attributes = attr
	reply.Handle = s.addFile(f)
	return nil
}

// prepareOpened calls prepare if f is a regular file, and returns the attributes that f has afterwards.
func prepareOpened(f *os.File, prepare func(wire.Attributes) error) (wire.Attributes, error) {
	current, err := fstat(f)
	if err != nil {
		return wire.Attributes{}, err
	}
	if current.Type != wire.TypeRegular {
		return wire.Attributes{}, syscall.EACCES
	}
	if err := prepare(current); err != nil {
		return wire.Attributes{}, err
	}
	return fstat(f)
}

func openFlags(f wire.Flags) int {
	switch {
	case f&wire.FlagWrite == 0:
		return os.O_RDONLY
	case f&wire.FlagRead == 0:
		return os.O_WRONLY
	}
	return os.O_RDWR
}

func (s *session) read(req *wire.Request, reply *wire.Reply) error {
	f, err := s.file(req.At.Handle)
	if err != nil {
		return err
	}
	return readAt(f, req.Offset, min(req.Size, wire.MaxDataSize), reply)
}

// readFiles returns the content of several small files, for the mount's prefetching.
func (s *session) readFiles(req *wire.Request, reply *wire.Reply) error {
	if _, _, err := s.resolve(req.At); err != nil {
		return err
	}
	reply.Listings = make([]wire.Listing, 1)
	listing := &reply.Listings[0]
	budget := uint64(wire.MaxDataSize)
	for _, name := range req.Names {
		if budget == 0 {
			break
		}
		at := wire.FileRef{Path: path.Join(req.At.Path, name)}
		open := &wire.Request{At: at, Flags: wire.FlagRead, Size: min(req.Size, budget)}
		var opened wire.Reply
		if err := s.newHandle(s.open, open, &opened); err != nil {
			continue // a real open of this file will report the error
		}
		_ = s.closeFile(opened.Handle) // read-only, so no data can be lost
		budget -= uint64(len(opened.Data))
		if len(opened.Data) > 0 {
			listing.Entries = append(listing.Entries, wire.Entry{Name: name, Attributes: opened.Attributes, Data: opened.Data})
		}
	}
	return nil
}

// readAt reads into reply.Data. It sets reply.Attributes only if the data is safe to cache under
// them: the file did not change during the read, and a later change would alter its ctime.
func readAt(f *os.File, offset, size uint64, reply *wire.Reply) error {
	before, err := fstat(f)
	if err != nil {
		return err
	}
	data := make([]byte, size)
	n, err := f.ReadAt(data, int64(offset))
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	reply.Data = data[:n]
	after, err := fstat(f)
	if err != nil {
		return err
	}
	before.Atime = after.Atime
	if before == after && !isRacyTimestamp(after.Ctime) {
		reply.Attributes = after
	}
	return nil
}

// isRacyTimestamp reports whether a ctime is so recent that another change could get the same one.
// Kernel timestamps advance in steps of up to 10 ms, and those of some filesystems in seconds.
func isRacyTimestamp(changed int64) bool {
	step := 20 * time.Millisecond
	if changed%1e9 == 0 {
		step = 2 * time.Second
	}
	return time.Since(time.Unix(0, changed)) < step
}

func (s *session) write(req *wire.Request, reply *wire.Reply) error {
	f, err := s.writableFile(req.At.Handle)
	if err != nil {
		return err
	}
	if err := s.folder.checkSpace(f, uint64(len(req.Data))); err != nil {
		return err
	}
	if err := writeData(f, req); err != nil {
		return err
	}
	reply.Attributes, err = fstat(f)
	if err != nil {
		return err
	}
	if !isOnLocalFS(f) {
		reply.DeferredErrors = 1
	}
	if req.Mask != 0 {
		return s.setAttr(req, reply)
	}
	return nil
}

func (s *session) allocate(req *wire.Request, reply *wire.Reply) error {
	s.folder.limits.allocating.Lock()
	defer s.folder.limits.allocating.Unlock()
	f, err := s.writableFile(req.At.Handle)
	if err != nil {
		return err
	}
	if err := s.folder.checkSpace(f, req.Size); err != nil {
		return err
	}
	if err := allocate(f, int64(req.Offset), int64(req.Size)); err != nil {
		return err
	}
	reply.Attributes, err = fstat(f)
	return err
}

// sync fsyncs an open file, or a directory.
func (s *session) sync(req *wire.Request) error {
	if req.At.Handle != 0 {
		f, err := s.file(req.At.Handle)
		if err != nil {
			return err
		}
		return fsync(f)
	}
	local, _, err := s.resolve(req.At)
	if err != nil {
		return err
	}
	f, err := s.folder.root.Open(local)
	if err != nil {
		return err
	}
	defer f.Close()
	return fsync(f)
}

func (s *session) flush(req *wire.Request) error {
	f, err := s.file(req.At.Handle)
	if err != nil {
		return err
	}
	return flush(f)
}

// setAttr changes attributes. It uses the descriptor if the file is open, because the file may have
// been unlinked.
func (s *session) setAttr(req *wire.Request, reply *wire.Reply) error {
	f, _ := s.file(req.At.Handle) // nil if the request has no usable handle
	lock := s.folder.renameMu.RLocker()
	if f == nil && req.Mask&wire.AttrMode != 0 {
		lock = &s.folder.renameMu // a directory must not become unreadable during another request's checks
	}
	lock.Lock()
	defer lock.Unlock()
	local, attr, err := s.setAttrTarget(req, f)
	if err != nil {
		return err
	}
	if err := s.applyAttrs(req, f, local, attr); err != nil {
		return err
	}
	if f != nil {
		reply.Attributes, err = fstat(f)
	} else {
		_, reply.Attributes, err = s.resolve(req.At)
	}
	return err
}

// applyAttrs makes the changes that req.Mask selects. It needs the open file f, its path local, or both.
func (s *session) applyAttrs(req *wire.Request, f *os.File, local string, attr wire.Attributes) error {
	if attr.Type == wire.TypeSymlink && req.Mask&(wire.AttrSize|wire.AttrMode) != 0 {
		return syscall.ENOTSUP
	}
	if req.Mask&wire.AttrSize != 0 {
		if err := s.truncate(f, local, attr, int64(req.Size)); err != nil {
			return err
		}
	}
	if req.Mask&wire.AttrMode != 0 {
		if err := s.chmod(f, local, attr, req.Mode); err != nil {
			return err
		}
	}
	if req.Mask&(wire.AttrMtime|wire.AttrAtime) == 0 {
		return nil
	}
	if local == "" {
		return syscall.ESTALE // unlinked but still open; setting times needs a path
	}
	return setTimes(s.folder.root, local, req)
}

func (s *session) truncate(f *os.File, local string, attr wire.Attributes, size int64) error {
	if f != nil {
		err := f.Truncate(size)
		if err == nil || local == "" {
			return err
		}
		// The descriptor may be read-only, for which each system has its own error. Try the path.
	}
	if attr.Type != wire.TypeRegular {
		return syscall.EISDIR
	}
	f, err := s.folder.root.OpenFile(local, os.O_WRONLY|openNonblock, 0)
	if err != nil {
		return err
	}
	err = truncateIfSame(f, attr.ID, size)
	return errors.Join(err, f.Close())
}

// truncateIfSame truncates a newly opened file. It returns ESTALE if that is not the file with this ID.
func truncateIfSame(f *os.File, id wire.FileID, size int64) error {
	current, err := fstat(f)
	if err != nil {
		return err
	}
	if current.ID != id {
		return syscall.ESTALE
	}
	return f.Truncate(size)
}

// chmod sets the permissions. A mount must not create setuid or setgid programs on this computer,
// so on files the special bits can be kept but not added. They are dropped silently, as chmod(2)
// does for an unprivileged caller.
func (s *session) chmod(f *os.File, local string, attr wire.Attributes, mode uint64) error {
	if attr.Type != wire.TypeDir {
		mode &= 0o777 | attr.Mode
	}
	to := fs.FileMode(mode & 0o777)
	for bit, flag := range map[uint64]fs.FileMode{0o4000: fs.ModeSetuid, 0o2000: fs.ModeSetgid, 0o1000: fs.ModeSticky} {
		if mode&bit != 0 {
			to |= flag
		}
	}
	prefersPath := runtime.GOOS == "windows" && local != "" // there, the handle would need write access
	if f != nil && !prefersPath {
		return f.Chmod(to)
	}
	return s.folder.root.Chmod(local, to)
}
