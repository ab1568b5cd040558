package sandbox

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// This file finds what a command's output does not show: its timeout, at which sandboxd would drop that output, and a
// filesystem that was full for a moment. node_mounts/sandboxes/_report.py is the other side.

// monitorVariable contains a monitor as JSON. It is no flag, because a pool's image can be older than the client.
const monitorVariable = "NODE_MOUNTS_MONITOR"

const (
	// A filesystem with less space counts as full. ext4 refuses a write that does not fit as a whole.
	minFreeBytes  = 2 << 20
	minFreeInodes = 64
	// These are bytes and files per second. A filesystem is sampled again before such a writer could have filled it.
	fastestCreate     = 200_000
	fastestWrite      = 1 << 30
	minSampleInterval = 5 * time.Millisecond
	maxSampleInterval = 250 * time.Millisecond
)

// monitor is what the client wants to know about a command. The zero value reports nothing.
type monitor struct {
	// TimeoutSeconds is the time after which the command is killed.
	TimeoutSeconds float64 `json:"timeoutSeconds"`
	// Copies are the targets whose free space is sampled.
	Copies []string `json:"copies"`
}

// commandReport follows the marker at the end of a command's stderr, unless it is empty.
type commandReport struct {
	TimedOut bool     `json:"timedOut,omitempty"`
	Full     []string `json:"full,omitempty"` // targets
}

// takeMonitor removes the variable, which the command must not inherit.
func takeMonitor() (m monitor, _ error) {
	text := os.Getenv(monitorVariable)
	if text == "" {
		return m, nil
	}
	if err := json.Unmarshal([]byte(text), &m); err != nil {
		return m, fmt.Errorf("read $%s: %w", monitorVariable, err)
	}
	return m, os.Unsetenv(monitorVariable)
}

// timer returns a channel that receives at the timeout, if there is one.
func (m monitor) timer() <-chan time.Time {
	if m.TimeoutSeconds <= 0 {
		return nil
	}
	const year = 365 * 24 * 3600 // a longer time could overflow a Duration
	return time.After(time.Duration(min(m.TimeoutSeconds, year) * float64(time.Second)))
}

// sampleSpace starts to sample the copies. The result stops that, and returns the targets that were full.
func (m monitor) sampleSpace(dirOf func(target string) string) (stop func() []string) {
	ctx, cancel := context.WithCancel(context.Background())
	full := make([]string, len(m.Copies))
	var samplers sync.WaitGroup
	for i, target := range m.Copies {
		samplers.Go(func() {
			if becomesFull(ctx, dirOf(target)) {
				full[i] = target
			}
		})
	}
	return func() []string {
		cancel()
		samplers.Wait()
		return slices.DeleteFunc(full, func(target string) bool { return target == "" })
	}
}

// becomesFull samples a filesystem until ctx ends, and once more then. A sample at the end is not enough, because npm and
// pip delete what they have written when they fail. It waits first, so that a quick command that frees space is not reported.
func becomesFull(ctx context.Context, dir string) bool {
	const firstInterval = 50 * time.Millisecond
	for interval := firstInterval; ; {
		select {
		case <-ctx.Done():
		case <-time.After(interval):
		}
		isLast := ctx.Err() != nil
		var fs unix.Statfs_t
		if unix.Statfs(dir, &fs) != nil {
			return false
		}
		free := float64(fs.Bavail) * float64(fs.Bsize)
		if size := float64(fs.Blocks) * float64(fs.Bsize); size <= minFreeBytes { // the tree beneath an unmounted copy
			return false
		}
		lacksInodes := fs.Files > 0 && fs.Ffree < minFreeInodes // some filesystems count none
		if free < minFreeBytes || lacksInodes {
			return true
		}
		if isLast {
			return false
		}
		secondsToFill := min(free/fastestWrite, maxSampleInterval.Seconds())
		if fs.Files > 0 {
			secondsToFill = min(secondsToFill, float64(fs.Ffree)/fastestCreate)
		}
		interval = max(time.Duration(secondsToFill*float64(time.Second)), minSampleInterval)
	}
}

func (r commandReport) print(to io.Writer, marker string) error {
	if !r.TimedOut && len(r.Full) == 0 {
		return nil
	}
	if _, err := io.WriteString(to, marker); err != nil {
		return err
	}
	return json.NewEncoder(to).Encode(r)
}
