// Package agentclienttest provides in-memory agents that respond, fail, hang or are missing, and a
// fake exec endpoint.
package agentclienttest

import (
	"context"
	"errors"
	"sync"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// ErrNoSuchPod is returned by Describe for an unknown Pod.
var ErrNoSuchPod = errors.New("pods not found")

// Fake implements agentclient.Interface. The zero value has no agents.
type Fake struct {
	// Err, if set, is returned by List.
	Err error

	mu        sync.Mutex
	agents    []agentclient.Agent
	views     map[string]nodeview.Node
	errs      map[string]error
	hanging   map[string]chan struct{} // closed to unblock Describe
	described []string
}

var _ agentclient.Interface = (*Fake)(nil)

func (f *Fake) add(node string) agentclient.Agent {
	a := agentclient.Agent{Node: node, Namespace: "agents", Pod: "agent-" + node, Ready: true, Version: "v1"}
	f.agents = append(f.agents, a)
	return a
}

// AddNode adds a node whose agent responds with view.
func (f *Fake) AddNode(view nodeview.Node) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.views == nil {
		f.views = map[string]nodeview.Node{}
	}
	f.views[f.add(view.Node).Pod] = view
}

// AddFailing adds a node for which Describe returns err.
func (f *Fake) AddFailing(node string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.errs == nil {
		f.errs = map[string]error{}
	}
	f.errs[f.add(node).Pod] = err
}

// AddHanging adds a node for which Describe blocks, ignoring its context, until unblock is called.
// Call unblock only once.
func (f *Fake) AddHanging(node string) (unblock func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hanging == nil {
		f.hanging = map[string]chan struct{}{}
	}
	unblocked := make(chan struct{})
	f.hanging[f.add(node).Pod] = unblocked
	return func() { close(unblocked) }
}

// Described returns the names of the Pods that Describe was called for.
func (f *Fake) Described() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]string(nil), f.described...)
}

// List implements agentclient.Interface.
func (f *Fake) List(context.Context) ([]agentclient.Agent, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.Err != nil {
		return nil, f.Err
	}
	return append([]agentclient.Agent(nil), f.agents...), nil
}

// Describe implements agentclient.Interface.
func (f *Fake) Describe(_ context.Context, a agentclient.Agent) (nodeview.Node, error) {
	f.mu.Lock()
	f.described = append(f.described, a.Pod)
	view, found := f.views[a.Pod]
	err, hangs := f.errs[a.Pod], f.hanging[a.Pod]
	f.mu.Unlock()
	switch {
	case hangs != nil:
		<-hangs
		return nodeview.Node{}, context.Canceled
	case err != nil:
		return nodeview.Node{}, err
	case !found:
		return nodeview.Node{}, ErrNoSuchPod
	}
	return view, nil
}
