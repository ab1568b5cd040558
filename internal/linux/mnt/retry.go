package mnt

import (
	"context"
	"errors"
	"time"
)

// Retry schedule for a busy unmount. A tenant's process that lists a directory keeps the mount busy
// for microseconds; one that keeps a file open may do so forever.
const (
	initialBackoff = 5 * time.Millisecond
	busyTimeout    = time.Second
)

// RetryWhileBusy calls attempt with exponential backoff while it returns ErrBusy, for up to one
// second or until ctx is done. It returns the result of the last call.
func RetryWhileBusy(ctx context.Context, attempt func() error) error {
	ctx, cancel := context.WithTimeout(ctx, busyTimeout)
	defer cancel()
	for backoff := initialBackoff; ; backoff *= 2 {
		err := attempt()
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
