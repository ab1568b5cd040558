package cache

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/telemetry/panics"
)

// Discard deletes a directory that TempDir returned; "" is ignored. A failure is logged, and the
// next Open retries.
func (c *Cache) Discard(dir string) {
	if dir != "" {
		c.discard(context.Background(), dir)
	}
}

// removeGarbage deletes what an earlier agent left in jobs/, until the cache is closed.
func (c *Cache) removeGarbage(garbage []string) {
	for _, dir := range garbage {
		if c.ctx.Err() != nil {
			return
		}
		c.config.Log.Info("removing an unfinished or outdated cache entry", "dir", dir)
		c.discard(c.ctx, dir)
	}
}

func (c *Cache) discard(ctx context.Context, dir string) {
	err := panics.CatchAndLog(c.config.Log, func() error {
		// The rename out of ready/ must reach the disk before any deletion does. Otherwise a power
		// cut could bring back a persisted entry without some of its files.
		if hasMarker(dir) {
			if err := c.syncRemoval(); err != nil {
				return err
			}
		}
		parent, err := beneath.OpenRoot(filepath.Dir(dir))
		if err != nil {
			return err
		}
		defer parent.Close()
		return parent.RemoveAll(ctx, filepath.Base(dir))
	})
	if err != nil && ctx.Err() == nil {
		c.config.Log.Error("failed to remove a directory from the cache", "dir", dir, "error", err)
	}
}

// syncRemoval makes the renames out of ready/ durable.
func (c *Cache) syncRemoval() error {
	for _, parent := range []string{readyDir, jobsDir} {
		if err := syncPath(c.path(parent)); err != nil {
			return fmt.Errorf("syncing the removal of the entry: %w", err)
		}
	}
	return nil
}
