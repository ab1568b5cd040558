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
	// goodFor is for how long a good answer to statfs(2) counts.
	goodFor = 10 * time.Second
	// kernelTimeout is for how long the kernel believes what is known no longer.
	kernelTimeout = time.Second
	// endTimeout bounds what is still stored when the process is told to end.
	endTimeout = 20 * time.Second
	// storePause is between two attempts to store what nobody has open any more, and
	// endPause the same at the end.
	storePause = 5 * time.Second
	endPause   = 100 * time.Millisecond
)

// filesystem answers the kernel. folders.go has the calls about names, files.go those about
// content, and tree.go what is known of both.
type filesystem struct {
	fuse.RawFileSystem // what is not here: ENOSYS
	*turn

	server   *fuse.Server
	bucket   *bucket
	changed  sync.Cond // a file is not changed any more
	buffers  buffers
	over     *transport
	said     time.Time // when something was said on stderr
	good     time.Time // when the server last listed the bucket for statfs(2)
	uid, gid uint32
	cacheDir string
	room     int64 // that is left for edits

	lastID uint64
	root   *inode
	inodes map[uint64]*inode        // that the kernel knows
	files  map[uint64]*file         // that are open
	edited map[*inode]struct{}      // that have an edit
	lost   map[string]syscall.Errno // why what was written to a file was given up
	stale  []uint64                 // that somebody writes to, and others have replaced
	// locked is when a folder was last made. It may be a lock: what was fetched before does not count.
	locked time.Time
}

// serve answers the kernel until the mount is gone or ctx ends, and stores what is not
// in the bucket by then.
func serve(ctx context.Context, o options, b *bucket, over *transport, log *fuselog.Log) error {
	f := &filesystem{
		RawFileSystem: fuse.NewDefaultRawFileSystem(), turn: &b.turn, bucket: b, over: over,
		uid: uint32(o.uid), gid: uint32(o.gid), cacheDir: o.cacheDir, room: o.cacheSize,
		inodes: map[uint64]*inode{}, files: map[uint64]*file{}, edited: map[*inode]struct{}{}, lost: map[string]syscall.Errno{},
	}
	f.changed.L = f.turn
	f.root = f.make(true)
	f.inodes[f.root.id] = f.root // 1, as the kernel wants it
	end := f.take()
	e, err := f.newEdit()
	if err != nil {
		return fmt.Errorf("the folder of --cache-dir, %s, cannot be written to: %w", o.cacheDir, err)
	}
	f.drop(e)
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
	again, tidy := time.NewTicker(storePause), time.NewTicker(listingTime)
	for {
		select {
		case <-again.C:
			f.storeLeft(false)
		case <-tidy.C:
			f.withLock(func() { f.root.tidy() })
			f.buffers.trim()
		case <-gone:
			return f.end()
		case <-ctx.Done():
			return f.end()
		}
	}
}

// storeLeft stores what is not in the bucket: all, or what is due. It returns how many files
// that are.
func (f *filesystem) storeLeft(all bool) (left int) {
	defer f.take()()
	for n := range f.edited {
		if e := n.edit; e.unstored && n.hasName() && (all || e.due) {
			left++
			e.due = true
			if !n.changing { // whoever changes or stores it would wait for this
				go f.storeDue(n)
			}
		}
	}
	return left
}

// storeDue stores a file that nobody asks for.
func (f *filesystem) storeDue(n *inode) {
	defer f.take()()
	defer f.changing(n)()
	if n.edit != nil && n.edit.due && n.hasName() {
		if err := f.storeNow(n); err != nil {
			f.say("store", err)
		}
	}
}

// end stores what is not in the bucket, in bounded time. A server that does not take it
// now may in a second: who wrote it has gone, and nobody else tries again.
func (f *filesystem) end() error {
	for begun := time.Now(); ; {
		left := f.storeLeft(true)
		time.Sleep(endPause) // whoever waits in close(2) hears that it was stored
		if left == 0 {
			return nil
		}
		if time.Since(begun) > endTimeout {
			return exit(exitNotStored, "%d file(s) could not be stored", left)
		}
	}
}

// attr says what an inode is.
func (f *filesystem) attr(n *inode, out *fuse.Attr) {
	out.Ino, out.Nlink, out.Uid, out.Gid, out.Blksize = n.id, 1, f.uid, f.gid, 1<<20
	if n.folder != nil {
		out.Mode = syscall.S_IFDIR | 0o775
	} else {
		out.Mode = syscall.S_IFREG | 0o664
		out.Size = uint64(n.length)
		out.Blocks = (out.Size + 511) / 512
	}
	when := uint64(max(n.written.Unix(), 0))
	out.Atime, out.Mtime, out.Ctime = when, when, when
}

// entry tells the kernel of an inode.
func (f *filesystem) entry(n *inode, out *fuse.EntryOut) {
	n.lookups++
	f.inodes[n.id] = n
	out.NodeId = n.id
	believed := max(kernelTimeout, listingTime-time.Since(n.seen))
	out.SetEntryTimeout(believed)
	out.SetAttrTimeout(believed)
	f.attr(n, &out.Attr)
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
	if _, ok := f.path(n); !ok && n.folder == nil && n.handles == 0 {
		return fuse.Status(syscall.ESTALE)
	}
	out.SetTimeout(kernelTimeout)
	f.attr(n, &out.Attr)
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
			change = f.resize
		}
		if err := change(n, int64(size)); err != nil {
			return f.status("truncate", err)
		}
	}
	out.SetTimeout(kernelTimeout)
	f.attr(n, &out.Attr)
	return fuse.OK
}

// StatFs implements [fuse.RawFileSystem]. It says whether the server serves the bucket,
// which has no size: tools that look for room before they write find an exabyte.
func (f *filesystem) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	defer f.take()()
	if time.Since(f.good) > goodFor {
		var err error
		f.withoutLock(func() { err = f.over.ask(healthTimeout) })
		if err != nil {
			f.say("statfs", err)
			return fuse.EIO
		}
		f.good = time.Now()
	}
	out.Bsize, out.Frsize, out.NameLen = 1<<20, 1<<20, longestName
	out.Blocks, out.Bfree, out.Bavail = 1<<40, 1<<40, 1<<40
	out.Files, out.Ffree = 1<<40, 1<<40
	return fuse.OK
}
