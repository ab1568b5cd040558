package diff

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"strings"
	"sync"

	"github.com/klauspost/compress/zlib"
	textdiff "github.com/rogpeppe/go-internal/diff"

	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/worktree"
)

// This file writes the format of git-diff(1). A bufio.Writer keeps its first error, so most writes here are unchecked.

const (
	// maxTextBytes is the size up to which a file is held in memory. A larger one is written as binary.
	maxTextBytes = 2 << 20
	// maxComparedLines limits the lines of both versions, because the library takes about 200 bytes for each. A file
	// with more is replaced as a whole.
	maxComparedLines = 100_000
)

func gitMode(n *view.Node) string {
	switch {
	case isSymlink(n):
		return "120000"
	case n.Mode&0o100 != 0:
		return "100755"
	}
	return "100644"
}

// readText returns the content of a blob, unless it is binary or too large to hold.
func readText(ctx context.Context, b worktree.Blob) (_ []byte, isText bool, _ error) {
	if b.Size > maxTextBytes {
		return nil, false, nil
	}
	text := bytes.NewBuffer(make([]byte, 0, b.Size))
	err := b.Stream(ctx, text)
	return text.Bytes(), bytes.IndexByte(text.Bytes(), 0) < 0, err
}

// writeEdit writes the part of a patch for one path.
func writeEdit(ctx context.Context, w *bufio.Writer, e edit) error {
	if e.hasBoth() && isSymlink(e.before) != isSymlink(e.after) { // Git has no change of the type
		if err := writeEdit(ctx, w, edit{pair: pair{path: e.path, before: e.before}, oldBlob: e.oldBlob}); err != nil {
			return err
		}
		e.before, e.oldBlob = nil, worktree.Blob{}
	}
	if e.changesOnlyMode {
		writeHeader(w, e.pair)
		return nil
	}
	keepsMode := e.hasBoth() && gitMode(e.before) == gitMode(e.after)
	if keepsMode && e.oldBlob.ID == e.newBlob.ID { // only line endings differ, or SameContent has reached its limit
		return nil
	}
	before, wasText, err := readText(ctx, e.oldBlob)
	if err != nil {
		return err
	}
	after, isText, err := readText(ctx, e.newBlob)
	if err != nil {
		return err
	}
	writeHeader(w, e.pair)
	if keepsMode {
		fmt.Fprintf(w, "index %x..%x %s\n", e.oldBlob.ID, e.newBlob.ID, gitMode(e.after))
	} else {
		fmt.Fprintf(w, "index %x..%x\n", e.oldBlob.ID, e.newBlob.ID)
	}
	if wasText && isText {
		return writeText(w, e.pair, before, after)
	}
	return writeBinary(ctx, w, e.newBlob)
}

func writeHeader(w *bufio.Writer, p pair) {
	fmt.Fprintf(w, "diff --git %s %s\n", quote("a/"+p.path), quote("b/"+p.path))
	switch {
	case p.before == nil:
		fmt.Fprintf(w, "new file mode %s\n", gitMode(p.after))
	case p.after == nil:
		fmt.Fprintf(w, "deleted file mode %s\n", gitMode(p.before))
	case gitMode(p.before) != gitMode(p.after):
		fmt.Fprintf(w, "old mode %s\nnew mode %s\n", gitMode(p.before), gitMode(p.after))
	}
}

// quote returns a path as it is, or as a string of C if it has a space or a byte that needs an escape.
func quote(path string) string {
	var escaped []byte
	for _, c := range []byte(path) {
		switch {
		case c == '"' || c == '\\':
			escaped = append(escaped, '\\', c)
		case c < ' ' || c > '~':
			escaped = fmt.Appendf(escaped, `\%03o`, c)
		default:
			escaped = append(escaped, c)
		}
	}
	if len(escaped) == len(path) && !strings.Contains(path, " ") {
		return path
	}
	return `"` + string(escaped) + `"`
}

func writeText(w *bufio.Writer, p pair, before, after []byte) error {
	if bytes.Equal(before, after) { // an empty file was added or deleted, or only the mode has changed
		return nil
	}
	oldName := quote("a/" + p.path)
	newName := quote("b/" + p.path)
	if p.before == nil {
		oldName = "/dev/null"
	}
	if p.after == nil {
		newName = "/dev/null"
	}
	fmt.Fprintf(w, "--- %s\n+++ %s\n", oldName, newName)
	// Git applies a hunk wherever its context matches, also in a file with other content. If the content has decided
	// that the result is safe, one hunk has all of it, so that it applies to nothing else.
	needsExactResult := p.hasBoth() && p.any(isJudgedByContent)
	isTooLong := countLines(before)+countLines(after) > maxComparedLines
	if needsExactResult || isTooLong || !p.hasBoth() {
		fmt.Fprintf(w, "@@ -%s +%s @@\n", lineRange(before), lineRange(after))
		if err := writeLines(w, "-", before); err != nil {
			return err
		}
		return writeLines(w, "+", after)
	}
	unified := textdiff.Diff("", before, "", after)
	_, err := w.Write(unified[bytes.Index(unified, []byte("@@")):]) // without the library's header
	return err
}

func isJudgedByContent(n *view.Node) bool { return isSymlink(n) || n.IsJudgedByContent() }

func countLines(text []byte) (lines int) {
	for range bytes.Lines(text) {
		lines++
	}
	return lines
}

func lineRange(text []byte) string {
	if len(text) == 0 {
		return "0,0"
	}
	return fmt.Sprintf("1,%d", countLines(text))
}

func writeLines(w *bufio.Writer, prefix string, text []byte) error {
	var line []byte
	for content := range bytes.Lines(text) {
		line = append(line[:0], prefix...)
		line = append(line, content...)
		if !bytes.HasSuffix(content, []byte("\n")) {
			line = append(line, "\n\\ No newline at end of file\n"...)
		}
		if _, err := w.Write(line); err != nil {
			return err
		}
	}
	return nil
}

// compressors have Git's level. A new one costs more than most files.
var compressors = sync.OnceValue(func() *sync.Pool {
	return &sync.Pool{New: func() any {
		w, _ := zlib.NewWriterLevel(nil, zlib.BestSpeed) // the level is valid
		return w
	}}
})

// writeBinary writes the whole new content of a file, which is empty if it was deleted. Git checks the old and the new
// content against their object IDs.
func writeBinary(ctx context.Context, w *bufio.Writer, after worktree.Blob) error {
	fmt.Fprintf(w, "GIT binary patch\nliteral %d\n", after.Size)
	lines := &base85Writer{to: w}
	compressed, _ := compressors().Get().(*zlib.Writer)
	defer compressors().Put(compressed)
	compressed.Reset(lines)
	if err := after.Stream(ctx, compressed); err != nil {
		return err
	}
	if err := compressed.Close(); err != nil {
		return err
	}
	if err := lines.flush(); err != nil {
		return err
	}
	return w.WriteByte('\n')
}

// base85Writer writes the lines of a binary patch. Each has a letter for the number of its bytes, and five digits for
// each four of them. The digits are those of RFC 1924, which encoding/ascii85 does not have.
type base85Writer struct {
	to            io.Writer
	pending, line []byte
}

const (
	lineLengths  = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	base85Digits = "0123456789" + lineLengths + "!#$%&()*+-;<=>?@^_`{|}~"
)

func (w *base85Writer) Write(data []byte) (int, error) {
	for rest := data; len(rest) > 0; {
		n := min(len(rest), len(lineLengths)-len(w.pending))
		w.pending, rest = append(w.pending, rest[:n]...), rest[n:]
		if len(w.pending) < len(lineLengths) {
			break
		}
		if err := w.flush(); err != nil {
			return len(data) - len(rest), err
		}
	}
	return len(data), nil
}

func (w *base85Writer) flush() error {
	if len(w.pending) == 0 {
		return nil
	}
	w.line = append(w.line[:0], lineLengths[len(w.pending)-1])
	for start := 0; start < len(w.pending); start += 4 {
		var group [4]byte
		copy(group[:], w.pending[start:])
		value := binary.BigEndian.Uint32(group[:])
		var digits [5]byte
		for i := len(digits) - 1; i >= 0; i-- {
			digits[i], value = base85Digits[value%85], value/85
		}
		w.line = append(w.line, digits[:]...)
	}
	w.pending = w.pending[:0]
	w.line = append(w.line, '\n')
	_, err := w.to.Write(w.line)
	return err
}
