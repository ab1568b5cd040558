// Package fuselog is the log of the FUSE filesystems: go-fuse's own messages, and the panics that
// it recovers in request handlers. Code that parses this log takes its format from here.
package fuselog

import (
	"fmt"
	"io"
	"log"
	"runtime"
	"strings"
	"sync"
	"time"
)

// Prefix begins every line.
const Prefix = "fuse: "

const (
	panicPrefix = "panic: " // same as the Go runtime's
	// stackInterval limits how often a stack is logged: a tenant can repeat a failing call in a loop.
	stackInterval = 10 * time.Second
	maxFrames     = 32
)

// Log writes to the process's standard error. go-fuse logs file names only in debug mode.
type Log struct {
	*log.Logger

	mu        sync.Mutex // guards lastStack
	lastStack time.Time
}

// New returns a Log that writes to w.
func New(w io.Writer) *Log { return &Log{Logger: log.New(w, Prefix, 0)} }

// Recovered logs a panic. Call it in the deferred function that recovered v, where the stack is still
// that of the panic.
//
// A panic's value and the arguments in a stack trace may hold a credential or a file name. So it logs
// the message of a runtime error, only the type of any other value, and no arguments.
func (l *Log) Recovered(v any) {
	what := fmt.Sprintf("a value of type %T", v)
	if err, ok := v.(runtime.Error); ok {
		what = err.Error()
	}
	lines := []string{panicPrefix + what + " (recovered: the request fails with EIO)"}
	if l.stackDue() {
		callers := make([]uintptr, maxFrames)
		frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers)])
		for more := true; more; {
			var f runtime.Frame
			f, more = frames.Next()
			lines = append(lines, fmt.Sprintf("\t%s %s:%d", f.Function, f.File, f.Line))
		}
	}
	l.Print(strings.Join(lines, "\n"+Prefix))
}

func (l *Log) stackDue() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	due := time.Since(l.lastStack) >= stackInterval
	if due {
		l.lastStack = time.Now()
	}
	return due
}

// IsPanic reports whether a line of a process's output starts a panic report, either from
// [Log.Recovered] or from a crash of the Go runtime.
func IsPanic(line string) bool {
	return strings.HasPrefix(strings.TrimPrefix(line, Prefix), panicPrefix) || strings.HasPrefix(line, "fatal error: ")
}
