package format

import (
	"encoding/binary"
	"errors"

	"github.com/datalayer/node-mounts/internal/store/pack"
)

// This file lets a Writer take a directory from an earlier tree without its entries. The result is the same as with them.

// ErrLinksChanged means that a directory cannot be reused, because a hard link in it would be stored differently now.
var ErrLinksChanged = errors.New("the hard links of an unchanged directory have changed")

// Subtree is all that a Writer needs to know of the entries beneath a directory, apart from their hard links.
type Subtree struct {
	Listing Ref
	// These are its share of the totals in Header.
	Entries, Bytes, DiskBytes int64
}

// SubtreeSize is the length of an encoded Subtree.
const SubtreeSize = 32 + 3*8

// AppendTo appends an encoding for a file on the node.
func (s Subtree) AppendTo(b []byte) []byte {
	b = append(b, s.Listing.Digest[:]...)
	for _, total := range []int64{s.Entries, s.Bytes, s.DiskBytes} {
		b = binary.LittleEndian.AppendUint64(b, uint64(total))
	}
	return b
}

// ParseSubtree reverses AppendTo.
func ParseSubtree(b []byte) Subtree {
	digest := pack.Digest(b)
	total := func(i int) int64 { return int64(binary.LittleEndian.Uint64(b[len(digest)+8*i:])) }
	s := Subtree{Entries: total(0), Bytes: total(1), DiskBytes: total(2)}
	if !digest.IsZero() {
		s.Listing = Ref{Form: FormList, Digest: digest}
	}
	return s
}

// LinkNumber is the number of a file with several names in a tree.
type LinkNumber struct {
	Number uint32
	// FirstTry differs from Number if an earlier file had taken it. It is set for the first name.
	FirstTry uint32
}

// Placement is how a Writer has stored an entry.
type Placement struct {
	Link LinkNumber
	// IsReusable is false if other entries have decided that, in a way which ReuseLink does not check.
	IsReusable bool
}

// Placement describes the entry that was added last.
func (w *Writer) Placement() Placement { return w.placement }

// Reuse completes the directory that was added last. The sink must contain all chunks of s, and every entry in it must have
// been reusable. The caller passes each name of a hard link in it to ReuseLink, in order.
func (w *Writer) Reuse(s Subtree) {
	w.dirs.Values[len(w.dirs.Values)-1].item.Stored = s.Listing
	w.header.Entries += s.Entries
	w.header.Bytes += s.Bytes
	w.header.DiskBytes += s.DiskBytes
}

// ReuseLink takes the place of Add for a name of a file whose Entry.Link is link. Errors: ErrLinksChanged.
func (w *Writer) ReuseLink(link uint64, was LinkNumber, isRepeated bool) error {
	if number, isKnown := w.links.Get(link); isKnown || isRepeated {
		if !isRepeated || number != was.Number {
			return ErrLinksChanged
		}
		return nil
	}
	needsSecondTry := was.FirstTry == 0 || w.usedLinks.Has(was.FirstTry)
	if hadSecondTry := was.FirstTry != was.Number; needsSecondTry != hadSecondTry {
		return ErrLinksChanged
	}
	if needsSecondTry && w.usedLinks.Has(was.Number) {
		return ErrLinksChanged
	}
	w.links.Set(link, was.Number)
	w.usedLinks.Set(was.Number, struct{}{})
	return nil
}
