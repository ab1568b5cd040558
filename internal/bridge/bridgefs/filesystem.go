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
	// maxWriteSize is in bytes, of one request of the kernel.
	maxWriteSize = 1 << 20
	// kernelCacheTTL is for how long the kernel asks no more about what it was told.
	kernelCacheTTL = 20 * time.Millisecond
	// defaultMaxCachedFiles is of how many files something is remembered: each takes some 700 bytes, and the agent
	// ends a mount that takes 512 MiB.
	defaultMaxCachedFiles = 250_000
)

// Options say what is mounted, and how.
type Options struct {
	FuseFD     int    // an open /dev/fuse, whose mount somebody else has made
	MountPoint string // or where to mount
	ReadOnly   bool
	UID, GID   int       // whom all files seem to belong to
	Log        io.Writer // for go-fuse's messages and for panics; not nil
	Dial       func(context.Context) (*conn.Conn, error)
	// Connected is called when the folder can be reached for the first time. May be nil.
	Connected      func()
	MaxCachedFiles int // files of which something is remembered; 0: as many as fit into the memory that a mount may have
}

// errUnmounted is that somebody has unmounted the folder.
var errUnmounted = errors.New("the folder was unmounted")

// ErrNoFUSE is that this system lets nobody mount a filesystem of their own.
var ErrNoFUSE = errors.New("a folder cannot be mounted here")

// filesystem answers the kernel. names.go has the calls about names, files.go those about
// content.
type filesystem struct {
	fuse.RawFileSystem // what is not here: ENOSYS

	server      *fuse.Server
	mountID     uint64 // where this program has mounted the folder
	remote      remote
	nodes       *nodeTable
	blocks      blockCache
	uid, gid    uint32
	writeBudget *semaphore.Weighted // bytes of writes

	mu            sync.Mutex
	lastFh        uint64
	handles       map[uint64]*handle
	lastDirChange time.Time // when a name was last made, changed or removed here

	stale       map[wire.FileID]bool // what the kernel is to read anew
	staleSignal chan struct{}        // has room for one
}

func newFilesystem(o *Options) *filesystem {
	f := &filesystem{
		RawFileSystem: fuse.NewDefaultRawFileSystem(), remote: remote{dial: o.Dial, mountID: newID()}, nodes: newNodeTable(),
		uid: uint32(o.UID), gid: uint32(o.GID), writeBudget: semaphore.NewWeighted(maxInFlightBytes), handles: map[uint64]*handle{},
		blocks: blockCache{blocks: map[blockKey]*block{}}, stale: map[wire.FileID]bool{}, staleSignal: make(chan struct{}, 1),
	}
	f.remote.notify = func(n *wire.Notification, changed []wire.FileID) {
		f.nodes.applyNotification(n)
		f.invalidate(changed)
	}
	return f
}

// Serve answers the kernel until the mount is gone, ctx ends or the relay refuses.
func Serve(ctx context.Context, o Options) error {
	f := newFilesystem(&o)
	parent := ctx
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	// Nothing is mounted, or answered, before there is a folder to show.
	mount := sync.OnceValue(func() error {
		if err := f.mount(&o); err != nil {
			return err
		}
		go func() { f.server.Serve(); end(errUnmounted) }()
		go f.invalidateLoop(ctx)
		go f.evictLoop(ctx, cmp.Or(o.MaxCachedFiles, defaultMaxCachedFiles))
		if o.Connected != nil {
			o.Connected()
		}
		return nil
	})
	err := f.remote.run(ctx, hooks{
		hello:     func(hello *wire.Reply) { f.nodes.setRoot(hello.Attributes.ID) },
		connected: mount, closing: f.waitForWrites, disconnected: f.dropCaches,
	})
	switch {
	case errors.Is(err, errUnmounted):
		return nil
	case f.server != nil && o.MountPoint != "" && parent.Err() != nil:
		return unmount(o.MountPoint, f.mountID)
	}
	// The mount stays, and every access to it fails: what a program writes there would else
	// land in the empty folder beneath.
	return err
}

// waitForWrites waits until all that was written is on the other computer, or the link has ended.
func (f *filesystem) waitForWrites() {
	for _, number := range f.nodes.nodeIDs() {
		if n := f.nodes.get(number); n != nil {
			n.writes.wait()
		}
	}
}

// invalidate is that the kernel has an old content of some files. It returns at once.
func (f *filesystem) invalidate(ids []wire.FileID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, id := range ids {
		f.stale[id] = true
	}
	select {
	case f.staleSignal <- struct{}{}:
	default:
	}
}

// invalidateLoop has the kernel read files anew. It may have to wait for a page that is read just
// now, so it is not for those who receive the answers.
func (f *filesystem) invalidateLoop(ctx context.Context) {
	for {
		select {
		case <-f.staleSignal:
			f.mu.Lock()
			stale := f.stale
			f.stale = map[wire.FileID]bool{}
			f.mu.Unlock()
			for id := range stale {
				if n := f.nodes.getByFileID(id); n != nil {
					f.openLazyHandles(n)
					_ = f.server.InodeNotify(n.nodeID, 0, 0) // as in dropCaches
				}
			}
		case <-ctx.Done():
			return
		}
	}
}

// evictLoop forgets all files that nobody has open, each time there are too many, and has the kernel do so.
func (f *filesystem) evictLoop(ctx context.Context, limit int) {
	for ctx.Err() == nil {
		if t := f.remote.current(); t != nil {
			f.invalidate(t.cache.trim(limit))
		}
		for _, at := range f.nodes.evictable(limit) {
			_ = f.server.EntryNotify(at.dir.nodeID, at.name) // an error is that it has forgotten it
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
	for _, number := range f.nodes.nodeIDs() {
		_ = f.server.InodeNotify(number, 0, 0) // an error is that it knows no such node any more
	}
}

// String implements [fuse.RawFileSystem].
func (f *filesystem) String() string { return "node-mounts-bridge" }

// call has the other computer do something with a node.
func (f *filesystem) call(n *node, req *wire.Request) (*wire.Reply, error) {
	return f.callIn(f.remote.current(), n, req)
}

// callIn is ask for what counts in one talk alone.
func (f *filesystem) callIn(t *session, n *node, req *wire.Request) (*wire.Reply, error) {
	if t == nil {
		return nil, errDisconnected
	}
	var err error
	if req.At, err = f.nodes.fileRef(n, t); err != nil {
		return nil, err
	}
	r, err := t.call(req)
	switch req.Operation {
	case wire.OpCreate, wire.OpMkdir, wire.OpSymlink, wire.OpLink, wire.OpRename, wire.OpUnlink, wire.OpRmdir:
		f.mu.Lock()
		f.lastDirChange = time.Now()
		f.mu.Unlock()
	}
	if errors.Is(err, syscall.EBADF) {
		return f.callIn(t, n, req) // that descriptor was closed meanwhile
	}
	if errors.Is(err, syscall.ESTALE) || errors.Is(err, syscall.ENOENT) {
		// Somebody has moved it, and the news is on its way. The kernel looks again.
		t.cache.markUncertain(f.nodes.ancestry(n))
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

func (f *filesystem) fillAttr(attr *wire.Attributes, out *fuse.Attr) {
	out.Ino, out.Nlink, out.Uid, out.Gid, out.Blksize = f.nodes.inodeNumber(attr.ID), uint32(attr.Links), f.uid, f.gid, 4096
	out.Size, out.Blocks = attr.Size, attr.Blocks
	out.Mode = uint32(attr.Mode) | modeOf(attr.Type)
	out.Atime, out.Atimensec = splitTime(attr.Atime)
	out.Mtime, out.Mtimensec = splitTime(attr.Mtime)
	out.Ctime, out.Ctimensec = splitTime(attr.Ctime)
}

func modeOf(k wire.FileType) uint32 {
	switch k {
	case wire.TypeDir:
		return syscall.S_IFDIR
	case wire.TypeSymlink:
		return syscall.S_IFLNK
	}
	return syscall.S_IFREG
}

func splitTime(nanoseconds int64) (uint64, uint32) {
	seconds, rest := nanoseconds/1e9, nanoseconds%1e9
	if rest < 0 { // before 1970
		seconds, rest = seconds-1, rest+1e9
	}
	return uint64(seconds), uint32(rest)
}

// Forget implements [fuse.RawFileSystem].
func (f *filesystem) Forget(number, nlookup uint64) { f.nodes.forget(number, nlookup) }

// GetAttr implements [fuse.RawFileSystem].
func (f *filesystem) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	attr, err := f.stat(f.nodes.get(in.NodeId))
	if err != nil {
		return status(err)
	}
	out.SetTimeout(kernelCacheTTL)
	f.fillAttr(&attr, &out.Attr)
	return fuse.OK
}

// stat says what a node is, from memory if it is known.
func (f *filesystem) stat(n *node) (wire.Attributes, error) {
	t := f.remote.current()
	if n == nil || t == nil {
		return wire.Attributes{}, errDisconnected
	}
	n.writes.wait()
	if n.typ == wire.TypeDir {
		f.ensureListed(t, n)
		if attr, cached := t.cache.dirAttr(n.fileID); cached {
			return attr, nil
		}
	}
	if attr, cached := f.cached(t, n); cached {
		return attr, nil
	}
	r, err := f.call(n, &wire.Request{Operation: wire.OpStat})
	if b := f.replacedContent(t, n, err); b != nil {
		attr := b.attr
		attr.Links = 0
		return attr, nil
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
	req := &wire.Request{Operation: wire.OpSetAttr}
	if size, ok := in.GetSize(); ok {
		req.Mask, req.Size = wire.AttrSize, size
	}
	if mode, ok := in.GetMode(); ok {
		req.Mask, req.Mode = req.Mask|wire.AttrMode, uint64(mode)&0o7777
	}
	if mtime, ok := in.GetMTime(); ok {
		req.Mask, req.Mtime = req.Mask|wire.AttrMtime, mtime.UnixNano()
	}
	if atime, ok := in.GetATime(); ok {
		req.Mask, req.Atime = req.Mask|wire.AttrAtime, atime.UnixNano()
	}
	if in.Valid&fuse.FATTR_MTIME_NOW != 0 {
		req.Mtime = wire.TimeNow
	}
	if in.Valid&fuse.FATTR_ATIME_NOW != 0 {
		req.Atime = wire.TimeNow
	}
	n := f.nodes.get(in.NodeId)
	if n == nil {
		return fuse.Status(syscall.ESTALE)
	}
	writeErr := n.writes.wait()
	f.openLazyHandles(n)
	r, err := f.call(n, req)
	if err != nil {
		return status(err)
	}
	if req.Mask&wire.AttrSize != 0 && req.Size == 0 {
		n.writes.clearError(writeErr)
	}
	f.fillAttr(&r.Attributes, &out.Attr)
	return fuse.OK
}

// cached is what a file is, if nobody need be asked.
func (f *filesystem) cached(t *session, n *node) (attr wire.Attributes, cached bool) {
	if t == nil {
		return attr, false
	}
	for _, at := range f.nodes.dentriesOf(n) {
		if attr, cached := t.cache.lookup(at.dir.fileID, at.name); cached && attr.ID == n.fileID {
			return attr, true
		}
	}
	return attr, false
}

// StatFs implements [fuse.RawFileSystem].
func (f *filesystem) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	r, err := f.remote.current().call(&wire.Request{Operation: wire.OpStatFS})
	if err != nil {
		return status(err)
	}
	out.Bsize, out.Frsize, out.NameLen = 4096, 4096, uint32(r.NameMax)
	out.Blocks, out.Bfree, out.Bavail = r.Blocks, r.BlocksFree, r.BlocksFree
	out.Files, out.Ffree = r.Files, r.FilesFree
	return fuse.OK
}
