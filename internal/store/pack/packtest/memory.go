// Package packtest keeps chunks in memory, for tests of their readers and writers.
package packtest

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

// Memory implements pack.Source and pack.Sink. The zero value is empty.
type Memory struct {
	mu        sync.Mutex // guards the fields below
	chunks    map[pack.Digest][]byte
	hasLosses bool
}

var (
	_ pack.Source = (*Memory)(nil)
	_ pack.Sink   = (*Memory)(nil)
)

// Get implements pack.Source.
func (m *Memory) Get(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	data, exists := m.chunks[d]
	if !exists {
		return nil, fmt.Errorf("%w: the chunk %s is in no pack", pack.ErrDamaged, d)
	}
	return append(buf[:0], data...), nil
}

// Has implements pack.Sink.
func (m *Memory) Has(d pack.Digest) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, exists := m.chunks[d]
	return exists
}

// MayHaveLosses implements pack.LossReporter.
func (m *Memory) MayHaveLosses() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.hasLosses
}

// Put implements pack.Sink.
func (m *Memory) Put(ctx context.Context, data []byte) (pack.Digest, error) {
	if err := context.Cause(ctx); err != nil {
		return pack.Digest{}, err
	}
	if len(data) > pack.MaxChunk {
		return pack.Digest{}, fmt.Errorf("storing a chunk of %d bytes, which is more than %d", len(data), pack.MaxChunk)
	}
	d := pack.Sum(data)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.chunks == nil {
		m.chunks = map[pack.Digest][]byte{}
	}
	if _, exists := m.chunks[d]; !exists {
		m.chunks[d] = bytes.Clone(data)
	}
	return d, nil
}

// Delete removes a chunk, which is how all damage appears to a reader of a pack.Source.
func (m *Memory) Delete(d pack.Digest) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.chunks, d)
	m.hasLosses = true
}

// Digests returns the digests of all chunks, sorted.
func (m *Memory) Digests() []pack.Digest {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.SortedFunc(maps.Keys(m.chunks), func(a, b pack.Digest) int { return bytes.Compare(a[:], b[:]) })
}

// Bytes returns the most that the chunks could take in packs: their plain bytes, and pack.Overhead for each.
func (m *Memory) Bytes() (total int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, data := range m.chunks {
		total += int64(len(data)) + pack.Overhead
	}
	return total
}

// Clone returns an independent copy.
func (m *Memory) Clone() *Memory {
	m.mu.Lock()
	defer m.mu.Unlock()
	return &Memory{chunks: maps.Clone(m.chunks), hasLosses: m.hasLosses}
}
