// Package cmdline holds what all our binaries share: errors that carry a hint and an exit code, and
// the helpers that print them. Every binary uses the same exit codes.
package cmdline

import (
	"errors"
	"slices"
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

// Hint returns the outermost non-empty hint in err's tree, or "".
func Hint(err error) string {
	for _, a := range hintedErrors(err) {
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
	for _, status := range []int{ExitUsage, ExitTimeout, ExitCheckFailed} {
		if slices.ContainsFunc(hintedErrors(err), func(a *hintedError) bool { return a.exitCode == status }) {
			return status
		}
	}
	return ExitError
}

// hintedErrors returns the hintedErrors in err's tree, outermost first.
func hintedErrors(err error) (all []*hintedError) {
	switch e := err.(type) { //nolint:errorlint // this does the unwrapping
	case *hintedError:
		return append([]*hintedError{e}, hintedErrors(e.error)...)
	case interface{ Unwrap() error }:
		return hintedErrors(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, one := range e.Unwrap() {
			all = append(all, hintedErrors(one)...)
		}
	}
	return all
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
	if ok {
		var rest ErrorList
		for _, e := range joined.Unwrap() {
			rest = append(rest, Except(e, target)...)
		}
		return rest
	}
	if errors.Is(err, target) {
		return nil
	}
	return ErrorList{err}
}
