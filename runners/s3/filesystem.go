package main

import (
	"context"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/datalayer/node-mounts/internal/fuselog"
)

const (
	// healthTTL is how long statfs(2) caches a successful health check.
	healthTTL = 10 * time.Second
	// minKernelTTL is the minimum time for which the kernel caches entries and attributes.
	minKernelTTL = time.Second
	// shutdownTimeout limits the final uploads at shutdown.
	shutdownTimeout = 20 * time.Second
	// writebackInterval is the delay between background upload attempts. shutdownRetryInterval
	// replaces it at shutdown.
	writebackInterval     = 5 * time.Second
	shutdownRetryInterval = 100 * time.Millisecond
)

// filesystem implements the FUSE operations: those on directories in dirs.go, and those on files in
// files.go. inode.go has the inode tree that both use.
//
// One mutex, mu, guards the filesystem, its inodes, handles and write buffers, and the bucket's
// maps. A handler holds it throughout, except while it waits for the server or the disk, so state
// may change across any such call. Unexported methods expect it to be held, unless they lock it
// themselves. Always unlock and relock it with defer: go-fuse recovers a handler's panic, and the
// filesystem keeps running.
//
// Lock order: the inode lock (see lockInode), mu, reader.mu, bufferPool.mu.
type filesystem struct {
	fuse.RawFileSystem // returns ENOSYS for all other operations

	mu *sync.Mutex // points to bucket.mu

	server        *fuse.Server
	bucket        *bucket
	inodeUnlocked sync.Cond // signaled when an inode's busy flag is cleared
	bufferPool    bufferPool
	transport     *transport
	lastLog       time.Time // when logError last logged
	lastHealthy   time.Time // when the health check of statfs(2) last succeeded
	uid, gid      uint32
	cacheDir      string
	cacheFree     int64 // unreserved bytes of the cache

	lastID     uint64
	root       *inode
	inodes     map[uint64]*inode        // those that the kernel references, by node ID
	handles    map[uint64]*handle       // by handle number
	buffered   map[*inode]struct{}      // inodes that have a write buffer
	lostWrites map[string]syscall.Errno // by path: why writes were discarded, for Fsync to report
	stale      []uint64                 // replaced inodes with writers, for invalidateStale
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

// serve serves the filesystem until it is unmounted or ctx is canceled, and then uploads the
// remaining dirty files.
func serve(ctx context.Context, o options, b *bucket, httpClient *transport, log *fuselog.Log) error {
	f := &filesystem{
		RawFileSystem: fuse.NewDefaultRawFileSystem(), mu: &b.mu, bucket: b, transport: httpClient,
		uid: uint32(o.uid), gid: uint32(o.gid), cacheDir: o.cacheDir, cacheFree: o.cacheSize,
		inodes: map[uint64]*inode{}, handles: map[uint64]*handle{}, buffered: map[*inode]struct{}{}, lostWrites: map[string]syscall.Errno{},
	}
	f.inodeUnlocked.L = f.mu
	f.root = f.newInode(true)
	f.inodes[f.root.id] = f.root // FUSE requires the root to have ID 1
	f.mu.Lock()
	wb, err := f.newWriteBuffer()
	if err != nil {
		return fmt.Errorf("--cache-dir %s is not writable: %w", o.cacheDir, err)
	}
	f.freeBuffer(wb)
	f.mu.Unlock()
	f.server, err = fuse.NewServer(f, fmt.Sprintf("/dev/fd/%d", o.fuseFD), &fuse.MountOptions{
		MaxWrite: 1 << 20, MaxReadAhead: 1 << 20, MaxBackground: 64,
		// A changed object gets a new inode, so the kernel need not invalidate pages by itself.
		ExplicitDataCacheControl: true, ExtraCapabilities: fuse.CAP_ATOMIC_O_TRUNC,
		DisableXAttrs: true,
		Logger:        log.Logger, PanicHandler: func(v any) fuse.Status { log.Recovered(v); return fuse.EIO },
	})
	if err != nil {
		return fmt.Errorf("start the FUSE server on file descriptor %d: %w", o.fuseFD, err)
	}
	unmounted := make(chan struct{})
	go func() { f.server.Serve(); close(unmounted) }()
	writebackTicker, pruneTicker := time.NewTicker(writebackInterval), time.NewTicker(listingTTL)
	for {
		select {
		case <-writebackTicker.C:
			f.startWriteback(false)
		case <-pruneTicker.C:
			f.withLock(func() { f.root.prune() })
			f.bufferPool.trim()
		case <-unmounted:
			return f.shutdown()
		case <-ctx.Done():
			return f.shutdown()
		}
	}
}

// startWriteback starts background uploads of the dirty files that are scheduled for writeback, or
// of all dirty files. It returns their number. It locks f.mu.
func (f *filesystem) startWriteback(all bool) (dirty int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for n := range f.buffered {
		if wb := n.buffer; wb.dirty && n.isLinked() && (all || wb.writeback) {
			dirty++
			wb.writeback = true
			if !n.busy { // do not queue up behind a write or upload in progress
				go f.writeback(n)
			}
		}
	}
	return dirty
}

// writeback uploads a file if it is scheduled for writeback, and logs any error. It locks f.mu.
func (f *filesystem) writeback(n *inode) {
	f.mu.Lock()
	defer f.mu.Unlock()
	unlock := f.lockInode(n)
	defer unlock()
	if n.buffer != nil && n.buffer.writeback && n.isLinked() {
		if err := f.uploadLocked(n); err != nil {
			f.logError("upload", err)
		}
	}
}

// shutdown uploads all dirty files, retrying until shutdownTimeout. This is the last chance to save
// them.
func (f *filesystem) shutdown() error {
	for start := time.Now(); ; {
		dirty := f.startWriteback(true)
		time.Sleep(shutdownRetryInterval) // also lets a pending close(2) receive its response
		if dirty == 0 {
			return nil
		}
		if time.Since(start) > shutdownTimeout {
			return exitErrorf(exitUploadFailed, "%d file(s) could not be uploaded", dirty)
		}
	}
}

func (f *filesystem) fillAttr(n *inode, out *fuse.Attr) {
	out.Ino, out.Nlink, out.Uid, out.Gid, out.Blksize = n.id, 1, f.uid, f.gid, 1<<20
	if n.dirState != nil {
		out.Mode = syscall.S_IFDIR | 0o775
	} else {
		out.Mode = syscall.S_IFREG | 0o664
		out.Size = uint64(n.length)
		out.Blocks = (out.Size + 511) / 512
	}
	when := uint64(max(n.mtime.Unix(), 0))
	out.Atime, out.Mtime, out.Ctime = when, when, when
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
	if n.lookups -= nlookup; n.lookups == 0 && n != f.root {
		delete(f.inodes, id)
	}
}

// GetAttr implements [fuse.RawFileSystem]. An unlinked or replaced file exists only while it is
// open. Otherwise ESTALE makes the kernel repeat the lookup.
func (f *filesystem) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.inodes[in.NodeId]
	if _, ok := f.path(n); !ok && n.dirState == nil && n.handles == 0 {
		return fuse.Status(syscall.ESTALE)
	}
	out.SetTimeout(minKernelTTL)
	f.fillAttr(n, &out.Attr)
	return fuse.OK
}

// SetAttr implements [fuse.RawFileSystem]. It ignores changes of mode and times, which S3 does not
// store.
func (f *filesystem) SetAttr(_ <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.inodes[in.NodeId]
	uid, hasUID := in.GetUID()
	gid, hasGID := in.GetGID()
	if hasUID && uid != f.uid || hasGID && gid != f.gid {
		return fuse.EPERM
	}
	if size, ok := in.GetSize(); ok {
		truncate := f.truncate
		if _, isOpen := in.GetFh(); !isOpen {
			truncate = f.truncateAndUpload
		}
		if err := truncate(n, int64(size)); err != nil {
			return f.status("truncate", err)
		}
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
		f.withoutLock(func() { err = f.transport.probe(healthTimeout) })
		if err != nil {
			f.logError("statfs", err)
			return fuse.EIO
		}
		f.lastHealthy = time.Now()
	}
	out.Bsize, out.Frsize, out.NameLen = 1<<20, 1<<20, maxNameLen
	out.Blocks, out.Bfree, out.Bavail = 1<<40, 1<<40, 1<<40
	out.Files, out.Ffree = 1<<40, 1<<40
	return fuse.OK
}
