package share

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/bridge/wire"
)

const (
	// promptTimeout is short because the sandbox's kernel locks the directory of a waiting request, and
	// a mount ends its session after 30 s without a reply.
	promptTimeout = 20 * time.Second
	maxDenials    = 3   // after so many denials, the user is no longer asked
	maxAskedPath  = 200 // bytes; a longer path could push the question off the screen
)

// protectedError is a refusal that dispatchAsking turns into a question or EACCES.
type protectedError struct {
	local    string // the protected path
	canAllow bool   // the user can lift the protection of this path alone
}

func (e protectedError) Error() string {
	advice := "do it on this computer, or turn all protection off with --" + AllowProtectedFlag
	if e.canAllow {
		advice = "to allow it, share with --" + AllowPathFlag + " PATH. If Git was updating it, `git commit -a` would now revert that update: " +
			"on this computer, review `git show :PATH` and run `git restore PATH`, or remove the file if the update deletes it"
	}
	return fmt.Sprintf("refused to change %.200q, which could make a tool run a command on this computer; %s", e.local, advice)
}

// approvals holds the user's decisions about protected paths.
type approvals struct {
	// mu guards the fields below. The slices only grow.
	mu              sync.Mutex
	allowed, denied []string
	question        <-chan struct{} // nil if none is open; closed by the decision or promptTimeout
}

// paths returns the paths that the user has allowed.
func (a *approvals) paths() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.allowed
}

// isWithin reports whether local is dir or is below it. It does not fold names, so that the user allows only
// the spelling that they saw.
func isWithin(local, dir string) bool {
	return strings.HasPrefix(filepath.ToSlash(local)+"/", filepath.ToSlash(dir)+"/")
}

// AllowPath lets mounts change a protected path and everything below it, except in Git directories.
// Call it before serving the folder.
func (f *Folder) AllowPath(local string) error {
	local = filepath.Clean(local)
	isInFolder := local != "." && filepath.IsLocal(local)
	if !isInFolder || slices.Contains(foldPath(local), ".git") {
		return fmt.Errorf("--%s: %q must be a relative path in the folder, outside .git", AllowPathFlag, local)
	}
	f.approvals.allowed = append(f.approvals.allowed, local)
	return nil
}

// ask returns the open question, after starting one if there is none. It returns nil if the user is
// not to be asked.
func (f *Folder) ask(local string) <-chan struct{} {
	if f.Ask == nil || len(local) > maxAskedPath {
		return nil
	}
	a := &f.approvals
	a.mu.Lock()
	defer a.mu.Unlock()
	isDecided := slices.Contains(a.allowed, local) || slices.Contains(a.denied, local)
	if isDecided || len(a.denied) >= maxDenials {
		return nil
	}
	if a.question == nil {
		ctx, cancel := context.WithTimeout(context.Background(), promptTimeout)
		a.question = ctx.Done()
		go func() {
			defer cancel()
			isAllowed := f.Ask(local)
			a.decide(local, isAllowed)
		}()
	}
	return a.question
}

// decide records the user's decision on the open question.
func (a *approvals) decide(local string, isAllowed bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if isAllowed {
		a.allowed = append(a.allowed, local)
	} else {
		a.denied = append(a.denied, local)
	}
	a.question = nil
}

// dispatchAsking handles a request. If the request needs the user's approval, it asks, waits without holding a lock,
// and tries again.
func (s *session) dispatchAsking(req *wire.Request, reply *wire.Reply) error {
	var question, previous <-chan struct{}
	start := time.Now()
	for {
		err := s.dispatch(req, reply)
		refusal, ok := errors.AsType[protectedError](err)
		if !ok {
			return err
		}
		if refusal.canAllow && req.Operation != wire.OpWrite { // a write may have appended its data already
			question = s.folder.ask(refusal.local)
		}
		if question == nil || question == previous { // the user is not asked, or has not decided in time
			return s.folder.refuse("%v", refusal)
		}
		select {
		case <-question:
			previous = question
		case <-time.After(promptTimeout - time.Since(start)): // a rename can need two decisions
			return s.folder.refuse("%v", refusal)
		case <-s.conn.Context().Done():
			return context.Canceled
		}
	}
}
