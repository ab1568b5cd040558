package main

import (
	"maps"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

// treeScanner lists many directories with one request, for tree walks on a read-only mount. Each
// directory that it does not have yet costs one page of a recursive listing, so a walk needs about one
// request per thousand keys, and no access more than one extra request.
type treeScanner struct {
	store *objectstore.Store

	mu       sync.Mutex         // guards the maps, and the fields last and ended of each scan. Lock it after scan.fetching.
	scans    map[string]*scan   // by their root
	listings map[string]listing // by directory: those that are complete, and not yet used
}

// scan is a recursive listing of one directory.
type scan struct {
	root    string // the directory
	started time.Time
	last    string // the last path so far
	ended   bool   // it fetches no more pages

	fetching sync.Mutex         // guards the fields below; held during a request
	token    *string            // for the next page; nil before the first
	partial  map[string]listing // the directories that the next page may continue
	unsorted bool               // the server has returned keys out of order
}

func newTreeScanner(store *objectstore.Store) *treeScanner {
	return &treeScanner{store: store, scans: map[string]*scan{}, listings: map[string]listing{}}
}

// parentOf returns the directory of a path. The root is "", and is its own parent.
func parentOf(relPath string) string { return path.Dir("/" + relPath)[1:] }

func isBelow(relPath, dir string) bool { return dir == "" || strings.HasPrefix(relPath, dir+"/") }

// list returns a directory's listing if the scanner has it, or gets it with one request. Otherwise it returns the zero
// listing, also after an error. root is where a new scan would start: the directory itself, or its parent.
func (t *treeScanner) list(dir, root string) listing {
	if result := t.take(dir); result.complete {
		return result
	}
	s := t.scanFor(root)
	if s == nil {
		return listing{}
	}
	s.fetching.Lock()
	defer s.fetching.Unlock()
	if result := t.take(dir); result.complete { // another caller has fetched it meanwhile
		return result
	}
	t.fetch(s)
	return t.take(dir)
}

// take removes a directory's listing from the scanner, and returns it unless it has expired.
func (t *treeScanner) take(dir string) listing {
	t.mu.Lock()
	defer t.mu.Unlock()
	result := t.listings[dir]
	delete(t.listings, dir)
	if time.Since(result.started) > listingTTL {
		return listing{}
	}
	return result
}

// scanFor returns the running scan of a directory, or that of an ancestor if it has reached the directory. Otherwise
// it starts one, unless that was tried recently: then it returns nil.
func (t *treeScanner) scanFor(root string) *scan {
	t.mu.Lock()
	defer t.mu.Unlock()
	own := t.scans[root]
	if own.isRunning() {
		return own
	}
	for ancestor := root; ancestor != ""; {
		ancestor = parentOf(ancestor)
		if s := t.scans[ancestor]; s.isRunning() && isBelow(s.last, root) {
			return s
		}
	}
	if own.isRecent() {
		return nil
	}
	t.scans[root] = &scan{root: root, started: time.Now(), partial: map[string]listing{}}
	return t.scans[root]
}

// isRecent and isRunning are false for a nil scan.
func (s *scan) isRecent() bool  { return s != nil && time.Since(s.started) < listingTTL }
func (s *scan) isRunning() bool { return s.isRecent() && !s.ended }

// fetch gets the next page of a scan. s.fetching must be held.
func (t *treeScanner) fetch(s *scan) {
	if s.ended {
		return
	}
	started := time.Now()
	objects, next, err := t.store.ListTree(s.root, s.token)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil {
		s.ended = true
		return
	}
	isLastPage := next == nil
	isOnlyPage := isLastPage && s.token == nil
	s.token = next
	s.add(s.root+"/", objectstore.Entry{}, started) // it may be empty
	for _, o := range objects {
		if o.Path < s.last {
			s.unsorted = true
		}
		s.last = o.Path
		s.add(o.Path, o.Entry, started)
	}
	completed := 0
	for dir, result := range s.partial {
		// With several pages, only a sorted listing proves that a directory is complete.
		isPassed := isLastPage || s.hasLeft(dir)
		isProven := isPassed && !s.unsorted
		if isOnlyPage || isProven {
			result.complete = true
			t.listings[dir] = result
			delete(s.partial, dir)
			completed++
		}
	}
	// A page that completes less than two directories saves no request: large directories are cheaper one by one.
	if isLastPage || completed < 2 {
		s.ended = true
		s.partial = nil
	}
}

// hasLeft reports whether the scan's last path is outside a directory below its root.
func (s *scan) hasLeft(dir string) bool { return dir != s.root && !isBelow(s.last, dir) }

// add adds an object to the listings of its ancestors, as objectstore.Store.ListDir would show it.
func (s *scan) add(relPath string, entry objectstore.Entry, started time.Time) {
	dir := s.root
	rest := relPath
	if dir != "" {
		rest = strings.TrimPrefix(relPath, dir+"/")
	}
	for {
		if s.partial[dir].entries == nil {
			s.partial[dir] = listing{entries: map[string]objectstore.Entry{}, started: started}
		}
		entries := s.partial[dir].entries
		name, below, isDir := strings.Cut(rest, "/")
		if !objectstore.IsValidName(name) {
			return
		}
		if !isDir {
			if !entries[name].IsDir { // a directory hides a file of the same name
				entries[name] = entry
			}
			return
		}
		entries[name] = objectstore.Entry{IsDir: true}
		dir = path.Join(dir, name)
		rest = below
	}
}

// prune removes what has expired.
func (t *treeScanner) prune() {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.scans, func(_ string, s *scan) bool { return time.Since(s.started) > listingTTL })
	maps.DeleteFunc(t.listings, func(_ string, l listing) bool { return time.Since(l.started) > listingTTL })
}
