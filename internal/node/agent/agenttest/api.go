// Package agenttest provides fixtures for tests of the agent: an in-memory Kubernetes API, and a
// simulated node that runs an agent.
package agenttest

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/plan"
)

// API is an in-memory Kubernetes API with resource versions, conflicts and UIDs. Its watch cache is
// up to date unless HideFromCache or SetCached makes it stale.
type API struct {
	mu          sync.Mutex
	pods        map[string]plan.Pod
	hidden      map[string]bool
	cached      map[string]plan.Pod
	err         error
	version     int
	writes      int
	queue       map[string]bool
	enqueued    chan struct{}
	beforeWrite func(uid string)
	holders     map[string]holder.Pod
	changed     chan struct{}
}

var _ agent.API = (*API)(nil)

// NewAPI returns an API without Pods.
func NewAPI() *API {
	return &API{
		pods: map[string]plan.Pod{}, hidden: map[string]bool{}, cached: map[string]plan.Pod{}, holders: map[string]holder.Pod{},
		queue: map[string]bool{}, enqueued: make(chan struct{}), changed: make(chan struct{}),
	}
}

// Put creates or replaces a Pod.
func (a *API) Put(p plan.Pod) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.version++
	p.ResourceVersion = strconv.Itoa(a.version)
	a.pods[p.UID] = p
	delete(a.cached, p.UID)
	a.notify()
}

// Update applies edit to a Pod.
func (a *API) Update(uid string, edit func(p *plan.Pod)) {
	a.mu.Lock()
	p := a.pods[uid]
	a.mu.Unlock()
	p.VolumeMounts = slices.Clone(p.VolumeMounts) // readers keep the copy they were given
	edit(&p)
	a.Put(p)
}

// Delete removes a Pod.
func (a *API) Delete(uid string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.pods, uid)
}

// HideFromCache omits an existing Pod from the watch cache, as a stale list does.
func (a *API) HideFromCache(uid string, hide bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.hidden[uid] = hide
}

// SetCached makes the watch cache return p, as a lagging watch does, until the next Put.
func (a *API) SetCached(p plan.Pod) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.cached[p.UID] = p
}

// SetError makes every request fail with err. nil restores normal operation.
func (a *API) SetError(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.err = err
}

// BeforeNextWrite calls f once, with the Pod's UID, at the start of the next WriteStatus. Changes
// that f makes fall between the agent's read and its write.
func (a *API) BeforeNextWrite(f func(uid string)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.beforeWrite = f
}

// StatusWrites returns the number of successful WriteStatus calls.
func (a *API) StatusWrites() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.writes
}

// Status returns the Pod's decoded status, or nil if it has none.
func (a *API) Status(t testing.TB, uid string) *grant.Status {
	t.Helper()
	a.mu.Lock()
	defer a.mu.Unlock()
	p, ok := a.pods[uid]
	if !ok || p.Ready == nil {
		return nil
	}
	st, err := grant.DecodeStatus(*p.Ready)
	if err != nil {
		t.Fatalf("the status cannot be read: %v\n%s", err, *p.Ready)
	}
	return &st
}

// Pod implements agent.API.
func (a *API) Pod(uid string) (plan.Pod, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	p, ok := a.pods[uid]
	if stale, is := a.cached[uid]; is {
		p = stale
	}
	return p, ok && !a.hidden[uid]
}

// LivePod implements agent.API.
func (a *API) LivePod(_ context.Context, ref plan.Ref) (plan.Pod, bool, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.err != nil {
		return plan.Pod{}, false, a.err
	}
	p, ok := a.pods[ref.UID]
	return p, ok, nil
}

// WriteStatus implements agent.API.
func (a *API) WriteStatus(_ context.Context, pod plan.Pod, ready *string) error {
	a.mu.Lock()
	hook := a.beforeWrite
	a.beforeWrite = nil
	a.mu.Unlock()
	if hook != nil {
		hook(pod.UID)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.err != nil {
		return a.err
	}
	p, ok := a.pods[pod.UID]
	switch {
	case !ok:
		return agent.ErrPodNotFound
	case p.ResourceVersion != pod.ResourceVersion:
		return agent.ErrConflict
	}
	a.version++
	p.ResourceVersion, p.Ready = strconv.Itoa(a.version), ready
	a.pods[pod.UID] = p
	a.writes++
	return nil
}

// WriteWorkspaceReports implements agent.API.
func (a *API) WriteWorkspaceReports(_ context.Context, pod plan.Pod, value *string) error {
	return a.annotate(pod, func(p *plan.Pod) { p.WorkspaceReports = value })
}

// annotate changes a Pod regardless of its version.
func (a *API) annotate(pod plan.Pod, change func(*plan.Pod)) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	p, ok := a.pods[pod.UID]
	switch {
	case a.err != nil:
		return a.err
	case !ok:
		return agent.ErrPodNotFound
	}
	a.version++
	p.ResourceVersion = strconv.Itoa(a.version)
	change(&p)
	a.pods[pod.UID] = p
	return nil
}

// Enqueue implements agent.API. TakeQueued reports its calls.
func (a *API) Enqueue(uid string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.queue[uid] = true
	close(a.enqueued)
	a.enqueued = make(chan struct{})
}

// Enqueued returns a channel that is closed at the next Enqueue of any Pod.
func (a *API) Enqueued() <-chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.enqueued
}

// TakeQueued reports whether the Pod has been enqueued since the last call.
func (a *API) TakeQueued(uid string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	was := a.queue[uid]
	delete(a.queue, uid)
	return was
}
