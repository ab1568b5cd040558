package checkout

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
)

// exceeded returns a TooLarge error if u exceeds a per-checkout limit.
func (l Limits) exceeded(u usage) error {
	switch {
	case u.Inodes > l.Inodes:
		return newError(TooLarge, l.tooManyFiles())
	case u.Bytes > l.Bytes:
		return newError(TooLarge, l.tooManyBytes())
	}
	return nil
}

func (l Limits) tooManyBytes() string {
	return "the repository needs more disk space than this node allows for one checkout, .git included: " + grant.FormatSize(l.Bytes) + " (git.checkoutSize)"
}

func (l Limits) tooManyFiles() string {
	return fmt.Sprintf("the repository has more files, directories and links than this node allows for one checkout, .git included: %d (git.checkoutFiles)", l.Inodes)
}

func (l Limits) tooManyInUse() string {
	return "the checkouts in use on this node have reached their total disk limit: " + grant.FormatSize(l.TotalBytes) +
		" (git.checkoutsTotal): revoke git grants on this node"
}

// admit returns a DiskFull error if the job may not use more disk space. It first tries to free
// space by evicting idle checkouts, least recently used first.
func (s *Store) admit(ctx context.Context, j *job) error {
	for ctx.Err() == nil {
		over, full := s.overTotal(j), s.diskFull()
		if !over && !full {
			return nil
		}
		if full {
			j.sawDiskFull.Store(true)
		}
		if s.cache.EvictOldest() {
			continue
		}
		if full {
			return newError(DiskFull, messageDiskFull)
		}
		return newError(DiskFull, s.config.Limits.tooManyInUse())
	}
	return nil // the job is being cancelled for another reason
}

// overTotal reports whether Limits.TotalBytes is exceeded by the published checkouts, j, and the
// jobs that started before j. Later jobs are not counted, so they cannot make j fail.
func (s *Store) overTotal(j *job) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	inUse, idle := s.cache.Usage()
	total := inUse + idle + j.bytes.Load()
	for _, other := range s.jobs {
		if other.order < j.order {
			total += other.bytes.Load()
		}
	}
	return total > s.config.Limits.TotalBytes
}

// diskFull reports whether statfs shows fewer free blocks or inodes than Limits.MinFreePercent.
func (s *Store) diskFull() bool {
	var disk unix.Statfs_t
	if err := unix.Statfs(s.config.Root, &disk); err != nil {
		return false
	}
	least := uint64(s.config.Limits.MinFreePercent)
	// Use Bavail, because git cannot use the blocks reserved for root. Some filesystems report no
	// inode count.
	return disk.Bavail == 0 || disk.Bavail < disk.Blocks/100*least ||
		disk.Files > 0 && (disk.Ffree == 0 || disk.Ffree < disk.Files/100*least)
}
