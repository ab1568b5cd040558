package main

import (
	"errors"
	"syscall"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
)

// condition holds the If-Match or If-None-Match header of a conditional write.
type condition struct{ match, noneMatch *string }

// conditionalWrite runs a put, copy or delete on condition that the given version is current, and
// returns errReplaced if it is not. result identifies the object that the write would leave, and is
// recorded if the outcome is in doubt.
//
// A server that rejects conditions for one operation may silently ignore them for others. On such a
// server, every write first compares the version with headObject.
func (b *bucket) conditionalWrite(operation, relPath string, version object, result string, do func(condition) error) error {
	send := func(cond condition) error {
		b.mu.Unlock()
		defer b.mu.Lock()
		return mapConflict(do(cond))
	}
	if len(b.unconditional) > 0 {
		if current, _, err := b.headObject(relPath); err != nil {
			return err
		} else if current.etag != version.etag {
			return errReplaced
		}
	}
	if b.unconditional[operation] {
		return send(condition{})
	}
	cond := condition{match: &version.etag}
	if version.etag == "" {
		cond = condition{noneMatch: aws.String("*")}
	}
	err := send(cond)
	if isInDoubt(err) {
		b.inDoubt[inDoubtWrite{relPath, version.etag, result}] = time.Now()
	}
	if codeOf(err) == "NotImplemented" {
		b.unconditional[operation] = true
		return b.conditionalWrite(operation, relPath, version, result, do)
	}
	return err
}

// maxConflictRetries limits the attempts of retryConditionalWrite.
const maxConflictRetries = 100

// writeConflict describes a conditional write that failed its condition, or whose outcome is
// unknown.
type writeConflict struct {
	expected, current object // the version in the condition, and the one that exists now
	writer            string // the writer ID of current
	inDoubt           bool
}

// errAlreadyApplied is returned by a conflict handler if the write turns out to have succeeded.
const errAlreadyApplied = safeError("the write was already applied")

// retryConditionalWrite calls write with the expected version. After a conflict or an unknown
// outcome, it fetches the current version and calls onConflict. That returns nil to retry against
// the current version, errAlreadyApplied to succeed, or another error to fail.
func (b *bucket) retryConditionalWrite(relPath string, expected object, write func(object) error, onConflict func(writeConflict) error) error {
	for range maxConflictRetries {
		writeErr := write(expected)
		c := writeConflict{expected: expected, inDoubt: isInDoubt(writeErr)}
		if !c.inDoubt && !errors.Is(writeErr, errReplaced) {
			return writeErr
		}
		var err error
		if c.current, c.writer, err = b.headObject(relPath); err != nil {
			return writeErr
		}
		if c.inDoubt || c.current.etag != expected.etag { // otherwise concurrent requests collided, and S3 expects a plain retry
			err = onConflict(c)
		}
		switch {
		case errors.Is(err, errAlreadyApplied):
			return nil
		case err != nil:
			return err
		case errors.Is(writeErr, errTimeout): // the caller has already waited for a full timeout
			return writeErr
		}
		expected = c.current
	}
	return errReplaced
}

// deleteAnyVersion deletes whichever version is current. It does not retry an in-doubt delete,
// which could remove an object that was created since.
func (b *bucket) deleteAnyVersion(relPath string, version object) error {
	return b.retryConditionalWrite(relPath, version, func(version object) error {
		if version.etag == "" {
			return nil
		}
		return b.deleteObject(relPath, version)
	}, func(c writeConflict) error {
		switch {
		case !c.inDoubt:
			return nil
		case c.current.etag == c.expected.etag: // not deleted, or recreated with the same content
			return syscall.EIO
		}
		return errAlreadyApplied
	})
}

// inDoubtWrite is a write that got no definite response. The server may have executed it, or may
// still do so.
type inDoubtWrite struct{ path, from, to string } // from is the ETag in its condition, to the ETag or writer ID of its result; "" means no object

const (
	// inDoubtWindow is how long after its connection closed a request may still be executed.
	// inDoubtRetention is how long its result is remembered, because the file may still be open.
	inDoubtWindow    = time.Minute
	inDoubtRetention = time.Hour
)

// errWriteInDoubt means that content cannot be uploaded yet: an in-doubt write is conditional on
// the same ETag, and would replace or delete the new object.
const errWriteInDoubt = safeError("an earlier write to this file may still be executed: retry the upload in a minute")

// inDoubtETags returns the ETags that in-doubt writes to a path may still match. Objects with equal
// content have equal ETags. It also prunes expired records. b.mu must be held.
func (b *bucket) inDoubtETags(relPath string) (etags []string) {
	for c, since := range b.inDoubt {
		if time.Since(since) > inDoubtRetention {
			delete(b.inDoubt, c)
		} else if c.path == relPath && time.Since(since) < inDoubtWindow {
			etags = append(etags, c.from)
		}
	}
	return etags
}

// isInDoubtResult reports whether a version may be the result of one of our in-doubt writes. b.mu
// must be held.
func (b *bucket) isInDoubtResult(relPath, etag string) bool {
	for c := range b.inDoubt {
		if c.path == relPath && c.to == etag {
			return true
		}
	}
	return false
}
