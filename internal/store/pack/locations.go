package pack

import (
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/datalayer/node-mounts/internal/store/table"
)

// location is a hash of a digest, the number of a pack and that of its entry, from the highest bits to the lowest.
type location uint64

const (
	entryBits = 16 // for MaxPackChunks
	packBits  = 20
	maxPacks  = 1 << packBits
	placeMask = 1<<(packBits+entryBits) - 1
)

func (l location) pack() int  { return int(l & placeMask >> entryBits) }
func (l location) entry() int { return int(l & (1<<entryBits - 1)) }

// unsortedLookups take about half as long as the sort. The save or the rewind of a small change needs fewer.
const unsortedLookups = 100

// locations finds the valid entries of packs by their digests. It is safe for concurrent use.
type locations struct {
	seed     maphash.Seed // keeps a tenant from choosing the hashes
	count    int
	isSorted atomic.Bool

	mu      sync.Mutex // guards lookups, and all until isSorted is set
	all     *table.Array[location]
	lookups int
}

func newLocations(tables table.Space, packs []openPack) *locations {
	entries := 0
	for _, p := range packs {
		entries += p.index.len()
	}
	s := &locations{seed: maphash.MakeSeed(), all: table.NewArray[location](tables, entries)}
	for number, p := range packs {
		for i := range p.index.len() {
			if e := p.index.at(i); p.contains(e) {
				s.all.Set(s.count, s.hash(e.digest)|location(number)<<entryBits|location(i))
				s.count++
			}
		}
	}
	return s
}

func (s *locations) hash(d Digest) location {
	return location(maphash.Bytes(s.seed, d[:])) &^ placeMask
}

// appendMatches appends the locations with the hash of a digest, in the order of the packs.
func (s *locations) appendMatches(found []location, d Digest) []location {
	if !s.isSorted.Load() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.lookups++
		if s.lookups == unsortedLookups {
			s.all.Use(func(all []location) { slices.Sort(all[:s.count]) })
			s.isSorted.Store(true)
		}
	}
	hash := s.hash(d)
	s.all.Use(func(all []location) {
		all = all[:s.count]
		if s.isSorted.Load() {
			first, _ := slices.BinarySearch(all, hash)
			end := first
			for end < len(all) && all[end]&^placeMask == hash {
				end++
			}
			all = all[first:end]
		}
		for _, l := range all {
			if l&^placeMask == hash {
				found = append(found, l)
			}
		}
	})
	return found
}
