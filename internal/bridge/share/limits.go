package share

import (
	"context"
	"maps"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

// Limits for all mounts of a folder together. A mount is not trusted, so each resource that it can
// make this process hold has one.
const (
	maxMounts = 16

	// Requests and replies that are in memory, in bytes. Further requests wait.
	maxRequestBytes = 16 << 20
	maxReplyBytes   = 16 << 20
	requestOverhead = 16 << 10 // the goroutine that executes a request

	// The largest directory that can be listed: its entries, and the bytes of their names.
	maxDirEntries   = 100_000
	maxDirNameBytes = 8 << 20

	// maxDepth limits the tree that is inspected when a directory is renamed.
	maxDepth = 256

	// Each open file and each watched directory holds a descriptor. Neither gets more than a quarter
	// of RLIMIT_NOFILE.
	maxOpenFiles = 4096
	maxWatches   = 32_768

	// maxPolledEntries limits the time of one scan to a few hundred milliseconds on a local disk.
	maxPolledEntries = 30_000

	// maxUnlinkedBytes limits the disk space of files that are deleted but open, which the user can
	// neither see nor free.
	maxUnlinkedBytes = 256 << 20

	// Mounts must leave 1/reservedFraction of the disk's space and inodes free, up to these amounts.
	reservedFraction  = 50
	maxReservedBytes  = 1 << 30
	maxReservedInodes = 100_000
)

// MemoryLimit is a soft limit in bytes for the Go runtime that the limits of a folder fit into.
const MemoryLimit = 128 << 20

// limits holds what remains of each limit.
type limits struct {
	requests, replies *semaphore.Weighted
	listing           *semaphore.Weighted // one at a time, because the size is not known in advance
	openFiles         *semaphore.Weighted
	watches           *semaphore.Weighted
	polledEntries     *semaphore.Weighted
	allocating        sync.Mutex // held from the check for space to the end of fallocate(2)
}

func newLimits() *limits {
	return &limits{
		requests:      semaphore.NewWeighted(maxRequestBytes),
		replies:       semaphore.NewWeighted(maxReplyBytes),
		listing:       semaphore.NewWeighted(1),
		openFiles:     semaphore.NewWeighted(min(maxOpenFiles, descriptorLimit()/4)),
		watches:       semaphore.NewWeighted(min(maxWatches, descriptorLimit()/4)),
		polledEntries: semaphore.NewWeighted(maxPolledEntries),
	}
}

// reserveReply blocks until there is memory for the reply to a request. An open does not wait, but is
// changed to return no content.
func (l *limits) reserveReply(ctx context.Context, req *wire.Request) (release func(), err error) {
	pool := l.replies
	size := int64(min(req.Size, wire.MaxDataSize))
	switch req.Operation {
	case wire.OpRead:
		err = pool.Acquire(ctx, size)
	case wire.OpReadFiles:
		size = wire.MaxDataSize
		err = pool.Acquire(ctx, size)
	case wire.OpList:
		pool, size = l.listing, 1
		err = pool.Acquire(ctx, size)
	case wire.OpOpen:
		if !pool.TryAcquire(size) {
			req.Size, size = 0, 0
		}
	default:
		size = 0
	}
	return func() { pool.Release(size) }, err
}

// statFS describes the filesystem of a file, or of the folder if file is nil. The reserved space does
// not count as free.
func (f *Folder) statFS(file *os.File, reply *wire.Reply) error {
	err := statFS(f.root, file, reply)
	reply.BlocksFree -= min(reply.BlocksFree, reply.Blocks/reservedFraction, maxReservedBytes/wire.BlockSize)
	reply.FilesFree -= min(reply.FilesFree, reply.Files/reservedFraction, maxReservedInodes)
	return err
}

// checkSpace returns ENOSPC if a mount may not write size bytes to a file.
func (f *Folder) checkSpace(file *os.File, size uint64) error {
	attr, err := fstat(file)
	if err != nil {
		return err
	}
	unlinkedRoom := maxUnlinkedBytes - min(attr.Blocks*512, maxUnlinkedBytes)
	if attr.Links == 0 && size > unlinkedRoom {
		f.report("refused to grow a deleted file beyond %d MiB", maxUnlinkedBytes>>20)
		return syscall.ENOSPC
	}
	var disk wire.Reply
	if err := f.statFS(file, &disk); err != nil {
		return nil // without the numbers, only the filesystem can refuse
	}
	if lacksBytes(&disk, size) {
		return f.refuseNearlyFull()
	}
	return nil
}

// checkSpaceForEntry returns ENOSPC if a new directory entry would use reserved space or a reserved inode.
func (f *Folder) checkSpaceForEntry() error {
	var disk wire.Reply
	if err := f.statFS(nil, &disk); err != nil {
		return nil // as in checkSpace
	}
	lacksInodes := disk.Files > 0 && disk.FilesFree == 0
	if lacksBytes(&disk, 1) || lacksInodes {
		return f.refuseNearlyFull()
	}
	return nil
}

// lacksBytes reports whether less than size bytes are free. Some filesystems report no totals, and lack nothing.
func lacksBytes(disk *wire.Reply, size uint64) bool {
	return disk.Blocks > 0 && size > disk.BlocksFree*wire.BlockSize
}

func (f *Folder) refuseNearlyFull() error {
	f.report("refused a write that would leave the disk nearly full; free some space")
	return syscall.ENOSPC
}

// limitUnlinkedLoop closes deleted files that exceed maxUnlinkedBytes, every second until ctx is
// canceled. Checking at unlink would miss the files that the user deletes to make room.
func (f *Folder) limitUnlinkedLoop(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			f.limitUnlinked()
		case <-ctx.Done():
			return
		}
	}
}

func (f *Folder) limitUnlinked() {
	f.mu.Lock()
	sessions := maps.Clone(f.sessions)
	f.mu.Unlock()
	kept := map[wire.FileID]bool{} // a file counts once, however often it is open
	left := uint64(maxUnlinkedBytes)
	for _, s := range sessions {
		for handle, file := range s.openFiles() {
			if file == nil {
				continue
			}
			attr, err := fstat(file)
			if err != nil || attr.Links > 0 || kept[attr.ID] {
				continue
			}
			size := attr.Blocks * 512
			if size <= left {
				kept[attr.ID] = true
				left -= size
				continue
			}
			s.revokeFile(handle)
			f.report("closed the deleted file %.200q, with which the sandbox occupied %d MiB", file.Name(), size>>20)
		}
	}
}
