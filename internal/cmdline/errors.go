// Package cmdline is how a program ends that could not do what it was asked for: an
// error, what to do about it, and the exit status. All programs have the same ones,
// so a script that reads the status of one can read that of any.
package cmdline

import (
	"errors"
	"iter"
)

// Exit statuses.
const (
	ExitOK = iota
	ExitError
	ExitUsage
	ExitCheckFailed
	ExitTimeout
)

// WithHint is an error with what to do about it.
func WithHint(err error, hint string) error { return &hintedError{err, hint, ExitError} }

// Usage is a command line, or an environment, that asks for what cannot be. The hint
// is "" where nothing better is known than to look at the command's help.
func Usage(err error, hint string) error { return &hintedError{err, hint, ExitUsage} }

// CheckFailed is that something which was looked at is not as it must be.
func CheckFailed(err error, hint string) error { return &hintedError{err, hint, ExitCheckFailed} }

// Timeout is an answer that did not come in time.
func Timeout(err error, hint string) error { return &hintedError{err, hint, ExitTimeout} }

// hintedError is an error with a hint, "" for none, and the status that it ends in.
type hintedError struct {
	error
	hint     string
	exitCode int
}

func (a *hintedError) Unwrap() error { return a.error }

// Hint is what to do, for who has the error alone.
func (a *hintedError) Hint() string { return Hint(a) }

// Hint is what to do about an error, "" where it does not say.
func Hint(err error) string {
	for a := range hintedErrors(err) {
		if a.hint != "" {
			return a.hint
		}
	}
	return ""
}

// ExitCode is the exit status that an error ends in. Of several that it is made of,
// that nothing was understood outweighs that an answer is missing, and this that one
// came which is not good.
func ExitCode(err error) int {
	if err == nil {
		return ExitOK
	}
	present := map[int]bool{}
	for a := range hintedErrors(err) {
		present[a.exitCode] = true
	}
	for _, status := range []int{ExitUsage, ExitTimeout, ExitCheckFailed} {
		if present[status] {
			return status
		}
	}
	return ExitError
}

// hintedErrors are those that an error is or wraps, from the outside in.
func hintedErrors(err error) iter.Seq[*hintedError] {
	return func(yield func(*hintedError) bool) { walk(err, yield) }
}

func walk(err error, yield func(*hintedError) bool) bool {
	if a, ok := err.(*hintedError); ok && !yield(a) { //nolint:errorlint // what it wraps comes next
		return false
	}
	switch w := err.(type) { //nolint:errorlint // as above
	case interface{ Unwrap() error }:
		return walk(w.Unwrap(), yield)
	case interface{ Unwrap() []error }:
		for _, one := range w.Unwrap() {
			if !walk(one, yield) {
				return false
			}
		}
	}
	return true
}

// ErrorList are errors that are told one by one.
type ErrorList []error

func (s ErrorList) Error() string   { return errors.Join(s...).Error() }
func (s ErrorList) Unwrap() []error { return s }

// Except returns the errors joined in err that do not match target, such as the cleanup
// failures joined to context.Canceled. It only splits errors that are joined at the top
// level; a wrapped list stays with its wrapper.
func Except(err, target error) ErrorList {
	joined, ok := err.(interface{ Unwrap() []error })
	switch {
	case ok:
		var rest ErrorList
		for _, e := range joined.Unwrap() {
			rest = append(rest, Except(e, target)...)
		}
		return rest
	case errors.Is(err, target):
		return nil
	}
	return ErrorList{err}
}
