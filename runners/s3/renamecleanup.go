package main

import (
	"maps"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// renameCleanup is the second half of a rename: it deletes the objects that have been copied.
//
// Once one of them may be gone, the rename must report success, because a caller that gets an error may remove
// the new name, and lose both. So a cleanup that fails is retried in the background, and warn reports it.
// Meanwhile this mount hides the objects, as the rename's result promises.
type renameCleanup struct {
	batches [][]*objectstore.Source // deleted one after the other
	intent  *objectstore.Temporary  // see renameIntent; it is removed last, and is nil for a file
}

// run calls deleteSource for all objects, and stops at the first batch that fails. It does not need f.mu.
func (c *renameCleanup) run(deleteSource func(*objectstore.Source) error) error {
	for _, batch := range c.batches {
		if err := objectstore.ForEach(batch, deleteSource); err != nil {
			return err
		}
	}
	if c.intent != nil {
		objectstore.Remove(c.intent)
	}
	return nil
}

// recordCleanup records the result of a cleanup's attempt. After an error, the cleanup is retried, and its
// objects are hidden.
func (f *filesystem) recordCleanup(c *renameCleanup, err error) {
	if err == nil {
		delete(f.failedCleanups, c)
		return
	}
	f.logError("delete after rename", err)
	f.failedCleanups[c] = err
	for _, source := range slices.Concat(c.batches...) {
		source.Hide()
	}
}

// startCleanupRetries runs retryCleanups in the background. stop returns a channel that is closed after the
// last attempts.
func (f *filesystem) startCleanupRetries() (stop func() <-chan struct{}) {
	stopped := make(chan struct{})
	done := make(chan struct{})
	go func() {
		defer close(done)
		f.retryCleanups(stopped)
	}()
	return func() <-chan struct{} {
		close(stopped)
		return done
	}
}

// retryCleanups attempts the failed cleanups every writebackInterval, and a last time when stop is closed. It
// runs one at a time, so that a server that refuses all deletes gets few requests. It locks f.mu.
func (f *filesystem) retryCleanups(stop <-chan struct{}) {
	for isLast := false; !isLast; {
		select {
		case <-time.After(writebackInterval):
		case <-stop:
			isLast = true
		}
		var failed []*renameCleanup
		f.withLock(func() { failed = slices.Collect(maps.Keys(f.failedCleanups)) })
		for _, c := range failed {
			err := c.run((*objectstore.Source).Delete)
			f.withLock(func() { f.recordCleanup(c, err) })
		}
	}
}
