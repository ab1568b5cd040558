// Package share is the end of a bridge that has the folder: it does what the mounts ask
// for, and nothing outside the folder. The files themselves are the only memory.
package share

import (
	"errors"
	"fmt"
	"os"
	"path"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/git-pkgs/gitignore"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// maxConcurrentRequests is how many requests of one mount are worked on: more than it asks for, also
	// while a disk wakes up.
	maxConcurrentRequests = 1024
	// maxReadSize is in bytes.
	maxReadSize = 1 << 20
)

// Folder is a folder that is shared.
type Folder struct {
	root     *os.Root
	readOnly bool

	// renameMu is held by who renames or removes, and shared by who uses a path: between the check
	// that a path leads to the file that is meant, and its use, no mount changes it.
	renameMu sync.RWMutex

	excluded        *gitignore.Matcher // nil: nothing
	caseInsensitive bool               // a name leads to the same file in all its spellings

	clock atomic.Uint64 // of intervals

	mu       sync.Mutex
	sessions map[string]*session
	activity Activity
}

// Activity is what the mounts have done.
type Activity struct {
	Mounts        int           // now
	RTT           time.Duration // there and back, of the mount that is farthest away; 0: not known yet
	Read, Written uint64        // bytes
	LastOpened    string        // the file that was opened last
}

// Activity says what the mounts have done so far.
func (f *Folder) Activity() Activity {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.activity
	for _, s := range f.sessions {
		if s.conn.Err() == nil { // else its connection was lost, which the network may not know yet
			a.Mounts++
			a.RTT = max(a.RTT, s.conn.RTT())
		}
	}
	return a
}

func (f *Folder) recordActivity(req *wire.Request, reply *wire.Reply) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.activity.Read += uint64(len(reply.Data))
	f.activity.Written += uint64(len(req.Data))
	if reply.Error == 0 && (req.Operation == wire.OpOpen || req.Operation == wire.OpCreate) {
		f.activity.LastOpened = path.Join(req.At.Path, req.Name)
	}
}

// tick is another moment: later than all that were before it.
func (f *Folder) tick() uint64 { return f.clock.Add(1) }

// New opens a folder to share it.
func New(dir string, readOnly bool) (*Folder, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	return &Folder{root: root, readOnly: readOnly, sessions: map[string]*session{}}, nil
}

// Close ends all sessions.
func (f *Folder) Close() error {
	f.mu.Lock()
	var all []*session
	for _, s := range f.sessions {
		all = append(all, s)
	}
	f.mu.Unlock()
	for _, s := range all {
		s.close()
	}
	return f.root.Close()
}

// session is what one mount has open over one link.
type session struct {
	folder *Folder
	conn   *conn.Conn
	done   chan struct{}

	watcher *watcher // nil: this system tells no changes

	mu         sync.Mutex
	files      map[uint64]*os.File
	lastHandle uint64
}

// Serve does what a mount asks for until the link ends.
func (f *Folder) Serve(l *conn.Conn) error {
	s := &session{folder: f, conn: l, done: make(chan struct{}), files: map[uint64]*os.File{}}
	defer close(s.done)
	defer l.Close()
	m, err := l.Receive()
	if err != nil {
		return err
	}
	var hello wire.Request
	if err := hello.Decode(m.Body); err != nil {
		return err
	}
	if hello.Operation != wire.OpHello || hello.Offset != wire.Version {
		s.reply(m.ID, &wire.Reply{Error: wire.ErrorOf(syscall.ENOTSUP)})
		return fmt.Errorf("the mount speaks version %d of the protocol, and this is %d", hello.Offset, wire.Version)
	}
	// What the same mount has asked for on an earlier link is done, or never will be, before
	// it asks for more. So nothing that it gave up happens later.
	f.mu.Lock()
	previous := f.sessions[hello.Text]
	f.sessions[hello.Text] = s
	f.mu.Unlock()
	defer f.removeSession(hello.Text, s)
	if previous != nil {
		previous.close()
	}
	if s.watcher, err = newWatcher(); err == nil {
		var notifier sync.WaitGroup
		notifier.Go(s.notifyLoop)
		defer notifier.Wait()
		defer s.watcher.close()
		defer l.Close()
	}
	s.handle(m)
	return s.serveRequests()
}

func (f *Folder) removeSession(id string, s *session) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.sessions[id] == s {
		delete(f.sessions, id)
	}
}

// close ends a session and waits until all it did is done.
func (s *session) close() {
	s.conn.Close()
	<-s.done
}

func (s *session) serveRequests() error {
	var workers sync.WaitGroup
	slots := make(chan struct{}, maxConcurrentRequests)
	defer func() {
		workers.Wait()
		for _, file := range s.files {
			_ = file.Close() // who wrote to it has asked for Sync if they want to know
		}
	}()
	for {
		m, err := s.conn.Receive()
		if err != nil {
			return err
		}
		slots <- struct{}{}
		workers.Go(func() {
			s.handle(m)
			<-slots
		})
	}
}

func (s *session) handle(m wire.Message) {
	var req wire.Request
	reply, start := &wire.Reply{}, s.folder.tick()
	err := req.Decode(m.Body)
	if err == nil {
		err = s.dispatch(&req, reply)
	}
	if err == nil {
		reply.Parent = s.parentAttributes(&req)
	}
	if err != nil {
		reply = &wire.Reply{Error: wire.ErrorOf(err)}
	}
	s.folder.recordActivity(&req, reply)
	reply.Interval = wire.Interval{Start: start, End: s.folder.tick()}
	s.reply(m.ID, reply)
}

// parentAttributes is what a folder is in which a request has changed a name, nothing where it has not.
func (s *session) parentAttributes(req *wire.Request) (attr wire.Attributes) {
	at := req.At
	switch req.Operation {
	case wire.OpCreate, wire.OpMkdir, wire.OpSymlink, wire.OpUnlink, wire.OpRmdir:
	case wire.OpRename, wire.OpLink:
		at = req.To
	default:
		return attr
	}
	s.folder.renameMu.RLock()
	defer s.folder.renameMu.RUnlock()
	_, attr, _ = s.resolve(at) // an error is one of who asks for it
	return attr
}

func (s *session) reply(number uint64, reply *wire.Reply) {
	body := reply.Encode(nil)
	if len(body) > wire.MaxMessageSize { // a folder with more than some 100,000 names; after EOVERFLOW, ls would go on for ever
		body = (&wire.Reply{Error: wire.ErrorOf(syscall.EFBIG), Interval: reply.Interval}).Encode(nil)
	}
	// An error is that the link has ended, which whoever receives sees.
	_ = s.conn.Send(wire.Message{Type: wire.MsgReply, ID: number, Body: body})
}

var errNotOpen = fmt.Errorf("no such open file: %w", syscall.EBADF)

func (s *session) file(handle uint64) (*os.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.files[handle]
	if f == nil {
		return nil, errNotOpen
	}
	if _, isShared := s.folder.locate(f, wire.TypeRegular); !isShared {
		return nil, syscall.EACCES // its owner has moved it elsewhere
	}
	return f, nil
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
	f := s.files[handle]
	delete(s.files, handle)
	s.mu.Unlock()
	if f == nil {
		return errNotOpen
	}
	return f.Close()
}

// dispatch does what is asked for.
func (s *session) dispatch(req *wire.Request, reply *wire.Reply) error {
	switch req.Operation {
	case wire.OpHello:
		if s.folder.readOnly {
			reply.ReadOnly = 1
		}
		return s.stat(req, reply)
	case wire.OpRead:
		return s.read(req, reply)
	case wire.OpSync:
		return s.sync(req)
	case wire.OpFlush:
		return s.flush(req)
	case wire.OpClose:
		return s.closeFile(req.At.Handle)
	case wire.OpStatFS:
		return statFS(s.folder.root, reply)
	case wire.OpStat:
		return s.stat(req, reply)
	case wire.OpList:
		return s.list(req, reply)
	case wire.OpReadFiles:
		return s.readFiles(req, reply)
	case wire.OpReadlink:
		return s.readlink(req, reply)
	case wire.OpOpen:
		return s.open(req, reply)
	}
	if s.folder.readOnly {
		return syscall.EROFS
	}
	switch req.Operation {
	case wire.OpWrite:
		return s.write(req, reply)
	case wire.OpAllocate:
		return s.allocate(req, reply)
	case wire.OpSetAttr:
		return s.setAttr(req, reply)
	case wire.OpCreate:
		return s.create(req, reply)
	case wire.OpMkdir:
		return s.mkdir(req, reply)
	case wire.OpUnlink, wire.OpRmdir:
		return s.remove(req)
	case wire.OpRename:
		return s.rename(req, reply)
	case wire.OpLink:
		return s.hardLink(req, reply)
	case wire.OpSymlink:
		return s.symlink(req, reply)
	}
	return errors.ErrUnsupported
}
