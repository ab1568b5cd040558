package workspace

import (
	"errors"
	"time"

	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
)

// After a save that has exceeded the limit on its pause, the delay before the next periodic one doubles from
// minPauseBackoff to maxPauseBackoff. Each attempt blocks the Pod's writers for that whole limit.
const minPauseBackoff, maxPauseBackoff = 2 * time.Minute, 30 * time.Minute

// pauseBackoff delays the periodic saves of a workspace. It delays neither a requested save, whose caller has chosen the
// pause, nor a final one, which needs none, nor the first attempt of an urgent one. The zero value delays nothing.
type pauseBackoff struct {
	delay time.Duration
	until time.Time
}

// notePause lengthens the backoff if a save has exceeded the limit on its pause, and ends it if the save has succeeded.
func (w *workspace) notePause(saveErr error) {
	now := w.manager.host.Clock.Now()
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	switch {
	case saveErr == nil:
		w.pauseBackoff = pauseBackoff{}
	case isFreezeError(saveErr):
		delay := min(max(minPauseBackoff, 2*w.pauseBackoff.delay), maxPauseBackoff)
		w.pauseBackoff = pauseBackoff{delay: delay, until: now.Add(delay)}
	}
}

func isFreezeError(err error) bool {
	return errors.Is(err, fsfreeze.ErrTimeout) || errors.Is(err, fsfreeze.ErrBlocked)
}

// untilNextPause returns how long the backoff still lasts, or 0.
func (w *workspace) untilNextPause() time.Duration {
	now := w.manager.host.Clock.Now()
	w.manager.mu.Lock()
	defer w.manager.mu.Unlock()
	return max(0, w.pauseBackoff.until.Sub(now))
}
