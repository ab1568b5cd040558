package main

import (
	"syscall"
	"time"

	"github.com/datalayer/node-mounts/runners/s3/internal/objectstore"
)

const (
	// lookupsPerPage is how many names of a large directory are looked up one by one, for each page that it is
	// known to have, before a lookup tries to list it. That listing gives up after pageGrowth times those pages.
	lookupsPerPage, pageGrowth = 16, 4
	// maxLookupPages bounds the time and memory of such a listing.
	maxLookupPages = 64
	// maxRelistAttempts limits relist, so that a constantly replaced file cannot block it forever.
	maxRelistAttempts = 3
)

// listing is what the server has said about a directory.
type listing struct {
	entries map[string]objectstore.Entry // a zero entry means that the name does not exist
	// complete means that entries has all names of the directory. Otherwise it has only one that was looked up.
	complete bool
	started  time.Time // when its first request was sent
}

// lookup returns the inode of a name in a directory, or ENOENT. It refreshes a cached entry that is
// older than ttl. If that fails, it returns the cached inode with the error.
func (f *filesystem) lookup(dir *inode, name string, ttl time.Duration) (*inode, error) {
	if dir.dirState.hasExpired(name, ttl) {
		if err := f.refreshName(dir, name); err != nil {
			return dir.dirState.children[name], err
		}
	}
	n := dir.dirState.children[name]
	if n == nil {
		return nil, syscall.ENOENT
	}
	return n, nil
}

// hasExpired reports whether the server must be asked about a name. A dirty inode never expires.
func (d *dirState) hasExpired(name string, ttl time.Duration) bool {
	n := d.children[name]
	if n == nil {
		return time.Since(d.listed) > negativeTTL
	}
	return time.Since(n.validated) > ttl && !n.isDirty()
}

// refreshName updates at least one name of a directory from the server. It repeats a request that was invalidated
// while it was in progress.
func (f *filesystem) refreshName(dir *inode, name string) error {
	for {
		upToDate, err := f.refresh(dir, func(relPath string) (listing, error) { return f.fetchName(dir, relPath, name) })
		if err != nil || upToDate {
			return err
		}
	}
}

// relist updates all names of a directory from the server. It repeats a listing that was invalidated while it was in
// progress.
func (f *filesystem) relist(dir *inode) error {
	for range maxRelistAttempts {
		upToDate, err := f.refresh(dir, func(relPath string) (listing, error) { return f.fetchAll(dir, relPath) })
		if err != nil || upToDate {
			return err
		}
	}
	return nil
}

// refresh fetches a listing and applies it to a directory. upToDate is false if the directory was invalidated
// meanwhile.
func (f *filesystem) refresh(dir *inode, fetch func(relPath string) (listing, error)) (upToDate bool, err error) {
	relPath, ok := f.path(dir)
	if !ok {
		return false, syscall.ESTALE
	}
	d := dir.dirState
	if d.listings == 0 {
		clear(d.changed)
		d.invalidated = time.Time{}
	}
	d.listings++
	result, err := fetch(relPath)
	d.listings--
	if err != nil {
		return false, err
	}
	upToDate = d.invalidated.Before(result.started)
	for name, entry := range result.entries {
		f.applyEntry(dir, name, entry, result.started)
	}
	if !result.complete {
		return upToDate, nil
	}
	d.fullPages = (len(result.entries) - 1) / objectstore.PageSize
	for name := range d.children {
		if _, isListed := result.entries[name]; !isListed {
			f.applyEntry(dir, name, objectstore.Entry{}, result.started)
		}
	}
	if upToDate {
		d.listed = result.started
	}
	return upToDate, nil
}

// fetchAll returns the complete listing of a directory. It releases f.mu during the requests.
func (f *filesystem) fetchAll(dir *inode, relPath string) (result listing, err error) {
	d := dir.dirState
	previousRequest := d.requested
	result.started = time.Now()
	d.requested = result.started
	d.nameLookups = 0
	isLarge := d.fullPages > 0
	scanRoot := relPath
	if dir.parent != nil && dir.parent.dirState.wasReadRecently() {
		scanRoot = parentOf(relPath) // a program walks the tree, so the siblings are likely to follow
	}
	f.withoutLock(func() {
		if f.readOnly && !isLarge {
			scanned := f.trees.list(relPath, scanRoot)
			if scanned.started.After(previousRequest) {
				result = scanned
				return
			}
		}
		result.entries, result.complete, err = f.store.ListDir(relPath, objectstore.AllPages)
	})
	return result, err
}

// wasReadRecently reports whether a program has called readdir, and the listing has not expired.
func (d *dirState) wasReadRecently() bool {
	return len(d.order) > 0 && time.Since(d.listed) < listingTTL
}

// fetchName returns a listing with at least the entry of one name. If the directory is small enough, the listing is
// complete, which saves later lookups. It releases f.mu during the requests.
func (f *filesystem) fetchName(dir *inode, relPath, name string) (result listing, err error) {
	d := dir.dirState
	maxPages := f.lookupPages(d)
	result.started = time.Now()
	d.requested = result.started
	if maxPages > 0 {
		d.nameLookups = 0
	}
	var entry objectstore.Entry
	f.withoutLock(func() {
		result.entries, result.complete, err = f.store.ListDir(relPath, maxPages)
		if err != nil || result.complete {
			return
		}
		entry, err = f.store.LookUp(relPath, name)
	})
	if err != nil || result.complete {
		return result, err
	}
	result.entries = map[string]objectstore.Entry{name: entry}
	d.fullPages = max(d.fullPages, maxPages)
	if entry != (objectstore.Entry{}) { // a listing would prove the absence of a name only for negativeTTL
		d.nameLookups++
	}
	return result, nil
}

// lookupPages returns how many pages of a directory the next lookup may list.
func (f *filesystem) lookupPages(d *dirState) int {
	wasReadCompletely := len(d.order) > 0
	switch {
	case d.fullPages == 0:
		return 1
	case f.readOnly && wasReadCompletely && d.nameLookups >= lookupsPerPage+d.fullPages:
		return objectstore.AllPages
	case d.fullPages < maxLookupPages && d.nameLookups >= lookupsPerPage*d.fullPages:
		return min(pageGrowth*d.fullPages, maxLookupPages)
	}
	return 0
}

// applyEntry updates one name from a listing that began at start. A zero entry means that the name
// does not exist.
func (f *filesystem) applyEntry(dir *inode, name string, entry objectstore.Entry, start time.Time) {
	d := dir.dirState
	if changedSinceStart := !d.changed[name].Before(start); changedSinceStart {
		return
	}
	if cached := d.children[name]; cached != nil {
		if cached.isDirty() || cached.busy {
			return // the local state is newer, or is changing right now
		}
		if cached.matches(entry) {
			cached.validated = start
			return
		}
		f.markStale(cached, syscall.ESTALE) // writers get this error
	}
	if entry == (objectstore.Entry{}) {
		if d.listings > 0 {
			d.changed[name] = start // only a listing that started later may bring it back
		}
		return
	}
	n := f.inodeFor(entry)
	n.validated = start
	n.attach(dir, name)
}

// matches reports whether an entry describes this inode: the same version of a file, or also a directory.
func (n *inode) matches(entry objectstore.Entry) bool {
	exists := entry != objectstore.Entry{}
	return exists && n.version.ETag == entry.ETag && n.isDir() == entry.IsDir
}

// inodeFor returns a new inode for an entry.
func (f *filesystem) inodeFor(entry objectstore.Entry) *inode {
	if entry.IsDir {
		// Directories have no mtime in S3. They get the current time, so that cleanup scripts do not see them as old.
		return f.newDir()
	}
	n := f.newFile()
	n.version = entry.Version
	n.length = entry.Size
	n.mtime = entry.Modified
	return n
}
