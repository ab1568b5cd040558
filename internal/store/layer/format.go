package layer

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"sync"

	"github.com/datalayer/node-mounts/grant"
)

// The format of an archive, in which a number is an unsigned varint, and a string is its length and its bytes:
//
//	archive = magic, the Header as a JSON string, the root's record, {record, [content]}, 0
//	record  = the numbers and strings of appendRecord
//	content = {length, offset, bytes}, 0
const magic = "node-mounts layer 3\n"

// Header describes an archive.
type Header struct {
	// Base is what the changes apply to.
	Base grant.Base `json:"base"`
	// Owner is the mount's user and group, which [Restore] replaces with another's.
	Owner grant.Owner `json:"owner"`
	// Parent is the digest of the previous archive of the chain, or "" if this one is full.
	Parent string `json:"parent,omitempty"`
}

// The flags of a record. The lowest two bits are its coverage.
const (
	flagSame = 4 << iota
	flagRepeated
	flagsEnd
)

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

func appendString(b []byte, s string) []byte { return append(appendNumbers(b, uint64(len(s))), s...) }

// appendRecord names the entry's parent by the length of its key, which is a prefix of the previous record's.
func appendRecord(b []byte, e *entry) []byte {
	parent, name := split(e.key)
	flags := uint64(e.covers)
	if e.same {
		flags |= flagSame
	}
	if e.repeated {
		flags |= flagRepeated
	}
	b = appendString(appendNumbers(b, uint64(len(parent))+1), name)
	b = appendNumbers(b, flags, uint64(e.mode), uint64(e.uid), uint64(e.gid), uint64(e.seconds), uint64(e.nanos), uint64(e.size), e.link, e.note)
	b = appendNumbers(appendString(b, e.target), uint64(len(e.xattrs)))
	for _, x := range e.xattrs {
		b = appendString(appendString(b, x.name), x.value)
	}
	return b
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// writer writes records and content. After an error, all its calls fail.
type writer struct {
	out     *bufio.Writer
	size    int64 // including what is buffered
	scratch []byte
}

// newWriter returns a writer that calls write with blocks of at least that size.
func newWriter(ctx context.Context, blockSize int, write func([]byte) error) *writer {
	return &writer{out: bufio.NewWriterSize(writerFunc(func(p []byte) (int, error) {
		if err := context.Cause(ctx); err != nil {
			return 0, err
		}
		return len(p), write(p)
	}), blockSize)}
}

func (w *writer) write(p []byte) error {
	w.size += int64(len(p))
	_, err := w.out.Write(p)
	return err
}

func (w *writer) record(e *entry) error {
	w.scratch = appendRecord(w.scratch[:0], e)
	return w.write(w.scratch)
}

func (w *writer) content(content func(visitData) error) error {
	err := content(func(offset int64, data []byte) error {
		w.scratch = appendNumbers(w.scratch[:0], uint64(len(data)), uint64(offset))
		_ = w.write(w.scratch) // the next call fails too
		return w.write(data)
	})
	if err != nil {
		return err
	}
	return w.write([]byte{0})
}

// finish ends a sequence of records.
func (w *writer) finish() error {
	_ = w.write([]byte{0}) // Flush fails too
	return w.out.Flush()
}

// writeArchive writes what produce passes to its sink. It calls wrote after each write to w.
func writeArchive(ctx context.Context, w io.Writer, h Header, wrote func(total int64) error, produce func(sink) error) (Result, error) {
	digest := sha256.New()
	result := Result{Header: h}
	out := newWriter(ctx, 1<<20, func(p []byte) error {
		var hashing sync.WaitGroup // it takes about as long as the write
		hashing.Go(func() { digest.Write(p) })
		defer hashing.Wait()
		if _, err := w.Write(p); err != nil {
			return fileError("write the archive", err)
		}
		result.Size += int64(len(p))
		return wrote(result.Size)
	})
	encoded, _ := json.Marshal(h)                               // cannot fail for this type
	_ = out.write(appendString([]byte(magic), string(encoded))) // it is only buffered
	err := produce(func(e *entry) error {
		if e.is(typeRemoved) && h.Parent == "" { // a full archive has nothing to remove from
			return nil
		}
		if err := out.record(e); err != nil {
			return err
		}
		if !e.hasContent() {
			return nil
		}
		return out.content(e.content)
	})
	if err == nil {
		err = out.finish()
	}
	result.Digest = fmt.Sprintf("sha256:%x", digest.Sum(nil))
	return result, err
}
