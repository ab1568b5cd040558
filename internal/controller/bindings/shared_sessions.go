package bindings

import (
	"context"
	"maps"
	"sync"
	"time"

	nodemounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// Pods share a daemon only while their Secrets are equal, except for two minutes (docs/adr/0048). So all Pods
// replace a shared session at the same time before its expiry, and retry soon.
const (
	sharedRefreshMargin = 20 * time.Minute
	maxSharedBackoff    = time.Minute
)

// sharedSessions holds the current session of read-only mounts, by namespace, role and source.
type sharedSessions struct {
	mu    sync.Mutex // guards byKey
	byKey map[[3]string]session
}

type session struct {
	data    map[string][]byte
	expires time.Time
}

func sharesSession(m grant.Mount) bool {
	return m.Kind == grant.KindBucket && m.Mode == grant.ReadOnly
}

// sharedSession returns the session of all such mounts in a namespace. A Pod that has it already, which previous
// shows, was rejected by the store and gets one for itself: replacing the shared one could split a rotation.
func (r *credentialReconciler) sharedSession(ctx context.Context, namespace string, m desiredMount, previous time.Time) (data map[string][]byte, expires time.Time, err error) {
	s, key := &r.sessions, [3]string{namespace, m.spec.role(), m.Source}
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.byKey, func(_ [3]string, old session) bool { return old.expires.Sub(r.Clock.Now()) <= sharedRefreshMargin })
	if !s.byKey[key].expires.After(previous) {
		s.mu.Unlock() // a slow STS must not delay other roles
		data, expires, err = r.Issuer.Session(ctx, nodemounts.PodRef{Namespace: namespace, Name: "read-only"}, m.spec.role(), m.Mount)
		s.mu.Lock()
	}
	current, found := s.byKey[key]
	if current.expires.After(previous) {
		return current.data, current.expires, nil
	}
	if s.byKey == nil {
		s.byKey = map[[3]string]session{}
	}
	if !found && err == nil {
		s.byKey[key] = session{data, expires}
	}
	return data, expires, err
}
