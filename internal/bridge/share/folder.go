// Package share is the client side of a bridge. It runs on the user's computer and executes the
// requests of mounts, confined to the shared folder. It caches nothing.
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

	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// maxConcurrentRequests limits the requests in progress for one mount. It is more than a mount
	// has outstanding, even while a disk spins up.
	maxConcurrentRequests = 1024
	// maxReadSize is in bytes.
	maxReadSize = 1 << 20
)

// Folder is a directory that is shared with mounts. Its locks are acquired in this order: renameMu,
// then any one of mu, session.mu and watcher.mu.
type Folder struct {
	// AllowProtected lets mounts change the files that Git and editors execute unasked. Set it
	// before serving the folder.
	AllowProtected bool
	// OnRefusal, if set before serving the folder, receives one line for the user when a request is
	// refused for their safety. Calls are rate-limited, may be concurrent, and must not block.
	OnRefusal func(message string)

	root     *os.Root
	readOnly bool

	// renameMu is write-locked for rename and remove, and read-locked while a path is used. No
	// mount can then change what a path resolves to between its check and its use.
	renameMu sync.RWMutex

	excluded  *excludes // nil if nothing is excluded
	links     linkTable
	referents referentCache
	refusals  refusalLimiter

	excludeLines string   // the argument of Exclude
	sandboxOnly  []string // see wire.Reply.SandboxOnly

	clock atomic.Uint64 // the logical clock of wire.Interval

	// mu guards sessions, which is keyed by mount ID, and activity.
	mu       sync.Mutex
	sessions map[string]*session
	activity Activity
}

// Activity summarizes how mounts have used a folder.
type Activity struct {
	Mounts        int           // currently connected
	RTT           time.Duration // the highest round-trip time of any mount; 0 until measured
	Read, Written uint64        // bytes
	LastOpened    string        // path of the most recently opened file
	Requests      uint64        // executed so far
}

// Activity returns the current statistics.
func (f *Folder) Activity() Activity {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.activity
	for _, s := range f.sessions {
		if s.conn.Err() == nil { // skip failed connections that are not closed yet
			a.Mounts++
			a.RTT = max(a.RTT, s.conn.RTT())
		}
	}
	return a
}

func (f *Folder) recordActivity(req *wire.Request, reply *wire.Reply) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.activity.Requests++
	f.activity.Read += uint64(len(reply.Data))
	f.activity.Written += uint64(len(req.Data))
	if reply.Error == 0 && (req.Operation == wire.OpOpen || req.Operation == wire.OpCreate) {
		f.activity.LastOpened = path.Join(req.At.Path, req.Name)
	}
}

// tick advances the logical clock and returns its new value.
func (f *Folder) tick() uint64 { return f.clock.Add(1) }

// New opens dir for sharing.
func New(dir string, readOnly bool) (*Folder, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	return &Folder{root: root, readOnly: readOnly, sessions: map[string]*session{}}, nil
}

// Close closes all sessions, waits for their requests to finish, and closes the directory.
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

// session is the state of one connection from a mount.
type session struct {
	folder *Folder
	conn   *conn.Conn
	done   chan struct{}

	watcher *watcher // nil if change notifications are unavailable

	// mu guards files, which is keyed by handle, and lastHandle.
	mu         sync.Mutex
	files      map[uint64]*os.File
	lastHandle uint64
}

// Serve executes the requests of one mount until the connection fails. It closes the connection and
// returns the cause.
func (f *Folder) Serve(c *conn.Conn) error {
	s := &session{folder: f, conn: c, done: make(chan struct{}), files: map[uint64]*os.File{}}
	defer close(s.done)
	defer c.Close()
	m, err := c.Receive()
	if err != nil {
		return err
	}
	var hello wire.Request
	if err := hello.Decode(m.Body); err != nil {
		return err
	}
	if hello.Operation != wire.OpHello || hello.Offset != wire.Version {
		s.sendReply(m.ID, &wire.Reply{Error: wire.ErrorOf(syscall.ENOTSUP)})
		return fmt.Errorf("the mount uses protocol version %d, but this client uses version %d", hello.Offset, wire.Version)
	}
	// Close the mount's previous session and wait for its requests before serving new ones.
	// Otherwise a request that the mount has abandoned could take effect after a later one.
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
		defer c.Close()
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

// close closes the connection and waits for the session's requests to finish.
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
			_ = file.Close() // the mount is disconnected, so there is no one to report an error to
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

// handle executes one request and sends the reply.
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
	s.sendReply(m.ID, reply)
}

// parentAttributes returns the attributes of the directory whose entries a request changed, or zero
// for other requests.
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
	_, attr, _ = s.resolve(at) // on error the mount sends its own stat
	return attr
}

func (s *session) sendReply(id uint64, reply *wire.Reply) {
	body := reply.Encode(nil)
	if len(body) > wire.MaxMessageSize { // a directory with over about 100,000 entries; not EOVERFLOW, which makes ls loop forever
		body = (&wire.Reply{Error: wire.ErrorOf(syscall.EFBIG), Interval: reply.Interval}).Encode(nil)
	}
	// Send fails only if the connection has failed, which serveRequests detects.
	_ = s.conn.Send(wire.Message{Type: wire.MsgReply, ID: id, Body: body})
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
		return nil, syscall.EACCES // the user moved it out of the folder, or to an excluded path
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

// dispatch calls the handler for the request's operation.
func (s *session) dispatch(req *wire.Request, reply *wire.Reply) error {
	switch req.Operation {
	case wire.OpHello:
		reply.SandboxOnly = s.folder.sandboxOnly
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
