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
	paths := []string{local} // of the directories in all
	for i := 0; i < len(paths) && budget > 0; i++ {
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
			all = append(all, sub)
			paths = append(paths, at)
		}
	}
	return all, nil
}

// skipPrefetch reports whether a directory typically holds many files that a walk of its parent
// does not read.
func skipPrefetch(in, name string) bool {
	isGitObjects := name == "objects" && path.Base(filepath.ToSlash(in)) == ".git"
	return name == "node_modules" || isGitObjects
}

// listAndWatch lists one directory of up to limit entries, and watches it in the best available way.
// It adds the watch before reading, so that no change is missed.
func (s *session) listAndWatch(local string, limit int) (wire.Listing, error) {
	root, dir, attr, err := s.openDir(local)
	if err != nil {
		return wire.Listing{}, err
	}
	defer dir.Close()
	watched := &watchedDir{id: attr.ID, root: root}
	var isWatched bool // by this call or an earlier one
	var isKept bool    // by this call, so the watcher now owns watched
	if s.watcher != nil {
		isKept, err = s.watcher.add(dir, watched)
		isWatched = err == nil
	}
	if !isKept {
		defer watched.close()
	}
	listing := wire.Listing{Dir: attr}
	listing.Entries, err = s.readEntries(local, root, dir, limit)
	if err == nil && isWatched {
		listing.Dir, err = fstat(dir) // it may have changed before the watch was added
	}
	if err != nil || len(listing.Entries) > maxWatchedEntries {
		if isKept {
			s.watcher.remove(watched)
		}
		return listing, err
	}
	if isWatched {
		listing.Watch = wire.Notified
		return listing, nil
	}
	isPolled := s.poller.add(filepath.ToSlash(local), &listing, s.folder.limits.polledEntries)
	if isPolled {
		listing.Watch = wire.Polled
	}
	return listing, nil
}

// openDir opens a directory twice: as a root for its entries, and for reading. The caller closes both.
func (s *session) openDir(local string) (root *os.Root, dir *os.File, attr wire.Attributes, err error) {
	root, err = s.folder.root.OpenRoot(local)
	if err != nil {
		return nil, nil, attr, err
	}
	dir, err = root.Open(".")
	if err != nil {
		root.Close()
		return nil, nil, attr, err
	}
	attr, err = fstat(dir)
	if err != nil {
		dir.Close()
		root.Close()
		return nil, nil, attr, err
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
		all = append(all, name)
		size += len(name)
		if len(all) > limit || size > maxDirNameBytes {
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
		at := filepath.Join(local, name)
		if s.folder.isExcluded(at, false) {
			continue // skip without a stat: it may be an unresponsive mount point
		}
		attr, err := lstatAt(root, dir, name)
		if err != nil {
			continue // it was just deleted
		}
		if attr.Type == 0 || s.folder.isExcluded(at, attr.Type == wire.TypeDir) {
			continue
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
		for dir, names := range changes {
			s.addEvents(&notification, dir, names)
		}
		notification.Interval.End = s.folder.tick()
		s.notify(&notification)
		time.Sleep(notifyInterval)
	}
}

// addEvents adds the current state of a directory and of its changed names to a notification. It stops watching
// a directory that is no longer shared. Names of subdirectories end in "/".
func (s *session) addEvents(notification *wire.Notification, dir *watchedDir, names map[string]bool) {
	at, isShared := s.locate(dir)
	if !isShared && !dir.removed {
		s.watcher.remove(dir)
		return
	}
	delete(names, "") // inotify's name for the directory itself
	names["."] = true // its timestamps may have changed even without such an event
	for name := range names {
		name, wasDir := strings.CutSuffix(name, "/")
		if name != "." && s.folder.isExcluded(path.Join(at, name), wasDir) {
			continue
		}
		event, err := dir.event(name)
		if err != nil {
			notification.Overflow = 1
		}
		if s.folder.isExcluded(path.Join(at, name), event.Attributes.Type == wire.TypeDir) {
			event.Attributes = wire.Attributes{} // replaced by an excluded file: report it as removed
		}
		notification.Events = append(notification.Events, event)
	}
	if dir.removed {
		dir.close()
	}
}

func (s *session) notify(n *wire.Notification) {
	// Send fails only if the connection has failed, which serve detects.
	_ = s.conn.Send(wire.Message{Type: wire.MsgNotification, Body: n.Encode(nil)})
}

// locate returns the current path of a watched directory, and whether that path is still shared.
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
	event := wire.Event{Dir: w.id}
	if w.removed {
		return event, nil
	}
	if name != "." {
		event.Name = name
	}
	attr, err := lstat(w.root, name)
	if errors.Is(err, fs.ErrNotExist) {
		return event, nil
	}
	if err != nil {
		return event, err
	}
	event.Attributes = attr
	return event, nil
}
