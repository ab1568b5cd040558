package main

import (
	"errors"
	"syscall"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
)

// condition binds a change to the version that it replaces, nothing included.
type condition struct{ match, noneMatch *string }

// change makes a change that is bound to a version, and leaves another one. A server that refuses
// the conditions of one operation may ignore those of the others: there the version is compared before.
func (b *bucket) change(operation, at string, is object, leaves string, do func(condition) error) error {
	ask := func(only condition) error {
		defer b.wait()()
		return replaced(do(only))
	}
	if len(b.plain) > 0 {
		if now, _, err := b.stands(at); err != nil {
			return err
		} else if now.etag != is.etag {
			return errReplaced
		}
	}
	if b.plain[operation] {
		return ask(condition{})
	}
	only := condition{match: &is.etag}
	if is.etag == "" {
		only = condition{noneMatch: aws.String("*")}
	}
	err := ask(only)
	if isUnanswered(err) {
		b.late[lateChange{at, is.etag, leaves}] = time.Now()
	}
	if codeOf(err) == "NotImplemented" {
		b.plain[operation] = true
		return b.change(operation, at, is, leaves, do)
	}
	return err
}

// mostReplaced is how often in a row another version may stand where one is to be changed.
const mostReplaced = 100

// A clash is why a change was not made, or why nobody knows whether it was.
type clash struct {
	is, now    object // what the change is for, and what stands there
	writer     string // who has stored that
	unanswered bool
}

// errDone is what decides on a clash with a change that has been made.
const errDone = sentence("it is done")

// onto makes a change to a version. Where that clashes, it is decided whether to make it to
// what stands there: nil is yes.
func (b *bucket) onto(at string, is object, change func(object) error, decide func(clash) error) error {
	for range mostReplaced {
		failed := change(is)
		c := clash{is: is, unanswered: isUnanswered(failed)}
		if !c.unanswered && !errors.Is(failed, errReplaced) {
			return failed
		}
		var err error
		if c.now, c.writer, err = b.stands(at); err != nil {
			return failed
		}
		if c.unanswered || c.now.etag != is.etag { // else requests met, and the server says: try again
			err = decide(c)
		}
		switch {
		case errors.Is(err, errDone):
			return nil
		case err != nil:
			return err
		case errors.Is(failed, errLate): // whoever waits has waited long enough
			return failed
		}
		is = c.now
	}
	return errReplaced
}

// removeAny removes what stands there. If nobody knows whether that was done, it is not done
// again to what may have been made since.
func (b *bucket) removeAny(at string, is object) error {
	return b.onto(at, is, func(is object) error {
		if is.etag == "" {
			return nil
		}
		return b.remove(at, is)
	}, func(c clash) error {
		switch {
		case !c.unanswered:
			return nil
		case c.now.etag == c.is.etag: // or one that is equal
			return syscall.EIO
		}
		return errDone
	})
}

// A lateChange is one that was not answered: the server may still execute it, or has.
type lateChange struct{ at, from, to string } // the ETags before and after it; "": no object

const (
	// lateTime is how long after its connection has ended a request may still be executed, and
	// knownTime how long it is known what that leaves: a program may have the file open.
	lateTime  = time.Minute
	knownTime = time.Hour
)

// errAwaited is that content cannot be stored now: a change that may still come is for an
// object with just this content, and would replace or remove it.
const errAwaited = sentence("an earlier change to this file may still arrive: it can be stored in a minute")

// awaited returns the ETags of the versions under a path that a change may still come for. The
// ETag of equal content is equal.
func (b *bucket) awaited(at string) (etags []string) {
	for c, since := range b.late {
		if time.Since(since) > knownTime {
			delete(b.late, c)
		} else if c.at == at && time.Since(since) < lateTime {
			etags = append(etags, c.from)
		}
	}
	return etags
}

// isLeft says whether a version under a path may come from a change that was not answered.
func (b *bucket) isLeft(at, etag string) bool {
	for c := range b.late {
		if c.at == at && c.to == etag {
			return true
		}
	}
	return false
}
