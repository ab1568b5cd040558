// Package bridgefs is the end of a bridge that mounts: a filesystem that passes what the
// kernel asks for to the computer that has the folder. It keeps no files itself.
package bridgefs

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// largestWrite is in bytes, of one request of the kernel.
	largestWrite = 1 << 20
	// believed is for how long the kernel asks no more about what it was told.
	believed = 20 * time.Millisecond
	// mostKnown is of how many files something is remembered: each takes some 700 bytes, and the agent
	// ends a mount that takes 512 MiB.
	mostKnown = 250_000
)

// Options say what is mounted, and how.
type Options struct {
	FuseFD   int    // an open /dev/fuse, whose mount somebody else has made
	Folder   string // or where to mount
	ReadOnly bool
	UID, GID int       // whom all files seem to belong to
	Log      io.Writer // for go-fuse's messages and for panics; not nil
	Dial     func(context.Context) (*conn.Link, error)
	// Connected is called when the folder can be reached for the first time. May be nil.
	Connected func()
	MostKnown int // files of which something is remembered; 0: as many as fit into the memory that a mount may have
}

// errUnmounted is that somebody has unmounted the folder.
var errUnmounted = errors.New("the folder was unmounted")

// ErrNoFUSE is that this system lets nobody mount a filesystem of their own.
var ErrNoFUSE = errors.New("a folder cannot be mounted here")

// filesystem answers the kernel. names.go has the calls about names, files.go those about
// content.
type filesystem struct {
	fuse.RawFileSystem // what is not here: ENOSYS

	server   *fuse.Server
	mountID  uint64 // where this program has mounted the folder
	remote   remote
	nodes    *nodes
	contents contents
	uid, gid uint32
	underWay *semaphore.Weighted // bytes of writes

	mu      sync.Mutex
	last    uint64
	handles map[uint64]*handle
	named   time.Time // when a name was last made, changed or removed here

	stale     map[wire.ID]bool // what the kernel is to read anew
	someStale chan struct{}    // has room for one
}

func newFilesystem(o *Options) *filesystem {
	f := &filesystem{
		RawFileSystem: fuse.NewDefaultRawFileSystem(), remote: remote{dial: o.Dial, id: newID()}, nodes: newNodes(),
		uid: uint32(o.UID), gid: uint32(o.GID), underWay: semaphore.NewWeighted(mostUnderWay), handles: map[uint64]*handle{},
		contents: contents{blocks: map[place]*block{}}, stale: map[wire.ID]bool{}, someStale: make(chan struct{}, 1),
	}
	f.remote.news = func(n *wire.News, changed []wire.ID) {
		f.nodes.hear(n)
		f.changed(changed)
	}
	return f
}

// Serve answers the kernel until the mount is gone, ctx ends or the relay refuses.
func Serve(ctx context.Context, o Options) error {
	f := newFilesystem(&o)
	told := ctx
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	// Nothing is mounted, or answered, before there is a folder to show.
	mount := sync.OnceValue(func() error {
		if err := f.mount(&o); err != nil {
			return err
		}
		go func() { f.server.Serve(); end(errUnmounted) }()
		go f.readAnew(ctx)
		go f.forgetSome(ctx, cmp.Or(o.MostKnown, mostKnown))
		if o.Connected != nil {
			o.Connected()
		}
		return nil
	})
	err := f.remote.keep(ctx, events{
		met:       func(hello *wire.Reply) { f.nodes.begin(hello.Attributes.ID) },
		connected: mount, ending: f.settle, lost: f.dropCaches,
	})
	switch {
	case errors.Is(err, errUnmounted):
		return nil
	case f.server != nil && o.Folder != "" && told.Err() != nil:
		return unmount(o.Folder, f.mountID)
	}
	// The mount stays, and every access to it fails: what a program writes there would else
	// land in the empty folder beneath.
	return err
}

// settle waits until all that was written is on the other computer, or the link has ended.
func (f *filesystem) settle() {
	for _, number := range f.nodes.numbers() {
		if n := f.nodes.get(number); n != nil {
			n.writes.settle()
		}
	}
}

// changed is that the kernel has an old content of some files. It returns at once.
func (f *filesystem) changed(ids []wire.ID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, id := range ids {
		f.stale[id] = true
	}
	select {
	case f.someStale <- struct{}{}:
	default:
	}
}

// readAnew has the kernel read files anew. It may have to wait for a page that is read just
// now, so it is not for those who receive the answers.
func (f *filesystem) readAnew(ctx context.Context) {
	for {
		select {
		case <-f.someStale:
			f.mu.Lock()
			stale := f.stale
			f.stale = map[wire.ID]bool{}
			f.mu.Unlock()
			for id := range stale {
				if n := f.nodes.of(id); n != nil {
					f.openFully(n)
					_ = f.server.InodeNotify(n.number, 0, 0) // as in dropCaches
				}
			}
		case <-ctx.Done():
			return
		}
	}
}

// forgetSome forgets all files that nobody has open, each time there are too many, and has the kernel do so.
func (f *filesystem) forgetSome(ctx context.Context, most int) {
	for ctx.Err() == nil {
		if t := f.remote.now(); t != nil {
			f.changed(t.view.trim(most))
		}
		for _, at := range f.nodes.unused(most) {
			_ = f.server.EntryNotify(at.in.number, at.name) // an error is that it has forgotten it
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
		}
	}
}

// dropCaches has the kernel forget what it has read: while the other computer cannot be
// reached nobody knows whether it is still so.
func (f *filesystem) dropCaches() {
	for _, number := range f.nodes.numbers() {
		_ = f.server.InodeNotify(number, 0, 0) // an error is that it knows no such node any more
	}
}

// String implements [fuse.RawFileSystem].
func (f *filesystem) String() string { return "node-mounts-bridge" }

// ask has the other computer do something with a node.
func (f *filesystem) ask(n *node, q *wire.Request) (*wire.Reply, error) {
	return f.askIn(f.remote.now(), n, q)
}

// askIn is ask for what counts in one talk alone.
func (f *filesystem) askIn(t *talk, n *node, q *wire.Request) (*wire.Reply, error) {
	if t == nil {
		return nil, errGone
	}
	var err error
	if q.At, err = f.nodes.place(n, t); err != nil {
		return nil, err
	}
	r, err := t.call(q)
	switch q.Operation {
	case wire.Create, wire.Mkdir, wire.Symlink, wire.Link, wire.Rename, wire.Remove, wire.Rmdir:
		f.mu.Lock()
		f.named = time.Now()
		f.mu.Unlock()
	}
	if errors.Is(err, syscall.EBADF) {
		return f.askIn(t, n, q) // that descriptor was closed meanwhile
	}
	if errors.Is(err, syscall.ESTALE) || errors.Is(err, syscall.ENOENT) {
		// Somebody has moved it, and the news is on its way. The kernel looks again.
		t.view.doubt(f.nodes.way(n))
	}
	return r, err
}

func status(err error) fuse.Status {
	if err == nil {
		return fuse.OK
	}
	var errno syscall.Errno
	if errors.As(err, &errno) {
		return fuse.Status(errno)
	}
	return fuse.EIO
}

func (f *filesystem) attributes(is *wire.Attributes, out *fuse.Attr) {
	out.Ino, out.Nlink, out.Uid, out.Gid, out.Blksize = f.nodes.inode(is.ID), uint32(is.Links), f.uid, f.gid, 4096
	out.Size, out.Blocks = is.Size, is.Blocks
	out.Mode = uint32(is.Mode) | modeOf(is.Kind)
	out.Atime, out.Atimensec = split(is.Atime)
	out.Mtime, out.Mtimensec = split(is.Mtime)
	out.Ctime, out.Ctimensec = split(is.Ctime)
}

func modeOf(k wire.Kind) uint32 {
	switch k {
	case wire.Folder:
		return syscall.S_IFDIR
	case wire.SymbolicLink:
		return syscall.S_IFLNK
	}
	return syscall.S_IFREG
}

func split(nanoseconds int64) (uint64, uint32) {
	seconds, rest := nanoseconds/1e9, nanoseconds%1e9
	if rest < 0 { // before 1970
		seconds, rest = seconds-1, rest+1e9
	}
	return uint64(seconds), uint32(rest)
}

// Forget implements [fuse.RawFileSystem].
func (f *filesystem) Forget(number, times uint64) { f.nodes.forget(number, times) }

// GetAttr implements [fuse.RawFileSystem].
func (f *filesystem) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	is, err := f.stat(f.nodes.get(in.NodeId))
	if err != nil {
		return status(err)
	}
	out.SetTimeout(believed)
	f.attributes(&is, &out.Attr)
	return fuse.OK
}

// stat says what a node is, from memory if it is known.
func (f *filesystem) stat(n *node) (wire.Attributes, error) {
	t := f.remote.now()
	if n == nil || t == nil {
		return wire.Attributes{}, errGone
	}
	n.writes.settle()
	if n.kind == wire.Folder {
		f.list(t, n)
		if is, known := t.view.root(n.id); known {
			return is, nil
		}
	}
	if is, known := f.known(t, n); known {
		return is, nil
	}
	r, err := f.ask(n, &wire.Request{Operation: wire.Stat})
	if b := f.replaced(t, n, err); b != nil {
		is := b.is
		is.Links = 0
		return is, nil
	}
	if err != nil {
		return wire.Attributes{}, err
	}
	return r.Attributes, nil
}

// SetAttr implements [fuse.RawFileSystem].
func (f *filesystem) SetAttr(_ <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	uid, hasUID := in.GetUID()
	gid, hasGID := in.GetGID()
	if hasUID && uid != f.uid || hasGID && gid != f.gid {
		return fuse.EPERM
	}
	q := &wire.Request{Operation: wire.Change}
	if size, ok := in.GetSize(); ok {
		q.Changes, q.Size = wire.ChangeSize, size
	}
	if mode, ok := in.GetMode(); ok {
		q.Changes, q.Mode = q.Changes|wire.ChangeMode, uint64(mode)&0o7777
	}
	if mtime, ok := in.GetMTime(); ok {
		q.Changes, q.Mtime = q.Changes|wire.ChangeMtime, mtime.UnixNano()
	}
	if atime, ok := in.GetATime(); ok {
		q.Changes, q.Atime = q.Changes|wire.ChangeAtime, atime.UnixNano()
	}
	if in.Valid&fuse.FATTR_MTIME_NOW != 0 {
		q.Mtime = wire.Now
	}
	if in.Valid&fuse.FATTR_ATIME_NOW != 0 {
		q.Atime = wire.Now
	}
	n := f.nodes.get(in.NodeId)
	if n == nil {
		return fuse.Status(syscall.ESTALE)
	}
	lost := n.writes.settle()
	f.openFully(n)
	r, err := f.ask(n, q)
	if err != nil {
		return status(err)
	}
	if q.Changes&wire.ChangeSize != 0 && q.Size == 0 {
		n.writes.emptied(lost)
	}
	f.attributes(&r.Attributes, &out.Attr)
	return fuse.OK
}

// known is what a file is, if nobody need be asked.
func (f *filesystem) known(t *talk, n *node) (is wire.Attributes, known bool) {
	if t == nil {
		return is, false
	}
	for _, at := range f.nodes.namesOf(n) {
		if is, known := t.view.look(at.in.id, at.name); known && is.ID == n.id {
			return is, true
		}
	}
	return is, false
}

// StatFs implements [fuse.RawFileSystem].
func (f *filesystem) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	r, err := f.remote.now().call(&wire.Request{Operation: wire.Space})
	if err != nil {
		return status(err)
	}
	out.Bsize, out.Frsize, out.NameLen = 4096, 4096, uint32(r.LongestName)
	out.Blocks, out.Bfree, out.Bavail = r.Blocks, r.Free, r.Free
	out.Files, out.Ffree = r.Files, r.FilesFree
	return fuse.OK
}
