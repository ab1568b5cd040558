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

	mu       sync.Mutex // guards the maps, and last and ended of the scans; acquired after scan.fetching
	scans    map[string]*scan
	listings map[string]listing // complete, and not yet used
}

// listing is the content of a directory. The zero value means that there is none.
type listing struct {
	entries map[string]objectstore.Entry
	started time.Time // when its first request did
}

// scan is a recursive listing of one directory.
type scan struct {
	root    string
	started time.Time
	last    string // the last path so far
	ended   bool

	fetching sync.Mutex // guards the fields below; held during a request
	token    *string
	partial  map[string]listing // the directories that the next page may continue
	unsorted bool
}

func newTreeScanner(store *objectstore.Store) *treeScanner {
	return &treeScanner{store: store, scans: map[string]*scan{}, listings: map[string]listing{}}
}

func parentOf(relPath string) string { return path.Dir("/" + relPath)[1:] }

func isBelow(relPath, dir string) bool { return dir == "" || strings.HasPrefix(relPath, dir+"/") }

// list returns a directory's listing if it has it, or gets it with one request. isWalk means that its
// parent was just read, so that its siblings are likely to follow. Errors only end the scan.
func (t *treeScanner) list(dir string, isWalk bool) listing {
	l := t.take(dir)
	if l.entries != nil {
		return l
	}
	s := t.scanFor(dir, isWalk)
	if s == nil {
		return l
	}
	s.fetching.Lock()
	defer s.fetching.Unlock()
	if l = t.take(dir); l.entries == nil { // another caller may have fetched it meanwhile
		t.fetch(s)
		l = t.take(dir)
	}
	return l
}

func (t *treeScanner) take(dir string) listing {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.listings[dir]
	if delete(t.listings, dir); time.Since(l.started) > listingTTL {
		return listing{}
	}
	return l
}

// scanFor returns the scan that has reached a directory's siblings, or starts one. It returns nil if that
// was tried recently.
func (t *treeScanner) scanFor(dir string, isWalk bool) *scan {
	t.mu.Lock()
	defer t.mu.Unlock()
	root := dir
	if isWalk {
		root = parentOf(dir)
	}
	for at := root; ; at = parentOf(at) {
		s := t.scans[at]
		if s != nil && !s.ended && time.Since(s.started) < listingTTL && (at == root || isBelow(s.last, root)) {
			return s
		}
		if at == "" {
			break
		}
	}
	if s := t.scans[root]; s != nil && time.Since(s.started) < listingTTL {
		return nil
	}
	t.scans[root] = &scan{root: root, started: time.Now(), partial: map[string]listing{}}
	return t.scans[root]
}

// fetch gets the next page of a scan. s.fetching must be held.
func (t *treeScanner) fetch(s *scan) {
	if s.ended {
		return
	}
	started := time.Now()
	objects, next, err := t.store.ListTree(s.root, s.token)
	t.mu.Lock()
	defer t.mu.Unlock()
	isFirst := s.token == nil
	s.token, s.ended = next, true
	if err != nil {
		return
	}
	s.add(s.root+"/", objectstore.Entry{}, started) // it may be empty
	for _, o := range objects {
		s.unsorted, s.last = s.unsorted || o.Path < s.last, o.Path
		s.add(o.Path, o.Entry, started)
	}
	completed := 0
	for dir, l := range s.partial {
		// Only in a sorted listing does a later key prove that a directory is complete.
		if next == nil && isFirst || !s.unsorted && (next == nil || dir != s.root && !isBelow(s.last, dir)) {
			t.listings[dir], completed = l, completed+1
			delete(s.partial, dir)
		}
	}
	s.ended = next == nil || completed < 2
	if s.ended { // large directories are cheaper one by one
		s.partial = nil
	}
}

// add adds an object to the listings of its ancestors, as objectstore.Store.ListDir would show it.
func (s *scan) add(relPath string, e objectstore.Entry, started time.Time) {
	dir := s.root
	for rest := strings.TrimPrefix(relPath, strings.TrimPrefix(dir+"/", "/")); ; {
		if s.partial[dir].entries == nil {
			s.partial[dir] = listing{map[string]objectstore.Entry{}, started}
		}
		name, below, isDir := strings.Cut(rest, "/")
		entries := s.partial[dir].entries
		switch {
		case !objectstore.IsValidName(name):
			return
		case !isDir:
			if !entries[name].IsDir {
				entries[name] = e
			}
			return
		}
		entries[name], dir, rest = objectstore.Entry{IsDir: true}, path.Join(dir, name), below
	}
}

// prune removes what has expired.
func (t *treeScanner) prune() {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.scans, func(_ string, s *scan) bool { return time.Since(s.started) > listingTTL })
	maps.DeleteFunc(t.listings, func(_ string, l listing) bool { return time.Since(l.started) > listingTTL })
}
