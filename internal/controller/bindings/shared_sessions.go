package bindings

import (
	"context"
	"maps"
	"sync"
	"time"

	nodemounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// Pods that read the same bucket share one FUSE daemon, as long as their Secrets differ for at most two minutes
// (docs/design/filesystems.md#shared-daemons). So they all get the same session, replace it at the same time before its
// expiry, and retry soon.
const (
	sharedRefreshMargin = 20 * time.Minute
	maxSharedBackoff    = time.Minute
)

// sharedSessions holds the current sessions of read-only bucket mounts. The zero value is ready to use.
type sharedSessions struct {
	mu    sync.Mutex // guards byKey; not held during a call to STS, so that a slow one delays no other role
	byKey map[sessionKey]session
}

// sessionKey is what mounts must have in common to share a session.
type sessionKey struct{ namespace, role, source string }

type session struct {
	data    map[string][]byte
	expires time.Time
}

func sharesSession(m grant.Mount) bool {
	return m.Kind == grant.KindBucket && m.Mode == grant.ReadOnly
}

// dropExpiring forgets the sessions that are due to be replaced.
func (s *sharedSessions) dropExpiring(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.byKey, func(_ sessionKey, old session) bool { return old.expires.Sub(now) <= sharedRefreshMargin })
}

// expiringAfter returns the session of a key, if there is one that expires after t.
func (s *sharedSessions) expiringAfter(key sessionKey, t time.Time) (session, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	current := s.byKey[key]
	return current, current.expires.After(t)
}

func (s *sharedSessions) setIfAbsent(key sessionKey, issued session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byKey == nil {
		s.byKey = map[sessionKey]session{}
	}
	if _, exists := s.byKey[key]; !exists {
		s.byKey[key] = issued
	}
}

// sharedSession returns the session that a read-only mount shares with all like it in its namespace. previous is the
// expiry of the session that the Pod has now. If that is the shared one, the Pod asks because S3 has rejected it, and
// gets a session of its own: replacing the shared one could leave the other Pods with two different sessions.
func (r *credentialReconciler) sharedSession(ctx context.Context, namespace string, m desiredMount, previous time.Time) (data map[string][]byte, expires time.Time, err error) {
	key := sessionKey{namespace, m.spec.role(), m.Source}
	r.sessions.dropExpiring(r.Clock.Now())
	if current, isNewer := r.sessions.expiringAfter(key, previous); isNewer {
		return current.data, current.expires, nil
	}
	data, expires, err = r.Issuer.Session(ctx, nodemounts.PodRef{Namespace: namespace, Name: "read-only"}, m.spec.role(), m.Mount)
	if err == nil {
		r.sessions.setIfAbsent(key, session{data, expires})
	}
	// Another Pod may have obtained a session in the meantime. The first one is the shared one.
	if current, isNewer := r.sessions.expiringAfter(key, previous); isNewer {
		return current.data, current.expires, nil
	}
	return data, expires, err
}
