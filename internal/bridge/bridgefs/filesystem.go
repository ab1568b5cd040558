// Package bridgefs is the mount side of a bridge: a FUSE filesystem that forwards requests to the
// client, the computer that shares the folder. It caches only in memory.
//
// Locks that are held across a request to the client, handle.opening, cachedDir.listing and
// node.invalidating, are acquired first and never together. Of the others, nodeTable.mu is acquired
// before writeQueue.mu, and both nodeTable.mu and session.mu before metadataCache.mu.
package bridgefs

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/bridge/conn"
	"github.com/datalayer/node-mounts/internal/bridge/sandboxonly"
	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// maxWriteSize is the size in bytes of the largest FUSE request.
	maxWriteSize = wire.MaxDataSize
	// kernelCacheTTL is how long the kernel caches entries and attributes.
	kernelCacheTTL = 20 * time.Millisecond
	// defaultMaxCachedFiles limits the files with cached metadata. Each uses about 700 bytes, and a
	// mount's process is killed at 512 MiB.
	defaultMaxCachedFiles = 250_000
)

// Options configure [Serve].
type Options struct {
	FuseFD     int    // an open /dev/fuse that the caller has already mounted; used if MountPoint is empty
	MountPoint string // the directory to mount on
	ReadOnly   bool
	UID, GID   int       // the owner reported for all files
	Log        io.Writer // for go-fuse's messages and for panics; not nil
	Dial       func(context.Context) (*conn.Conn, error)
	// Connected, if not nil, is called once, after the first connection to the client.
	Connected      func()
	MaxCachedFiles int // limits the files with cached metadata; 0 selects a default that fits the memory limit

	SandboxOnly sandboxonly.Storage
	// Replayer is a socket to the process of package replayer. If it is nil, the client's changes raise no inotify events.
	Replayer *os.File

	intercept func(fuse.RawFileSystem) fuse.RawFileSystem // lets tests delay requests; may be nil
}

// errUnmounted means that another process unmounted the filesystem.
var errUnmounted = errors.New("the folder was unmounted")

// ErrNoFUSE means that a FUSE filesystem cannot be mounted on this system, or by this user.
var ErrNoFUSE = errors.New("cannot mount a FUSE filesystem here")

// filesystem implements the FUSE operations: those on directories in dirs.go, and those on files in
// files.go, reads.go and writes.go.
type filesystem struct {
	fuse.RawFileSystem // returns ENOSYS for all other operations

	sandboxOnly        *sandboxonly.FS // wraps this filesystem
	server             *fuse.Server
	mountID            uint64 // the kernel's ID of the mount on Options.MountPoint
	sharesPIDNamespace bool   // the PIDs in FUSE requests are valid in /proc
	remote             remote
	nodes              *nodeTable
	blocks             blockCache
	uid, gid           uint32
	writeBudget        *semaphore.Weighted // limits the bytes of writes in flight
	retries            sync.Map            // a *pathRetry by thread ID
	replayer           replayerThread

	// mu guards lastFh, handles, lastDirChange and stale.
	mu            sync.Mutex
	lastFh        uint64
	handles       map[uint64]*handle
	lastDirChange time.Time // when this mount last created, renamed or removed an entry

	stale       map[wire.FileID]time.Time // files whose kernel caches invalidateLoop has yet to drop, and since when
	staleSignal chan struct{}             // wakes invalidateLoop; capacity 1
}

func newFilesystem(o *Options) *filesystem {
	f := &filesystem{
		RawFileSystem:      fuse.NewDefaultRawFileSystem(),
		sharesPIDNamespace: o.MountPoint != "",
		remote:             remote{dial: o.Dial, mountID: rand.Text()},
		nodes:              newNodeTable(),
		blocks:             blockCache{blocks: map[blockKey]*block{}, readers: map[*readPattern]bool{}},
		uid:                uint32(o.UID),
		gid:                uint32(o.GID),
		writeBudget:        semaphore.NewWeighted(maxInFlightBytes),
		handles:            map[uint64]*handle{},
		stale:              map[wire.FileID]time.Time{},
		staleSignal:        make(chan struct{}, 1),
	}
	f.sandboxOnly = sandboxonly.New(f, o.SandboxOnly, fuse.Owner{Uid: f.uid, Gid: f.gid}, o.Log)
	f.remote.notify = func(n *wire.Notification, changed []wire.FileID) {
		f.nodes.applyNotification(n)
		f.nodes.markDirty(n)
		f.invalidate(changed)
	}
	return f
}

// Serve connects to the client, mounts the filesystem and serves it, reconnecting as needed. It
// returns when the filesystem is unmounted, ctx is canceled, the bridge is revoked or the relay
// refuses the connection. It unmounts MountPoint only if ctx was canceled.
func Serve(ctx context.Context, o Options) error {
	f := newFilesystem(&o)
	defer f.sandboxOnly.Close()
	parent := ctx
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var outermost fuse.RawFileSystem = f.sandboxOnly
	if o.Replayer != nil {
		replays := newReplayFS(f, o.Replayer)
		outermost = replays
		go replays.run(ctx, o.Log)
	}
	if o.intercept != nil {
		outermost = o.intercept(outermost)
	}
	// Mount only after the first connection to the client.
	mount := sync.OnceValue(func() error {
		if err := f.mount(outermost, &o); err != nil {
			return err
		}
		go func() {
			f.server.Serve()
			cancel(errUnmounted)
		}()
		go f.invalidateLoop(ctx)
		go f.evictLoop(ctx, cmp.Or(o.MaxCachedFiles, defaultMaxCachedFiles))
		if o.Connected != nil {
			o.Connected()
		}
		return nil
	})
	err := f.remote.run(ctx, hooks{
		hello: func(hello *wire.Reply) {
			f.nodes.setRoot(hello.Attributes.ID)
			f.sandboxOnly.Configure(hello)
		},
		connected: func() error {
			f.nodes.markAllDirty()
			return mount()
		},
		closing: f.waitForWrites,
		stalled: f.dropMappedPages,
		ended:   f.dropCaches,
	})
	if errors.Is(err, errUnmounted) {
		return nil
	}
	ownsMount := f.server != nil && o.MountPoint != ""
	if ownsMount && parent.Err() != nil {
		return unmount(o.MountPoint, f.mountID)
	}
	// Leave the dead mount in place, so that every access fails. Otherwise processes would write
	// into the empty directory underneath.
	return err
}

// waitForWrites blocks until the client has acknowledged all writes, or the caller is interrupted.
func (f *filesystem) waitForWrites(from caller) {
	for _, nodeID := range f.nodes.nodeIDs() {
		if err := f.nodes.get(nodeID).sync(from); err != nil {
			return
		}
	}
}

// invalidate schedules dropping the kernel's caches of the given files. It does not block.
func (f *filesystem) invalidate(ids []wire.FileID) { f.invalidateSince(time.Now(), ids...) }

// invalidateSince is like invalidate, but only what the kernel had cached by the given time is stale.
func (f *filesystem) invalidateSince(since time.Time, ids ...wire.FileID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, id := range ids {
		if since.After(f.stale[id]) {
			f.stale[id] = since
		}
	}
	select {
	case f.staleSignal <- struct{}{}:
	default:
	}
}

// invalidateLoop drops the kernel's caches of stale files. InodeNotify can block on a page that is
// being read, so it must not run on the goroutine that receives replies.
func (f *filesystem) invalidateLoop(ctx context.Context) {
	for {
		select {
		case <-f.staleSignal:
			for id, since := range f.takeStale() {
				if n := f.nodes.getByFileID(id); n != nil {
					f.openLazyHandles(caller{}, n)
					f.invalidateUnlessOpened(n, since)
				}
			}
		case <-ctx.Done():
			return
		}
	}
}

// invalidateUnlessOpened drops the kernel's caches of a file, unless an open has done so since the given time.
func (f *filesystem) invalidateUnlessOpened(n *node, since time.Time) {
	_ = n.invalidating.acquire(caller{}) // nothing interrupts it
	defer n.invalidating.release()
	if !n.openedAt.After(since) {
		_ = f.server.InodeNotify(n.nodeID, 0, 0) // see dropCaches
	}
}

// invalidateAtOpen makes the kernel ask for the size of the version that is being opened, or it would read up to an
// outdated one. The kernel itself drops the pages at each open.
//
// It also ignores every reply that was under way during an InodeNotify, and then reads with the size that it had. So
// this must be the last InodeNotify for the version: neither another open nor invalidateLoop repeats it.
func (f *filesystem) invalidateAtOpen(from caller, n *node, opened version) {
	f.awaitReplay(from, n)
	if err := n.invalidating.acquire(from); err == nil {
		defer n.invalidating.release()
		n.openedAt = time.Now()
	}
	if previous := n.opened.Swap(&opened); previous == nil || *previous != opened {
		_ = f.server.InodeNotify(n.nodeID, -1, 0)
	}
}

func (f *filesystem) takeStale() map[wire.FileID]time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	stale := f.stale
	f.stale = map[wire.FileID]time.Time{}
	return stale
}

// evictLoop checks every second whether more than limit files are cached. If so, it resets the
// metadata cache and makes the kernel forget the files that are not open.
func (f *filesystem) evictLoop(ctx context.Context, limit int) {
	for ctx.Err() == nil {
		if sess := f.remote.current(); sess != nil {
			evicted := sess.cache.trim(limit)
			f.invalidate(evicted)
		}
		for _, d := range f.nodes.evictable(limit) {
			_ = f.server.EntryNotify(d.dir.nodeID, d.name) // fails if the kernel has already forgotten it
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
		}
	}
}

// dropCaches drops the kernel's caches of all files. They cannot be validated without a session.
func (f *filesystem) dropCaches() {
	for _, nodeID := range f.nodes.nodeIDs() {
		_ = f.server.InodeNotify(nodeID, 0, 0) // fails if the kernel has already forgotten the node
	}
}

// dropMappedPages drops the cached pages of open files, which a mapping reads without a request. Each
// file has its own goroutine, because InodeNotify blocks on a page whose read waits for the client.
func (f *filesystem) dropMappedPages() {
	for _, nodeID := range f.nodes.nodeIDs() {
		if n := f.nodes.get(nodeID); n != nil && len(f.nodes.handles(n)) > 0 {
			go f.server.InodeNotify(nodeID, 0, 0)
		}
	}
}

// String implements [fuse.RawFileSystem].
func (f *filesystem) String() string { return "node-mounts-bridge" }

// call sends a request about a node in the current session, and waits for the reply.
func (f *filesystem) call(from caller, n *node, req *wire.Request) (*wire.Reply, error) {
	return f.callIn(from, f.remote.current(), n, req)
}

// callIn sends a request about a node in the given session, and waits for the reply.
func (f *filesystem) callIn(from caller, sess *session, n *node, req *wire.Request) (*wire.Reply, error) {
	if sess == nil {
		return nil, errDisconnected
	}
	var err error
	req.At, err = f.nodes.fileRef(n, sess)
	if err != nil {
		return nil, err
	}
	r, err := sess.call(from, req)
	if err == nil {
		f.nodes.announceOwn(n, req, r)
	}
	switch req.Operation {
	case wire.OpCreate, wire.OpMkdir, wire.OpSymlink, wire.OpLink, wire.OpRename, wire.OpUnlink, wire.OpRmdir:
		f.mu.Lock()
		f.lastDirChange = time.Now()
		f.mu.Unlock()
	}
	if errors.Is(err, syscall.EBADF) {
		return f.callIn(from, sess, n, req) // the remote handle was closed concurrently
	}
	if errors.Is(err, syscall.ESTALE) || errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.EEXIST) {
		// The client has changed a name, and the notification has not arrived yet. Bypass the cache
		// when the kernel repeats the lookup.
		suspect := f.nodes.ancestry(n)
		if req.Name != "" && req.Operation != wire.OpStat {
			suspect = append(suspect, dentry{n, req.Name})
		}
		sess.cache.markUncertain(suspect)
	}
	return r, err
}

func status(err error) fuse.Status {
	if err == nil {
		return fuse.OK
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return fuse.Status(errno)
	}
	return fuse.EIO
}

func (f *filesystem) fillAttr(attr *wire.Attributes, out *fuse.Attr) {
	if n := f.nodes.getByFileID(attr.ID); n != nil {
		if opened := n.opened.Load(); opened != nil && *opened != versionOf(attr) {
			n.opened.Store(nil)
		}
	}
	out.Ino = f.nodes.inodeNumber(attr.ID)
	out.Nlink = uint32(attr.Links)
	out.Uid, out.Gid = f.uid, f.gid
	out.Blksize = 4096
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
func (f *filesystem) Forget(nodeID, nlookup uint64) { f.nodes.forget(nodeID, nlookup) }

// StatFs implements [fuse.RawFileSystem]. The agent's health check calls it, so it fails with the
// connection, instead of waiting for the next one.
func (f *filesystem) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	sess := f.remote.current()
	c := sess.connection()
	if c == nil {
		return status(errDisconnected)
	}
	r, err := sess.call(until(c.Done()), &wire.Request{Operation: wire.OpStatFS})
	if errors.Is(err, syscall.EINTR) {
		err = errDisconnected
	}
	if err != nil {
		return status(err)
	}
	out.Bsize, out.Frsize = wire.BlockSize, wire.BlockSize
	out.NameLen = uint32(r.NameMax)
	out.Blocks, out.Bfree, out.Bavail = r.Blocks, r.BlocksFree, r.BlocksFree
	out.Files, out.Ffree = r.Files, r.FilesFree
	return fuse.OK
}
