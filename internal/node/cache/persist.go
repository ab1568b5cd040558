package cache

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Persist makes an entry survive a reboot and a power cut. It can still be evicted. The first call
// for an entry syncs the whole filesystem, which can take long on a busy disk, unless the fetch has
// called MarkSynced. Concurrent calls wait for it, and later ones return immediately. The error
// wraps fs.ErrNotExist if there is no such entry.
func (c *Cache) Persist(key string) error {
	user := new(int) // unique to this call
	defer c.unregister(user)
	e, dir, err := c.openEntry(key, user)
	if err != nil {
		return fmt.Errorf("open the cache entry %s: %w", key, err)
	}
	defer dir.Close()
	if err := e.persist(dir); err != nil {
		return fmt.Errorf("persist the cache entry %s: %w", key, err)
	}
	return nil
}

// openEntry registers user for an entry, and opens the entry's directory.
func (c *Cache) openEntry(key string, user any) (*entry, *os.Root, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return nil, nil, ErrClosed
	}
	e := c.lookupLocked(key)
	if e == nil {
		return nil, nil, fs.ErrNotExist
	}
	c.registerLocked(user, key)
	dir, err := os.OpenRoot(c.path(readyDir, key))
	return e, dir, err
}

// persist syncs the entry's content, and then creates and syncs the marker that records that.
func (e *entry) persist(dir *os.Root) error {
	e.persisting.Lock()
	defer e.persisting.Unlock()
	if e.persisted {
		return nil
	}
	self, err := dir.Open(".")
	if err != nil {
		return err
	}
	defer self.Close()
	// An existing marker proves that the content was synced, but not that the marker was: the agent
	// may have been killed in between.
	if _, err := dir.Lstat(persistedFile); err != nil {
		if err := syncContent(dir, self); err != nil {
			return err
		}
	}
	marker, err := dir.OpenFile(persistedFile, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	syncErr := marker.Sync()
	closeErr := marker.Close()
	if err := errors.Join(syncErr, closeErr); err != nil {
		return err
	}
	if err := self.Sync(); err != nil {
		return err
	}
	e.persisted = true
	return nil
}

// syncContent takes the directory of an entry in two forms. One syncfs(2) is much faster than an fsync(2) of each file.
func syncContent(dir *os.Root, self *os.File) error {
	if _, err := dir.Lstat(syncedFile); err != nil {
		return os.NewSyscallError("syncfs", unix.Syncfs(int(self.Fd())))
	}
	for _, name := range []string{recordFile, ".", ".."} {
		if err := syncPath(filepath.Join(dir.Name(), name)); err != nil {
			return err
		}
	}
	return nil
}

// hasMarker reports whether dir is a persisted entry.
func hasMarker(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, persistedFile))
	return err == nil
}

func syncPath(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Sync()
}
