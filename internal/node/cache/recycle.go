package cache

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
)

// NotesOf returns a directory beside that of an entry or a fetch. It need not exist, and stays with the content.
func NotesOf(dir string) string { return filepath.Join(filepath.Dir(dir), notesDir) }

// Recycle is for a fetch that can start from another entry. It removes the suitable one that was released last from the
// cache, and moves its content and its notes to the fetch's dir, which must be empty. It returns the size of that entry, or 0
// if there was none.
//
// isSuitable gets the directory of each entry that has no user and has been persisted, and may accept only one with notes.
// The entry's removal is durable, so the fetch may change it.
func (c *Cache) Recycle(dir string, isSuitable func(dir string) bool) (bytes int64, _ error) {
	old, bytes, err := c.withdrawNewest(isSuitable)
	if old == "" || err != nil {
		return 0, err
	}
	defer c.Discard(old)
	if err := c.syncRemoval(); err != nil {
		return 0, err
	}
	if err := errors.Join(os.Remove(filepath.Join(old, persistedFile)), os.Remove(dir)); err != nil {
		return 0, err
	}
	if err := os.Rename(filepath.Join(old, treeDir), dir); err != nil {
		return 0, err
	}
	bytes = max(bytes, 1) // 0 would mean that dir is still empty
	return bytes, os.Rename(filepath.Join(old, notesDir), NotesOf(dir))
}

func (c *Cache) withdrawNewest(isSuitable func(dir string) bool) (dir string, bytes int64, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	idle, _ := c.idleLocked()
	idle = slices.DeleteFunc(idle, func(e *entry) bool {
		return !isSuitable(c.path(readyDir, e.key, treeDir)) || !hasMarker(c.path(readyDir, e.key))
	})
	if !c.recovered || c.ctx.Err() != nil || len(idle) == 0 {
		return "", 0, nil
	}
	newest := slices.MaxFunc(idle, func(a, b *entry) int { return a.idleSince.Compare(b.idleSince) })
	delete(c.entries, newest.key)
	dir, err = c.withdraw(newest.key)
	return dir, newest.bytes, err
}

// MarkSynced is for a fetch that has synced all that is in dir itself. Persist then syncs no other file on the disk.
func MarkSynced(dir string) error {
	return os.WriteFile(filepath.Join(filepath.Dir(dir), syncedFile), nil, 0o600)
}
