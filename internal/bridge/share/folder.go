// Package share is the client side of a bridge. It runs on the user's computer and executes the
// requests of mounts, confined to the shared folder. It caches nothing.
package share

import (
	"errors"
	"maps"
	"os"
	"path"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// DefaultStallTimeout is the default of Folder.StallTimeout.
const DefaultStallTimeout = 30 * time.Second

// Folder is a directory that is shared with mounts. Its locks are acquired in this order: renameMu,
// mu, then any one of session.mu, watcher.mu and poller.mu.
//
// Set its exported fields before serving it.
type Folder struct {
	// StallTimeout is how long a mount's calls wait during a network outage before they fail.
	StallTimeout time.Duration
	// Poll makes the folder scan directories for changes, even if the operating system can report them.
	Poll bool
	// AllowProtected lets mounts change the files that Git and editors execute unasked.
	AllowProtected bool
	// OnRefusal, if not nil, receives one line for the user when a request is refused for their
	// safety. Calls are rate-limited, may be concurrent, and must not block.
	OnRefusal func(message string)
	// Ask, if not nil, asks the user whether mounts may change a protected path from now on. The path
	// comes from a mount. Calls may block, and are not concurrent.
	Ask func(local string) bool

	root     *os.Root
	readOnly bool
	limits   *limits

	// renameMu is write-locked for rename and remove, and read-locked while a path is used. No
	// mount can then change what a path resolves to between its check and its use.
	renameMu sync.RWMutex

	excluded  *excludes // nil if nothing is excluded
	links     *linkTable
	referents referentCache
	refusals  refusalLimiter
	approvals approvals

	excludeLines string   // the argument of Exclude
	sandboxOnly  []string // see wire.Reply.SandboxOnly

	clock atomic.Uint64 // the logical clock of wire.Interval

	// mu guards sessions, which is keyed by mount ID, activity and closed.
	mu       sync.Mutex
	sessions map[string]*session
	activity Activity
	closed   bool
}

// Activity summarizes how mounts have used a folder.
type Activity struct {
	Mounts        int           // currently connected
	RTT           time.Duration // the highest round-trip time of any mount; 0 until measured
	Requests      uint64
	Read, Written uint64 // bytes; Written includes fallocate
	LastOpened    string // path of the most recently opened file
}

// Activity returns the current statistics.
func (f *Folder) Activity() Activity {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.activity
	for _, s := range f.sessions {
		if s.conn.Err() == nil { // skip sessions that wait to be resumed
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
	if reply.Error != 0 {
		return
	}
	switch req.Operation {
	case wire.OpAllocate:
		f.activity.Written += req.Size
	case wire.OpOpen, wire.OpCreate:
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
	return &Folder{
		StallTimeout: DefaultStallTimeout,
		root:         root,
		readOnly:     readOnly,
		limits:       newLimits(),
		links:        newLinkTable(),
		sessions:     map[string]*session{},
	}, nil
}

// Close ends all sessions, waits for their requests to finish, and closes the directory. Calls in
// connected mounts fail from then on, without waiting for StallTimeout.
func (f *Folder) Close() error {
	f.mu.Lock()
	f.closed = true
	all := maps.Clone(f.sessions)
	f.mu.Unlock()
	var ending sync.WaitGroup
	for mount, s := range all {
		ending.Go(func() {
			s.conn.Shutdown()
			<-s.done
			f.endSession(mount, s)
		})
	}
	ending.Wait()
	return f.root.Close()
}

// dispatch calls the handler for the request's operation.
func (s *session) dispatch(req *wire.Request, reply *wire.Reply) error {
	switch req.Operation {
	case wire.OpHello:
		reply.SandboxOnly = s.folder.sandboxOnly
		if s.folder.readOnly {
			reply.ReadOnly = 1
		}
		reply.Handle = s.id
		reply.StallMillis = uint64(s.folder.StallTimeout.Milliseconds())
		return s.stat(&wire.Request{}, reply) // an empty request is for the root; req.At names a session
	case wire.OpNoop:
		return nil
	case wire.OpRead:
		return s.read(req, reply)
	case wire.OpSync:
		return s.sync(req)
	case wire.OpFlush:
		return s.flush(req)
	case wire.OpClose:
		return s.closeFile(req.At.Handle)
	case wire.OpStatFS:
		return s.folder.statFS(nil, reply)
	case wire.OpStat:
		return s.stat(req, reply)
	case wire.OpList:
		return s.list(req, reply)
	case wire.OpReadFiles:
		return s.readFiles(req, reply)
	case wire.OpReadlink:
		return s.readlink(req, reply)
	case wire.OpOpen:
		return s.newHandle(s.open, req, reply)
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
		return s.newHandle(s.create, req, reply)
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
