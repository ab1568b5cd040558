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
	// atOnce is how many requests of one mount are worked on: more than it asks for, also
	// while a disk wakes up.
	atOnce = 1024
	// longestRead is in bytes.
	longestRead = 1 << 20
)

// Folder is a folder that is shared.
type Folder struct {
	root     *os.Root
	readOnly bool

	// names is held by who renames or removes, and shared by who uses a path: between the check
	// that a path leads to the file that is meant, and its use, no mount changes it.
	names sync.RWMutex

	excluded    *gitignore.Matcher // nil: nothing
	ignoresCase bool               // a name leads to the same file in all its spellings

	clock atomic.Uint64 // of intervals

	mu       sync.Mutex
	sessions map[string]*session
	activity Activity
}

// Activity is what the mounts have done.
type Activity struct {
	Mounts        int           // now
	Distance      time.Duration // there and back, of the mount that is farthest away; 0: not known yet
	Read, Written uint64        // bytes
	Last          string        // the file that was opened last
}

// Activity says what the mounts have done so far.
func (f *Folder) Activity() Activity {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.activity
	for _, s := range f.sessions {
		if s.link.Err() == nil { // else its connection was lost, which the network may not know yet
			a.Mounts++
			a.Distance = max(a.Distance, s.link.Distance())
		}
	}
	return a
}

func (f *Folder) count(q *wire.Request, r *wire.Reply) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.activity.Read += uint64(len(r.Data))
	f.activity.Written += uint64(len(q.Data))
	if r.Error == 0 && (q.Operation == wire.Open || q.Operation == wire.Create) {
		f.activity.Last = path.Join(q.At.Path, q.Name)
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
		s.end()
	}
	return f.root.Close()
}

// session is what one mount has open over one link.
type session struct {
	folder *Folder
	link   *conn.Link
	ended  chan struct{}

	watcher *watcher // nil: this system tells no changes

	mu    sync.Mutex
	files map[uint64]*os.File
	last  uint64
}

// Serve does what a mount asks for until the link ends.
func (f *Folder) Serve(l *conn.Link) error {
	s := &session{folder: f, link: l, ended: make(chan struct{}), files: map[uint64]*os.File{}}
	defer close(s.ended)
	defer l.Close()
	m, err := l.Receive()
	if err != nil {
		return err
	}
	var hello wire.Request
	if err := hello.Decode(m.Body); err != nil {
		return err
	}
	if hello.Operation != wire.Hello || hello.Offset != wire.Version {
		s.reply(m.Number, &wire.Reply{Error: wire.ErrorOf(syscall.ENOTSUP)})
		return fmt.Errorf("the mount speaks version %d of the protocol, and this is %d", hello.Offset, wire.Version)
	}
	// What the same mount has asked for on an earlier link is done, or never will be, before
	// it asks for more. So nothing that it gave up happens later.
	f.mu.Lock()
	earlier := f.sessions[hello.Text]
	f.sessions[hello.Text] = s
	f.mu.Unlock()
	defer f.forget(hello.Text, s)
	if earlier != nil {
		earlier.end()
	}
	if s.watcher, err = newWatcher(); err == nil {
		var telling sync.WaitGroup
		telling.Go(s.tellNews)
		defer telling.Wait()
		defer s.watcher.close()
		defer l.Close()
	}
	s.answer(m)
	return s.work()
}

func (f *Folder) forget(id string, s *session) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.sessions[id] == s {
		delete(f.sessions, id)
	}
}

// end ends a session and waits until all it did is done.
func (s *session) end() {
	s.link.Close()
	<-s.ended
}

func (s *session) work() error {
	var working sync.WaitGroup
	places := make(chan struct{}, atOnce)
	defer func() {
		working.Wait()
		for _, file := range s.files {
			_ = file.Close() // who wrote to it has asked for Sync if they want to know
		}
	}()
	for {
		m, err := s.link.Receive()
		if err != nil {
			return err
		}
		places <- struct{}{}
		working.Go(func() {
			s.answer(m)
			<-places
		})
	}
}

func (s *session) answer(m wire.Message) {
	var q wire.Request
	r, begun := &wire.Reply{}, s.folder.tick()
	err := q.Decode(m.Body)
	if err == nil {
		err = s.do(&q, r)
	}
	if err == nil {
		r.Folder = s.changed(&q)
	}
	if err != nil {
		r = &wire.Reply{Error: wire.ErrorOf(err)}
	}
	s.folder.count(&q, r)
	r.Interval = wire.Interval{Begun: begun, Ended: s.folder.tick()}
	s.reply(m.Number, r)
}

// changed is what a folder is in which a request has changed a name, nothing where it has not.
func (s *session) changed(q *wire.Request) (is wire.Attributes) {
	at := q.At
	switch q.Operation {
	case wire.Create, wire.Mkdir, wire.Symlink, wire.Remove, wire.Rmdir:
	case wire.Rename, wire.Link:
		at = q.To
	default:
		return is
	}
	s.folder.names.RLock()
	defer s.folder.names.RUnlock()
	_, is, _ = s.find(at) // an error is one of who asks for it
	return is
}

func (s *session) reply(number uint64, r *wire.Reply) {
	body := r.Encode(nil)
	if len(body) > wire.LongestMessage { // a folder with more than some 100,000 names; after EOVERFLOW, ls would go on for ever
		body = (&wire.Reply{Error: wire.ErrorOf(syscall.EFBIG), Interval: r.Interval}).Encode(nil)
	}
	// An error is that the link has ended, which whoever receives sees.
	_ = s.link.Send(wire.Message{Sort: wire.Replies, Number: number, Body: body})
}

var errNotOpen = fmt.Errorf("no such open file: %w", syscall.EBADF)

func (s *session) file(handle uint64) (*os.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.files[handle]
	if f == nil {
		return nil, errNotOpen
	}
	if _, isShared := s.folder.place(f, wire.File); !isShared {
		return nil, syscall.EACCES // its owner has moved it elsewhere
	}
	return f, nil
}

func (s *session) keep(f *os.File) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.last++
	s.files[s.last] = f
	return s.last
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

// do does what is asked for.
func (s *session) do(q *wire.Request, r *wire.Reply) error {
	switch q.Operation {
	case wire.Hello:
		if s.folder.readOnly {
			r.ReadOnly = 1
		}
		return s.stat(q, r)
	case wire.Read:
		return s.read(q, r)
	case wire.Sync:
		return s.sync(q)
	case wire.Flush:
		return s.flush(q)
	case wire.Close:
		return s.closeFile(q.At.Handle)
	case wire.Space:
		return space(s.folder.root, r)
	case wire.Stat:
		return s.stat(q, r)
	case wire.List:
		return s.list(q, r)
	case wire.Contents:
		return s.contents(q, r)
	case wire.Readlink:
		return s.readlink(q, r)
	case wire.Open:
		return s.open(q, r)
	}
	if s.folder.readOnly {
		return syscall.EROFS
	}
	switch q.Operation {
	case wire.Write:
		return s.write(q, r)
	case wire.Allocate:
		return s.allocate(q, r)
	case wire.Change:
		return s.change(q, r)
	case wire.Create:
		return s.create(q, r)
	case wire.Mkdir:
		return s.mkdir(q, r)
	case wire.Remove, wire.Rmdir:
		return s.remove(q)
	case wire.Rename:
		return s.rename(q, r)
	case wire.Link:
		return s.hardLink(q, r)
	case wire.Symlink:
		return s.symlink(q, r)
	}
	return errors.ErrUnsupported
}
