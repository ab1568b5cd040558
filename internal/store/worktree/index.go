package worktree

import (
	"bytes"
	"context"
	"crypto/sha1"
	"errors"
	"io"
	"slices"
	"strings"

	"github.com/go-git/go-git/v5/plumbing/filemode"
	gitindex "github.com/go-git/go-git/v5/plumbing/format/index"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// An index of 100,000 files has about 10 MiB, and takes as much memory.
const (
	maxIndexBytes = 16 << 20
	// maxIndexesBytes limits the memory for all indexes of a request. As many bytes of their files may be read twice.
	maxIndexesBytes = 24 << 20
	entryBytes      = 56
)

const (
	errLargeIndex   unusableError = "is too large"
	errUnknownIndex unusableError = "is split, uses SHA-256 or is damaged"
	errHiddenIndex  unusableError = "is unreadable or outside the mount"
)

// Indexes reads each distinct index once, and limits their total size. The zero value is ready for use.
type Indexes struct {
	results                map[pack.Digest]indexResult
	fileBytes, memoryBytes int64
}

type indexResult struct {
	index *index
	err   error
}

// index is Git's list of tracked paths. A nil index has none.
type index struct {
	entries []entry // sorted by name
	// names maps IDs to a path with that content. It is nil until it is needed.
	names map[ID]string
}

// entry is a tracked path. In a sparse index, it may also be a directory, whose name ends with a slash.
type entry struct {
	name string
	id   ID
	// size and mtime are the lower bits of those that the file had when it was added.
	size, mtime          uint32
	isGitlink, isSkipped bool
}

// read returns the index in a Git directory, or nil. Errors: also unusableError.
func (all *Indexes) read(ctx context.Context, gitDir *view.Node) (*index, error) {
	if gitDir == nil {
		return nil, errHiddenIndex
	}
	file, err := child(ctx, gitDir, "index")
	switch {
	case errors.Is(err, layer.ErrDamaged):
		return nil, errUnknownIndex
	case file == nil:
		return nil, err
	case !file.Mode.IsRegular() || !file.IsReadable():
		return nil, errHiddenIndex
	}
	result, isKnown := all.results[file.Digest()]
	if isKnown {
		return result.index, result.err
	}
	if file.Size > maxIndexBytes || all.fileBytes+file.Size > 2*maxIndexesBytes || all.memoryBytes > maxIndexesBytes {
		return nil, errLargeIndex
	}
	all.fileBytes += file.Size
	all.memoryBytes += 4 * entryBytes // for its place in results
	result.index, result.err = all.decode(ctx, file)
	if all.results == nil {
		all.results = map[pack.Digest]indexResult{}
	}
	all.results[file.Digest()] = result
	return result.index, result.err
}

func (all *Indexes) decode(ctx context.Context, file *view.Node) (*index, error) {
	content, err := readFile(ctx, file)
	if errors.Is(err, layer.ErrDamaged) {
		return nil, errUnknownIndex
	}
	if err != nil {
		return nil, err
	}
	in := &indexInput{rest: content, bytesLeft: maxIndexesBytes - all.memoryBytes}
	err = gitindex.NewDecoder(in).Decode(&in.decoded)
	in.collect()
	lacksChecksum := bytes.HasSuffix(content, make([]byte, sha1.Size)) // as with index.skipHash
	// Only a sparse index has directories, and it cannot also be split.
	isSparse := slices.ContainsFunc(in.entries, func(e entry) bool { return strings.HasSuffix(e.name, "/") })
	switch {
	case in.bytesLeft < 0:
		return nil, errLargeIndex
	case errors.Is(err, gitindex.ErrInvalidChecksum) && lacksChecksum:
	case errors.Is(err, gitindex.ErrUnknownExtension) && isSparse:
	case err != nil:
		return nil, errUnknownIndex
	}
	all.memoryBytes = maxIndexesBytes - in.bytesLeft
	slices.SortStableFunc(in.entries, func(a, b entry) int { return strings.Compare(a.name, b.name) })
	return &index{entries: in.entries}, nil
}

// indexInput bounds the memory of the library's decoder, which has no limits: version 4 repeats a name of any length in
// 64 bytes. It gives the decoder about one entry at a time, and moves what that has decoded into entries.
type indexInput struct {
	rest      []byte
	decoded   gitindex.Index
	entries   []entry
	bytesLeft int64
}

func (in *indexInput) Read(p []byte) (int, error) {
	const minEntryBytes = 64
	in.collect()
	if len(in.rest) == 0 || in.bytesLeft < 0 {
		return 0, io.EOF
	}
	n := copy(p[:min(len(p), minEntryBytes)], in.rest)
	in.rest = in.rest[n:]
	return n, nil
}

func (in *indexInput) collect() {
	for _, e := range in.decoded.Entries {
		in.bytesLeft -= entryBytes + int64(len(e.Name))
		in.entries = append(in.entries, entry{e.Name, ID(e.Hash), e.Size, uint32(e.ModifiedAt.Unix()), e.Mode == filemode.Submodule, e.SkipWorktree})
	}
	in.decoded.Entries = in.decoded.Entries[:0]
	if trees := in.decoded.Cache; trees != nil {
		trees.Entries = trees.Entries[:0]
	}
	if conflicts := in.decoded.ResolveUndo; conflicts != nil {
		conflicts.Entries = conflicts.Entries[:0]
	}
}

// search returns the position of the first entry that does not sort before a name.
func (x *index) search(name string) int {
	i, _ := slices.BinarySearchFunc(x.entries, name, func(e entry, name string) int { return strings.Compare(e.name, name) })
	return i
}

// between returns the entries from one name up to another, without the latter.
func (x *index) between(first, end string) []entry {
	if x == nil {
		return nil
	}
	return x.entries[x.search(first):x.search(end)]
}

// skipped returns the entries that are marked skip-worktree.
func (x *index) skipped() (marked []entry) {
	if x == nil {
		return nil
	}
	for _, e := range x.entries {
		if e.isSkipped {
			marked = append(marked, e)
		}
	}
	return marked
}

// at returns the entries of a path. A conflict has several.
func (x *index) at(name string) []entry { return x.between(name, name+"\x00") }

// beneath returns the entries in a directory, at any depth. "0" follows the slash in ASCII.
func (x *index) beneath(dir string) []entry { return x.between(dir+"/", dir+"0") }

func (x *index) isGitlink(name string) bool {
	return slices.ContainsFunc(x.at(name), func(e entry) bool { return e.isGitlink })
}

func (x *index) isSkipped(name string, isDir bool) bool {
	if x == nil {
		return false
	}
	if i := x.search(name); i > 0 {
		previous := x.entries[i-1]
		if isInSparseDir := strings.HasSuffix(previous.name, "/") && strings.HasPrefix(name, previous.name); isInSparseDir {
			return previous.isSkipped
		}
	}
	entries := x.at(name)
	if isDir {
		entries = x.beneath(name)
	}
	return len(entries) > 0 && !slices.ContainsFunc(entries, func(e entry) bool { return !e.isSkipped })
}

// nameOf returns a path whose entry has that ID, or "".
func (x *index) nameOf(id ID) string {
	if x == nil {
		return ""
	}
	if x.names == nil {
		x.names = map[ID]string{}
		for _, e := range x.entries {
			x.names[e.id] = e.name
		}
	}
	return x.names[id]
}
