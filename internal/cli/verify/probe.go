package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// Executor runs a command in a container.
type Executor interface {
	// Run returns what the command wrote to standard output. A command that ends
	// with another status than 0 is an *ExitError.
	Run(ctx context.Context, namespace, pod, container string, command ...string) (string, error)
}

// ExitError is a command that ran and did not end well.
type ExitError struct {
	Status int
	Stderr string
}

func (e *ExitError) Error() string {
	return fmt.Sprintf("the command ended with %d: %s", e.Status, cmp.Or(strings.TrimSpace(e.Stderr), "it said nothing"))
}

// Probe proves nodes by doing what is else argued about: a throw-away Pod on each,
// made as a pooled Pod is, gets a folder, uses it, and loses it.
type Probe struct {
	API  kubernetes.Interface
	Exec Executor
	// Names, Volume and MountPath are the deployment's.
	Names             grant.Names
	Volume, MountPath string
	// Namespace is where the Pods are made, one that the agents serve.
	Namespace string
	// Image has a shell, cat and ls. PullPolicy is how it is fetched.
	Image      string
	PullPolicy corev1.PullPolicy
	// StepTimeout is how long one step may take.
	StepTimeout time.Duration
	// OnResult hears of each step when it has been taken, one at a time; nil: nobody does.
	OnResult func(Result)
}

// NewProbe is the probe that suits a cluster, as far as the facts tell: an image that
// is empty is the agent's own, which its nodes have.
func NewProbe(f Facts) Probe {
	p := Probe{Names: f.Settings.Names, Volume: f.Settings.Volume, Namespace: f.checkedNamespaces()[0], MountPath: grant.DefaultMountPath}
	if p.Namespace == "" {
		p.Namespace = corev1.NamespaceDefault
	}
	for _, d := range f.views() {
		p.MountPath = cmp.Or(d.MountPath, p.MountPath)
	}
	for _, ds := range f.DaemonSets.Value {
		c := agentContainer(ds)
		p.Image, p.PullPolicy = c.Image, c.ImagePullPolicy
	}
	return p
}

// ProbeNodes are the nodes that have an agent.
func ProbeNodes(f Facts) []string {
	var nodes []string
	for _, a := range f.Responses.Value {
		nodes = append(nodes, a.Node)
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// step is one thing that a probe shows.
type step struct {
	name string
	hint string // what to do where it fails
	run  func(context.Context, *nodeProbe) (note string, err error)
}

// steps are the probe, in its order. The last is done whatever became of the others.
func steps() []step {
	return []step{
		{"a Pod runs", "`kubectl describe pod` and the node's events say more; verify --probe-image names another image.", runPod},
		{"a folder is granted", "`node-mounts explain CODE`, and the agent's log on that node. If the admission policy denies the grant, run verify as the user who installed, or as one of admission.grants.writers.", grantFolder},
		{"a file is written and read", "The claim is not writable for the sandbox's user: look at its export options and at who owns the folder.", writeFile},
		{"nosuid, nodev, owner", "Compare the agent's version with this program's.", checkFlags},
		{"a read-only grant refuses a write", "Compare the agent's version with this program's.", checkReadOnly},
		{"the folder outlives a restart of the container", "The container runtime does not carry the node's mounts into new containers: look at mountPropagation and the runtime's configuration.", checkRestart},
		{"a revoked folder is gone", "A process may hold it: `node-mounts status` says which Pod and why.", checkRevoke},
		{"the Pod is deleted in time", "docs/tasks/recover-a-stuck-pod.md says how to free it.", deletePod},
	}
}

// ProbeSteps are the names of the steps.
func ProbeSteps() []string {
	var names []string
	for _, s := range steps() {
		names = append(names, s.name)
	}
	return names
}

// CanProbe says why a node cannot be probed at all: that is seen before anything is made
// there and waited for. What could not be found out stands in no probe's way.
func CanProbe(f Facts, node string) error {
	if f.Nodes.Err == nil {
		var known []string
		for _, n := range f.Nodes.Value {
			known = append(known, n.Name)
		}
		if !slices.Contains(known, node) {
			err := fmt.Errorf("there is no node %q", node)
			if near := cmdline.Nearest(node, known, 2); near != "" {
				return cmdline.WithHint(err, fmt.Sprintf("did you mean %q?", near))
			}
			return cmdline.WithHint(err, "`kubectl get nodes` lists them")
		}
	}
	if f.Responses.Err == nil && !slices.Contains(ProbeNodes(f), node) {
		return cmdline.WithHint(fmt.Errorf("no agent is on node %q: nobody would answer a grant there", node), "`node-mounts status --nodes` says why a node has none")
	}
	if sets := f.DaemonSets.Value; len(sets) > 0 && f.claimPath(sets[0]) == "" {
		return cmdline.WithHint(errors.New("the probe grants a folder of the shared claim, and there is none"), "grant a Pod what is served instead, or set a claim: `node-mounts install --claim NAME`")
	}
	return nil
}

// Run probes the nodes, a few at a time, and returns a result for each step, by node.
// Where ctx ends, what was made is taken away all the same, and no step that had not
// been taken is said to have failed.
func (p Probe) Run(ctx context.Context, nodes []string) []Result {
	const together = 4
	var mu sync.Mutex
	var all []Result
	var group errgroup.Group
	group.SetLimit(together)
	for _, node := range nodes {
		group.Go(func() error {
			results := p.runOnNode(ctx, node, func(r Result) {
				mu.Lock()
				defer mu.Unlock()
				if p.OnResult != nil {
					p.OnResult(r)
				}
			})
			mu.Lock()
			defer mu.Unlock()
			all = append(all, results...)
			return nil
		})
	}
	_ = group.Wait() // what went wrong is in the results
	slices.SortStableFunc(all, func(a, b Result) int { return cmp.Compare(a.Node, b.Node) })
	return all
}

func (p Probe) runOnNode(ctx context.Context, runOnNode string, report func(Result)) []Result {
	on := &nodeProbe{Probe: p, node: runOnNode, grants: client.New(p.API.CoreV1(), p.Names)}
	all := steps()
	var results []Result
	blocked := false
	for _, s := range all[:len(all)-1] {
		r := Result{Check: s.name, Node: runOnNode, Status: Skip, Detail: "not reached"}
		if !blocked && ctx.Err() == nil {
			r = on.runStep(ctx, s)
			if ctx.Err() != nil && r.Status == Fail {
				// Whoever interrupts it is why it did not end well.
				r.Status, r.Detail, r.Hint = Skip, "interrupted", ""
			}
			blocked = r.Status == Fail
			report(r)
		}
		results = append(results, r)
	}
	// What was made goes, also when somebody has lost patience.
	ctx = context.WithoutCancel(ctx)
	if on.written {
		on.cleanUp(ctx)
	}
	last := all[len(all)-1]
	if on.pod == nil {
		return append(results, Result{Check: last.name, Node: runOnNode, Status: Skip, Detail: "there is none"})
	}
	r := on.runStep(ctx, last)
	report(r)
	return append(results, r)
}

// errWarning is a step whose outcome is not as it should be and does no harm.
var errWarning = errors.New("doubtful")

func (on *nodeProbe) runStep(ctx context.Context, s step) Result {
	ctx, cancel := context.WithTimeout(ctx, on.StepTimeout)
	defer cancel()
	start := time.Now()
	note, err := s.run(ctx, on)
	elapsed := time.Since(start).Round(time.Millisecond).String()
	r := Result{Check: s.name, Node: on.node, Status: OK, Detail: elapsed}
	if note != "" {
		r.Detail += ", " + note
	}
	switch {
	case errors.Is(err, errWarning):
		r.Status, r.Hint = Warn, s.hint
	case err != nil:
		r.Status, r.Detail, r.Hint = Fail, oneLine(err)+" (after "+elapsed+")", cmp.Or(cmdline.Hint(err), s.hint) // it may know better than the step
	}
	return r
}
