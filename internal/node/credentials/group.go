package credentials

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/secret"
)

// RotationTimeout is how long the Secrets of one token may differ. The controller updates them one by one,
// and retries each within a minute.
const RotationTimeout = 2 * time.Minute

// ErrExcluded means that a Secret no longer counts for its token, because the token's other Secrets have
// credentials that it lacks. Its Pod must lose the mount.
var ErrExcluded = errors.New("its Secret no longer has the credentials of the Pods with which it shared a daemon")

// group holds the registrations of one token: one for each mount of a process. See
// docs/design/filesystems.md#shared-daemons.
type group struct {
	mu          sync.Mutex // guards the fields below; taken after Server.mu, and held during notify
	members     []*registration
	agreed      *readResult // the last content that all members had, or nil
	differSince time.Time   // zero while they agree
}

// Serves reports whether a request with the token now gets the credentials in data.
func (s *Server) Serves(ctx context.Context, token string, data secret.Data) bool {
	reg := s.find(token)
	if reg == nil {
		return false
	}
	served, err := reg.group.current(ctx, reg.clock.Now())
	return err == nil && served.data.Equal(data)
}

// current returns the last credential that all members had, so that no Pod reads with keys that it was not
// given. It returns the errors of registration.current.
func (g *group) current(ctx context.Context, now time.Time) (*readResult, error) {
	g.mu.Lock()
	members := slices.Clone(g.members)
	g.mu.Unlock()
	results := make([]*readResult, len(members))
	errs := make([]error, len(members))
	var reads sync.WaitGroup
	for i, reg := range members {
		reads.Go(func() { results[i], errs[i] = reg.current(ctx) })
	}
	reads.Wait()
	g.mu.Lock()
	defer g.mu.Unlock()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	want := g.majority(results)
	if want == nil {
		g.differSince = time.Time{} // after an outage, the Secrets are renewed one by one
		for _, err := range errs {
			if err != nil {
				return nil, err
			}
		}
		return nil, errClosed // no member is left
	}
	if g.differSince.IsZero() {
		g.differSince = now
	}
	withinTimeout := now.Sub(g.differSince) < RotationTimeout
	unanimous := true
	for i, reg := range members {
		if want.equal(results[i]) {
			continue
		}
		if withinTimeout && g.mayCatchUp(errs[i], want) {
			unanimous = false
			continue
		}
		wasMember := g.remove(reg)
		if wasMember {
			reg.notify(ErrExcluded)
		}
	}
	if unanimous {
		g.agreed, g.differSince = want, time.Time{}
	}
	if g.agreed == nil {
		return nil, secret.ErrUnavailable // the process keeps what the previous agent served
	}
	return g.agreed, nil
}

// mayCatchUp reports whether a member that lacks want, the majority's credential, may merely be late in a
// rotation. readErr is the result of reading its Secret. The caller holds g.mu.
func (g *group) mayCatchUp(readErr error, want *readResult) bool {
	if readErr == nil || errors.Is(readErr, secret.ErrUnavailable) {
		return true
	}
	_, isExpired := errors.AsType[*ExpiredError](readErr)
	isRotating := !want.equal(g.agreed)
	return isExpired && isRotating
}

// majority returns the content that most members have, or nil if none is usable. In a tie, members that have
// not changed prevail. The caller holds g.mu.
func (g *group) majority(results []*readResult) (best *readResult) {
	fewestOthers := len(results)
	for _, r := range results {
		others := len(slices.DeleteFunc(slices.Clone(results), r.equal))
		if others == 0 {
			return r
		}
		winsTie := others == fewestOthers && r.equal(g.agreed)
		if others < fewestOthers || winsTie {
			best, fewestOthers = r, others
		}
	}
	return best
}

// remove removes reg from the group, and reports whether it was a member. The caller holds g.mu.
func (g *group) remove(reg *registration) bool {
	before := len(g.members)
	g.members = slices.DeleteFunc(g.members, func(other *registration) bool { return other == reg })
	return len(g.members) < before
}

// equal reports whether both results exist and have the same content.
func (r *readResult) equal(other *readResult) bool {
	return r != nil && other != nil && r.data.Equal(other.data)
}
