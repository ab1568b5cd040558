package bridgefs

import (
	"maps"
	"slices"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// maxPrefetchEntries is how many entries are prefetched when a recursive walk is detected.
	maxPrefetchEntries = 10_000
	// maxPrefetchFileSize is the size in bytes of the largest file whose content is prefetched.
	maxPrefetchFileSize = 64 << 10
	// minSequentialOpens is how many files must have been opened in name order before the next are prefetched.
	minSequentialOpens = 3
	// opensPerPrefetch is how often a further batch is prefetched while the last one is not used up.
	opensPerPrefetch = 8
)

// shouldPrefetchSubtree counts the listing of a subdirectory of id. It returns true once, for the
// second one, which suggests a recursive walk.
func (c *metadataCache) shouldPrefetchSubtree(id wire.FileID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	dir := c.dirLocked(id)
	dir.subdirsListed++
	if dir.subdirsListed < 2 || dir.subtreeFetched {
		return false
	}
	dir.subtreeFetched = true
	return true
}

// isSmallFile reports whether a file's content may be prefetched.
func isSmallFile(attr *wire.Attributes) bool {
	return attr.Type == wire.TypeRegular && attr.Size > 0 && attr.Size <= maxPrefetchFileSize
}

// prefetchCandidates records the open of a small file. If the directory's files are being opened in
// name order, it returns the next small files. The batch grows with the length of the sequence.
func (c *metadataCache) prefetchCandidates(dirID wire.FileID, name string) (names []string, files []wire.Attributes) {
	c.mu.Lock()
	defer c.mu.Unlock()
	dir := c.dirLocked(dirID)
	dir.recordOpen(name)
	if !dir.isPrefetchDue() {
		return nil, nil
	}
	count := min(2*dir.sequentialOpens, wire.MaxNames)
	after := max(name, dir.lastPrefetched)
	for _, other := range slices.Sorted(maps.Keys(dir.names)) {
		if other <= after {
			continue
		}
		if file := c.files[dir.names[other].target]; file != nil && isSmallFile(&file.attr) {
			names = append(names, other)
			files = append(files, file.attr)
		}
		if len(names) == count {
			break
		}
	}
	if len(names) > 0 {
		dir.lastPrefetched = names[len(names)-1]
	}
	return names, files
}

// recordOpen continues the sequence of files that are opened in name order, or starts a new one.
func (d *cachedDir) recordOpen(name string) {
	if name <= d.lastOpened || d.sequentialOpens == 0 {
		d.sequentialOpens = 0
		d.lastPrefetched = name
	}
	d.sequentialOpens++
	d.lastOpened = name
}

func (d *cachedDir) isPrefetchDue() bool {
	if d.sequentialOpens < minSequentialOpens {
		return false
	}
	isBatchUsedUp := d.lastPrefetched <= d.lastOpened
	return isBatchUsedUp || d.sequentialOpens%opensPerPrefetch == 0
}
