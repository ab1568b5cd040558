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
	// healthTTL is for how long a good answer to statfs(2) counts.
	healthTTL = 10 * time.Second
	// minKernelTTL is for how long the kernel believes what is known no longer.
	minKernelTTL = time.Second
	// shutdownTimeout bounds what is still stored when the process is told to end.
	shutdownTimeout = 20 * time.Second
	// writebackInterval is between two attempts to store what nobody has open any more, and
	// endPause the same at the end.
	writebackInterval     = 5 * time.Second
	shutdownRetryInterval = 100 * time.Millisecond
)

// filesystem answers the kernel. folders.go has the calls about names, files.go those about
// content, and tree.go what is known of both.
type filesystem struct {
	fuse.RawFileSystem // what is not here: ENOSYS
	*turn

	server        *fuse.Server
	bucket        *bucket
	inodeUnlocked sync.Cond // a file is not changed any more
	buffers       bufferPool
	transport     *transport
	lastLog       time.Time // when something was said on stderr
	lastHealthy   time.Time // when the server last listed the bucket for statfs(2)
	uid, gid      uint32
	cacheDir      string
	cacheFree     int64 // that is left for edits

	lastID     uint64
	root       *inode
	inodes     map[uint64]*inode        // that the kernel knows
	handles    map[uint64]*handle       // that are open
	buffered   map[*inode]struct{}      // that have an edit
	lostWrites map[string]syscall.Errno // why what was written to a file was given up
	stale      []uint64                 // that somebody writes to, and others have replaced
	// lastMkdir is when a folder was last made. It may be a lock: what was fetched before does not count.
	lastMkdir time.Time
}

// serve answers the kernel until the mount is gone or ctx ends, and stores what is not
// in the bucket by then.
func serve(ctx context.Context, o options, b *bucket, over *transport, log *fuselog.Log) error {
	f := &filesystem{
		RawFileSystem: fuse.NewDefaultRawFileSystem(), turn: &b.turn, bucket: b, transport: over,
		uid: uint32(o.uid), gid: uint32(o.gid), cacheDir: o.cacheDir, cacheFree: o.cacheSize,
		inodes: map[uint64]*inode{}, handles: map[uint64]*handle{}, buffered: map[*inode]struct{}{}, lostWrites: map[string]syscall.Errno{},
	}
	f.inodeUnlocked.L = f.turn
	f.root = f.newInode(true)
	f.inodes[f.root.id] = f.root // 1, as the kernel wants it
	end := f.take()
	e, err := f.newWriteBuffer()
	if err != nil {
		return fmt.Errorf("the folder of --cache-dir, %s, cannot be written to: %w", o.cacheDir, err)
	}
	f.freeBuffer(e)
	end()
	f.server, err = fuse.NewServer(f, fmt.Sprintf("/dev/fd/%d", o.fuseFD), &fuse.MountOptions{
		MaxWrite: 1 << 20, MaxReadAhead: 1 << 20, MaxBackground: 64,
		// The pages of an inode are of its content alone.
		ExplicitDataCacheControl: true, ExtraCapabilities: fuse.CAP_ATOMIC_O_TRUNC,
		DisableXAttrs: true,
		Logger:        log.Logger, PanicHandler: func(v any) fuse.Status { log.Recovered(v); return fuse.EIO },
	})
	if err != nil {
		return fmt.Errorf("the kernel does not speak FUSE on descriptor %d: %w", o.fuseFD, err)
	}
	gone := make(chan struct{})
	go func() { f.server.Serve(); close(gone) }()
	again, tidy := time.NewTicker(writebackInterval), time.NewTicker(listingTTL)
	for {
		select {
		case <-again.C:
			f.startWriteback(false)
		case <-tidy.C:
			f.withLock(func() { f.root.prune() })
			f.buffers.trim()
		case <-gone:
			return f.shutdown()
		case <-ctx.Done():
			return f.shutdown()
		}
	}
}

// startWriteback stores what is not in the bucket: all, or what is due. It returns how many files
// that are.
func (f *filesystem) startWriteback(all bool) (left int) {
	defer f.take()()
	for n := range f.buffered {
		if e := n.buffer; e.dirty && n.isLinked() && (all || e.writeback) {
			left++
			e.writeback = true
			if !n.busy { // whoever changes or stores it would wait for this
				go f.writeback(n)
			}
		}
	}
	return left
}

// writeback stores a file that nobody asks for.
func (f *filesystem) writeback(n *inode) {
	defer f.take()()
	defer f.lockInode(n)()
	if n.buffer != nil && n.buffer.writeback && n.isLinked() {
		if err := f.uploadLocked(n); err != nil {
			f.logError("store", err)
		}
	}
}

// shutdown stores what is not in the bucket, in bounded time. A server that does not take it
// now may in a second: who wrote it has gone, and nobody else tries again.
func (f *filesystem) shutdown() error {
	for start := time.Now(); ; {
		left := f.startWriteback(true)
		time.Sleep(shutdownRetryInterval) // whoever waits in close(2) hears that it was stored
		if left == 0 {
			return nil
		}
		if time.Since(start) > shutdownTimeout {
			return exitErrorf(exitUploadFailed, "%d file(s) could not be stored", left)
		}
	}
}

// fillAttr says what an inode is.
func (f *filesystem) fillAttr(n *inode, out *fuse.Attr) {
	out.Ino, out.Nlink, out.Uid, out.Gid, out.Blksize = n.id, 1, f.uid, f.gid, 1<<20
	if n.dir != nil {
		out.Mode = syscall.S_IFDIR | 0o775
	} else {
		out.Mode = syscall.S_IFREG | 0o664
		out.Size = uint64(n.length)
		out.Blocks = (out.Size + 511) / 512
	}
	when := uint64(max(n.mtime.Unix(), 0))
	out.Atime, out.Mtime, out.Ctime = when, when, when
}

// fillEntry tells the kernel of an inode.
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
func (f *filesystem) Forget(id, times uint64) {
	defer f.take()()
	n := f.inodes[id]
	if n.lookups -= times; n.lookups == 0 && n != f.root {
		delete(f.inodes, id)
	}
}

// GetAttr implements [fuse.RawFileSystem]. A file whose name leads to something else is
// there for those alone who have it open: who comes by its path is sent to look again.
func (f *filesystem) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	defer f.take()()
	n := f.inodes[in.NodeId]
	if _, ok := f.path(n); !ok && n.dir == nil && n.handles == 0 {
		return fuse.Status(syscall.ESTALE)
	}
	out.SetTimeout(minKernelTTL)
	f.fillAttr(n, &out.Attr)
	return fuse.OK
}

// SetAttr implements [fuse.RawFileSystem]. S3 keeps no mode, owner or time.
func (f *filesystem) SetAttr(_ <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	defer f.take()()
	n := f.inodes[in.NodeId]
	uid, hasUID := in.GetUID()
	gid, hasGID := in.GetGID()
	if hasUID && uid != f.uid || hasGID && gid != f.gid {
		return fuse.EPERM
	}
	if size, ok := in.GetSize(); ok {
		change := f.truncate
		if _, isOpen := in.GetFh(); !isOpen {
			change = f.truncateAndUpload
		}
		if err := change(n, int64(size)); err != nil {
			return f.status("truncate", err)
		}
	}
	out.SetTimeout(minKernelTTL)
	f.fillAttr(n, &out.Attr)
	return fuse.OK
}

// StatFs implements [fuse.RawFileSystem]. It says whether the server serves the bucket,
// which has no size: tools that look for room before they write find an exabyte.
func (f *filesystem) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	defer f.take()()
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
