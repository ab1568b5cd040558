package checkout

import (
	"cmp"
	"maps"
	"slices"
)

// slots is a fair scheduler that limits concurrent jobs. A job waits while any of these is true:
//
//   - All slots are in use.
//   - Its server already has perHost running jobs, so that a stalled server cannot take all
//     slots.
//   - Its Pod uses at least as many slots as are free, overall or for that server. One Pod thus
//     gets at most half of the slots, and a Pod with no running job can take any free slot.
//   - A job for the same content is running.
//
// Among runnable jobs, the Pod with the fewest running jobs goes first, then the Pod whose last job
// started longest ago, then the job that has waited longest.
//
// All fields are guarded by Store.mu.
type slots struct {
	total, perHost int

	waiting []*ticket // in arrival order
	running map[*ticket]bool
	// lastStart holds, for each Pod with a waiting or running job, the value of starts when its
	// last job started.
	lastStart map[string]int
	starts    int
}

// ticket represents one job in the scheduler, first waiting and then running.
type ticket struct {
	host, content string
	// pods counts the waiting callers by Pod. The slot can be charged to any of these Pods;
	// otherwise the first one, if over its share, would block the others.
	pods       map[string]int
	chargedPod string
	started    chan struct{} // closed when the job may run
}

func newSlots(all, perHost int) *slots {
	return &slots{total: all, perHost: perHost, running: map[*ticket]bool{}, lastStart: map[string]int{}}
}

// enqueue adds a job to the queue. The caller must call release with the ticket.
func (s *slots) enqueue(host, content, pod string) *ticket {
	t := &ticket{host: host, content: content, pods: map[string]int{pod: 1}, started: make(chan struct{})}
	s.waiting = append(s.waiting, t)
	s.dispatch()
	return t
}

// addWaiter records that a Pod is also waiting for t. removeWaiter undoes it.
func (s *slots) addWaiter(t *ticket, pod string) {
	t.pods[pod]++
	s.dispatch()
}

func (s *slots) removeWaiter(t *ticket, pod string) {
	t.pods[pod]--
	if t.pods[pod] == 0 {
		delete(t.pods, pod)
	}
}

// release removes t, whether it is waiting or running.
func (s *slots) release(t *ticket) {
	delete(s.running, t)
	if i := slices.Index(s.waiting, t); i >= 0 {
		s.waiting = slices.Delete(s.waiting, i, i+1)
	}
	s.pruneHistory()
	s.dispatch()
}

// pruneHistory drops the lastStart entries of Pods with no waiting or running job.
func (s *slots) pruneHistory() {
	active := map[string]bool{}
	for t := range s.running {
		active[t.chargedPod] = true
	}
	for _, t := range s.waiting {
		for p := range t.pods {
			active[p] = true
		}
	}
	maps.DeleteFunc(s.lastStart, func(p string, _ int) bool { return !active[p] })
}

// dispatch starts waiting jobs until none is runnable.
func (s *slots) dispatch() {
	for {
		best, chosen := -1, candidate{}
		for i, t := range s.waiting {
			c, runnable := s.bestCandidate(t)
			if !runnable {
				continue
			}
			if best < 0 || c.before(chosen) {
				best, chosen = i, c
			}
		}
		if best < 0 {
			return
		}
		t := s.waiting[best]
		s.waiting = slices.Delete(s.waiting, best, best+1)
		t.chargedPod = chosen.pod
		s.running[t] = true
		s.starts++
		s.lastStart[t.chargedPod] = s.starts
		close(t.started)
	}
}

// candidate is a Pod to which a slot could be charged, with the values that set its priority.
type candidate struct {
	pod                string
	running, lastStart int
}

func (c candidate) before(other candidate) bool {
	return cmp.Or(cmp.Compare(c.running, other.running), cmp.Compare(c.lastStart, other.lastStart)) < 0
}

// bestCandidate returns the highest-priority Pod that waits for t and may use another slot. ok is
// false if t cannot run now.
func (s *slots) bestCandidate(t *ticket) (best candidate, ok bool) {
	runningOnHost := 0
	byPod, byPodOnHost := map[string]int{}, map[string]int{}
	for r := range s.running {
		if r.content == t.content {
			return candidate{}, false
		}
		byPod[r.chargedPod]++
		if r.host == t.host {
			runningOnHost++
			byPodOnHost[r.chargedPod]++
		}
	}
	free := s.total - len(s.running)
	freeOnHost := s.perHost - runningOnHost
	for p := range t.pods {
		c := candidate{p, byPod[p], s.lastStart[p]}
		withinShare := c.running < free && byPodOnHost[p] < freeOnHost
		if !withinShare {
			continue
		}
		if !ok || c.before(best) {
			best, ok = c, true
		}
	}
	return best, ok
}
