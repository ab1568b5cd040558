package share

import (
	"errors"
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
	// maxWatchedEntries is how many entries a folder may have that is watched: in a larger one
	// every change would cost more than it saves.
	maxWatchedEntries = 20_000
	// maxPrefetchEntries is how many entries of folders beneath may be sent with a listing.
	maxPrefetchEntries = 10_000
	// notifyInterval is between two looks for changes: a program that writes makes many.
	notifyInterval = 10 * time.Millisecond
)

// watchedDir is a folder whose changes are told. It is held open: nothing else can take its
// place.
type watchedDir struct {
	id      wire.FileID
	root    *os.Root
	wd      int32 // the watcher's
	removed bool  // it has gone, or is not watched any more
}

func (w *watchedDir) close() { _ = w.root.Close() }

// list says what is in a folder, and in those beneath as far as there is room: whoever looks
// at one folder after the other is spared the way for each.
func (s *session) list(req *wire.Request, reply *wire.Reply) error {
	s.folder.renameMu.RLock()
	defer s.folder.renameMu.RUnlock()
	local, attr, err := s.resolve(req.At)
	if err != nil {
		return err
	}
	if attr.Type != wire.TypeDir {
		return syscall.ENOTDIR
	}
	first, err := s.listDir(local)
	if err != nil {
		return err
	}
	reply.Listings = []wire.Listing{first}
	budget := int(min(req.Size, maxPrefetchEntries))
	for paths, i := []string{local}, 0; i < len(paths) && budget > 0; i++ {
		for _, e := range reply.Listings[i].Entries {
			if e.Attributes.Type != wire.TypeDir || skipPrefetch(paths[i], e.Name) || budget <= 0 {
				continue
			}
			at := filepath.Join(paths[i], e.Name)
			sub, err := s.listDir(at)
			if err != nil || len(sub.Entries) > budget {
				continue // whoever wants it asks for it
			}
			budget -= len(sub.Entries) + 1
			reply.Listings, paths = append(reply.Listings, sub), append(paths, at)
		}
	}
	return nil
}

// skipPrefetch are folders with many files that nobody reads who looks at those around them.
func skipPrefetch(in, name string) bool {
	return name == "node_modules" || name == "objects" && path.Base(filepath.ToSlash(in)) == ".git"
}

// listDir is what is in a folder. It is watched before it is read, so no change is missed.
func (s *session) listDir(local string) (wire.Listing, error) {
	root, err := s.folder.root.OpenRoot(local)
	if err != nil {
		return wire.Listing{}, err
	}
	dir, err := root.Open(".")
	if err != nil {
		return wire.Listing{}, errors.Join(err, root.Close())
	}
	defer dir.Close()
	attr, err := fstat(dir)
	if err != nil {
		return wire.Listing{}, errors.Join(err, root.Close())
	}
	w := &watchedDir{id: attr.ID, root: root}
	isWatched, isKept := false, false
	if s.watcher != nil {
		isKept, err = s.watcher.add(dir, w)
		isWatched = err == nil
	}
	if !isKept {
		defer w.close()
	}
	var l wire.Listing
	if l.Entries, err = s.readEntries(local, root, dir); err == nil {
		l.Dir, err = fstat(dir)
	}
	switch {
	case isWatched && (err != nil || len(l.Entries) > maxWatchedEntries):
		s.watcher.remove(w)
	case isWatched:
		l.Watched = 1
	}
	return l, err
}

func (s *session) readEntries(local string, root *os.Root, dir *os.File) ([]wire.Entry, error) {
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return nil, err
	}
	var all []wire.Entry
	for _, name := range names {
		if s.folder.isExcluded(filepath.Join(local, name), false) {
			continue // unasked: it may be on a disk that does not answer
		}
		attr, err := lstatAt(root, dir, name)
		if err != nil || attr.Type == 0 || s.folder.isExcluded(filepath.Join(local, name), attr.Type == wire.TypeDir) {
			continue // an error is that it has gone
		}
		all = append(all, wire.Entry{Name: name, Attributes: attr})
	}
	return all, nil
}

// notifyLoop tells the mount what changes in folders that it has listed, until the watcher is
// closed.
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
			names["."] = true // its own times may have changed with them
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
					event.Attributes = wire.Attributes{} // something excluded took its place
				}
				notification.Events = append(notification.Events, event)
			}
			if f.removed {
				f.close()
			}
		}
		notification.Interval.End = s.folder.tick()
		if s.conn.Send(wire.Message{Type: wire.MsgNotification, Body: notification.Encode(nil)}) != nil {
			return
		}
		<-time.After(notifyInterval)
	}
}

// locate is [Folder.place] of a watched folder.
func (s *session) locate(w *watchedDir) (at string, isShared bool) {
	dir, err := w.root.Open(".")
	if err != nil {
		return "", false
	}
	defer dir.Close()
	return s.folder.locate(dir, wire.TypeDir)
}

// event says what a name leads to now.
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
