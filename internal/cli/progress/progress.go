// Package progress shows what a slow command is doing, on one line of a terminal:
//
//	[0:12] copying: 3 of 40 directories (1.2 GiB read)
//
// The line appears after a second, and is erased before any other output. Without a terminal, nothing is written.
// Call Hide before you prompt the user.
package progress

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/term"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

const (
	delay    = time.Second // keeps quick commands from flickering
	interval = 200 * time.Millisecond
)

// Line is the progress line of one command.
type Line struct {
	// Out and Err replace the command's standard streams. A write to either first erases the line.
	Out, Err io.Writer

	terminal  io.Writer
	bytesRead atomic.Int64

	mu        sync.Mutex // guards the fields below, and all writes to the streams
	activity  string     // empty while the line is hidden
	started   time.Time
	isDrawn   bool
	isMidLine bool // other output has not ended its line yet
}

type contextKey struct{}

// Start returns a context with a hidden Line for these streams. stop erases the line for good.
func Start(ctx context.Context, out, errOut io.Writer) (_ context.Context, stop func()) {
	l := &Line{Out: out, Err: errOut, terminal: errOut}
	ctx = context.WithValue(ctx, contextKey{}, l)
	// The reader of a pipe may use the terminal at any time, as a pager or the password prompt of ssh does.
	if TerminalWidth(errOut) == 0 || hasType(out, fs.ModeNamedPipe) {
		return ctx, func() {}
	}
	l.Err = stream{line: l, to: errOut}
	if !hasType(out, regularFile) {
		l.Out = stream{line: l, to: out}
	}
	stopped := make(chan struct{})
	go func() {
		for {
			select {
			case <-stopped:
				return
			case <-time.After(interval):
				l.draw()
			}
		}
	}()
	return ctx, func() {
		close(stopped)
		l.Hide()
	}
}

// From returns the context's Line, or a Line that is never drawn.
func From(ctx context.Context) *Line {
	if l, ok := ctx.Value(contextKey{}).(*Line); ok {
		return l
	}
	return &Line{}
}

// Show sets the line's text. Call it only after the first request to a cluster, because the line would overwrite the
// prompt of a kubeconfig's credential plugin.
func (l *Line) Show(activity string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.activity == "" {
		l.started = time.Now()
	}
	l.activity = cmdline.Sanitize(activity)
}

// Hide erases the line until the next call of Show.
func (l *Line) Hide() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.activity = ""
	l.eraseLocked()
}

// AddBytes adds to the number of bytes that the line reports as read.
func (l *Line) AddBytes(n int) { l.bytesRead.Add(int64(n)) }

func (l *Line) draw() {
	l.mu.Lock()
	defer l.mu.Unlock()
	elapsed := time.Since(l.started)
	if l.activity == "" || elapsed < delay || l.isMidLine {
		return
	}
	seconds := int(elapsed.Seconds())
	text := fmt.Sprintf("[%d:%02d] %s", seconds/60, seconds%60, l.activity)
	if n := l.bytesRead.Load(); n > 0 {
		text += " (" + cmdline.FormatBytes(n) + " read)"
	}
	fmt.Fprintf(l.terminal, "\r%-[1]*.[1]*[2]s", TerminalWidth(l.terminal), text)
	l.isDrawn = true
}

// eraseLocked writes spaces, because not every console on Windows interprets escape sequences.
func (l *Line) eraseLocked() {
	if l.isDrawn {
		fmt.Fprintf(l.terminal, "\r%*s\r", TerminalWidth(l.terminal), "")
		l.isDrawn = false
	}
}

// stream is an output that may appear on the same terminal as the line.
type stream struct {
	line *Line
	to   io.Writer
}

func (s stream) Write(p []byte) (int, error) {
	s.line.mu.Lock()
	defer s.line.mu.Unlock()
	s.line.eraseLocked()
	if len(p) > 0 {
		s.line.isMidLine = p[len(p)-1] != '\n'
	}
	return s.to.Write(p)
}

// TerminalWidth returns the columns that a line may fill without wrapping, or 0 unless w is a terminal.
func TerminalWidth(w io.Writer) int {
	if s, ok := w.(stream); ok {
		w = s.to
	}
	file, ok := w.(*os.File)
	if !ok || !term.IsTerminal(int(file.Fd())) {
		return 0
	}
	columns, _, _ := term.GetSize(int(file.Fd()))  // 0 if unknown
	return max(1, cmp.Or(columns, 80)-len("^C")-1) // the terminal echoes Ctrl-C at the end of the line
}

const regularFile fs.FileMode = 0

func hasType(w io.Writer, fileType fs.FileMode) bool {
	file, ok := w.(fs.File)
	if !ok {
		return false
	}
	info, err := file.Stat()
	return err == nil && info.Mode().Type() == fileType
}
