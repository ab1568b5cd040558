// Package diskspace implements the one rule for everything that writes to a node's disk: stay a margin above the free
// space at which kubelet evicts Pods. See docs/design/mounts.md#the-nodes-disk.
//
// The rule depends only on statfs(2), so the agent and the FUSE daemons apply it without talking to each
// other, and it also counts what Pods, images and unlinked files use.
package diskspace

import (
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"
)

// TempDir is the subdirectory of a FUSE daemon's cache directory for files that are useless after its exit.
const TempDir = "node-mounts-tmp"

// Threshold is the percentage of free bytes below which kubelet acts. With 0, the disk may be filled.
type Threshold int

// Class selects how much of the margin a writer leaves free.
type Class int

const (
	// Admission is for new mounts and for caches, which leave all of the margin.
	Admission Class = iota
	// Writes is for the work of existing mounts, which leaves half. So it continues on a node that
	// admits nothing more.
	Writes
)

const (
	// marginPercent of the disk is the margin, within minMargin and maxMargin bytes: what Pods write and
	// kubelet pulls does not depend on the disk's size. On a tiny disk, minMargin is lowered to a quarter of it.
	marginPercent        = 15
	minMargin, maxMargin = 2 << 30, 10 << 30
	// inodeThreshold is kubelet's nodefs.inodesFree, in percent.
	inodeThreshold = 5
	// unlimited stands for the inodes of a filesystem that reports none, such as Btrfs.
	unlimited = 1 << 60
)

// Amount is a quantity of disk space.
type Amount struct{ Bytes, Inodes int64 }

func (a Amount) plus(b Amount) Amount  { return Amount{a.Bytes + b.Bytes, a.Inodes + b.Inodes} }
func (a Amount) minus(b Amount) Amount { return Amount{a.Bytes - b.Bytes, a.Inodes - b.Inodes} }

// State is the state of a filesystem for one Class.
type State struct {
	Size, Free Amount
	Floor      Amount // what must stay free
}

// Stat returns the state of the filesystem of dir. After an error, it has no room.
func (t Threshold) Stat(dir string, class Class) (State, error) {
	var disk unix.Statfs_t
	if err := unix.Statfs(dir, &disk); err != nil {
		return State{}, &fs.PathError{Op: "statfs", Path: dir, Err: err}
	}
	// Like kubelet, count the blocks that are reserved for root as used.
	s := State{
		Size: Amount{int64(disk.Blocks) * disk.Bsize, int64(disk.Files)},
		Free: Amount{int64(disk.Bavail) * disk.Bsize, int64(disk.Ffree)},
	}
	if disk.Files == 0 {
		s.Free.Inodes = unlimited
	}
	s.Floor = t.floor(s.Size, class)
	return s, nil
}

// floor returns what a writer of this class must leave free: kubelet's threshold plus the margin.
func (t Threshold) floor(size Amount, class Class) Amount {
	if t == 0 {
		return Amount{}
	}
	margin := Amount{Bytes: size.Bytes / 100 * marginPercent, Inodes: size.Inodes / 100 * marginPercent}
	smallest := min(minMargin, size.Bytes/4)
	margin.Bytes = min(max(margin.Bytes, smallest), maxMargin)
	if class == Writes {
		margin = Amount{margin.Bytes / 2, margin.Inodes / 2}
	}
	eviction := Amount{Bytes: size.Bytes / 100 * int64(t), Inodes: size.Inodes / 100 * inodeThreshold}
	return eviction.plus(margin)
}

// Room returns what may still be used. It is negative if the disk is below the floor.
func (s State) Room() Amount { return s.Free.minus(s.Floor) }

// Check returns a *FullError if need does not fit.
func (s State) Check(need Amount) error {
	if left := s.Room().minus(need); left.Bytes < 0 || left.Inodes < 0 {
		return &FullError{s, need}
	}
	return nil
}

// FullError means that a writer would get too close to kubelet's threshold. It matches ENOSPC, and its
// text may be shown to tenants.
type FullError struct {
	state State
	need  Amount
}

// Error gives the free space in whole percent, or a Pod's status would change at every retry.
func (e *FullError) Error() string {
	const remedy = " must stay free so that kubelet evicts no Pod (agent.evictionThreshold): " +
		"ask for less, discard other copies, revoke repositories, free space on the node, or use a Pod on another one"
	size, free, floor := e.state.Size, e.state.Free, e.state.Floor
	if e.state.Room().Bytes >= e.need.Bytes {
		return fmt.Sprintf("the node's disk has too few inodes: %d%% of %d are free, and %d", percent(free.Inodes, size.Inodes), size.Inodes, floor.Inodes) + remedy
	}
	return fmt.Sprintf("the node's disk has no room for %s more: %d%% of %s is free, and %s",
		formatBytes(e.need.Bytes), percent(free.Bytes, size.Bytes), formatBytes(size.Bytes), formatBytes(floor.Bytes)) + remedy
}

func (e *FullError) Unwrap() error { return unix.ENOSPC }

func percent(part, whole int64) int { return int(100 * float64(max(part, 0)) / float64(max(whole, 1))) }

func formatBytes(n int64) string {
	if n >= 1<<30 {
		return fmt.Sprintf("%.1f GiB", float64(n)/(1<<30))
	}
	return fmt.Sprintf("%d MiB", (n+1<<20-1)>>20)
}
