package overlay

import (
	"context"
	"io/fs"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/source/cache"
)

// space accounts for the node's budget. The cache counts the unpacked snapshots itself; everything else
// has a reservation.
type space struct {
	settings  Settings
	snapshots func() (*cache.Cache, error)

	mu       sync.Mutex // held from checking a reservation until its space is allocated
	reserved atomic.Int64
}

// reservation is a share of the budget. It is not safe for concurrent use.
type reservation struct {
	space *space
	bytes int64
}

// set changes the reservation unconditionally.
func (r *reservation) set(bytes int64) {
	r.space.reserved.Add(bytes - r.bytes)
	r.bytes = bytes
}

// grow increases the reservation to bytes, and evicts unused snapshots if that is needed. It calls
// allocate, unless that is nil, before another reservation can count on the same free space.
func (r *reservation) grow(ctx context.Context, bytes int64, allocate func() error) error {
	s, more := r.space, bytes-r.bytes
	if more <= 0 {
		return nil
	}
	snapshots, err := s.snapshots()
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	inUse, _ := snapshots.Usage()
	left := s.settings.Budget - s.reserved.Load() - inUse - more
	if left < 0 {
		// The message omits the node's usage, or the status would change whenever another Pod does.
		return refuse(grant.CodeNoSpace, "the copy-on-write mounts and snapshots of this node would exceed its budget of %s (nodeMountGateway.cow.budget): "+
			"use a smaller size, or revoke others", grant.FormatSize(s.settings.Budget))
	}
	snapshots.Evict(ctx, left)
	if err = s.checkDisk(more); err != nil && snapshots.Evict(ctx, 0) > 0 {
		err = s.checkDisk(more)
	}
	if err == nil && allocate != nil {
		err = allocate()
	}
	if err == nil {
		r.set(bytes)
	}
	return explainDiskFull(err)
}

// growInSteps returns a function that grows r ahead of a total that increases by small amounts.
func (r *reservation) growInSteps(ctx context.Context) func(bytes int64) error {
	const step = 4 << 20
	return func(bytes int64) error { return r.grow(ctx, (bytes+step-1)/step*step, nil) }
}

// checkDisk refuses to use bytes if too little of the disk would be left: kubelet would evict Pods.
func (s *space) checkDisk(bytes int64) error {
	var disk unix.Statfs_t
	if err := unix.Statfs(s.settings.Root, &disk); err != nil {
		return &fs.PathError{Op: "statfs", Path: s.settings.Root, Err: err}
	}
	if minFree := int64(disk.Blocks) / 100 * int64(s.settings.MinFreePercent); int64(disk.Bavail)-bytes/disk.Bsize < minFree {
		return refuse(grant.CodeNoSpace, "less than %d%% of the node's disk would be left (nodeMountGateway.cow.minFree): "+
			"use a smaller size, or free space on the node", s.settings.MinFreePercent)
	}
	return nil
}
