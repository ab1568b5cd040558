package share

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// maxWatchedEntries is the size of the largest directory that is watched. In larger ones,
	// notifications cost more than caching saves.
	maxWatchedEntries = 20_000
	// maxPrefetchEntries limits the entries of subdirectories that are sent with a listing.
	maxPrefetchEntries = 10_000
	// notifyInterval is the delay between notifications. It batches the many events of a process
	// that is writing.
	notifyInterval = 10 * time.Millisecond
)

// watchedDir is a directory whose changes are reported to the mount. It is kept open, so it remains
// the same directory whatever happens to its path.
type watchedDir struct {
	id      wire.FileID
	root    *os.Root
	wd      int32 // inotify watch descriptor
	removed bool  // the directory was deleted, or its watch was removed
}

func (w *watchedDir) close() { _ = w.root.Close() }

// errTooManyEntries means that a directory is too large to list. It is not EOVERFLOW, which makes ls
// loop forever.
var errTooManyEntries = fmt.Errorf("too many entries: %w", syscall.EFBIG)

func (s *session) list(req *wire.Request, reply *wire.Reply) (err error) {
	reply.Listings, err = s.listTree(req.At, maxDirEntries, int(min(req.Size, maxPrefetchEntries)))
	return err
}

// listTree lists a directory of up to limit entries, and then its subdirectories breadth-first, up to
// budget entries. This saves a recursive walk one round trip per directory.
func (s *session) listTree(at wire.FileRef, limit, budget int) ([]wire.Listing, error) {
	s.folder.renameMu.RLock()
	defer s.folder.renameMu.RUnlock()
	local, attr, err := s.resolve(at)
	if err != nil {
		return nil, err
	}
	if attr.Type != wire.TypeDir {
		return nil, syscall.ENOTDIR
	}
	first, err := s.listAndWatch(local, limit)
	if err != nil {
		return nil, err
	}
	all := []wire.Listing{first}
	for paths, i := []string{local}, 0; i < len(paths) && budget > 0; i++ {
		for _, e := range all[i].Entries {
			if e.Attributes.Type != wire.TypeDir || skipPrefetch(paths[i], e.Name) || budget <= 0 {
				continue
			}
			at := filepath.Join(paths[i], e.Name)
			sub, err := s.listAndWatch(at, budget)
			if err != nil {
				continue // the mount lists it separately if needed
			}
			budget -= len(sub.Entries) + 1
			all, paths = append(all, sub), append(paths, at)
		}
	}
	return all, nil
}

// skipPrefetch reports whether a directory typically holds many files that a walk of its parent
// does not read.
func skipPrefetch(in, name string) bool {
	return name == "node_modules" || name == "objects" && path.Base(filepath.ToSlash(in)) == ".git"
}

// listAndWatch lists one directory of up to limit entries, and watches it in the best available way.
// It adds the watch before reading, so that no change is missed.
func (s *session) listAndWatch(local string, limit int) (wire.Listing, error) {
	root, dir, attr, err := s.openDir(local)
	if err != nil {
		return wire.Listing{}, err
	}
	defer dir.Close()
	w := &watchedDir{id: attr.ID, root: root}
	isWatched, isKept := false, false
	if s.watcher != nil {
		isKept, err = s.watcher.add(dir, w)
		isWatched = err == nil
	}
	if !isKept {
		defer w.close()
	}
	l := wire.Listing{Dir: attr}
	l.Entries, err = s.readEntries(local, root, dir, limit)
	if err == nil && isWatched {
		l.Dir, err = fstat(dir) // it may have changed before the watch was added
	}
	switch {
	case err != nil || len(l.Entries) > maxWatchedEntries:
		if isKept {
			s.watcher.remove(w)
		}
	case isWatched:
		l.Watch = wire.Notified
	case s.poller.add(filepath.ToSlash(local), &l, s.folder.limits.polledEntries):
		l.Watch = wire.Polled
	}
	return l, err
}

// openDir opens a directory twice: as a root for its entries, and for reading. The caller closes both.
func (s *session) openDir(local string) (root *os.Root, dir *os.File, attr wire.Attributes, err error) {
	if root, err = s.folder.root.OpenRoot(local); err != nil {
		return nil, nil, attr, err
	}
	if dir, err = root.Open("."); err != nil {
		return nil, nil, attr, errors.Join(err, root.Close())
	}
	if attr, err = fstat(dir); err != nil {
		return nil, nil, attr, errors.Join(err, dir.Close(), root.Close())
	}
	return root, dir, attr, nil
}

// readNames returns the names in a directory, or errTooManyEntries if there are more than limit.
func readNames(dir *os.File, limit int) (all []string, err error) {
	size := 0
	for name, err := range dirNames(dir) {
		if err != nil {
			return nil, err
		}
		if all, size = append(all, name), size+len(name); len(all) > limit || size > maxDirNameBytes {
			return nil, errTooManyEntries
		}
	}
	return all, nil
}

func (s *session) readEntries(local string, root *os.Root, dir *os.File, limit int) ([]wire.Entry, error) {
	names, err := readNames(dir, limit)
	if err != nil {
		return nil, err
	}
	all := make([]wire.Entry, 0, len(names))
	for _, name := range names {
		if s.folder.isExcluded(filepath.Join(local, name), false) {
			continue // skip without a stat: it may be an unresponsive mount point
		}
		attr, err := lstatAt(root, dir, name)
		if err != nil || attr.Type == 0 || s.folder.isExcluded(filepath.Join(local, name), attr.Type == wire.TypeDir) {
			continue // an error means that it was just deleted
		}
		all = append(all, wire.Entry{Name: name, Attributes: attr})
	}
	return all, nil
}

// notifyLoop sends the mount notifications of changes in the directories that it has listed, until
// the watcher is closed.
func (s *session) notifyLoop() {
	for {
		changes, err := s.watcher.next()
		if err != nil && !errors.Is(err, errOverflow) {
			return
		}
		notification := wire.Notification{Interval: wire.Interval{Start: s.folder.tick()}}
		if err != nil {
			notification.Overflow = 1
		}
		for f, names := range changes {
			at, isShared := s.locate(f)
			if !isShared && !f.removed {
				s.watcher.remove(f)
				continue
			}
			delete(names, "")
			names["."] = true // the directory's own timestamps may have changed too
			for name := range names {
				name, wasDir := strings.CutSuffix(name, "/")
				if name != "." && s.folder.isExcluded(path.Join(at, name), wasDir) {
					continue
				}
				event, err := f.event(name)
				if err != nil {
					notification.Overflow = 1
				}
				if s.folder.isExcluded(path.Join(at, name), event.Attributes.Type == wire.TypeDir) {
					event.Attributes = wire.Attributes{} // replaced by an excluded file: report it as removed
				}
				notification.Events = append(notification.Events, event)
			}
			if f.removed {
				f.close()
			}
		}
		notification.Interval.End = s.folder.tick()
		s.notify(&notification)
		<-time.After(notifyInterval)
	}
}

func (s *session) notify(n *wire.Notification) {
	// Send fails only if the connection has failed, which serve detects.
	_ = s.conn.Send(wire.Message{Type: wire.MsgNotification, Body: n.Encode(nil)})
}

// locate is [Folder.locate] for a watched directory.
func (s *session) locate(w *watchedDir) (at string, isShared bool) {
	dir, err := w.root.Open(".")
	if err != nil {
		return "", false
	}
	defer dir.Close()
	return s.folder.locate(dir, wire.TypeDir)
}

// event returns the current state of an entry, or of the directory itself for ".".
func (w *watchedDir) event(name string) (wire.Event, error) {
	n := wire.Event{Dir: w.id, Name: name}
	if w.removed {
		return wire.Event{Dir: w.id}, nil
	}
	attr, err := lstat(w.root, name)
	if err == nil {
		n.Attributes = attr
	}
	if name == "." {
		n.Name = ""
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return n, err
}
