package main

import (
	"errors"
	"syscall"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
)

// condition binds a change to the version that it replaces, nothing included.
type condition struct{ match, noneMatch *string }

// conditionalWrite makes a change that is bound to a version, and leaves another one. A server that refuses
// the conditions of one operation may ignore those of the others: there the version is compared before.
func (b *bucket) conditionalWrite(operation, at string, is object, result string, do func(condition) error) error {
	ask := func(cond condition) error {
		defer b.wait()()
		return mapConflict(do(cond))
	}
	if len(b.unconditional) > 0 {
		if now, _, err := b.headObject(at); err != nil {
			return err
		} else if now.etag != is.etag {
			return errReplaced
		}
	}
	if b.unconditional[operation] {
		return ask(condition{})
	}
	cond := condition{match: &is.etag}
	if is.etag == "" {
		cond = condition{noneMatch: aws.String("*")}
	}
	err := ask(cond)
	if isInDoubt(err) {
		b.inDoubt[inDoubtWrite{at, is.etag, result}] = time.Now()
	}
	if codeOf(err) == "NotImplemented" {
		b.unconditional[operation] = true
		return b.conditionalWrite(operation, at, is, result, do)
	}
	return err
}

// maxConflictRetries is how often in a row another version may stand where one is to be changed.
const maxConflictRetries = 100

// A writeConflict is why a change was not made, or why nobody knows whether it was.
type writeConflict struct {
	expected, current object // what the change is for, and what stands there
	writer            string // who has stored that
	inDoubt           bool
}

// errAlreadyApplied is what decides on a clash with a change that has been made.
const errAlreadyApplied = safeError("it is done")

// retryConditionalWrite makes a change to a version. Where that clashes, it is decided whether to make it to
// what stands there: nil is yes.
func (b *bucket) retryConditionalWrite(at string, is object, change func(object) error, decide func(writeConflict) error) error {
	for range maxConflictRetries {
		failed := change(is)
		c := writeConflict{expected: is, inDoubt: isInDoubt(failed)}
		if !c.inDoubt && !errors.Is(failed, errReplaced) {
			return failed
		}
		var err error
		if c.current, c.writer, err = b.headObject(at); err != nil {
			return failed
		}
		if c.inDoubt || c.current.etag != is.etag { // else requests met, and the server says: try again
			err = decide(c)
		}
		switch {
		case errors.Is(err, errAlreadyApplied):
			return nil
		case err != nil:
			return err
		case errors.Is(failed, errTimeout): // whoever waits has waited long enough
			return failed
		}
		is = c.current
	}
	return errReplaced
}

// deleteAnyVersion removes what stands there. If nobody knows whether that was done, it is not done
// again to what may have been made since.
func (b *bucket) deleteAnyVersion(at string, is object) error {
	return b.retryConditionalWrite(at, is, func(is object) error {
		if is.etag == "" {
			return nil
		}
		return b.deleteObject(at, is)
	}, func(c writeConflict) error {
		switch {
		case !c.inDoubt:
			return nil
		case c.current.etag == c.expected.etag: // or one that is equal
			return syscall.EIO
		}
		return errAlreadyApplied
	})
}

// A inDoubtWrite is one that was not answered: the server may still execute it, or has.
type inDoubtWrite struct{ path, from, to string } // the ETags before and after it; "": no object

const (
	// inDoubtWindow is how long after its connection has ended a request may still be executed, and
	// knownTime how long it is known what that leaves: a program may have the file open.
	inDoubtWindow    = time.Minute
	inDoubtRetention = time.Hour
)

// errWriteInDoubt is that content cannot be stored now: a change that may still come is for an
// object with just this content, and would replace or remove it.
const errWriteInDoubt = safeError("an earlier change to this file may still arrive: it can be stored in a minute")

// inDoubtETags returns the ETags of the versions under a path that a change may still come for. The
// ETag of equal content is equal.
func (b *bucket) inDoubtETags(at string) (etags []string) {
	for c, since := range b.inDoubt {
		if time.Since(since) > inDoubtRetention {
			delete(b.inDoubt, c)
		} else if c.path == at && time.Since(since) < inDoubtWindow {
			etags = append(etags, c.from)
		}
	}
	return etags
}

// isInDoubtResult says whether a version under a path may come from a change that was not answered.
func (b *bucket) isInDoubtResult(at, etag string) bool {
	for c := range b.inDoubt {
		if c.path == at && c.to == etag {
			return true
		}
	}
	return false
}
