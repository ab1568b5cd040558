package share

import (
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"
)

// At most maxRefusals different messages are reported per refusalInterval.
const (
	maxRefusals     = 5
	refusalInterval = 10 * time.Second
)

// refusalLimiter keeps a mount from flooding the user's terminal.
type refusalLimiter struct {
	// mu guards the start of the current interval, and the messages reported in it.
	mu       sync.Mutex
	start    time.Time
	reported []string
}

func (l *refusalLimiter) allow(message string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.start) > refusalInterval {
		l.start = time.Now()
		l.reported = nil
	}
	if len(l.reported) == maxRefusals || slices.Contains(l.reported, message) {
		return false
	}
	l.reported = append(l.reported, message)
	return true
}

// report tells the user why a request fails, because the mount receives only an errno. Format names
// from the mount with %.200q, which escapes control characters.
func (f *Folder) report(format string, args ...any) {
	if f.OnRefusal == nil {
		return
	}
	message := fmt.Sprintf(format, args...)
	if f.refusals.allow(message) {
		f.OnRefusal(message)
	}
}

// refuse reports to the user why a request fails, and returns EACCES.
func (f *Folder) refuse(format string, args ...any) error {
	f.report(format, args...)
	return syscall.EACCES
}
