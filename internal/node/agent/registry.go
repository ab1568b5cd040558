package agent

import (
	"cmp"
	"maps"
	"sync"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/node/journal"
	"github.com/datalayer/node-mounts/internal/node/tree"
)

// podRegistry holds the state of every Pod that the agent manages, and the totals across them.
type podRegistry struct {
	bootID  string
	trees   *tree.Node
	metrics Metrics

	mu    sync.Mutex // guards byUID and every podState.summary
	byUID map[string]*podState
}

// podSummary is the part of a podState that can be read while the Pod is being reconciled.
type podSummary struct {
	reserved int // mounts that count toward the node's limit
	view     nodeview.Pod
}

// get returns the state of a Pod, or nil.
func (r *podRegistry) get(uid string) *podState {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byUID[uid]
}

// add returns the state of a Pod, and creates it if needed.
func (r *podRegistry) add(uid string) *podState {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byUID[uid] == nil {
		r.byUID[uid] = newPodState(uid, r.bootID, r.trees)
	}
	return r.byUID[uid]
}

func (r *podRegistry) remove(uid string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.byUID, uid)
	r.updateGauges()
}

// all returns the Pods by UID, in a map that the caller owns.
func (r *podRegistry) all() map[string]*podState {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.byUID)
}

// reserve sets the Pod's share of the node's limit to n mounts, and returns the other Pods' total.
func (r *podRegistry) reserve(s *podState, n int) (others int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s.summary.reserved = 0
	for _, other := range r.byUID {
		others += other.summary.reserved
	}
	s.summary.reserved = n
	return others
}

// setView replaces the Pod's entry in the node view. If v has no status, the previous one is kept.
func (r *podRegistry) setView(s *podState, v nodeview.Pod) {
	r.mu.Lock()
	defer r.mu.Unlock()
	v.Status = cmp.Or(v.Status, s.summary.view.Status)
	s.summary.view = v
	r.updateGauges()
}

// clearStatus removes the status from the Pod's view.
func (r *podRegistry) clearStatus(s *podState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s.summary.view.Status = nil
}

// views returns the view of every Pod, in no particular order.
func (r *podRegistry) views() []nodeview.Pod {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make([]nodeview.Pod, 0, len(r.byUID))
	for uid, s := range r.byUID {
		v := s.summary.view
		v.UID = uid // the view is empty before the first reconcile
		out = append(out, v)
	}
	return out
}

// updateGauges sets the gauges to the totals of all Pods. It requires r.mu.
func (r *podRegistry) updateGauges() {
	var pods, leaked, held int
	mounts := make(map[grant.Kind]int)
	for _, s := range r.byUID {
		v := &s.summary.view
		if v.Published || len(v.Mounts) > 0 {
			pods++
		}
		for _, m := range v.Mounts {
			if m.State == string(journal.Mounted) {
				mounts[m.Kind]++
			}
		}
		leaked += v.Leaked
		held += len(v.Held)
	}
	r.metrics.SetPods(pods)
	r.metrics.SetMounts(mounts)
	r.metrics.SetLeaked(leaked)
	r.metrics.SetHeld(held)
}
