package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// Executor runs a command in a container.
type Executor interface {
	// Run returns the command's standard output. A non-zero exit status is an *agentclient.ExitError.
	Run(ctx context.Context, namespace, pod, container string, command ...string) (string, error)
}

// Probe tests nodes end to end. On each it creates a temporary Pod like a pooled one, grants it a
// directory, uses the mount, and revokes it.
type Probe struct {
	API  kubernetes.Interface
	Exec Executor
	// Names, Volume and MountPath must match the agents' configuration.
	Names             grant.Names
	Volume, MountPath string
	// Kind is what the probe grants: grant.KindHome, or grant.KindEmpty if there is no shared volume.
	Kind grant.Kind
	// StoreURL is empty unless the store is in a bucket.
	StoreURL string
	// Namespace is a served namespace in which to create the Pods.
	Namespace string
	// Image must have sh, cat and ls.
	Image      string
	PullPolicy corev1.PullPolicy
	// StepTimeout is how long one step may take.
	StepTimeout time.Duration
	// OnResult, if set, is called after each step. Calls do not overlap.
	OnResult func(Result)
}

// NewProbe returns a Probe configured for the cluster. It uses the agent's image, which the nodes
// already have. The caller must set API, Exec and StepTimeout.
func NewProbe(f Facts) Probe {
	pods := f.config().Pods
	p := Probe{Names: f.Settings.Names, Volume: pods.VolumeName, MountPath: pods.MountPath, Namespace: cmp.Or(f.checkedNamespaces()[0], corev1.NamespaceDefault)}
	p.Kind, p.StoreURL = grant.KindHome, f.config().Store.URL
	if f.lacksSharedVolume() {
		p.Kind = grant.KindEmpty
	}
	for _, ds := range f.DaemonSets.Value {
		for _, c := range ds.Spec.Template.Spec.Containers {
			if c.Name == agentclient.Container {
				p.Image, p.PullPolicy = c.Image, c.ImagePullPolicy
			}
		}
	}
	return p
}

// lacksSharedVolume is false if the agents' configuration could not be read.
func (f Facts) lacksSharedVolume() bool {
	return len(f.Configs.Value) > 0 && f.config().SharedVolume.ClaimName == ""
}

// ProbeNodes returns the sorted names of the nodes that have an agent.
func ProbeNodes(f Facts) []string {
	var nodes []string
	for _, a := range f.Responses.Value {
		nodes = append(nodes, a.Node)
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// step is one step of a probe.
type step struct {
	name string
	hint string // shown if the step fails
	run  func(context.Context, *nodeProbe) (note string, err error)
}

// steps returns the steps in order. The last one cleans up, and runs even after a failure.
func steps() []step {
	return []step{
		{"a Pod runs", "Check `kubectl describe pod` and the node's events; verify --probe-image selects another image.", runPod},
		{"a directory is granted", "Check `node-mounts explain CODE` and the agent's log on that node. If the admission policy denies the grant, run verify as a cluster administrator, or as one of admission.grants.writers.", grantDirectory},
		{"a file is written and read", "The directory is not writable for the sandbox's user: check its owner, and the export options of a shared volume.", writeFile},
		{"nosuid, nodev, owner, hard links", "For the flags, compare the agent's version with the CLI's; otherwise check the shared volume's storage.", checkFlags},
		{"files can be executed", "Remove noexec from the volume's mountOptions, or from the node's filesystem that holds the directory.", checkExecutable},
		{"a read-only grant refuses a write", "Compare the agent's version with the CLI's.", checkReadOnly},
		{"the mount survives a container restart", "The container runtime does not propagate the node's mounts into new containers: check mountPropagation and the runtime's configuration.", checkRestart},
		{"a revoked mount is unmounted", "A process may hold it: `node-mounts status` shows the Pod and the reason.", checkRevoke},
		{"the Pod is deleted in time", "See docs/operations/troubleshoot.md.", deletePod},
	}
}

// ProbeSteps returns the names of the steps.
func ProbeSteps() []string {
	var names []string
	for _, s := range steps() {
		names = append(names, s.name)
	}
	return names
}

// CanProbe returns an error if the facts show that probing the node cannot work, so that no Pod is
// created in vain. Facts that could not be read do not prevent a probe.
func CanProbe(f Facts, node string) error {
	if known := ProbeNodes(f); f.Responses.Err == nil && !slices.Contains(known, node) {
		return cmdline.WithHint(fmt.Errorf("there is no agent on a node %q", node), cmdline.Suggest(node, known, 2, "`node-mounts status --nodes` lists the agents"))
	}
	if f.lacksSharedVolume() && !f.config().CopyOnWrite.Enabled {
		err := errors.New("the probe grants a directory of the shared volume or an empty copy, and this release has neither")
		return cmdline.WithHint(err, "test with a grant of an enabled kind instead, or set the Helm value sharedVolume.claimName or "+grant.CopyOnWriteValue)
	}
	return nil
}

// Run probes the nodes, a few at a time, and returns a result for each step, node by node. If ctx
// is canceled, it still cleans up, and reports unfinished steps as skipped.
func (p Probe) Run(ctx context.Context, nodes []string) []Result {
	const maxConcurrent = 4
	var mu sync.Mutex
	report := func(r Result) {
		mu.Lock()
		defer mu.Unlock()
		if p.OnResult != nil {
			p.OnResult(r)
		}
	}
	results := make([][]Result, len(nodes))
	var group errgroup.Group
	group.SetLimit(maxConcurrent)
	for i, node := range nodes {
		group.Go(func() error {
			results[i] = p.runOnNode(ctx, node, report)
			return nil
		})
	}
	_ = group.Wait() // errors are in the results
	return slices.Concat(results...)
}

func (p Probe) runOnNode(ctx context.Context, node string, report func(Result)) []Result {
	np := &nodeProbe{Probe: p, node: node, grants: client.New(p.API.CoreV1(), p.Names)}
	all := steps()
	var results []Result
	stopped := false
	for _, s := range all[:len(all)-1] {
		r := Result{Check: s.name, Node: node, Status: Skip, Detail: "not reached"}
		if !stopped && ctx.Err() == nil {
			r = np.runStep(ctx, s)
			if ctx.Err() != nil && r.Status == Fail {
				// The step failed because of the interrupt.
				r.Status, r.Detail, r.Hint = Skip, "interrupted", ""
			}
			stopped = r.Status == Fail
			report(r)
		}
		results = append(results, r)
	}
	// Clean up even after an interrupt.
	ctx = context.WithoutCancel(ctx)
	cleanUp, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	_ = np.removeCanary(cleanUp) // after a failed step, which is reported; at worst a few bytes stay under probeDir
	last := all[len(all)-1]
	if np.pod == nil {
		return append(results, Result{Check: last.name, Node: node, Status: Skip, Detail: "no Pod was created"})
	}
	r := np.runStep(ctx, last)
	report(r)
	return append(results, r)
}

// errWarning marks an unexpected but harmless outcome of a step.
var errWarning = errors.New("doubtful")

// errNotApplicable marks a step that has nothing to test.
var errNotApplicable = errors.New("not applicable")

func (np *nodeProbe) runStep(ctx context.Context, s step) Result {
	ctx, cancel := context.WithTimeout(ctx, np.StepTimeout)
	defer cancel()
	start := time.Now()
	note, err := s.run(ctx, np)
	elapsed := time.Since(start).Round(time.Millisecond).String()
	r := Result{Check: s.name, Node: np.node, Status: OK, Detail: elapsed}
	if note != "" {
		r.Detail += ", " + note
	}
	switch {
	case errors.Is(err, errNotApplicable):
		r.Status, r.Detail = Skip, note
	case errors.Is(err, errWarning):
		r.Status, r.Hint = Warn, s.hint
	case err != nil:
		r.Status = Fail
		r.Detail = oneLine(err) + " (after " + elapsed + ")"
		r.Hint = cmp.Or(cmdline.Hint(err), s.hint) // the error's hint is more specific
	}
	return r
}
