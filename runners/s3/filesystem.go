package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/telemetry/fuselog"
	"github.com/datalayer/node-mounts/runners/s3/internal/blockcache"
	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

const (
	// healthTTL is how long statfs(2) caches a successful health check.
	healthTTL = 10 * time.Second
	// minKernelTTL is the minimum time for which the kernel caches entries and attributes.
	minKernelTTL = time.Second
	// trimInterval is how often the block cache shrinks, so that other mounts keep their room on the disk. That
	// happens several times while another mount waits for releaseTimeout, and faster than writers can fill the room.
	trimInterval = 200 * time.Millisecond
	// shutdownTimeout limits the final uploads at shutdown.
	shutdownTimeout = 20 * time.Second
	// writebackInterval is the delay between background upload attempts. shutdownRetryInterval
	// replaces it at shutdown.
	writebackInterval     = 5 * time.Second
	shutdownRetryInterval = 100 * time.Millisecond
)

// filesystem implements the FUSE operations: those on directories in dirs.go and rename.go, and those
// on files in files.go. inode.go has the inode tree that they use.
//
// One mutex, mu, guards the filesystem, its inodes, handles and write buffers. A handler holds it
// throughout, except in withoutLock and while it waits for the condition changed. So any state may change
// during a call that does one of these.
// Unexported methods expect it to be held, unless they lock it themselves. Always
// unlock it with defer: go-fuse recovers a handler's panic, and the filesystem keeps running.
//
// Lock order: enter, the inode lock (see lockInode), mu, the locks of the block cache and the store.
type filesystem struct {
	fuse.RawFileSystem // returns ENOSYS for all other operations
	options

	server *fuse.Server
	store  *objectstore.Store // call it in withoutLock
	blocks *blockcache.Cache
	trees  *treeScanner  // only for a read-only mount
	parts  chan struct{} // limits the concurrent uploads of parts: it has an element for each

	mu          sync.Mutex
	changed     sync.Cond // signaled when an inode is unlocked or left, and when a part has been uploaded
	lastLog     time.Time // when logError last logged
	warnings    warnings
	lastHealthy time.Time // when the health check of statfs(2) last succeeded
	cacheFree   int64     // bytes of the cache that no write buffer has reserved; the block cache uses them
	// exceedsAllowance is allowance() < 0, for callers that do not hold mu.
	exceedsAllowance atomic.Bool

	lastID     uint64 // the last number that was given to an inode or a handle
	root       *inode
	inodes     map[uint64]*inode         // those that the kernel references, by node ID
	handles    map[uint64]*handle        // by handle number
	buffers    map[*writeBuffer]struct{} // all that have reserved space
	entered    map[*inode]int            // how many requests work on each inode, see enter
	removals   int                       // calls of removeTemporaries that have not finished
	lostWrites map[string]syscall.Errno  // by path: why writes were discarded, for Fsync to report
	stale      []uint64                  // replaced inodes with write handles, for invalidateStale
	// failedCleanups has the renames whose old names may still exist, and the error of their last attempt.
	failedCleanups map[*renameCleanup]error
	// lastMkdir is when this mount last created a directory. Programs use mkdir as a lock, so data
	// that was prefetched before it must not be used.
	lastMkdir time.Time
}

// withLock calls do with f.mu held.
func (f *filesystem) withLock(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

// withoutLock releases f.mu, which must be held, while it calls do.
func (f *filesystem) withoutLock(do func()) {
	f.mu.Unlock()
	defer f.mu.Lock()
	do()
}

// sleep releases f.mu, which must be held, for a time.
func (f *filesystem) sleep(d time.Duration) {
	f.withoutLock(func() { time.Sleep(d) })
}

// head returns the current version of an object. It releases f.mu during the request.
func (f *filesystem) head(relPath string) (version objectstore.Version, err error) {
	f.withoutLock(func() { version, _, err = f.store.Head(relPath) })
	return version, err
}

func newFilesystem(o options, store *objectstore.Store) (*filesystem, error) {
	f := &filesystem{
		RawFileSystem:  fuse.NewDefaultRawFileSystem(),
		options:        o,
		store:          store,
		trees:          newTreeScanner(store),
		parts:          make(chan struct{}, objectstore.UploadConcurrency),
		inodes:         map[uint64]*inode{},
		handles:        map[uint64]*handle{},
		buffers:        map[*writeBuffer]struct{}{},
		entered:        map[*inode]int{},
		lostWrites:     map[string]syscall.Errno{},
		failedCleanups: map[*renameCleanup]error{},
	}
	f.changed.L = &f.mu
	f.root = f.newDir()
	f.inodes[f.root.id] = f.root // FUSE requires the root to have ID 1
	file, err := f.createCacheFile("blocks-")
	if err != nil {
		return nil, fmt.Errorf("--cache-dir %s is not writable: %w", o.cacheDir, err)
	}
	f.blocks, err = blockcache.New(file, f.blockCacheShare)
	if err != nil {
		return nil, fmt.Errorf("create the block cache in --cache-dir %s, which must support sparse files: %w", o.cacheDir, err)
	}
	f.addFreeSpace(o.cacheSize)
	return f, nil
}

// serve serves the filesystem until it is unmounted or ctx is canceled, and then uploads the
// remaining dirty files.
func serve(ctx context.Context, o options, store *objectstore.Store, log *fuselog.Log) error {
	f, err := newFilesystem(o, store)
	if err != nil {
		return err
	}
	f.server, err = fuse.NewServer(f, fmt.Sprintf("/dev/fd/%d", o.fuseFD), &fuse.MountOptions{
		MaxWrite:      1 << 20,
		MaxReadAhead:  1 << 20,
		MaxBackground: 64,
		// A changed object gets a new inode, so the kernel need not invalidate pages by itself.
		ExplicitDataCacheControl: true,
		ExtraCapabilities:        fuse.CAP_ATOMIC_O_TRUNC,
		DisableXAttrs:            true,
		DisableSplice:            true, // a read does not fit into a pipe, and go-fuse would log each one
		Logger:                   log.Logger,
		PanicHandler: func(v any) fuse.Status {
			log.Recovered(v)
			return fuse.EIO
		},
	})
	if err != nil {
		return fmt.Errorf("start the FUSE server on file descriptor %d: %w", o.fuseFD, err)
	}
	unmounted := make(chan struct{})
	go func() {
		f.server.Serve()
		close(unmounted)
	}()
	go store.RemoveAbandoned()
	go f.blocks.DropPages(ctx)
	stopCleanups := f.startCleanupRetries()
	f.maintain(ctx, unmounted)
	cleanedUp := stopCleanups()
	return f.shutdown(cleanedUp)
}

// maintain does the periodic work until the filesystem is unmounted or ctx is canceled. It locks f.mu.
func (f *filesystem) maintain(ctx context.Context, unmounted <-chan struct{}) {
	writebackTicker := time.NewTicker(writebackInterval)
	pruneTicker := time.NewTicker(listingTTL)
	trimTicker := time.NewTicker(trimInterval)
	for {
		select {
		case <-trimTicker.C:
			f.blocks.TrimDisk()
		case <-writebackTicker.C:
			f.startWriteback()
			f.warn()
		case <-pruneTicker.C:
			f.withLock(func() { f.root.prune() })
			f.trees.prune()
			f.blocks.TrimMemory()
			go f.store.RemoveAbandoned()
		case <-unmounted:
			return
		case <-ctx.Done():
			return
		}
	}
}

// startWriteback starts background uploads of the files that are scheduled for writeback. It locks f.mu.
func (f *filesystem) startWriteback() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for wb := range f.buffers {
		if wb.isCurrent() && wb.state == writeback {
			f.startUpload(wb)
		}
	}
}

// startFinalUploads starts background uploads of all dirty files, and returns their number. It locks f.mu.
func (f *filesystem) startFinalUploads() (count int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for wb := range f.buffers {
		if wb.isCurrent() && wb.state != clean {
			count++
			f.startUpload(wb)
		}
	}
	return count
}

// startUpload uploads a buffer in the background. It does nothing during a write or another upload, so that attempts
// do not queue up behind it.
func (f *filesystem) startUpload(wb *writeBuffer) {
	if !wb.inode.busy {
		wb.state = writeback
		go f.writeback(wb.inode)
	}
}

// writeback uploads a file if it is scheduled for writeback, and logs any error. It locks f.mu.
func (f *filesystem) writeback(n *inode) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.enter(n)
	defer f.leave(n)
	unlock := f.lockInode(n)
	defer unlock()
	if n.awaitsWriteback() && n.isLinked() {
		if err := f.uploadLocked(n); err != nil {
			f.logError("upload", err)
		}
	}
}

// shutdown uploads all dirty files, retrying until shutdownTimeout. This is the last chance to save
// them. Within the same time it waits for cleanedUp, which is closed after the last attempts to finish renames.
func (f *filesystem) shutdown(cleanedUp <-chan struct{}) error {
	start := time.Now()
	defer f.abortStreams(start.Add(shutdownTimeout + abortTimeout))
	defer f.warn()
	for {
		left := f.startFinalUploads()
		time.Sleep(shutdownRetryInterval) // also lets a pending close(2) receive its response
		if left == 0 {
			select {
			case <-cleanedUp:
			case <-time.After(shutdownTimeout - time.Since(start)):
			}
			return nil
		}
		if time.Since(start) > shutdownTimeout {
			return exitErrorf(exitUploadFailed, "%d file(s) could not be uploaded", left)
		}
	}
}

func (f *filesystem) fillAttr(n *inode, out *fuse.Attr) {
	out.Ino = n.id
	out.Nlink = 1
	out.Uid, out.Gid = uint32(f.uid), uint32(f.gid)
	out.Blksize = 1 << 20
	if n.isDir() {
		out.Mode = syscall.S_IFDIR | 0o775
	} else {
		out.Mode = syscall.S_IFREG | 0o664
		out.Size = uint64(n.length)
		out.Blocks = (out.Size + 511) / 512
	}
	seconds := uint64(max(n.mtime.Unix(), 0))
	nanoseconds := uint32(n.mtime.Nanosecond())
	out.Atime, out.Mtime, out.Ctime = seconds, seconds, seconds
	out.Atimensec, out.Mtimensec, out.Ctimensec = nanoseconds, nanoseconds, nanoseconds
}

// fillEntry fills in a lookup response, and counts the kernel's new reference to the inode.
func (f *filesystem) fillEntry(n *inode, out *fuse.EntryOut) {
	n.lookups++
	f.inodes[n.id] = n
	out.NodeId = n.id
	ttl := max(minKernelTTL, listingTTL-time.Since(n.validated))
	out.SetEntryTimeout(ttl)
	out.SetAttrTimeout(ttl)
	f.fillAttr(n, &out.Attr)
}

// Forget implements [fuse.RawFileSystem].
func (f *filesystem) Forget(id, nlookup uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.inodes[id]
	n.lookups -= nlookup
	if n.lookups == 0 && n != f.root {
		delete(f.inodes, id)
	}
}

// GetAttr implements [fuse.RawFileSystem]. An unlinked or replaced file exists only while it is
// open. Otherwise ESTALE makes the kernel repeat the lookup.
func (f *filesystem) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.inodes[in.NodeId]
	isClosedFile := !n.isDir() && n.handles == 0
	if isClosedFile && !f.isReachable(n) {
		return fuse.Status(syscall.ESTALE)
	}
	out.SetTimeout(minKernelTTL)
	f.fillAttr(n, &out.Attr)
	return fuse.OK
}

// SetAttr implements [fuse.RawFileSystem]. S3 stores neither modes nor times. Only the current time is
// kept, in memory, so that make(1) notices touch(1).
func (f *filesystem) SetAttr(_ <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	process := f.processes.resolve(in.Pid)
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.inodes[in.NodeId]
	f.enter(n)
	defer f.leave(n)
	uid, hasUID := in.GetUID()
	gid, hasGID := in.GetGID()
	changesUser := hasUID && uint(uid) != f.uid
	changesGroup := hasGID && uint(gid) != f.gid
	if changesUser || changesGroup {
		return fuse.EPERM
	}
	if size, ok := in.GetSize(); ok {
		truncate := f.truncate
		if _, isOpen := in.GetFh(); !isOpen {
			truncate = f.truncateAndUpload
		}
		n.addWriter(process)
		if err := truncate(n, int64(size)); err != nil {
			return f.status("truncate", err)
		}
	}
	if in.Valid&fuse.FATTR_MTIME_NOW != 0 {
		n.mtime = time.Now()
	}
	out.SetTimeout(minKernelTTL)
	f.fillAttr(n, &out.Attr)
	return fuse.OK
}

// StatFs implements [fuse.RawFileSystem]. It doubles as the mount's health check, and fails if the
// bucket cannot be listed. A bucket has no capacity, so it reports an exabyte free.
func (f *filesystem) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.lastHealthy) > healthTTL {
		var err error
		f.withoutLock(func() { err = f.store.CheckHealth() })
		if err != nil {
			f.logError("statfs", err)
			return fuse.EIO
		}
		f.lastHealthy = time.Now()
	}
	out.Bsize, out.Frsize, out.NameLen = 1<<20, 1<<20, objectstore.MaxNameLen
	out.Blocks, out.Bfree, out.Bavail = 1<<40, 1<<40, 1<<40
	out.Files, out.Ffree = 1<<40, 1<<40
	return fuse.OK
}
