package supervisor

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"syscall"
	"time"
)

// Protocol is the version that this package speaks. It grows with each addition.
const Protocol = 1

// Info is what every answer of a supervisor begins with.
type Info struct {
	Protocol  int    `json:"protocol"`
	Instance  string `json:"instance"`            // random at the supervisor's start
	Version   string `json:"version"`             // of the supervisor's program
	CacheRoot string `json:"cacheRoot,omitempty"` // where children may keep files; "" none
	// Panics counts the panics that children have reported on their output since the supervisor started,
	// recovered or not.
	Panics uint64 `json:"panics,omitempty"`
}

// The bounds of what can be asked for.
const (
	MaxFiles   = 16       // descriptors of a child beside its program
	MaxNote    = 16 << 10 // bytes
	MaxUse     = 512      // bytes
	MaxOutput  = 4 << 10  // bytes of Exit.Words
	maxStrings = 48 << 10 // bytes of Args and Env together
	maxGrace   = 10 * time.Minute
)

// Start is a child to be started.
type Start struct {
	Use      string   // which mount the child serves, in the agent's words: one line
	Note     []byte   // opaque; List gives it back. It is kept in memory only and never logged
	Args     []string // Args[0] is the name
	Env      []string // all of it; never logged
	UID, GID int      // never 0
	// Memory is the number of bytes of resident memory beyond which the supervisor ends
	// the child; 0: no limit.
	Memory int64
	// CacheName makes the folder CacheRoot/CacheName, mode 0700, for UID, and removes it
	// when the child has ended; "" makes none. No two children that run may share one.
	CacheName string
	// Program is what is executed: a regular file that UID may execute and that nobody
	// has open for writing; not a script, whose interpreter could not open it.
	Program *os.File
	// Files are the descriptors 3, 4, … of the child.
	Files []*os.File
}

// Child is one that the supervisor has started.
type Child struct {
	ID      string    `json:"id"` // random
	Use     string    `json:"use"`
	Note    []byte    `json:"note,omitempty"`
	UID     int       `json:"uid"`
	Started time.Time `json:"started"`
	Exit    *Exit     `json:"ended,omitempty"` // nil: it runs
}

// Exit is how a child ended.
type Exit struct {
	Code        int            `json:"code"`             // -1 where a signal ended it
	Signal      syscall.Signal `json:"signal,omitempty"` // 0: none
	OutOfMemory bool           `json:"memory,omitempty"` // the supervisor ended it for its memory
	// Output are the end of what it printed on standard output and error, at most
	// MaxWords bytes.
	Output string    `json:"words,omitempty"`
	At     time.Time `json:"at"`
}

// String says how a child ended, without its words.
func (e Exit) String() string {
	switch {
	case e.OutOfMemory:
		return "it used more memory than it may"
	case e.Signal != 0:
		return fmt.Sprintf("signal %d (%v)", int(e.Signal), e.Signal)
	}
	return fmt.Sprintf("exit status %d", e.Code)
}

// Format leaves out what must not be shown, with every verb.
func (s Start) Format(f fmt.State, _ rune) {
	_, _ = fmt.Fprintf(f, "start %q as %d:%d", s.Use, s.UID, s.GID)
}

// LogValue leaves out what must not be shown.
func (s Start) LogValue() slog.Value { return slog.StringValue(fmt.Sprint(s)) }

// Format leaves out what must not be shown, with every verb.
func (c Child) Format(f fmt.State, _ rune) {
	_, _ = fmt.Fprintf(f, "child %s of %q", c.ID, c.Use)
	if c.Exit != nil {
		_, _ = fmt.Fprintf(f, ", ended: %v", c.Exit)
	}
}

// LogValue leaves out what must not be shown.
func (c Child) LogValue() slog.Value { return slog.StringValue(fmt.Sprint(c)) }

var (
	// ErrUnavailable: nobody answers, or the supervisor is ending. Another may answer later.
	ErrUnavailable = errors.New("the supervisor does not answer")
	// ErrUnknownChild: this supervisor has no such child. It was forgotten, or another
	// instance's.
	ErrUnknownChild = errors.New("the supervisor has no such child")
	// ErrExited: the child does not run any more.
	ErrExited = errors.New("the child has ended")
)

// RemoteError is a refusal or a failure in the supervisor's own words.
type RemoteError struct {
	Message string
}

func (e *RemoteError) Error() string { return "the supervisor says: " + e.Message }
