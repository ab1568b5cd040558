package workers

import (
	"slices"
	"sync"

	ctrl "sigs.k8s.io/controller-runtime"
)

// user identifies on whose behalf a request is made.
type user struct{ namespace, name string }

// shares keeps one user from occupying all workers of a queue. Taking turns does not prevent that: a user with many slow
// requests gets every worker that is idle, and the next user must wait for one of those requests to end.
type shares struct {
	// limit is the number of workers that one user may occupy.
	limit int

	mu      sync.Mutex // guards the maps, which contain no zero values
	running map[user]int
	waiting map[user][]ctrl.Request
}

// start reports whether a request may run now. Otherwise a later call of finish returns it.
func (s *shares) start(who user, req ctrl.Request) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running[who] < s.limit {
		s.running[who]++
		return true
	}
	if !slices.Contains(s.waiting[who], req) {
		s.waiting[who] = append(s.waiting[who], req)
	}
	return false
}

// finish ends a request that has run, and returns the waiting requests that are to be enqueued again.
func (s *shares) finish(who user) (resumed []ctrl.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running[who]--
	waiting := s.waiting[who]
	if s.running[who] > 0 && len(waiting) > 1 {
		s.waiting[who] = waiting[1:]
		return waiting[:1]
	}
	// The user's last request resumes all others, because the next one may belong to another user by now.
	delete(s.waiting, who)
	if s.running[who] == 0 {
		delete(s.running, who)
	}
	return waiting
}

// anyWaiting reports whether a request waits for other requests of its user.
func (s *shares) anyWaiting() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.waiting) > 0
}
