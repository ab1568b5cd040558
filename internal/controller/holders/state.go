package holders

import (
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/internal/contract/holder"
)

// state is what is remembered about a key. Only the key's own reconcile uses it.
type state struct {
	// created is the name of a new holder until the cache has it.
	created string
	// ours is true once this process has created a holder. Admission may rewrite a holder's image, which must not get
	// it replaced again and again.
	ours bool
	// accepted identifies the bound claim whose volume passed checkVolume for the current holder.
	accepted types.UID

	noTenantsSince time.Time               // since when the key of a tag has had a holder but no tenants
	waitingSince   map[types.UID]time.Time // since when each tenant has had a transient obstacle

	// failures counts the holders that failed or were refused in a row. None is created before retryAt.
	failures int
	retryAt  time.Time
	// failed is the last of those holders, so that it is counted once.
	failed types.UID
	// failure is why that holder failed, until another one runs. rejection is why the last one was not created.
	failure, rejection obstacle
	// pending is why the current holder did not run when it was last seen.
	pending obstacle

	counted [][]string // the label values of the key's holders in the gauge
}

// backOff delays the next holder. The first retry is immediate.
func (st *state) backOff(now time.Time, limit time.Duration) {
	if st.failures > 0 {
		doublings := min(st.failures-1, 10) // More could overflow.
		st.retryAt = now.Add(min(time.Second<<doublings, limit))
	}
	st.failures++
}

// states holds the state of each key that has a tenant or a holder, by its ID.
type states struct {
	mu   sync.Mutex // guards the maps, but not the values of byID
	byID map[string]*state
	// problems has the result of the key's last reconcile, by tenant. The zero Problem means none.
	problems map[string]map[types.UID]holder.Problem
	// idle records since when each of the key's lingering holders has been idle.
	idle map[string]map[types.UID]time.Time
}

func (s *states) get(id string) *state {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byID == nil {
		s.byID = map[string]*state{}
		s.problems = map[string]map[types.UID]holder.Problem{}
		s.idle = map[string]map[types.UID]time.Time{}
	}
	if s.byID[id] == nil {
		s.byID[id] = &state{}
	}
	return s.byID[id]
}

func (s *states) forget(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byID, id)
	delete(s.problems, id)
	delete(s.idle, id)
}

// setProblems must be called after get.
func (s *states) setProblems(id string, problems map[types.UID]holder.Problem) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.problems[id] = problems
}

// problem returns a tenant's problem with a key. known is false until the key was reconciled with that tenant.
func (s *states) problem(id string, tenant types.UID) (p holder.Problem, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p, known = s.problems[id][tenant]
	return p, known
}

// setIdle must be called after get.
func (s *states) setIdle(id string, since map[types.UID]time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.idle[id] = since
}

// idleSince returns the zero time unless the holder was lingering at the last reconcile of its key.
func (s *states) idleSince(h *corev1.Pod) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.idle[h.Labels[holder.Label]][h.UID]
}
