package pack

import (
	"encoding/binary"

	"github.com/datalayer/node-mounts/internal/store/table"
)

// A pack is the stored bytes of its chunks, followed by an index with one entry for each. An entry has the digest, the
// offset (4 bytes), the encoding (1 byte) and the stored length (3 bytes). No entry depends on another, so a damaged
// byte costs one chunk. docs/reference/store-format.md is the specification.

const (
	// Overhead is the most that a chunk takes in a pack beyond its plain bytes. It is the size of an entry.
	Overhead = 40

	// MaxChunks limits the chunks of the packs that are opened together. A Reader takes 48 bytes of Dir.Tables for each:
	// 75 MiB for 100 GiB in chunks of 64 KiB, and 768 MiB at this limit.
	MaxChunks = 1 << 24

	// MaxPackChunks limits the chunks of one pack.
	MaxPackChunks = 1 << 16
	// MaxPackSize limits its bytes.
	MaxPackSize = 1 << 30
)

// encoding says how a chunk is stored.
type encoding byte

const (
	encodingRaw encoding = iota
	encodingZstd
)

// entry locates a chunk in its pack.
type entry struct {
	digest         Digest
	offset, length int64
	encoding       encoding
}

func (e entry) end() int64 { return e.offset + e.length }

// index is the entries of a pack as they are stored, which is also their most compact form in memory.
type index struct {
	all   *table.Array[byte] // has the indexes of all packs of a Reader
	start int                // in all
	count int
}

func (x index) len() int { return x.count }

func (x index) at(i int) entry {
	var stored [Overhead]byte
	x.all.Use(func(all []byte) { copy(stored[:], all[x.start+i*Overhead:]) })
	digest, rest := stored[:], stored[len(Digest{}):]
	return entry{
		digest:   Digest(digest),
		offset:   int64(binary.BigEndian.Uint32(rest)),
		encoding: encoding(rest[4]),
		length:   int64(binary.BigEndian.Uint32(rest[4:]) & (1<<24 - 1)),
	}
}

func appendEntry(x []byte, e entry) []byte {
	x = append(x, e.digest[:]...)
	x = binary.BigEndian.AppendUint32(x, uint32(e.offset))
	return binary.BigEndian.AppendUint32(x, uint32(e.encoding)<<24|uint32(e.length))
}

// indexOffset returns where the chunks end and the index starts.
func (p Pack) indexOffset() int64 { return p.Size - p.Chunks*Overhead }

// isPlausible reports whether a Writer could have written such a pack.
func (p Pack) isPlausible() bool {
	hasValidCount := p.Chunks > 0 && p.Chunks <= MaxPackChunks
	return hasValidCount && p.Size <= MaxPackSize && p.Size >= p.Chunks*Overhead
}

// contains reports whether e is a valid entry of the pack.
func (p Pack) contains(e entry) bool {
	isInside := e.length <= MaxChunk && e.end() <= p.indexOffset()
	return isInside && e.encoding <= encodingZstd && !e.digest.IsZero()
}
