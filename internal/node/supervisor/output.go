package supervisor

import (
	"bytes"
	"fmt"
	"io"
	"sync/atomic"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/datalayer/node-mounts/internal/telemetry/fuselog"
)

const (
	// maxQueued is the capacity of the write queue. Children's lines may fill only half of it,
	// which leaves room for the supervisor's own.
	maxQueued = 256
	// maxLine is the length in bytes at which a child's line is split.
	maxLine = 2 << 10
)

// Output is a non-blocking writer in front of one that may stall, such as standard error while the
// container runtime restarts. When its queue is full, writes are counted and dropped.
type Output struct {
	queue chan []byte // nil stops the writer goroutine
	lost  atomic.Int64
	done  chan struct{} // closed when the writer goroutine returns
}

// NewOutput returns an Output that writes to w until it is closed.
func NewOutput(w io.Writer) *Output {
	o := &Output{queue: make(chan []byte, maxQueued), done: make(chan struct{})}
	go func() {
		defer close(o.done)
		for line := range o.queue {
			if line == nil {
				return
			}
			if lost := o.lost.Swap(0); lost > 0 {
				_, _ = fmt.Fprintf(w, "node-mounts-supervisor: writes dropped because the output was blocked: %d\n", lost)
			}
			_, _ = w.Write(line) // there is nowhere to report a failure
		}
	}()
	return o
}

// Write queues whole lines. It reports success even if they are dropped.
func (o *Output) Write(p []byte) (int, error) {
	o.put(append([]byte{}, p...), maxQueued)
	return len(p), nil
}

// put queues a line, or drops it if limit lines are already queued.
func (o *Output) put(line []byte, limit int) {
	if len(o.queue) >= limit {
		o.lost.Add(1)
		return
	}
	select {
	case o.queue <- line:
	default:
		o.lost.Add(1)
	}
}

// Close flushes the queue, waiting at most timeout.
func (o *Output) Close(timeout time.Duration) {
	expired := time.After(timeout)
	select {
	case o.queue <- nil:
	case <-expired:
		return
	}
	select {
	case <-o.done:
	case <-expired:
	}
}

// childOutput forwards a child's output line by line and keeps its tail.
type childOutput struct {
	prefix string
	to     *Output
	panics *atomic.Uint64 // counts lines that report a panic; may be nil

	line    []byte // the incomplete line
	tail    []byte // the last MaxOutput bytes
	warning string // see Child.Warning
}

// Write implements [io.Writer].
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

// flush forwards the current line. Unprintable characters become dots, so that a child cannot
// inject terminal escapes or forge log lines.
func (w *childOutput) flush() {
	if len(w.line) == 0 {
		return
	}
	if w.panics != nil && fuselog.IsPanic(string(w.line)) {
		w.panics.Add(1)
	}
	if text, ok := bytes.CutPrefix(w.line, []byte(WarningPrefix)); ok {
		w.warning = string(bytes.Map(printable, text[:min(len(text), MaxWarning)]))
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
	isAllowed := r == '\t' || unicode.IsPrint(r)
	if r == utf8.RuneError || !isAllowed {
		return '.'
	}
	return r
}

// finish flushes the last line and returns the tail. Call it after the child has exited.
func (w *childOutput) finish() string {
	w.flush()
	tail := w.tail
	if len(tail) == MaxOutput { // it may have been cut in the middle of a UTF-8 sequence
		for i := 0; i < utf8.UTFMax-1 && !utf8.RuneStart(tail[0]); i++ {
			tail = tail[1:]
		}
	}
	// The tail is shown to users, so replace all control characters except newlines and tabs.
	return string(bytes.Map(func(r rune) rune {
		if r == '\n' {
			return r
		}
		return printable(r)
	}, tail))
}
