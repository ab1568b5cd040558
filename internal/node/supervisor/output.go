package supervisor

import (
	"bytes"
	"fmt"
	"io"
	"sync/atomic"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/datalayer/node-mounts/internal/fuselog"
)

const (
	// maxQueued is how many writes wait; children's lines may take half.
	maxQueued = 256
	// maxLine is how many bytes of a line of a child are copied; the rest of it follows as another line.
	maxLine = 2 << 10
)

// Output writes lines to a writer that may stall, such as a standard error that a
// container runtime does not read while it restarts. Writing to it never waits: what
// finds no room is counted and lost.
type Output struct {
	queue   chan []byte // nil ends it
	lost    atomic.Int64
	written chan struct{} // closed after the end of the queue
}

// NewOutput starts an Output. Close ends it.
func NewOutput(w io.Writer) *Output {
	o := &Output{queue: make(chan []byte, maxQueued), written: make(chan struct{})}
	go func() {
		defer close(o.written)
		for line := range o.queue {
			if line == nil {
				return
			}
			if lost := o.lost.Swap(0); lost > 0 {
				_, _ = fmt.Fprintf(w, "node-mounts-supervisor: writes were lost, because nobody read them: %d\n", lost)
			}
			_, _ = w.Write(line) // there is nowhere to say that it failed
		}
	}()
	return o
}

// Write queues whole lines. It reports success also when they are lost.
func (o *Output) Write(p []byte) (int, error) {
	o.put(append([]byte{}, p...), maxQueued)
	return len(p), nil
}

// put queues a line, unless so many wait.
func (o *Output) put(line []byte, most int) {
	if len(o.queue) >= most {
		o.lost.Add(1)
		return
	}
	select {
	case o.queue <- line:
	default:
		o.lost.Add(1)
	}
}

// Close waits until all is written, but no longer than within.
func (o *Output) Close(within time.Duration) {
	late := time.After(within)
	select {
	case o.queue <- nil:
	case <-late:
		return
	}
	select {
	case <-o.written:
	case <-late:
	}
}

// childOutput is what a child prints: copied line by line, and its end kept.
type childOutput struct {
	prefix string
	to     *Output
	panics *atomic.Uint64 // counts the lines that report one; may be nil

	line []byte // the line under way
	tail []byte // the last MaxWords bytes
}

// Write takes a part of the output.
func (w *childOutput) Write(p []byte) (int, error) {
	w.tail = append(w.tail, p...)
	if excess := len(w.tail) - MaxOutput; excess > 0 {
		w.tail = append(w.tail[:0], w.tail[excess:]...)
	}
	for _, b := range p {
		if b != '\n' {
			w.line = append(w.line, b)
		}
		if b == '\n' || len(w.line) >= maxLine {
			w.flush()
		}
	}
	return len(p), nil
}

// flush writes the line under way. What a terminal or a reader of the log could take
// for something else is shown as a dot.
func (w *childOutput) flush() {
	if len(w.line) == 0 {
		return
	}
	if w.panics != nil && fuselog.IsPanic(string(w.line)) {
		w.panics.Add(1)
	}
	line := make([]byte, 0, len(w.prefix)+len(w.line)+1)
	line = append(line, w.prefix...)
	line = append(line, bytes.Map(printable, w.line)...)
	if w.to != nil {
		w.to.put(append(line, '\n'), maxQueued/2)
	}
	w.line = w.line[:0]
}

func printable(r rune) rune {
	if r == utf8.RuneError || r != '\t' && !unicode.IsPrint(r) {
		return '.'
	}
	return r
}

// finish is the end of the output, once the child has ended.
func (w *childOutput) finish() string {
	w.flush()
	tail := w.tail
	// The first character may have been cut.
	for i := 0; i < utf8.UTFMax-1 && len(w.tail) == MaxOutput && len(tail) > 0 && !utf8.RuneStart(tail[0]); i++ {
		tail = tail[1:]
	}
	// Lines are kept, and nothing else that moves a terminal's cursor: it is shown to users.
	return string(bytes.Map(func(r rune) rune {
		if r == '\n' {
			return r
		}
		return printable(r)
	}, tail))
}
