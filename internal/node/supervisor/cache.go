package supervisor

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/linux/thread"
)

// cache is a cache directory that is in use, kept, or being removed. service.mu guards it.
type cache struct {
	creator *startRequest
	refs    int  // the child that is running or starting, plus the exited ones that keep it
	idle    bool // only exited children refer to it
}

// canPassTo reports whether the child req may take over the cache.
func (c *cache) canPassTo(req *startRequest) bool {
	if !c.idle || !req.KeepCache {
		return false
	}
	sameUser := req.UID == c.creator.UID && req.GID == c.creator.GID
	return sameUser && req.Use == c.creator.Use
}

// openCaches prepares the cache root and removes the caches of an earlier instance in the
// background.
//
// The supervisor lacks CAP_CHOWN and CAP_DAC_OVERRIDE, so it creates and removes each cache as the
// child's user. The root's sticky bit keeps children from removing each other's caches, and without
// its read bit they cannot list them.
func (s *service) openCaches() error {
	if s.CacheRoot == "" {
		return nil
	}
	if !filepath.IsAbs(s.CacheRoot) {
		return fmt.Errorf("the cache root %q is not an absolute path", s.CacheRoot)
	}
	if err := os.Chmod(s.CacheRoot, os.ModeSticky|0o733); err != nil {
		return fmt.Errorf("prepare the cache root, which must be a directory owned by root: %w", err)
	}
	left, err := os.ReadDir(s.CacheRoot)
	if err != nil {
		return fmt.Errorf("list the caches of an earlier supervisor: %w", err)
	}
	s.root, err = os.OpenRoot(s.CacheRoot)
	if err != nil {
		return fmt.Errorf("open the cache root: %w", err)
	}
	for _, e := range left {
		info, err := e.Info()
		if err != nil {
			continue
		}
		// Entries owned by root, such as lost+found, are not caches.
		if st, ok := info.Sys().(*syscall.Stat_t); ok && st.Uid != 0 {
			s.mu.Lock()
			s.caches[e.Name()] = &cache{}
			s.mu.Unlock()
			s.work.Go(func() { s.removeCache(e.Name(), int(st.Uid), int(st.Gid)) })
		}
	}
	return nil
}

// createCache creates a child's cache directory.
func (s *service) createCache(name string, uid, gid int) error {
	err := thread.RunAsUser(uid, gid, func() error {
		err := s.root.Mkdir(name, 0o700)
		if !errors.Is(err, fs.ErrExist) {
			return err
		}
		// An earlier removal failed.
		if err := beneath.RemoveAll(s.CacheRoot, name); err != nil {
			return fmt.Errorf("%w: choose another name", err)
		}
		return s.root.Mkdir(name, 0o700)
	})
	if err != nil {
		return fmt.Errorf("create the cache: %w", err)
	}
	return nil
}

// removeTempDir removes the temporary files in a kept cache. The next child does not need them, and may not
// start for a long time.
func (s *service) removeTempDir(req *startRequest) {
	if err := thread.RunAsUser(req.UID, req.GID, func() error { return beneath.RemoveAll(s.CacheRoot, req.CacheName+"/"+diskspace.TempDir) }); err != nil {
		s.Log.Warn("temporary files could not be removed", "cache", req.CacheName, "error", err)
	}
}

// releaseCache drops a child's reference to its cache, and removes the cache with the last one.
func (s *service) releaseCache(req *startRequest) {
	if req.CacheName == "" {
		return
	}
	s.mu.Lock()
	c := s.caches[req.CacheName]
	c.refs--
	unused := c.refs == 0
	if unused {
		c.idle = false
	}
	s.mu.Unlock()
	if unused {
		s.removeCache(req.CacheName, req.UID, req.GID)
	}
}

// removeCache removes a cache and frees its name. After a failure, the next child with that name or
// the next supervisor instance retries.
func (s *service) removeCache(name string, uid, gid int) {
	if err := thread.RunAsUser(uid, gid, func() error { return beneath.RemoveAll(s.CacheRoot, name) }); err != nil {
		s.Log.Warn("a cache could not be removed", "cache", name, "error", err)
	}
	s.mu.Lock()
	delete(s.caches, name)
	s.mu.Unlock()
}
