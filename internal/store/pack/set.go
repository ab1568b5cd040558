package pack

import (
	"iter"
	"slices"
)

// Set is a set of the chunks of a Reader, with one bit for each. It is not safe for concurrent use.
type Set struct {
	reader *Reader
	packs  []packSet // in the order of the reader's
}

// packSet is the part of a Set that is in one pack.
type packSet struct {
	bits  []byte // one for each entry
	usage Usage
}

func (p packSet) has(i int) bool { return p.bits[i/8]&(1<<(i%8)) != 0 }

// Usage is how much of a pack the chunks of a Set take. Bytes includes their entries, so it is the size of the pack if
// the set has all of its chunks.
type Usage struct{ Chunks, Bytes int64 }

// NewSet returns an empty set.
func (r *Reader) NewSet() *Set {
	s := &Set{reader: r, packs: make([]packSet, len(r.packs))}
	for i, p := range r.packs {
		s.packs[i].bits = make([]byte, (p.index.len()+7)/8)
	}
	return s
}

// Clone returns an independent copy.
func (s *Set) Clone() *Set {
	clone := &Set{reader: s.reader, packs: slices.Clone(s.packs)}
	for i, p := range clone.packs {
		clone.packs[i].bits = slices.Clone(p.bits)
	}
	return clone
}

// Has reports whether the chunk has been added.
func (s *Set) Has(d Digest) bool {
	for l := range s.reader.copies(d) {
		if s.packs[l.pack()].has(l.entry()) {
			return true
		}
	}
	return false
}

// Add adds a chunk, and reports whether the set lacked it. A chunk that no pack has cannot be added, and is new each
// time.
//
// It counts every copy, because any of them may be the only intact one. A copy that is known to be damaged counts only
// if there is no other, since a backup can still repair it.
func (s *Set) Add(d Digest) (isNew bool) {
	if s.Has(d) {
		return false
	}
	hasGoodCopy := s.reader.Has(d)
	for l, e := range s.reader.copies(d) {
		if hasGoodCopy && s.reader.isDamaged(l, d) {
			continue
		}
		p := &s.packs[l.pack()]
		p.bits[l.entry()/8] |= 1 << (l.entry() % 8)
		p.usage.Chunks++
		p.usage.Bytes += e.length + Overhead
	}
	return true
}

// Usage returns how much of the pack with this name is in the set.
func (s *Set) Usage(name string) Usage {
	number, isOpen := s.reader.byName[name]
	if !isOpen {
		return Usage{}
	}
	return s.packs[number].usage
}

// Bytes returns what the chunks of the set take in all packs.
func (s *Set) Bytes() (total int64) {
	for _, p := range s.packs {
		total += p.usage.Bytes
	}
	return total
}

// Chunks yields the chunks of the set that are in the pack with this name, in the order of the file.
func (s *Set) Chunks(name string) iter.Seq[Digest] {
	return func(yield func(Digest) bool) {
		number, isOpen := s.reader.byName[name]
		if !isOpen {
			return
		}
		index := s.reader.packs[number].index
		for i := range index.len() {
			if s.packs[number].has(i) && !yield(index.at(i).digest) {
				return
			}
		}
	}
}
