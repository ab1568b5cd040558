// Package pack stores chunks, which are named by their digests, in immutable files.
package pack

import (
	"bytes"
	"context"
	"errors"
	"path"

	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// MaxChunk limits the plain bytes of a chunk.
const MaxChunk = 1 << 20

// TreeMagic starts every tree chunk, such as a directory's listing, and no chunk of file data. Tree chunks are about 2%
// of a workspace, and are often read without the data. A Writer therefore stores them together.
const TreeMagic = "\xf5NM"

func isTreeChunk(plain []byte) bool { return bytes.HasPrefix(plain, []byte(TreeMagic)) }

// ErrDamaged means that a chunk is missing, or does not have its digest. An error of the storage is never ErrDamaged.
var ErrDamaged = errors.New("the stored data is damaged")

// ErrNewer means that a record or a tree has a format that this release does not know. It is never ErrDamaged, so
// nothing repairs, replaces or drops that data.
var ErrNewer = errors.New("a newer release of Node Mounts has saved the data, which is intact: upgrade to that release")

// Pack describes a file of chunks, as a record lists it.
type Pack struct {
	Name   string `json:"name"` // in its Dir
	Size   int64  `json:"size"`
	Chunks int64  `json:"chunks"`
	// Damaged marks a pack of which something could not be read. A writer relies on none of its chunks, and a reader
	// still tries them.
	Damaged bool `json:"damaged,omitempty"`
}

// Dir is a directory of packs.
type Dir struct {
	Storage storage.Storage
	Path    string
	// Tables is where a Reader or a Writer keeps what it knows of each chunk, and a Reader without a Cache what
	// it fetches ahead.
	Tables table.Space
	// Cache, unless it is nil, gets all that a Writer writes. CacheUse says what a Reader does with it.
	Cache    DiskCache
	CacheUse CacheUse
}

// file returns the name of a pack in the storage.
func (d Dir) file(pack string) string { return path.Join(d.Path, pack) }

// Source reads chunks. It is safe for concurrent use.
type Source interface {
	// Get returns a verified chunk. It uses buf if that has the capacity. Errors: ErrDamaged, and those of the storage.
	Get(ctx context.Context, d Digest, buf []byte) ([]byte, error)
}

// Sink stores chunks.
type Sink interface {
	// Has reports whether the chunk is stored already.
	Has(d Digest) bool
	// Put stores a chunk, unless it is stored already. It does not keep data.
	Put(ctx context.Context, data []byte) (Digest, error)
}

// LossReporter is a Sink that can tell whether it still contains all that it was given.
type LossReporter interface {
	// MayHaveLosses reports whether a pack is missing, truncated, or marked as damaged.
	MayHaveLosses() bool
}

// TotalSize returns the bytes that the packs take in the store.
func TotalSize(packs []Pack) (bytes int64) {
	for _, p := range packs {
		bytes += p.Size
	}
	return bytes
}
