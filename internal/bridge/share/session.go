package share

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"sync"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// session serves one connection from a mount. A session that resumes another takes over its id,
// open files and replies.
type session struct {
	folder *Folder
	id     uint64
	conn   *conn.Conn
	done   chan struct{} // closed when all requests of the connection have finished

	watcher *watcher // nil if the operating system reports no changes
	poller  poller

	// mu guards files, which is keyed by handle, lastHandle and replies.
	mu         sync.Mutex
	files      map[uint64]*os.File // nil after revokeFile
	lastHandle uint64
	replies    [wire.Slots]cachedReply
}

// cachedReply is the reply to the last request in a slot that must not be executed twice.
type cachedReply struct {
	id    uint64
	reply *wire.Reply
}

// Serve executes the requests of one mount until the connection fails. It closes the connection and
// returns the cause. The mount's files stay open for StallTimeout, so that it can resume its session.
func (f *Folder) Serve(c *conn.Conn) error {
	defer c.Close()
	c.SetReceiveLimit(wire.MaxRequestSize)
	m, err := c.Receive()
	if err != nil {
		return err
	}
	var hello wire.Request
	if err := hello.Decode(m.Body); err != nil {
		return err
	}
	if hello.Operation != wire.OpHello || hello.Offset != wire.Version {
		return fmt.Errorf("the mount uses protocol version %d, but this client uses version %d", hello.Offset, wire.Version)
	}
	id := rand.Uint64() | 1 // never 0, which means no session
	s := &session{folder: f, id: id, conn: c, done: make(chan struct{}), files: map[uint64]*os.File{}}
	mount := hello.Text
	if err := f.startSession(mount, s, hello.At.Handle); err != nil {
		return err
	}
	err = s.serve(m.ID, &hello)
	close(s.done)
	keep := f.StallTimeout
	if errors.Is(err, conn.ErrShutdown) || errors.Is(err, conn.ErrRevoked) {
		keep = 0
	}
	time.AfterFunc(keep, func() { f.endSession(mount, s) })
	return err
}

// startSession makes s the session of a mount. If the mount's previous session has the ID resume, s
// continues it.
func (f *Folder) startSession(mount string, s *session, resume uint64) error {
	f.mu.Lock()
	previous := f.sessions[mount]
	isClosed := f.closed
	isFull := previous == nil && len(f.sessions) >= maxMounts
	if !isClosed && !isFull {
		f.sessions[mount] = s
	}
	f.mu.Unlock()
	switch {
	case isClosed:
		return os.ErrClosed
	case isFull:
		return f.refuse("refused another mount: a share serves at most %d", maxMounts)
	case previous == nil:
		return nil
	}
	// Wait for the previous connection's requests. Otherwise one could be executed twice, or take effect
	// after the mount has reported its failure and sent a later one.
	previous.conn.Close()
	<-previous.done
	if previous.id != resume {
		previous.closeAll()
		return nil
	}
	files := previous.openFiles()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.id = previous.id
	s.files = files
	s.lastHandle = previous.lastHandle
	s.replies = previous.replies
	return nil
}

// endSession closes the files of a disconnected session, unless another has replaced it.
func (f *Folder) endSession(mount string, s *session) {
	f.mu.Lock()
	isLast := f.sessions[mount] == s
	if isLast {
		delete(f.sessions, mount)
	}
	f.mu.Unlock()
	if isLast {
		s.closeAll()
	}
}

// serve replies to hello, and then executes requests until the connection fails and all of them
// have finished.
func (s *session) serve(helloID uint64, hello *wire.Request) error {
	var workers sync.WaitGroup
	defer func() {
		s.conn.Close()
		workers.Wait()
		for _, id := range s.poller.all() {
			s.poller.remove(id, s.folder.limits.polledEntries)
		}
	}()
	if !s.folder.Poll {
		s.watcher, _ = newWatcher(s.folder.limits.watches) // without one, directories are polled
	}
	if s.watcher != nil {
		workers.Go(s.notifyLoop)
		context.AfterFunc(s.conn.Context(), s.watcher.close)
	}
	workers.Go(s.pollLoop)
	helloReply := s.execute(hello)
	s.sendReply(helloID, helloReply)
	slots := make(chan struct{}, wire.Slots)
	for {
		m, err := s.conn.Receive()
		if err != nil {
			return err
		}
		req := &wire.Request{}
		if err := req.Decode(m.Body); err != nil {
			return errors.Join(wire.ErrInvalidFrame, err)
		}
		if len(req.Names) > wire.MaxNames {
			return wire.ErrInvalidFrame
		}
		slots <- struct{}{} // blocks only a mount that exceeds its slots
		size := requestOverhead + int64(len(m.Body))
		if err := s.folder.limits.requests.Acquire(s.conn.Context(), size); err != nil {
			return s.conn.Err()
		}
		workers.Go(func() {
			s.handle(m.ID, req)
			s.folder.limits.requests.Release(size)
			<-slots
		})
	}
}

// handle executes one request, unless it has been executed before, and sends the reply.
func (s *session) handle(id uint64, req *wire.Request) {
	s.mu.Lock()
	last := s.replies[id%wire.Slots]
	s.mu.Unlock()
	if last.reply != nil && id <= last.id { // if it is older, the mount has its reply and ignores this one
		s.sendReply(id, last.reply)
		return
	}
	release, err := s.folder.limits.reserveReply(s.conn.Context(), req)
	if err != nil {
		return // the mount sends it again
	}
	defer release()
	reply := s.execute(req)
	if reply == nil {
		return // the mount sends it again
	}
	mustNotRepeat := !req.IsReadOnly() || req.Operation == wire.OpOpen // a second open would leak a handle
	if mustNotRepeat {
		cached := *reply
		cached.Data, cached.Listings = nil, nil // these are only prefetched, so a repeated reply can omit them
		s.mu.Lock()
		s.replies[id%wire.Slots] = cachedReply{id, &cached}
		s.mu.Unlock()
	}
	s.sendReply(id, reply)
}

// execute performs a request and returns its reply. It returns nil if the connection has failed while the user
// was being asked.
func (s *session) execute(req *wire.Request) *wire.Reply {
	start := s.folder.tick()
	reply := &wire.Reply{}
	err := s.dispatchAsking(req, reply)
	if errors.Is(err, context.Canceled) {
		return nil
	}
	if err != nil {
		reply = &wire.Reply{Error: wireError(err)}
	} else {
		s.addPrefetched(req, reply)
	}
	s.folder.recordActivity(req, reply)
	reply.Interval = wire.Interval{Start: start, End: s.folder.tick()}
	return reply
}

// wireError converts an error to its wire form, including the platform's own errors in systemErrors.
func wireError(err error) wire.Error {
	errno, _ := errors.AsType[syscall.Errno](err)
	if translated, ok := systemErrors[errno]; ok {
		return wire.ErrorOf(translated)
	}
	return wire.ErrorOf(err)
}

// addPrefetched adds to a successful reply what the mount would usually request next.
func (s *session) addPrefetched(req *wire.Request, reply *wire.Reply) {
	reply.Parent = s.parentAttributes(req)
	if req.Operation == wire.OpMkdir { // the mount lists a directory before it creates the first entry
		created := wire.FileRef{Path: path.Join(req.At.Path, req.Name), ID: reply.Attributes.ID}
		reply.Listings, _ = s.listTree(created, 0, 0)
	}
}

// parentAttributes returns the attributes of the directory whose entries a request changed, or zero
// for other requests.
func (s *session) parentAttributes(req *wire.Request) (attr wire.Attributes) {
	var at wire.FileRef
	switch req.Operation {
	case wire.OpCreate, wire.OpMkdir, wire.OpSymlink, wire.OpUnlink, wire.OpRmdir:
		at = req.At
	case wire.OpRename, wire.OpLink:
		at = req.To
	default:
		return attr
	}
	s.folder.renameMu.RLock()
	defer s.folder.renameMu.RUnlock()
	_, attr, _ = s.resolve(at) // on error the mount sends its own stat
	return attr
}

func (s *session) sendReply(id uint64, reply *wire.Reply) {
	body := reply.Encode(nil)
	if len(body) > wire.MaxMessageSize {
		tooLarge := wire.Reply{Error: wire.ErrorOf(errTooManyEntries), Interval: reply.Interval}
		body = tooLarge.Encode(nil)
	}
	// Send fails only if the connection has failed, which serve detects.
	_ = s.conn.Send(wire.Message{Type: wire.MsgReply, ID: id, Body: body})
}

// file returns the open file of a handle, if it is still shared.
func (s *session) file(handle uint64) (*os.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f, isOpen := s.files[handle]
	switch {
	case !isOpen:
		return nil, syscall.EBADF
	case f == nil:
		return nil, syscall.ESTALE
	}
	if _, isShared := s.folder.locate(f, wire.TypeRegular); !isShared {
		return nil, syscall.EACCES // the user moved it out of the folder, or to an excluded path
	}
	return f, nil
}

// newHandle calls open, which must call addFile if it succeeds, unless too many files are open.
func (s *session) newHandle(open func(*wire.Request, *wire.Reply) error, req *wire.Request, reply *wire.Reply) error {
	if !s.folder.limits.openFiles.TryAcquire(1) {
		s.folder.report("refused to open a file, because the sandbox has too many open")
		return syscall.EMFILE
	}
	err := open(req, reply)
	if err != nil {
		s.folder.limits.openFiles.Release(1)
	}
	return err
}

func (s *session) addFile(f *os.File) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastHandle++
	s.files[s.lastHandle] = f
	return s.lastHandle
}

func (s *session) closeFile(handle uint64) error {
	s.mu.Lock()
	f, isOpen := s.files[handle]
	delete(s.files, handle)
	s.mu.Unlock()
	if !isOpen {
		return syscall.EBADF
	}
	s.folder.limits.openFiles.Release(1)
	if f == nil {
		return syscall.ESTALE
	}
	return f.Close()
}

// withDescriptor keeps a file's descriptor open while it calls do. Another request may close the file,
// and with [os.File.Fd] the number could then belong to a different one.
func withDescriptor(f *os.File, do func(fd int) error) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	if closedErr := raw.Control(func(fd uintptr) { err = do(int(fd)) }); closedErr != nil {
		return syscall.EBADF
	}
	return err
}

// revokeFile closes a file, and makes its handle fail with ESTALE until the mount closes it.
func (s *session) revokeFile(handle uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.files[handle]; f != nil {
		s.files[handle] = nil
		_ = f.Close()
	}
}

// openFiles returns the open files by handle.
func (s *session) openFiles() map[uint64]*os.File {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.files)
}

func (s *session) closeAll() {
	for handle := range s.openFiles() {
		_ = s.closeFile(handle) // the mount is disconnected, so there is no one to report an error to
	}
}
