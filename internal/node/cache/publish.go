package cache

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// record is the content of entry.json.
type record struct {
	BootID string `json:"boot"`
	Bytes  int64  `json:"bytes"`
}

func validateKey(key string) error {
	isSpecial := key == "" || key == "." || key == ".."
	if isSpecial || len(key) > unix.NAME_MAX || strings.ContainsAny(key, "/\x00") {
		return fmt.Errorf("the cache key %q is not a file name", key)
	}
	return nil
}

// TempDir creates a directory with mode 0700 in which to prepare an entry. Its path is at most 20
// bytes longer than Config.Root. If the caller does not Discard it, the next Open deletes it.
func (c *Cache) TempDir() (string, error) { return os.MkdirTemp(c.path(jobsDir), "job-") }

// Publish moves tree, a directory inside a TempDir, into the cache. If the key already exists, the
// existing entry stays and tree is deleted. The entry is not evicted until the flight's callers have
// acquired it.
func (f *Flight) Publish(key, tree string, bytes int64) error {
	c := f.cache
	if err := validateKey(key); err != nil {
		return err
	}
	content, err := json.Marshal(record{BootID: c.config.BootID, Bytes: bytes})
	if err != nil {
		return err
	}
	staged, err := c.TempDir()
	if err != nil {
		return err
	}
	defer c.Discard(staged)
	if err := os.WriteFile(filepath.Join(staged, recordFile), content, 0o600); err != nil {
		return err
	}
	if err := os.Rename(tree, filepath.Join(staged, treeDir)); err != nil {
		return err
	}
	for _, name := range []string{notesDir, syncedFile} {
		err := os.Rename(filepath.Join(filepath.Dir(tree), name), filepath.Join(staged, name))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	garbage, err := f.insert(&entry{key: key, bytes: bytes, idleSince: c.config.Now()}, staged)
	c.Discard(garbage)
	return err
}

// insert renames staged into ready/ and indexes it. The caller discards garbage.
func (f *Flight) insert(e *entry, staged string) (garbage string, err error) {
	c := f.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return "", ErrClosed // the directory may belong to another agent by now
	}
	if c.lookupLocked(e.key) == nil {
		// Anything at this path is left over from an entry that was partly deleted by hand.
		garbage, err = c.withdraw(e.key)
		if err != nil {
			return "", err
		}
		if err := os.Rename(staged, c.path(readyDir, e.key)); err != nil {
			return garbage, err
		}
		c.entries[e.key] = e
	}
	c.registerLocked(f, e.key)
	return garbage, nil
}

// withdraw atomically moves an entry from ready/ to jobs/, and returns its path there, or "" if it
// does not exist. If the caller does not discard it, the next Open does.
func (c *Cache) withdraw(key string) (garbage string, err error) {
	garbage = c.path(jobsDir, "garbage-"+rand.Text())
	err = os.Rename(c.path(readyDir, key), garbage)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	return garbage, nil
}

// load indexes the entries on disk. It returns the directories to delete: interrupted fetches,
// unreadable entries, and entries from an earlier boot that were not persisted.
func (c *Cache) load() (garbage []string, err error) {
	found, err := os.ReadDir(c.path(readyDir))
	if err != nil {
		return nil, err
	}
	for _, f := range found {
		e, err := c.readEntry(f.Name())
		if err == nil {
			c.entries[e.key] = e
			continue
		}
		c.config.Log.Info("discarding a cache entry", "key", f.Name(), "reason", err)
		if _, err := c.withdraw(f.Name()); err != nil {
			return nil, err
		}
	}
	found, err = os.ReadDir(c.path(jobsDir))
	for _, f := range found {
		garbage = append(garbage, c.path(jobsDir, f.Name()))
	}
	return garbage, err
}

func (c *Cache) readEntry(key string) (*entry, error) {
	dir := c.path(readyDir, key)
	content, err := os.ReadFile(filepath.Join(dir, recordFile))
	if err != nil {
		return nil, err
	}
	var r record
	if err := json.Unmarshal(content, &r); err != nil {
		return nil, err
	}
	if r.BootID != c.config.BootID && !hasMarker(dir) {
		return nil, errors.New("it is from an earlier boot")
	}
	if tree, err := os.Lstat(filepath.Join(dir, treeDir)); err != nil || !tree.IsDir() {
		return nil, errors.New("its content is missing")
	}
	info, err := os.Lstat(dir)
	if err != nil {
		return nil, err
	}
	return &entry{key: key, bytes: r.Bytes, idleSince: info.ModTime()}, nil
}
