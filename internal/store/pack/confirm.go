package pack

import (
	"context"
	"sync"
)

// confirmation compares an index from the DiskCache with that in the storage. Another node finds a chunk only by the latter.
type confirmation struct {
	mu     sync.Mutex // guards the fields below, and is held during the read
	isDone bool
	// differing has the entries that the storage has lost.
	differing map[int]bool
}

// isInStorage reports whether the storage has an entry of a pack's index as the Reader has it.
func (r *Reader) isInStorage(ctx context.Context, p *openPack, number int) (bool, error) {
	c := p.unconfirmed
	if c == nil {
		return true, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isDone {
		return !c.differing[number], nil
	}
	stored, err := r.dir.readRange(ctx, p.Name, p.indexOffset(), make([]byte, p.Chunks*Overhead))
	if err != nil {
		return false, err
	}
	c.isDone, c.differing = true, map[int]bool{}
	var cached []byte
	for i := range p.index.len() {
		cached = appendEntry(cached[:0], p.index.at(i))
		if end := (i + 1) * Overhead; end > len(stored) || string(stored[end-Overhead:end]) != string(cached) {
			c.differing[i] = true
		}
	}
	return !c.differing[number], nil
}
