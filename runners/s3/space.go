package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// releaseTimeout is how long reserve waits for cache space that no upload is about to free. The kernel
// sends RELEASE asynchronously after close(2). Tests shorten it.
var releaseTimeout = time.Second

const (
	// pollInterval is how often a wait with a timeout checks its condition.
	pollInterval = 2 * time.Millisecond
	// cacheBlockSize is the unit of cache accounting. Sizes are rounded up to it, and each file is
	// charged one extra block.
	cacheBlockSize = 4 << 10
	// diskSlack is by how many bytes reserved writes may go below the disk's floor, the free space that the eviction
	// threshold requires. Otherwise two mounts that stream at the floor would make each other fail.
	diskSlack = 16 << 20
	// allowanceSlack is added to the allowance, in bytes. It covers the write that a stream makes room for, and the
	// rounding to blocks.
	allowanceSlack = 2 << 20
)

var errCacheFull = fmt.Errorf("%w: %w", objectstore.SafeError("the files that are being written do not fit into the cache: write fewer at a time, or raise its size"), syscall.ENOSPC)

func (o *options) tempDir() string { return filepath.Join(o.cacheDir, diskspace.TempDir) }

// createCacheFile returns a file that keeps its name, so that du(1) and kubelet count it.
func (f *filesystem) createCacheFile(prefix string) (*os.File, error) {
	if err := os.Mkdir(f.tempDir(), 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return nil, err
	}
	return os.CreateTemp(f.tempDir(), prefix)
}

func (f *filesystem) newWriteBuffer(n *inode) (wb *writeBuffer, err error) {
	wb = &writeBuffer{inode: n}
	f.withoutLock(func() { wb.file, err = f.createCacheFile("buffer-") })
	if err != nil {
		return nil, err
	}
	f.buffers[wb] = struct{}{}
	return wb, nil
}

// freeBuffer removes a buffer from its inode, which must be locked, and frees its space.
func (f *filesystem) freeBuffer(wb *writeBuffer) {
	if wb.inode.buffer == wb {
		wb.inode.buffer = nil
	}
	f.stopStream(wb)
	f.withoutLock(func() {
		_ = os.Remove(wb.file.Name()) // at the latest, run removes the whole directory
		_ = wb.file.Close()
	})
	delete(f.buffers, wb)
	f.addFreeSpace(wb.reserved)
}

// emptyBuffer frees the space of a buffer whose inode is stale, and so can no longer be read. The inode
// must be locked.
func (f *filesystem) emptyBuffer(wb *writeBuffer) {
	f.stopStream(wb)
	if wb.extent == 0 {
		return
	}
	if err := f.truncateBuffer(wb, 0); err != nil {
		return // the space stays reserved until freeBuffer
	}
	wb.extent = 0
	f.adjustReservation(wb, change{})
}

// diskState returns the state of the cache's disk, which has no room if it is unknown. It does not need f.mu.
func (f *filesystem) diskState(class diskspace.Class) diskspace.State {
	state, _ := f.evictionThreshold.Stat(f.cacheDir, class)
	return state
}

// blockCacheShare returns how many bytes of the disk the block cache may have, including those that it uses. No other
// process can evict its blocks. So it leaves room for all write buffers of another mount, and it takes at most half of
// the room that is left before the node refuses new mounts. It does not need f.mu.
func (f *filesystem) blockCacheShare(used int64) int64 {
	roomForWrites := used + f.diskState(diskspace.Writes).Room().Bytes
	roomForMounts := used + f.diskState(diskspace.Admission).Room().Bytes
	return min(roomForWrites-f.cacheSize, roomForMounts/2)
}

// checkDisk returns ENOSPC if write buffers may not take that many more bytes of the disk. It does not
// need f.mu.
func (f *filesystem) checkDisk(bytes, slack int64) error {
	state := f.diskState(diskspace.Writes)
	state.Floor.Bytes -= slack
	if err := state.Check(diskspace.Amount{Bytes: bytes}); err != nil {
		return fmt.Errorf("%w: %w", objectstore.SafeError(err.Error()), syscall.ENOSPC)
	}
	return nil
}

// room returns how many more bytes a buffer may reserve. A tight disk acts like a smaller cache.
func (f *filesystem) room() int64 {
	// The block cache gives its space to writes.
	onDisk := f.diskState(diskspace.Writes).Room().Bytes + f.blocks.DiskUsed()
	return min(f.cacheFree, max(f.allowance(), onDisk))
}

// allowance returns how many more bytes buffers may reserve regardless of the disk's floor. Others can fill the
// disk beyond that, and a mount must then still be able to stream its files.
func (f *filesystem) allowance() int64 {
	reserved := f.cacheSize - f.cacheFree
	return minStreamCache() + allowanceSlack - reserved
}

// writeToDisk calls write, and repeats it after emptying the block cache if the disk is full. A reservation
// is not enough: other processes do not see it until it is written. It does not need f.mu.
func (f *filesystem) writeToDisk(bytes int64, write func() error) error {
	attempt := func() error {
		if err := f.checkDisk(bytes, diskSlack); err != nil && f.exceedsAllowance.Load() {
			return err
		}
		return write()
	}
	if err := attempt(); !errors.Is(err, syscall.ENOSPC) {
		return err
	}
	f.blocks.ClearDisk()
	return attempt()
}

// addFreeSpace changes f.cacheFree, and with it the limit of the block cache: writes take precedence.
func (f *filesystem) addFreeSpace(bytes int64) {
	f.cacheFree += bytes
	f.exceedsAllowance.Store(f.allowance() < 0)
	f.blocks.SetDiskLimit(f.cacheFree)
}

// shortfall returns how many more bytes a buffer needs for a change than it has reserved. A hole at the end
// is charged only once it is written, so a program may set the size of a file first, and then stream it.
func (f *filesystem) shortfall(wb *writeBuffer, c change) int64 {
	size := max(wb.extent, c.end)
	if wb.stream != nil {
		size = wb.stream.cached
		for _, p := range wb.touchedParts(c) {
			if p.state != partCached {
				size += p.size()
			}
		}
	} else if f.cacheSize < minStreamCache() {
		size = max(size, c.length) // it can never be streamed, so the hole must fit too
	}
	blocks := (size+cacheBlockSize-1)/cacheBlockSize + 1
	return blocks*cacheBlockSize - wb.reserved
}

// adjustReservation makes the reservation of a buffer what it needs for a change, without checking for room.
func (f *filesystem) adjustReservation(wb *writeBuffer, c change) {
	extra := f.shortfall(wb, c)
	wb.reserved += extra
	f.addFreeSpace(-extra)
}

// reserve reserves the space for a change. If the cache is full, it evicts parts of streams, and waits for
// uploads. It returns ENOSPC if the cache stays full. The inode must be locked.
func (f *filesystem) reserve(wb *writeBuffer, c change) error {
	start := time.Now()
	lastProgress := start
	for f.shortfall(wb, c) > 0 {
		isFreeing, err := f.makeRoom(wb, c, start)
		if err != nil {
			return err
		}
		if f.shortfall(wb, c) <= f.room() {
			f.adjustReservation(wb, c)
			f.withoutLock(f.blocks.TrimDisk)
			continue
		}
		if isFreeing {
			lastProgress = time.Now()
		} else if time.Since(lastProgress) > releaseTimeout {
			return f.explainNoRoom(f.shortfall(wb, c))
		}
		f.sleep(pollInterval)
	}
	return nil
}

// explainNoRoom returns an ENOSPC that says whether the disk or the cache lacks the room for some bytes.
func (f *filesystem) explainNoRoom(bytes int64) error {
	if err := f.checkDisk(bytes, 0); err != nil {
		return err
	}
	return errCacheFull
}

// makeRoom starts uploading parts if the cache is too full for a buffer to grow, and reports whether any
// upload is about to free space. The buffer becomes a stream only if no other stream can make room,
// because it then depends on the store.
func (f *filesystem) makeRoom(wb *writeBuffer, c change, waitingSince time.Time) (isFreeing bool, err error) {
	// Streams stay ahead by this much, so that writing and uploading overlap.
	headroom := min(f.cacheSize/4, maxHeadroom)
	missing := f.shortfall(wb, c) - f.room()
	if missing+headroom <= 0 {
		return false, nil
	}
	streams := f.workingStreams()
	for _, other := range streams {
		missing -= other.stream.evicting
	}
	for _, other := range streams {
		if other != wb && !other.inode.busy && other.inode.isLinked() {
			missing -= f.evictParts(other, change{length: other.inode.length}, missing+headroom)
		}
	}
	if wb.stream == nil && missing > 0 && f.canStream(wb, c.off) {
		if err := f.startStream(wb); err != nil {
			return false, err
		}
		return true, nil // its holes need no space any more
	}
	if wb.stream != nil {
		if err := wb.stream.stalled(); err != nil {
			// A stalled stream may recover, so the write goes on for as long as it fits.
			if wb.stream.isLost() || f.shortfall(wb, c) > f.room() {
				return false, err
			}
		}
		f.evictParts(wb, c, missing+headroom)
	}
	isEvicting := slices.ContainsFunc(streams, func(other *writeBuffer) bool { return other.stream.evicting > 0 })
	return isEvicting || f.hasUploadBefore(waitingSince.Add(releaseTimeout)), nil
}

// workingStreams returns the buffers that are streams, and have not stalled.
func (f *filesystem) workingStreams() (streams []*writeBuffer) {
	for wb := range f.buffers {
		if wb.stream != nil && wb.stream.stalled() == nil {
			streams = append(streams, wb)
		}
	}
	return streams
}

// hasUploadBefore reports whether an upload that started before a time is in progress. A writer that waits for space
// ignores later uploads, because a log that is synced again and again never frees its space.
func (f *filesystem) hasUploadBefore(limit time.Time) bool {
	for wb := range f.buffers {
		if wb.state == uploading && wb.uploadStarted.Before(limit) {
			return true
		}
	}
	return false
}
