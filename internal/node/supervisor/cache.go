package supervisor

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// openCaches prepares the folder of the caches, and removes what an earlier instance has
// left there while the supervisor answers already.
//
// The supervisor may neither give a folder away nor look into one, so it makes and removes each
// as its user. With the sticky bit no child can touch another's, and without the bit for
// reading none finds out their names.
func (s *service) openCaches() error {
	if s.CacheRoot == "" {
		return nil
	}
	if !filepath.IsAbs(s.CacheRoot) {
		return fmt.Errorf("the folder for caches %q is no absolute path", s.CacheRoot)
	}
	if err := os.Chmod(s.CacheRoot, os.ModeSticky|0o733); err != nil {
		return fmt.Errorf("open the folder for caches, which must be a folder of root's: %w", err)
	}
	left, err := os.ReadDir(s.CacheRoot)
	if err != nil {
		return err
	}
	if s.root, err = os.OpenRoot(s.CacheRoot); err != nil {
		return err
	}
	for _, e := range left {
		info, err := e.Info()
		if err != nil {
			continue
		}
		// What is root's was made by nobody here, such as lost+found.
		if st, ok := info.Sys().(*syscall.Stat_t); ok && st.Uid != 0 {
			s.caches[e.Name()] = true
			s.work.Go(func() { s.removeCache(e.Name(), int(st.Uid), int(st.Gid)) })
		}
	}
	return nil
}

// createCache makes the folder of a child.
func (s *service) createCache(name string, uid, gid int) error {
	err := thread.RunAsUser(uid, gid, func() error {
		err := s.root.Mkdir(name, 0o700)
		if !errors.Is(err, fs.ErrExist) {
			return err
		}
		// What could not be removed before.
		if err := removeAll(s.root, name); err != nil {
			return fmt.Errorf("%w: choose another name", err)
		}
		return s.root.Mkdir(name, 0o700)
	})
	if err != nil {
		return fmt.Errorf("make the cache: %w", err)
	}
	return nil
}

// removeCache removes a cache and gives back its name. What cannot be removed is left
// for the next user of the name, or the next instance.
func (s *service) removeCache(name string, uid, gid int) {
	if name == "" {
		return
	}
	if err := thread.RunAsUser(uid, gid, func() error { return removeAll(s.root, name) }); err != nil {
		s.Log.Warn("a cache could not be removed", "cache", name, "error", err)
	}
	s.mu.Lock()
	delete(s.caches, name)
	s.mu.Unlock()
}

// removeAll also removes folders that lack their owner's permissions.
func removeAll(root *os.Root, name string) error {
	err := root.RemoveAll(name)
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	_ = fs.WalkDir(root.FS(), name, func(path string, d fs.DirEntry, _ error) error {
		if d != nil && d.IsDir() {
			_ = root.Chmod(path, 0o700) // or it cannot be removed, and that is said
		}
		return nil
	})
	return root.RemoveAll(name)
}
