package worktree

import (
	"bytes"
	"context"
	"crypto/sha1"
	"errors"
	"fmt"
	"io"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
)

// ErrConverted means that Git stores other content than the file has, and that only Git could compute it.
var ErrConverted = errors.New("the file's attributes convert it")

const (
	// maxBlobBytes limits what the calls of Blob for one tree read.
	maxBlobBytes = 2 << 30
	// maxPointerBytes is the limit of Git LFS for a pointer.
	maxPointerBytes = 1024
)

// ID is the object ID of a blob.
type ID [sha1.Size]byte

// Blob is what Git stores for a file or a symlink. The zero value is that of a path that does not exist.
type Blob struct {
	ID   ID
	Size int64

	node *view.Node
	// isNormalized is set if the blob has LF where the file has CRLF.
	isNormalized bool
}

// Stream writes the content.
func (b Blob) Stream(ctx context.Context, w io.Writer) error {
	switch {
	case b.node == nil:
		return nil
	case b.node.Target != "":
		_, err := io.WriteString(w, b.node.Target)
		return err
	case !b.isNormalized:
		return b.node.Stream(ctx, w)
	}
	normalizer := &normalizer{to: w}
	if err := b.node.Stream(ctx, normalizer); err != nil {
		return err
	}
	return normalizer.flush()
}

// Blob reads and verifies a stored file or symlink, which may be nil, and returns what Git would store for it.
//
// Errors: also ErrConverted.
func (t *Tree) Blob(ctx context.Context, n *view.Node) (Blob, error) {
	if n == nil {
		return Blob{}, nil
	}
	if n.Target != "" {
		return t.hash(ctx, Blob{node: n, Size: int64(len(n.Target))}, io.Discard)
	}
	c, err := t.conversionOf(ctx, n)
	switch {
	case err != nil:
		return Blob{}, err
	case c.isFiltered:
		return t.unfiltered(ctx, n, c.filter)
	}
	return t.normalize(ctx, n, c.normalization)
}

// staged returns the entry of a file in the index, or the zero value.
func (t *Tree) staged(ctx context.Context, n *view.Node) (entry, error) {
	x, name, err := t.indexOf(ctx, n.Path)
	if entries := x.at(name); len(entries) > 0 {
		return entries[0], nil
	}
	return entry{}, err
}

// unfiltered returns a file with a filter as it is, if the index shows that Git has stored it so. That holds for a
// pointer of Git LFS, and for a filter that is not installed.
func (t *Tree) unfiltered(ctx context.Context, n *view.Node, filter string) (Blob, error) {
	staged, err := t.staged(ctx, n)
	if err != nil {
		return Blob{}, err
	}
	isLFSContent := filter == "lfs" && n.Size > maxPointerBytes
	if staged.name == "" || isLFSContent {
		return Blob{}, ErrConverted
	}
	raw, err := t.hash(ctx, Blob{node: n, Size: n.Size}, io.Discard)
	if err == nil && raw.ID != staged.id {
		return Blob{}, ErrConverted
	}
	return raw, err
}

// normalize follows crlf_to_git in Git's convert.c. The index takes precedence, because Git does not read a file again
// that it has added, even if the attributes have changed since.
func (t *Tree) normalize(ctx context.Context, n *view.Node, when normalization) (Blob, error) {
	stats := textStats{countsOnlyCRLF: when != ifText}
	raw, err := t.hash(ctx, Blob{node: n, Size: n.Size}, &stats)
	if err != nil || stats.crlf == 0 {
		return raw, err
	}
	staged, err := t.staged(ctx, n)
	if err != nil || raw.ID == staged.id {
		return raw, err
	}
	isDetected := when == ifText && !stats.isBinary()
	isConverted := when == always || isDetected
	mayBeStaged := staged.size == uint32(n.Size)
	if !isConverted && !mayBeStaged {
		return raw, nil
	}
	normalized, err := t.hash(ctx, Blob{node: n, Size: n.Size - stats.crlf, isNormalized: true}, io.Discard)
	switch {
	case err != nil || normalized.ID == staged.id:
		return normalized, err
	case !isConverted:
		return raw, nil
	case t.base == t && staged.name != "": // the checkout has converted a blob with mixed line endings
		return Blob{}, ErrConverted
	case when == always || staged.name == "":
		return normalized, nil
	}
	if hasCRLF, err := t.base.hasCRLF(ctx, staged.id, n.Path); hasCRLF || err != nil {
		return raw, err
	}
	return normalized, nil
}

// hasCRLF reports whether the text with that ID has CRLF, as far as the tree of the base shows. If the base lacks the
// ID, Git has added that version with the line endings of the base's file at the same path.
func (t *Tree) hasCRLF(ctx context.Context, id ID, name string) (bool, error) {
	x, _, err := t.indexOf(ctx, "")
	if err != nil {
		return false, err
	}
	if original := x.nameOf(id); original != "" {
		name = original
	}
	file, err := regularFile(ctx, t.view.Root(), name)
	if file == nil {
		return false, err
	}
	staged, err := t.staged(ctx, file)
	if err != nil {
		return false, err
	}
	var stats textStats
	raw, err := t.hash(ctx, Blob{node: file, Size: file.Size}, &stats)
	return raw.ID == staged.id && stats.crlf > 0 && !stats.isBinary(), err
}

// hash returns b with its ID, and also writes its content to w.
func (t *Tree) hash(ctx context.Context, b Blob, w io.Writer) (Blob, error) {
	t.blobBytes += b.Size
	if t.blobBytes > maxBlobBytes {
		return Blob{}, fmt.Errorf("%w for a patch: their files have more than %d MiB", layer.ErrTooLarge, maxBlobBytes>>20)
	}
	id := sha1.New()
	fmt.Fprintf(id, "blob %d\x00", b.Size)
	err := b.Stream(ctx, io.MultiWriter(id, w))
	b.ID = ID(id.Sum(nil))
	return b, err
}

// textStats counts what is written to it.
type textStats struct {
	// countsOnlyCRLF is several times as fast, but rules isBinary out.
	countsOnlyCRLF bool

	bytes [256]int64
	crlf  int64
	last  byte
}

func (s *textStats) Write(data []byte) (int, error) {
	if len(data) == 0 {
		return 0, nil
	}
	if s.last == '\r' && data[0] == '\n' {
		s.crlf++
	}
	s.crlf += int64(bytes.Count(data, []byte("\r\n")))
	s.last = data[len(data)-1]
	if !s.countsOnlyCRLF {
		for _, c := range data {
			s.bytes[c]++
		}
	}
	return len(data), nil
}

// isBinary follows convert_is_binary in Git's convert.c.
func (s *textStats) isBinary() bool {
	const backspace, escape, endOfFile, del = 0x08, 0x1b, 0x1a, 0x7f
	var printable, other int64
	for c, count := range s.bytes {
		switch {
		case c == '\r' || c == '\n':
		case c >= ' ' && c != del, c == backspace, c == '\t', c == escape, c == '\f':
			printable += count
		default:
			other += count
		}
	}
	if s.last == endOfFile {
		other--
	}
	return s.bytes['\r'] > s.crlf || s.bytes[0] > 0 || printable>>7 < other
}

// normalizer replaces CRLF by LF.
type normalizer struct {
	to io.Writer
	// holdsCR is set if the last write has ended with a CR, which the next one may complete.
	holdsCR bool
}

func (n *normalizer) Write(data []byte) (int, error) {
	if len(data) == 0 {
		return 0, nil
	}
	if data[0] != '\n' {
		if err := n.flush(); err != nil {
			return 0, err
		}
	}
	var complete []byte
	complete, n.holdsCR = bytes.CutSuffix(data, []byte("\r"))
	_, err := n.to.Write(bytes.ReplaceAll(complete, []byte("\r\n"), []byte("\n")))
	return len(data), err
}

func (n *normalizer) flush() error {
	if !n.holdsCR {
		return nil
	}
	n.holdsCR = false
	_, err := io.WriteString(n.to, "\r")
	return err
}
