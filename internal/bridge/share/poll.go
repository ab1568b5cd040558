package share

import (
	"hash/maphash"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// pollInterval is the delay between two scans.
	pollInterval = time.Second
	// pollLease is how long a directory is scanned after it was listed. A mount that still uses it
	// then lists it again, so an idle mount costs nothing.
	pollLease = 2 * time.Minute
)

// poller holds the directories that are scanned for changes, because the operating system does not
// report them. It keeps none of them open: on Windows that would stop the user from moving them. The
// zero value is ready to use.
type poller struct {
	mu   sync.Mutex // guards the fields below, and path and expires in dirs
	seed maphash.Seed
	dirs map[wire.FileID]*polledDir
}

// polledDir is a directory that is scanned.
type polledDir struct {
	path    string // slash-separated; "" for the folder itself
	expires time.Time
	charged int64 // of limits.polledEntries
	last    fingerprint
}

// fingerprint has the hashes of a listing that the mount has been sent. A hash of 0 never matches: that
// file could still change without getting a new timestamp.
type fingerprint struct {
	dir     uint64   // of the directory's attributes and the names in it
	entries []uint64 // of each entry's attributes
}

func (p *poller) fingerprint(listing *wire.Listing) fingerprint {
	hash := func(attr wire.Attributes) uint64 {
		if isRacyTimestamp(attr.Ctime) {
			return 0
		}
		attr.Atime = 0
		return maphash.Comparable(p.seed, attr)
	}
	s := fingerprint{dir: hash(listing.Dir), entries: make([]uint64, len(listing.Entries))}
	for i := range listing.Entries {
		s.entries[i] = hash(listing.Entries[i].Attributes)
		if s.dir != 0 {
			s.dir = s.dir*31 + maphash.String(p.seed, listing.Entries[i].Name)
		}
	}
	return s
}

// add starts scanning a directory that was just listed, or renews its lease. It returns false if the
// quota does not allow that.
func (p *poller) add(at string, listing *wire.Listing, quota *semaphore.Weighted) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dirs == nil {
		p.dirs = map[wire.FileID]*polledDir{}
		p.seed = maphash.MakeSeed()
	}
	polled := p.dirs[listing.Dir.ID]
	if polled == nil {
		polled = &polledDir{charged: scanCost(listing), last: p.fingerprint(listing)}
		if !quota.TryAcquire(polled.charged) {
			return false
		}
		p.dirs[listing.Dir.ID] = polled
	}
	if at == "." {
		at = ""
	}
	polled.path = at
	polled.expires = time.Now().Add(pollLease)
	return true
}

// scanCost is the number of entries, and a few more for opening the directory.
func scanCost(listing *wire.Listing) int64 { return int64(len(listing.Entries)) + 3 }

func (p *poller) all() []wire.FileID {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Keys(p.dirs))
}

// get returns a directory and its path, and whether its lease is valid.
func (p *poller) get(id wire.FileID) (polled *polledDir, at string, isLeased bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	polled = p.dirs[id]
	return polled, polled.path, time.Now().Before(polled.expires)
}

// remove stops scanning a directory. It must not run concurrently with scan.
func (p *poller) remove(id wire.FileID, quota *semaphore.Weighted) {
	p.mu.Lock()
	defer p.mu.Unlock()
	quota.Release(p.dirs[id].charged)
	delete(p.dirs, id)
}

// pollLoop scans the polled directories and sends their changes, until the connection fails.
func (s *session) pollLoop() {
	for {
		select {
		case <-time.After(pollInterval):
		case <-s.conn.Done():
			return
		}
		started := time.Now()
		dirs := s.poller.all()
		for _, id := range dirs {
			n := wire.Notification{Interval: wire.Interval{Start: s.folder.tick()}}
			if keepPolling := s.scan(id, &n); !keepPolling {
				s.poller.remove(id, s.folder.limits.polledEntries)
				n.Events = []wire.Event{{Dir: id}} // the directory is no longer watched
			}
			n.Interval.End = s.folder.tick()
			if len(n.Events) > 0 || len(n.Listings) > 0 {
				s.notify(&n)
			}
		}
		if len(dirs) > 0 {
			millis := uint64(time.Since(started).Milliseconds()) + 1 // rounded up, and never 0
			s.notify(&wire.Notification{ScanMillis: millis})
		}
	}
}

// scan adds a directory's changes to a notification. It returns false if the directory is no longer to
// be polled: it has been moved, has grown beyond the quota, or is not in use.
func (s *session) scan(id wire.FileID, n *wire.Notification) bool {
	polled, at, isLeased := s.poller.get(id)
	if !isLeased {
		return false
	}
	listing, err := s.listAgain(wire.FileRef{Path: at, ID: id})
	if err != nil || listing.Dir.ID != id {
		return false
	}
	if growth := scanCost(&listing) - polled.charged; growth > 0 {
		if !s.folder.limits.polledEntries.TryAcquire(growth) {
			return false
		}
		polled.charged += growth
	}
	last := polled.last
	polled.last = s.poller.fingerprint(&listing)
	if last.dir == 0 || last.dir != polled.last.dir || len(last.entries) != len(listing.Entries) {
		// Send all names: the mount may know one that was created and removed between two scans.
		n.Listings = []wire.Listing{listing}
		return true
	}
	for i, e := range listing.Entries {
		if last.entries[i] == 0 || last.entries[i] != polled.last.entries[i] {
			n.Events = append(n.Events, wire.Event{Dir: id, Name: e.Name, Attributes: e.Attributes})
		}
	}
	return true
}

func (s *session) listAgain(at wire.FileRef) (wire.Listing, error) {
	s.folder.renameMu.RLock()
	defer s.folder.renameMu.RUnlock()
	local, _, err := s.resolve(at)
	if err != nil {
		return wire.Listing{}, err
	}
	root, dir, attr, err := s.openDir(local)
	if err != nil {
		return wire.Listing{}, err
	}
	defer root.Close()
	defer dir.Close()
	entries, err := s.readEntries(local, root, dir, maxWatchedEntries)
	return wire.Listing{Dir: attr, Entries: entries, Watch: wire.Polled}, err
}
