package mnt

import (
	"context"
	"errors"
	"time"
)

// How often and how long an unmount is tried while it is busy. A tenant's
// process that reads a directory holds it for microseconds; one that keeps a
// file open holds it for ever.
const (
	initialBackoff = 5 * time.Millisecond
	busyTimeout    = time.Second
)

// RetryWhileBusy repeats an unmount while it answers ErrBusy, with growing pauses,
// for one second or until ctx ends. It returns the last answer.
func RetryWhileBusy(ctx context.Context, unmount func() error) error {
	ctx, cancel := context.WithTimeout(ctx, busyTimeout)
	defer cancel()
	for backoff := initialBackoff; ; backoff *= 2 {
		err := unmount()
		if !errors.Is(err, ErrBusy) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(backoff):
		}
	}
}
