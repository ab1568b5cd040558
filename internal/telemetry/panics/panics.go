// Package panics converts panics into errors. A panic in any goroutine terminates the process, and
// the agent manages the mounts of every Pod on its node. A bug that one grant triggers should fail
// only that grant.
package panics

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync/atomic"
)

// Error is a recovered panic. Its message omits the panic value, which could contain anything:
// errors are reported in the Pod's status, so the value is only logged.
type Error struct {
	value  any
	stack  string
	logged atomic.Bool
}

func (*Error) Error() string { return "internal error in the agent: its log has the stack trace" }

// Catch runs call and returns its error, or an *Error if it panics. Use it where no logger is
// available; the panic is logged when the error reaches CatchAndLog.
func Catch(call func() error) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = &Error{value: v, stack: string(debug.Stack())} // the stack is available only here
		}
	}()
	return call()
}

// CatchAndLog runs call, and converts a panic into an error. It logs the panic and its stack, even if call only returns
// an *Error that was caught in another goroutine. Each panic is logged once. attrs are additional slog key-value pairs.
func CatchAndLog(log *slog.Logger, call func() error, attrs ...any) error {
	err := Catch(call)
	caught, panicked := errors.AsType[*Error](err)
	if !panicked {
		return err
	}
	if wasLogged := caught.logged.Swap(true); !wasLogged {
		log.Error("recovered from a panic", append(attrs, "panic", fmt.Sprint(caught.value), "stack", caught.stack)...)
	}
	return err
}
