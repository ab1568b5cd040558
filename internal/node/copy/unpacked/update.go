package unpacked

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/node/cache"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
)

// maxFileSyncs is the number of changed paths from which one sync of the whole disk is likely to be faster.
const maxFileSyncs = 500

// recycle fills the directory of a fetch with an unused tree whose key has that suffix, and returns its bytes, or 0 if
// there was none. In any case, the fetch has notes afterwards.
func (t *Trees) recycle(dir, suffix string) (bytes int64, _ error) {
	opened, err := t.openCache()
	if err != nil {
		return 0, err
	}
	bytes, err = opened.Recycle(dir, func(other string) bool {
		return strings.HasSuffix(cache.KeyOf(other), suffix) && overlay.HasNoReaders(other)
	})
	if bytes > 0 || err != nil {
		return bytes, err
	}
	if err := overlay.TrackReaders(dir); err != nil {
		return 0, err
	}
	return 0, os.Mkdir(indexDirOf(dir), 0o700)
}

func indexDirOf(dir string) string { return filepath.Join(cache.NotesOf(dir), "index") }

// changedPaths collects what the update of a recycled tree has touched.
type changedPaths []string

func (c *changedPaths) add(path string) {
	if len(*c) <= maxFileSyncs {
		*c = append(*c, path)
	}
}

// finish updates the notes of the tree. It makes the update durable, unless that is better left to a sync of the whole disk.
func (c *changedPaths) finish(dir string) error {
	areFew := len(*c) <= maxFileSyncs
	if err := overlay.UpdateCopyUps(dir, *c, areFew); err != nil || !areFew {
		return err
	}
	return c.sync(dir)
}

// sync relies on the sync of a directory to cover the names in it, with their symlinks and whiteouts.
func (c *changedPaths) sync(dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	for _, path := range *c {
		path = "./" + path
		// A path that has been removed may lead anywhere in the tree by now, or nowhere.
		if info, err := root.Lstat(path); err != nil || info.Mode().Type()&^fs.ModeDir != 0 {
			continue
		}
		if err := syncFile(root.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)); err != nil {
			return err
		}
	}
	// The old notes must not return after a power cut, because the next update trusts them.
	for _, notes := range []string{cache.NotesOf(dir), indexDirOf(dir)} {
		if err := syncFile(os.Open(notes)); err != nil {
			return err
		}
	}
	return cache.MarkSynced(dir)
}

func syncFile(f *os.File, openErr error) error {
	if openErr != nil {
		return openErr
	}
	syncErr := f.Sync()
	return errors.Join(syncErr, f.Close())
}
