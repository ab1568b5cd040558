package objectstore

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
)

// condition holds the If-Match or If-None-Match header of a conditional write.
type condition struct{ match, noneMatch *string }

// operation is a kind of write. Servers support conditions for each of them separately.
type operation string

const (
	opPut       operation = "PutObject"
	opComplete  operation = "CompleteMultipartUpload"
	opCopy      operation = "CopyObject"
	opDelete    operation = "DeleteObject"
	opPutMarker operation = "directory markers"
	// opReplaceDeleted is any write but a delete whose If-Match names an object that no longer exists. MinIO
	// compares the ETag only if there is one.
	opReplaceDeleted operation = "deleted objects"
)

var operations = []operation{opPut, opComplete, opCopy, opDelete, opPutMarker, opReplaceDeleted}

// conditionalWrite runs a put, copy or delete on condition that the given version is current, and
// returns ErrReplaced if it is not. result is the ETag or writer ID of the object that the write would leave, and is
// recorded if the outcome is in doubt. A hidden object counts as none, see [Source.Hide].
func (s *Store) conditionalWrite(op operation, relPath string, version Version, result string, do func(condition) error) error {
	write := func(version Version) error { return s.compareAndSend(op, relPath, version, result, do) }
	if source := s.hiddenSource(relPath); source != nil && op != opDelete {
		return source.overwrite(version, write)
	}
	if op == opPutMarker {
		isInvented, err := s.isInventedForHidden(relPath)
		if err != nil {
			return fmt.Errorf("look up a directory that has the old name of a rename: %w", err)
		}
		if isInvented {
			return s.sendConditional(op, relPath, version, result, func(condition) error { return do(condition{}) })
		}
	}
	return write(version)
}

// compareAndSend runs a write on condition that version is current on the server, whether or not the object is hidden.
// Unless the server is known to enforce the condition, it compares the version first.
func (s *Store) compareAndSend(op operation, relPath string, version Version, result string, do func(condition) error) error {
	replacesObject := op != opDelete && version.ETag != ""
	s.mu.Lock()
	enforced := s.enforced[op]
	mayRestoreDeleted := replacesObject && !s.enforced[opReplaceDeleted]
	s.mu.Unlock()
	if !enforced || mayRestoreDeleted {
		current, _, err := s.stat(relPath)
		if err != nil {
			return err
		}
		if current.ETag != version.ETag {
			return ErrReplaced
		}
	}
	return s.sendConditional(op, relPath, version, result, do)
}

// sendConditional sends a write with the condition for version, unless the server rejects conditions. The caller does
// any comparison of versions beforehand.
func (s *Store) sendConditional(op operation, relPath string, version Version, result string, do func(condition) error) error {
	s.mu.Lock()
	enforced := s.enforced[op]
	rejected := s.rejected[op]
	s.mu.Unlock()
	var cond condition
	switch {
	case rejected: // the request is sent without a condition
	case version.ETag == "":
		cond.noneMatch = aws.String("*")
	default:
		cond.match = &version.ETag
	}
	err := mapConflict(do(cond))
	if IsInDoubt(err) {
		// A late marker can replace only another marker, which is just as empty.
		hitsAnyVersion := !enforced && op != opPutMarker
		s.record(inDoubtWrite{path: relPath, from: version.ETag, to: result, hitsAnyVersion: hitsAnyVersion})
	}
	if codeOf(err) == "NotImplemented" && !rejected {
		s.mu.Lock()
		s.enforced[op] = false
		s.rejected[op] = true
		s.mu.Unlock()
		return s.compareAndSend(op, relPath, version, result, do)
	}
	return err
}

// mapConflict converts the S3 errors that mean "not the expected version" to ErrReplaced.
func mapConflict(err error) error {
	switch codeOf(err) {
	case "PreconditionFailed", "ConditionalRequestConflict", "NoSuchKey", "NotFound", "NoSuchUpload":
		return ErrReplaced
	}
	return err
}

// maxConflictRetries limits the attempts of RetryConditional.
const maxConflictRetries = 100

// Conflict describes a conditional write that failed its condition, or whose outcome is
// unknown.
type Conflict struct {
	Expected, Current Version // the version in the condition, and the one that exists now
	Writer            string  // the writer ID of Current
	InDoubt           bool
}

// ErrAlreadyApplied is returned by a conflict handler if the write turns out to have succeeded.
const ErrAlreadyApplied = SafeError("the write was already applied")

// RetryConditional calls write with the expected version. After a conflict or an unknown
// outcome, it fetches the current version and calls onConflict. That returns nil to retry against
// the current version, ErrAlreadyApplied to succeed, or another error to fail.
func (s *Store) RetryConditional(relPath string, expected Version, write func(Version) error, onConflict func(Conflict) error) error {
	stalls := 0
	for range maxConflictRetries {
		writeErr := write(expected)
		if IsStalled(writeErr) {
			stalls++
		}
		conflict := Conflict{Expected: expected, InDoubt: IsInDoubt(writeErr)}
		if !conflict.InDoubt && !errors.Is(writeErr, ErrReplaced) {
			return writeErr
		}
		var err error
		conflict.Current, conflict.Writer, err = s.Head(relPath)
		if err != nil {
			return writeErr
		}
		// S3 also refuses concurrent requests that collide, and then expects a plain retry.
		hasOnlyCollided := !conflict.InDoubt && conflict.Current.ETag == expected.ETag
		if !hasOnlyCollided {
			err = onConflict(conflict)
		}
		switch {
		case errors.Is(err, ErrAlreadyApplied):
			return nil
		case err != nil:
			return err
		case errors.Is(writeErr, errTimeout), stalls == maxAttempts: // the caller has already waited for a full timeout
			return writeErr
		}
		expected = conflict.Current
	}
	return ErrReplaced
}

// DeleteAnyVersion deletes whichever version is current. It does not retry an in-doubt delete,
// which could remove an object that was created since.
func (s *Store) DeleteAnyVersion(relPath string, version Version) error {
	deleteVersion := func(version Version) error {
		if version.ETag == "" {
			return nil
		}
		return s.Delete(relPath, version)
	}
	onConflict := func(c Conflict) error {
		switch {
		case !c.InDoubt:
			return nil
		case c.Current.ETag == c.Expected.ETag: // not deleted, or recreated with the same content
			return syscall.EIO
		}
		return ErrAlreadyApplied
	}
	return s.RetryConditional(relPath, version, deleteVersion, onConflict)
}

// inDoubtWrite is a write that got no definite response. The server may have executed it, or may
// still do so.
type inDoubtWrite struct {
	path     string
	from, to string // the ETag in its condition, and the ETag or writer ID of its result; "" means no object
	// hitsAnyVersion is set if the server may ignore the condition, so that the write would replace or delete
	// a newer object too.
	hitsAnyVersion bool
}

// inDoubtRetention is how long the result of an in-doubt write is remembered, because the file may still be open.
const inDoubtRetention = time.Hour

// errWriteInDoubt means that content cannot be uploaded yet: an in-doubt write is conditional on
// the same ETag, and would replace or delete the new object.
const errWriteInDoubt = SafeError("an earlier write to this file may still be executed: retry the upload in a minute")

// RecordInDoubt remembers a write that replaces a version, and that the server may have executed or may
// still execute. result is the ETag or writer ID of the object that it leaves.
func (s *Store) RecordInDoubt(relPath string, replaced Version, result string) {
	s.record(inDoubtWrite{path: relPath, from: replaced.ETag, to: result})
}

func (s *Store) record(w inDoubtWrite) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inDoubt[w] = time.Now()
}

// beginWrite protects a new object from this Store's earlier requests for its path. If the server ignores their
// conditions, it waits until they can no longer be executed. harmless lists the results of writes with the same
// content, so that a retry does not wait for its own earlier attempts. Call endWrite when the write has returned.
func (s *Store) beginWrite(relPath string, harmless ...string) (endWrite func()) {
	endWrite = func() {}
	if source := s.sourceAt(relPath); source != nil {
		endWrite = source.postponeDelete()
	}
	safeFrom := s.lateWritesEnd(relPath, harmless)
	time.Sleep(time.Until(safeFrom))
	return endWrite
}

// lateWritesEnd returns from when no in-doubt write can destroy a new object regardless of its ETag.
func (s *Store) lateWritesEnd(relPath string, harmless []string) (end time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for write, since := range s.inDoubt {
		isHarmful := write.path == relPath && write.hitsAnyVersion && !slices.Contains(harmless, write.to)
		expires := since.Add(s.InDoubtWindow)
		if isHarmful && expires.After(end) {
			end = expires
		}
	}
	return end
}

// HasInDoubtWrite reports whether the server may still execute an earlier write to a path.
func (s *Store) HasInDoubtWrite(relPath string) bool { return len(s.inDoubtETags(relPath)) > 0 }

// inDoubtETags returns the ETags that in-doubt writes to a path may still match. Objects with equal
// content have equal ETags. It omits writes with a harmless result, and prunes expired records.
func (s *Store) inDoubtETags(relPath string, harmless ...string) (etags []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for write, since := range s.inDoubt {
		age := time.Since(since)
		if age > inDoubtRetention {
			delete(s.inDoubt, write)
			continue
		}
		mayBeExecuted := age < s.InDoubtWindow
		if write.path == relPath && mayBeExecuted && !slices.Contains(harmless, write.to) {
			etags = append(etags, write.from)
		}
	}
	return etags
}

// IsInDoubtResult reports whether one of this Store's in-doubt writes may have caused a conflict. known is the time
// since which the caller has had the file. An older delete of another version does not count, because it was meant
// for an earlier file of that name.
func (s *Store) IsInDoubtResult(relPath string, conflict Conflict, known time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for write, since := range s.inDoubt {
		explainsConflict := write.path == relPath && write.to == conflict.Current.ETag
		isDelete := write.to == ""
		deletedEarlierFile := isDelete && write.from != conflict.Expected.ETag && since.Before(known)
		if explainsConflict && !deletedEarlierFile {
			return true
		}
	}
	return false
}
