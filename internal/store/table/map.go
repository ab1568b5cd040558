package table

import (
	"hash/maphash"
	"math/bits"
)

// Map is a hash table whose keys cannot be deleted. K and V must contain no pointer. It takes up to three times the size
// of its keys and values, and four times while it grows. It is not safe for concurrent use.
type Map[K comparable, V any] struct {
	space Space
	// The seed keeps a tenant from choosing keys that collide.
	seed  maphash.Seed
	slots *Array[slot[K, V]]
	count int
}

type slot[K comparable, V any] struct {
	key    K
	value  V
	isUsed bool
}

// NewMap returns an empty map.
func NewMap[K comparable, V any](s Space) *Map[K, V] {
	const firstSlots = 8
	return &Map[K, V]{space: s, seed: maphash.MakeSeed(), slots: NewArray[slot[K, V]](s, firstSlots)}
}

// Len returns the number of keys.
func (m *Map[K, V]) Len() int { return m.count }

// Get returns the value of a key, or the zero value.
func (m *Map[K, V]) Get(key K) (_ V, isKnown bool) {
	_, found := m.find(key)
	return found.value, found.isUsed
}

// Has reports whether the key has been set.
func (m *Map[K, V]) Has(key K) bool {
	_, found := m.find(key)
	return found.isUsed
}

// Set adds a key, or replaces its value.
func (m *Map[K, V]) Set(key K, value V) {
	i, found := m.find(key)
	m.slots.Set(i, slot[K, V]{key: key, value: value, isUsed: true})
	if !found.isUsed {
		m.count++
	}
	if isCrowded := m.count > m.slots.Len()/4*3; isCrowded {
		m.grow()
	}
}

// find returns the slot that has the key, or the free one where it belongs. The slots are nearly in the order of their
// hashes, so grow reads and writes its files from start to end.
func (m *Map[K, V]) find(key K) (int, slot[K, V]) {
	first, _ := bits.Mul64(maphash.Comparable(m.seed, key), uint64(m.slots.Len()))
	for i := int(first); ; i = (i + 1) % m.slots.Len() {
		if s := m.slots.Get(i); !s.isUsed || s.key == key {
			return i, s
		}
	}
}

func (m *Map[K, V]) grow() {
	old := m.slots
	m.slots = NewArray[slot[K, V]](m.space, 2*old.Len())
	for i := range old.Len() {
		if s := old.Get(i); s.isUsed {
			free, _ := m.find(s.key)
			m.slots.Set(free, s)
		}
	}
}
