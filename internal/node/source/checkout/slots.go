package checkout

import (
	"cmp"
	"maps"
	"slices"
)

// slots say whose work runs. Four things keep work waiting:
//
//   - every slot is taken;
//   - its server has its share. One that stalls leaves a slot to the others;
//   - its Pod has as many slots as are free, of all or of its server's share, or
//     more. A Pod that asks for much gets a half at most, and whoever has nothing
//     yet finds a place however much it asks for;
//   - somebody works on the same content, which is done once.
//
// Of what may run, that of the Pod with the least running comes first, of those the
// one whose last turn is longest ago, and then what has waited longest.
//
// The store's lock guards them.
type slots struct {
	total, perHost int

	waiting []*ticket // in the order in which they came
	running map[*ticket]bool
	// lastStart is when a Pod's last turn came, counted in turns; of Pods in the queue or at
	// work.
	lastStart map[string]int
	starts    int
}

// ticket is the place of one job, in the queue and then at work.
type ticket struct {
	host, content string
	// pods are those who wait for it, and how often each does. Any of them may pay with
	// its share, or who has asked first could hold up those who ask for the same.
	pods       map[string]int
	chargedPod string
	started    chan struct{} // closed when it may run
}

func newSlots(all, perHost int) *slots {
	return &slots{total: all, perHost: perHost, running: map[*ticket]bool{}, lastStart: map[string]int{}}
}

// enqueue takes a place in the queue, which ends with leave.
func (s *slots) enqueue(host, content, pod string) *ticket {
	t := &ticket{host: host, content: content, pods: map[string]int{pod: 1}, started: make(chan struct{})}
	s.waiting = append(s.waiting, t)
	s.dispatch()
	return t
}

// addWaiter says that a Pod waits for the same, and part that it does no longer.
func (s *slots) addWaiter(t *ticket, pod string) {
	t.pods[pod]++
	s.dispatch()
}

func (s *slots) removeWaiter(t *ticket, pod string) {
	if t.pods[pod]--; t.pods[pod] == 0 {
		delete(t.pods, pod)
	}
}

// release ends a turn, whether it has come or not.
func (s *slots) release(t *ticket) {
	delete(s.running, t)
	if i := slices.Index(s.waiting, t); i >= 0 {
		s.waiting = slices.Delete(s.waiting, i, i+1)
	}
	s.pruneHistory()
	s.dispatch()
}

// pruneHistory drops what is known of Pods that have nothing here any more.
func (s *slots) pruneHistory() {
	here := map[string]bool{}
	for t := range s.running {
		here[t.chargedPod] = true
	}
	for _, t := range s.waiting {
		for p := range t.pods {
			here[p] = true
		}
	}
	maps.DeleteFunc(s.lastStart, func(p string, _ int) bool { return !here[p] })
}

// dispatch lets run what may.
func (s *slots) dispatch() {
	for {
		best, chosen := -1, candidate{}
		for i, t := range s.waiting {
			if c, ok := s.bestCandidate(t); ok && (best < 0 || c.before(chosen)) {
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

// candidate is what a Pod has had when it is to pay for another turn.
type candidate struct {
	pod                string
	running, lastStart int
}

func (c candidate) before(other candidate) bool {
	return cmp.Or(cmp.Compare(c.running, other.running), cmp.Compare(c.lastStart, other.lastStart)) < 0
}

// bestCandidate is the best one of the Pods that wait for a turn and may have another slot.
func (s *slots) bestCandidate(t *ticket) (best candidate, ok bool) {
	ofHost := 0
	byPod, byPodOfHost := map[string]int{}, map[string]int{}
	for r := range s.running {
		if r.content == t.content {
			return candidate{}, false
		}
		byPod[r.chargedPod]++
		if r.host == t.host {
			ofHost++
			byPodOfHost[r.chargedPod]++
		}
	}
	free, freeOfHost := s.total-len(s.running), s.perHost-ofHost
	for p := range t.pods {
		c := candidate{p, byPod[p], s.lastStart[p]}
		if c.running < free && byPodOfHost[p] < freeOfHost && (!ok || c.before(best)) {
			best, ok = c, true
		}
	}
	return best, ok
}
