// Package agentclient finds the agents of a cluster and asks each what it sees on its
// node. An agent answers on loopback alone, so it is asked by a command that runs in
// its container: who asks needs the right to exec there, and no other.
package agentclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/datalayer/node-mounts/internal/nodeview"
)

// What an agent's Pods and its DaemonSet are found by: the labels that the chart gives
// them.
const (
	NameLabel      = "app.kubernetes.io/name"
	ComponentLabel = "app.kubernetes.io/component"
	// Name is everything's that the chart makes, Component the agents' alone.
	Name      = "node-mounts"
	Component = "agent"
	Selector  = NameLabel + "=" + Name + "," + ComponentLabel + "=" + Component
	// Container is the agent's in its Pod.
	Container = "driver"
	// SupervisorSelector finds the supervisors' Pods, and SupervisorContainer is the supervisor's there.
	SupervisorSelector  = NameLabel + "=" + Name + "," + ComponentLabel + "=supervisor"
	SupervisorContainer = "supervisor"
	// ControllerSelector and ControllerContainer are the same of the controller of PodMounts.
	ControllerSelector = NameLabel + "=" + Name + "," + ComponentLabel + "=controller"
	// RelaySelector is the same of the relay for folders of people's computers.
	RelaySelector       = NameLabel + "=" + Name + "," + ComponentLabel + "=relay"
	ControllerContainer = "controller"
	// VersionLabel has the version.
	VersionLabel = "app.kubernetes.io/version"
)

// Agent is one node's agent, or that it has none: Pod is "" then, and Reason says
// why.
type Agent struct {
	Node      string `json:"node"`
	Namespace string `json:"namespace,omitempty"`
	Pod       string `json:"pod,omitempty"`
	Ready     bool   `json:"ready"`
	// Version is what its labels say, "" where they do not.
	Version string `json:"version,omitempty"`
	// Reason says why it is not ready.
	Reason string `json:"reason,omitempty"`
}

// Inventory are the agents of a cluster.
type Inventory struct {
	Agents []Agent
	// Warnings says what could not be looked at, and therefore may be missing.
	Warnings []string
}

// Interface finds agents and asks one. Cluster is one; fleettest has one in memory.
type Interface interface {
	// List are all agents that there are, by node, and the nodes that should have
	// one and have none.
	List(ctx context.Context) (Inventory, error)
	// Describe has one agent describe its node.
	Describe(ctx context.Context, a Agent) (nodeview.Node, error)
}

// Response is what became of asking one agent: the document, or why there is none.
type Response struct {
	Agent
	View *nodeview.Node
	Err  error
}

// ErrNoAgent says that a node has no agent that could be asked.
var ErrNoAgent = errors.New("no agent runs on the node")

// ErrTimeout says that an agent did not answer in time.
var ErrTimeout = errors.New("the agent does not answer")

// Bounds of asking.
const (
	// DefaultTimeout is how long one agent may take. It answers within 5 seconds also
	// where its claim hangs.
	DefaultTimeout = 10 * time.Second
	// maxConcurrent is how many are asked at the same time: each is a connection through
	// the API server.
	maxConcurrent = 32
)

// DescribeAll asks all of them, in parallel and each with the bound. A node that hangs or has
// no agent is told by its Answer, and costs the others nothing: who does not come
// back in time is not waited for. The answers are by node.
func DescribeAll(ctx context.Context, agents Interface, targets []Agent, timeout time.Duration) []Response {
	responses := make([]Response, len(targets))
	var group errgroup.Group
	group.SetLimit(maxConcurrent)
	for i, a := range targets {
		group.Go(func() error {
			responses[i] = describeWithTimeout(ctx, agents, a, timeout)
			return nil
		})
	}
	_ = group.Wait() // what went wrong is in the answers
	slices.SortStableFunc(responses, func(a, b Response) int { return cmp.Or(strings.Compare(a.Node, b.Node), strings.Compare(a.Pod, b.Pod)) })
	return responses
}

func describeWithTimeout(ctx context.Context, agents Interface, a Agent, timeout time.Duration) Response {
	if a.Pod == "" {
		return Response{Agent: a, Err: fmt.Errorf("%w: %s", ErrNoAgent, a.Reason)}
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	done := make(chan Response, 1) // not waited for: a connection may not notice its context's end
	go func() {
		view, err := agents.Describe(ctx, a)
		if err != nil {
			done <- Response{Agent: a, Err: err}
			return
		}
		done <- Response{Agent: a, View: &view}
	}()
	var out Response
	select {
	case out = <-done:
	case <-ctx.Done():
		out = Response{Agent: a, Err: ctx.Err()}
	}
	// Whatever it broke with. The connection's own deadline may come a moment earlier.
	if out.Err != nil && (errors.Is(ctx.Err(), context.DeadlineExceeded) || errors.Is(out.Err, os.ErrDeadlineExceeded)) {
		out.Err = fmt.Errorf("%w within %s", ErrTimeout, timeout)
	}
	return out
}
