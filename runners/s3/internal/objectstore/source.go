package objectstore

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"
)

// Source is an object that a rename has copied, and still has to delete. A failed delete may be repeated much
// later, when its name belongs to a new object. Equal contents have equal ETags, so a condition does not
// protect that object. A Source therefore also compares the time and the writer ID. It ends, and deletes nothing any
// more, once its object is gone or a write of this Store has replaced it.
type Source struct {
	store   *Store
	path    string
	version Version

	deleting  sync.Mutex // guards isInDoubt, and is held during a delete's requests. Lock it before Store.mu.
	isInDoubt bool       // a delete was sent that the server has not clearly refused

	// Store.mu guards the fields below.
	modified      time.Time // zero if unknown
	writer        *string   // nil if unknown
	isHidden      bool      // see [Source.Hide]
	ended         bool      // the object is gone, or is to stay
	writes        int       // the writes of this Store to the path that are in progress
	lateWritesEnd time.Time // until when the server may execute an in-doubt write that replaces the object
}

// errSourceBusy postpones a delete, which could hit the object that a write is about to leave.
const errSourceBusy = SafeError("a new file is being stored under the old name")

// NewSource returns the Source for an object, whose time may be zero. Call [Source.Delete] until it succeeds,
// or else [Source.Keep].
func (s *Store) NewSource(o Object) *Source {
	if previous := s.sourceAt(o.Path); previous != nil {
		previous.Keep()
	}
	source := &Source{store: s, path: o.Path, version: o.Version, modified: o.Modified}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sources[o.Path] = source
	return source
}

// sourceAt returns the Source of a path, or nil.
func (s *Store) sourceAt(relPath string) *Source {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sources[relPath]
}

// Keep waits for a delete in progress, and makes later calls of [Source.Delete] do nothing.
func (src *Source) Keep() {
	src.deleting.Lock()
	defer src.deleting.Unlock()
	src.release()
}

// release ends the Source and removes it from its Store. src.deleting must be held, because a write waits only
// for the deletes of a Source that it finds there.
func (src *Source) release() {
	src.store.mu.Lock()
	defer src.store.mu.Unlock()
	src.ended = true
	if src.store.sources[src.path] == src {
		delete(src.store.sources, src.path)
	}
}

// IsInDoubt reports whether the server may have executed a delete, or may still do so.
func (src *Source) IsInDoubt() bool {
	src.deleting.Lock()
	defer src.deleting.Unlock()
	return src.isInDoubt
}

// postponeDelete waits for a delete in progress, and prevents further ones until resume is called.
func (src *Source) postponeDelete() (resume func()) {
	src.deleting.Lock()
	defer src.deleting.Unlock()
	src.addWrites(1)
	return func() { src.addWrites(-1) }
}

func (src *Source) addWrites(count int) {
	src.store.mu.Lock()
	defer src.store.mu.Unlock()
	src.writes += count
}

// Delete deletes the object, unless it is gone or another one has its name.
func (src *Source) Delete() error { return src.delete(src.deleteIfCurrent) }

// DeleteJustListed deletes an object that a listing has just shown. Its first request relies on the ETag alone, which
// saves a request for each object of a directory.
func (src *Source) DeleteJustListed() error {
	return src.delete(func() error { return src.store.Delete(src.path, src.version) })
}

// delete calls firstAttempt, and then deleteIfCurrent while the outcome is unclear.
func (src *Source) delete(firstAttempt func() error) (err error) {
	src.deleting.Lock()
	defer src.deleting.Unlock()
	src.store.mu.Lock()
	ended := src.ended
	isBusy := src.writes > 0 || time.Now().Before(src.lateWritesEnd)
	src.store.mu.Unlock()
	if ended {
		src.release()
		return nil
	}
	if isBusy {
		return errSourceBusy
	}
	attempt := firstAttempt
	for range maxAttempts {
		err = attempt()
		if err == nil {
			src.release()
			return nil
		}
		// After ErrReplaced the object can still be there, because S3 also refuses requests that collide.
		isUnclear := IsInDoubt(err) || errors.Is(err, ErrReplaced)
		src.isInDoubt = src.isInDoubt || isUnclear
		if !isUnclear || errors.Is(err, errTimeout) {
			break
		}
		attempt = src.deleteIfCurrent
	}
	return err
}

func (src *Source) deleteIfCurrent() error {
	isCurrent, err := src.isCurrent()
	if err != nil || !isCurrent {
		return err
	}
	request := src.store.deleteRequest(src.path, src.version)
	return src.store.sendConditional(opDelete, src.path, src.version, "", request)
}

// isCurrent asks the server whether the path still has this object.
func (src *Source) isCurrent() (bool, error) {
	current, writer, err := src.store.stat(src.path)
	if err != nil {
		return false, fmt.Errorf("look up the source of a rename: %w", err)
	}
	return src.recognize(current, writer), nil
}

// recognize reports whether the response to a HEAD request describes this object. If not, the Source ends, so an
// object that has been visible is never deleted. Otherwise it remembers the time and writer ID for the next
// comparison. The request must have started after NewSource.
func (src *Source) recognize(current Entry, writer string) bool {
	src.store.mu.Lock()
	defer src.store.mu.Unlock()
	hasOtherWriter := src.writer != nil && *src.writer != writer
	if hasOtherWriter || !src.matches(current) {
		src.ended = true
		return false
	}
	src.modified = current.Modified
	src.writer = &writer
	return true
}

// recognizeListed reports whether the entry of a listing describes this object, and ends the Source if not. A listing
// includes no writer ID, so nothing is remembered.
func (src *Source) recognizeListed(current Entry) bool {
	src.store.mu.Lock()
	defer src.store.mu.Unlock()
	if !src.matches(current) {
		src.ended = true
		return false
	}
	return true
}

// matches reports whether an entry has this object's ETag, and is not newer. Store.mu must be held.
func (src *Source) matches(current Entry) bool {
	// On a server that stores real directories, deleting a file changes the time of its directory's marker.
	hasReliableTime := !src.modified.IsZero() && !strings.HasSuffix(src.path, "/")
	isNewer := hasReliableTime && current.Modified.Unix() > src.modified.Unix() // only listings have fractions
	return current.ETag == src.version.ETag && !isNewer
}
