package snapshots

import (
	"slices"
	"sync"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/workers"
)

// maxPerNamespace leaves workers to the other namespaces, even if one tenant acts for many users.
const maxPerNamespace = workers.Count / 2

// slots limits the snapshots that are being written, because each occupies a worker until it is stored. The zero value
// is ready for use.
type slots struct {
	mu sync.Mutex // guards users
	// users lists the IDs of the users who hold a slot, by namespace.
	users map[string][]string
}

// acquire takes the one slot of a snapshot's user, or returns the problem of a snapshot that must wait.
func (l *slots) acquire(s *v1alpha1.MountSnapshot) (release func(), err error) {
	namespace, user := s.Namespace, s.Spec.UserID()
	l.mu.Lock()
	defer l.mu.Unlock()
	switch users := l.users[namespace]; {
	case slices.Contains(users, user):
		return nil, access.Problemf(v1alpha1.ReasonInProgress, "waiting for another snapshot of this user to be stored")
	case len(users) >= maxPerNamespace:
		return nil, access.Problemf(v1alpha1.ReasonInProgress, "waiting for one of %d other snapshots in this namespace to be stored", len(users))
	}
	if l.users == nil {
		l.users = map[string][]string{}
	}
	l.users[namespace] = append(l.users[namespace], user)
	return func() { l.release(namespace, user) }, nil
}

func (l *slots) release(namespace, user string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.users[namespace] = slices.DeleteFunc(l.users[namespace], func(other string) bool { return other == user })
	if len(l.users[namespace]) == 0 {
		delete(l.users, namespace)
	}
}
