package cache

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"
)

// Usage returns the total size in bytes of the entries that are in use, and of the others.
func (c *Cache) Usage() (inUse, idle int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var total int64
	for _, e := range c.entries {
		total += e.bytes
	}
	_, idle = c.idleLocked()
	return total - idle, idle
}

// UsedBy returns the total size in bytes of the entries that have a consumer whose name starts with prefix.
func (c *Cache) UsedBy(prefix string) (bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	counted := map[string]bool{}
	for user, key := range c.users {
		name, isConsumer := user.(string)
		if !isConsumer || !strings.HasPrefix(name, prefix) {
			continue
		}
		if e := c.entries[key]; e != nil && !counted[key] {
			counted[key] = true
			bytes += e.bytes
		}
	}
	return bytes
}

// idleLocked returns the entries without users, and their total size.
func (c *Cache) idleLocked() (idle []*entry, bytes int64) {
	used := map[string]bool{}
	for _, key := range c.users {
		used[key] = true
	}
	for key, e := range c.entries {
		if !used[key] {
			idle = append(idle, e)
			bytes += e.bytes
		}
	}
	return idle, bytes
}

// Evict deletes idle entries, least recently used first, until the remaining idle ones fit in
// idleBytes. It returns the number of bytes freed.
func (c *Cache) Evict(ctx context.Context, idleBytes int64) (freed int64) {
	return c.evictWhile(ctx, func(_ *entry, idle int64) bool { return idle > idleBytes })
}

// EvictIdleFor deletes the entries that have been idle for at least d. It returns the number of
// bytes freed.
func (c *Cache) EvictIdleFor(ctx context.Context, d time.Duration) (freed int64) {
	now := c.config.Now()
	return c.evictWhile(ctx, func(oldest *entry, _ int64) bool { return now.Sub(oldest.idleSince) >= d })
}

// EvictOldest deletes the least recently used idle entry. It returns false if there is none.
func (c *Cache) EvictOldest() bool {
	return c.evictOldestIf(func(*entry, int64) bool { return true }) != nil
}

// evictionRule decides whether to evict the least recently used idle entry, given the total size of
// all idle ones. It is called with Cache.mu held.
type evictionRule func(oldest *entry, idleBytes int64) bool

func (c *Cache) evictWhile(ctx context.Context, rule evictionRule) (freed int64) {
	for ctx.Err() == nil {
		e := c.evictOldestIf(rule)
		if e == nil {
			break
		}
		freed += e.bytes
	}
	return freed
}

func (c *Cache) evictOldestIf(rule evictionRule) *entry {
	e, garbage, err := c.withdrawOldestIf(rule)
	switch {
	case err != nil:
		c.config.Log.Error("failed to evict a cache entry", "key", e.key, "error", err)
	case e != nil:
		c.config.Log.Info("evicting an unused cache entry", "key", e.key, "bytes", e.bytes)
		c.Discard(garbage)
	}
	return e
}

// withdrawOldestIf removes an entry from the index and from ready/, which frees its key for a new
// fetch. oldest is nil if there is nothing to evict.
func (c *Cache) withdrawOldestIf(rule evictionRule) (oldest *entry, garbage string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	idle, bytes := c.idleLocked()
	if !c.recovered || c.ctx.Err() != nil || len(idle) == 0 {
		return nil, "", nil
	}
	oldest = slices.MinFunc(idle, func(a, b *entry) int {
		return cmp.Or(a.idleSince.Compare(b.idleSince), strings.Compare(a.key, b.key))
	})
	if !rule(oldest, bytes) {
		return nil, "", nil
	}
	delete(c.entries, oldest.key)
	garbage, err = c.withdraw(oldest.key)
	return oldest, garbage, err
}
