package overlay

import (
	"io/fs"
	"os"
	"path/filepath"
)

// Reserve keeps size bytes of the disk for a Pod's copies and their lower layers; see diskspace.Disk.Reserve.
// The size 0 ends the reservation.
func (s *Copies) Reserve(podUID string, size int64) error {
	path := filepath.Join(s.cfg.Root, reservedDir, podUID)
	if size == 0 {
		return s.cfg.Disk.Unreserve(podUID, path)
	}
	return s.cfg.Disk.Reserve(podUID, path, size, func() int64 { return imageBytes(s.ofPod(podUID)) })
}

// reservations returns the files of Reserve, which are named after their Pods.
func (s *Copies) reservations() []fs.DirEntry {
	found, _ := os.ReadDir(filepath.Join(s.cfg.Root, reservedDir)) // it may not exist
	return found
}

// Used returns the bytes of the node's disk that copies and reservations take. Kept images do not count, because they
// give way.
func (s *Copies) Used() int64 {
	used := imageBytes(s.All())
	for _, file := range s.reservations() {
		if info, err := file.Info(); err == nil {
			used += info.Size()
		}
	}
	return used
}

func imageBytes(copies []*Copy) (total int64) {
	for _, c := range copies {
		total += c.imageSize()
	}
	return total
}
