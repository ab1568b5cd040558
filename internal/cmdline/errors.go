// Package cmdline holds what all our binaries share: errors that carry a hint and an exit code, and
// the helpers that print them. Every binary uses the same exit codes.
package cmdline

import (
	"errors"
	"iter"
)

// Exit codes.
const (
	ExitOK = iota
	ExitError
	ExitUsage
	ExitCheckFailed
	ExitTimeout
)

// WithHint attaches advice for the user to err. The exit code is ExitError unless err carries
// another.
func WithHint(err error, hint string) error { return &hintedError{err, hint, ExitError} }

// Usage marks err as an invalid command line or environment (ExitUsage). hint may be empty if there
// is no better advice than --help.
func Usage(err error, hint string) error { return &hintedError{err, hint, ExitUsage} }

// CheckFailed marks err as a failed check (ExitCheckFailed).
func CheckFailed(err error, hint string) error { return &hintedError{err, hint, ExitCheckFailed} }

// Timeout marks err as a timeout (ExitTimeout).
func Timeout(err error, hint string) error { return &hintedError{err, hint, ExitTimeout} }

// hintedError is an error with an exit code and an optional hint.
type hintedError struct {
	error
	hint     string
	exitCode int
}

func (a *hintedError) Unwrap() error { return a.error }

// Hint lets callers that do not import this package get the hint.
func (a *hintedError) Hint() string { return Hint(a) }

// Hint returns the outermost non-empty hint in err's tree, or "".
func Hint(err error) string {
	for a := range hintedErrors(err) {
		if a.hint != "" {
			return a.hint
		}
	}
	return ""
}

// ExitCode returns the exit code for err. If err's tree has several, the precedence is ExitUsage,
// ExitTimeout, ExitCheckFailed, ExitError.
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

// hintedErrors iterates over the hintedErrors in err's tree, outermost first.
func hintedErrors(err error) iter.Seq[*hintedError] {
	return func(yield func(*hintedError) bool) { walk(err, yield) }
}

func walk(err error, yield func(*hintedError) bool) bool {
	if a, ok := err.(*hintedError); ok && !yield(a) { //nolint:errorlint // walk does the unwrapping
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

// ErrorList is a list of errors that Print shows on separate lines.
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
