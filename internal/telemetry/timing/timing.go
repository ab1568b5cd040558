// Package timing measures where an operation on a workspace spends its time. The measurement travels in the context, so
// code that runs outside an operation needs no check.
package timing

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"
)

// Operation is what a user waits for. It is the value of a metric's label.
type Operation string

// The operations. A release includes the final save, and a rewind or a promotion the save of the present state.
const (
	Mount     Operation = "mount"
	Save      Operation = "save"
	Release   Operation = "release"
	Rewind    Operation = "rewind"
	Promotion Operation = "promotion"
)

// Operations returns all operations.
func Operations() []Operation { return []Operation{Mount, Save, Release, Rewind, Promotion} }

// Phase is a part of an operation. It is the value of a metric's label.
type Phase string

// The phases.
const (
	// Queue waits for other work on the same workspace or Pod.
	Queue Phase = "queue"
	// Head reads the newest record.
	Head Phase = "head"
	// Prepare opens the lower layers and the disk image.
	Prepare Phase = "prepare"
	// Compare looks for changed files.
	Compare Phase = "compare"
	// Capture reads the changed files, and uploads all packs but the last.
	Capture Phase = "capture"
	// Merge copies the changes of a fork.
	Merge Phase = "merge"
	// Verify reads what a rewind will need.
	Verify Phase = "verify"
	// Restore downloads and writes files.
	Restore Phase = "restore"
	// Commit uploads the last pack, and writes a record.
	Commit Phase = "commit"
	// Attach mounts the overlay, and Detach unmounts it and keeps its image.
	Attach Phase = "attach"
	Detach Phase = "detach"
)

// Step is one stay in a phase.
type Step struct {
	Phase Phase
	Took  time.Duration
}

// Result describes an operation that has ended.
type Result struct {
	Operation Operation
	// Steps follow each other without gaps. A phase can occur several times.
	Steps []Step
	// Requests counts the calls of the store.
	Requests, BytesRead, BytesWritten int64
	// Entries counts the visits of files and directories on the node's disk, in all walks.
	Entries int64
}

// Took returns the time of the whole operation.
func (r Result) Took() (total time.Duration) {
	for _, s := range r.Steps {
		total += s.Took
	}
	return total
}

// LogValue implements slog.LogValuer.
func (r Result) LogValue() slog.Value {
	steps := make([]string, len(r.Steps))
	for i, s := range r.Steps {
		steps[i] = fmt.Sprintf("%s=%dms", s.Phase, s.Took.Round(time.Millisecond).Milliseconds())
	}
	return slog.GroupValue(
		slog.String("operation", string(r.Operation)), slog.Int64("milliseconds", r.Took().Milliseconds()),
		slog.String("phases", strings.Join(steps, " ")), slog.Int64("requests", r.Requests),
		slog.Int64("bytes_read", r.BytesRead), slog.Int64("bytes_written", r.BytesWritten), slog.Int64("entries", r.Entries),
	)
}

type trace struct {
	mu      sync.Mutex // guards the fields below
	result  Result
	phase   Phase
	entered time.Time
}

type contextKey struct{}

func change(ctx context.Context, apply func(*trace)) {
	if t, isMeasured := ctx.Value(contextKey{}).(*trace); isMeasured {
		t.mu.Lock()
		defer t.mu.Unlock()
		apply(t)
	}
}

func (t *trace) endStep() {
	now := time.Now()
	t.result.Steps = append(t.result.Steps, Step{t.phase, now.Sub(t.entered)})
	t.entered = now
}

// Start begins an operation in the phase Queue.
func Start(ctx context.Context, o Operation) context.Context {
	return context.WithValue(ctx, contextKey{}, &trace{result: Result{Operation: o}, phase: Queue, entered: time.Now()})
}

// Reclassify changes the operation, for a mount that turns out to be a rewind.
func Reclassify(ctx context.Context, o Operation) {
	change(ctx, func(t *trace) { t.result.Operation = o })
}

// Enter ends the current phase, unless that is p.
func Enter(ctx context.Context, p Phase) {
	change(ctx, func(t *trace) {
		if t.phase != p {
			t.endStep()
			t.phase = p
		}
	})
}

// CountRequest adds a call of the store. Any goroutine of the operation may call it.
func CountRequest(ctx context.Context, bytesRead, bytesWritten int64) {
	change(ctx, func(t *trace) {
		t.result.Requests++
		t.result.BytesRead += bytesRead
		t.result.BytesWritten += bytesWritten
	})
}

// CountEntries adds a walk.
func CountEntries(ctx context.Context, visited int64) {
	change(ctx, func(t *trace) { t.result.Entries += visited })
}

// End ends the last phase, and returns the operation that Start has begun.
func End(ctx context.Context) (r Result) {
	change(ctx, func(t *trace) {
		t.endStep()
		r = t.result
	})
	return r
}
