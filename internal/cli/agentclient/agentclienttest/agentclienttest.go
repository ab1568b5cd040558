// Package agentclienttest has a fleet of agents in memory. They behave: one answers, one
// takes as long as its asker has patience, one is not there.
package agentclienttest

import (
	"context"
	"errors"
	"sync"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/nodeview"
)

// ErrNoSuchPod is the answer for a Pod that is no agent of the fleet.
var ErrNoSuchPod = errors.New("pods not found")

// Fake implements agentclient.Agents. The zero value has no agents.
type Fake struct {
	// Err is why the agents cannot be found.
	Err error

	mu        sync.Mutex
	agents    []agentclient.Agent
	warnings  []string
	views     map[string]nodeview.Node
	errs      map[string]error
	hanging   map[string]chan struct{} // closed when it gives up
	described []string
}

var _ agentclient.Interface = (*Fake)(nil)

func (f *Fake) add(node string) agentclient.Agent {
	a := agentclient.Agent{Node: node, Namespace: "agents", Pod: "agent-" + node, Ready: true, Version: "v1"}
	f.agents = append(f.agents, a)
	return a
}

// AddNode adds a node whose agent answers with view.
func (f *Fake) AddNode(view nodeview.Node) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.views == nil {
		f.views = map[string]nodeview.Node{}
	}
	f.views[f.add(view.Node).Pod] = view
}

// AddFailing adds a node whose agent cannot be asked.
func (f *Fake) AddFailing(node string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.errs == nil {
		f.errs = map[string]error{}
	}
	f.errs[f.add(node).Pod] = err
}

// AddHanging adds a node whose agent does not answer, and does not notice that nobody waits
// for it any more either, until giveUp is called, once.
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

// AddMissing adds a node without an agent.
func (f *Fake) AddMissing(node, reason string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.agents = append(f.agents, agentclient.Agent{Node: node, Reason: reason})
}

// AddWarning adds what cannot be looked at.
func (f *Fake) AddWarning(warning string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.warnings = append(f.warnings, warning)
}

// Described are the Pods that have been asked.
func (f *Fake) Described() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]string(nil), f.described...)
}

// List implements agentclient.Agents.
func (f *Fake) List(context.Context) (agentclient.Inventory, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.Err != nil {
		return agentclient.Inventory{}, f.Err
	}
	return agentclient.Inventory{Agents: append([]agentclient.Agent(nil), f.agents...), Warnings: append([]string(nil), f.warnings...)}, nil
}

// Describe implements agentclient.Agents.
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
