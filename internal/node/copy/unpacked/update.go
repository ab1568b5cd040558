package unpacked

import (
	"errors"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/node/cache"
)

// maxFileSyncs is the number of changed paths from which one sync of the whole disk is likely to be faster.
const maxFileSyncs = 500

// recycle fills the directory of a fetch with an unused tree whose key has that suffix, and reports whether there was one.
// In any case, the fetch has notes afterwards.
func (t *Trees) recycle(dir, suffix string) (isFilled bool, _ error) {
	opened, err := t.openCache()
	if err != nil {
		return false, err
	}
	isFilled, err = opened.Recycle(dir, func(key string) bool { return strings.HasSuffix(key, suffix) })
	if isFilled || err != nil {
		return isFilled, err
	}
	return false, os.Mkdir(cache.NotesOf(dir), 0o700)
}

// changedPaths collects what the update of a recycled tree has touched.
type changedPaths []string

func (c *changedPaths) add(path string) {
	if len(*c) <= maxFileSyncs {
		*c = append(*c, "./"+path)
	}
}

// sync makes the update durable, unless that is better left to a sync of the whole disk. The sync of a directory covers the
// names in it, with their symlinks and whiteouts.
func (c *changedPaths) sync(dir string) error {
	if len(*c) > maxFileSyncs {
		return nil
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	for _, path := range *c {
		// A path that has been removed may lead anywhere in the tree by now, or nowhere.
		if info, err := root.Lstat(path); err != nil || info.Mode().Type()&^fs.ModeDir != 0 {
			continue
		}
		if err := syncFile(root.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)); err != nil {
			return err
		}
	}
	// The old index must not return after a power cut, because the next update trusts it.
	if err := syncFile(os.Open(cache.NotesOf(dir))); err != nil {
		return err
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
