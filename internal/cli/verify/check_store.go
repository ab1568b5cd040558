package verify

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	appsv1 "k8s.io/api/apps/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

const (
	// StoreProxyContainer is the sidecar through which an agent or a workspace controller reaches a store in a bucket.
	StoreProxyContainer = "store-proxy"
	// storeProbeTimeout is longer than that of the command, which reports a better reason.
	storeProbeTimeout = 30 * time.Second
	// workspacesComponent is the workspace controller's agentclient.ComponentLabel.
	workspacesComponent = "workspaces"
)

// Runner runs a command in a container. agentclient.Cluster implements it.
type Runner interface {
	Run(ctx context.Context, namespace, pod, container string, command ...string) (string, error)
}

// StoreProbe is the result of a probe of the store's bucket, which the store proxy of one Pod has made for this run.
type StoreProbe struct {
	Namespace, Pod string
	// Node is set for an agent, and is "" for a workspace controller.
	Node string
	Err  error
}

// probeStores asks the store proxy of each agent and each ready workspace controller.
func (c Cluster) probeStores(ctx context.Context, f Facts) []StoreProbe {
	var probes []StoreProbe
	for _, a := range f.Responses.Value {
		if a.Pod != "" {
			probes = append(probes, StoreProbe{Namespace: a.Namespace, Pod: a.Pod, Node: a.Node})
		}
	}
	for _, p := range f.ReleasePods {
		isController := p.Labels[agentclient.ComponentLabel] == workspacesComponent
		if isController && p.DeletionTimestamp == nil && agentclient.PodReady(p) {
			probes = append(probes, StoreProbe{Namespace: p.Namespace, Pod: p.Name})
		}
	}
	probes = slices.DeleteFunc(probes, func(p StoreProbe) bool { return !f.hasBucketIn(p.Namespace) })

	const maxConcurrent = 32
	var group errgroup.Group
	group.SetLimit(maxConcurrent)
	for i, p := range probes {
		group.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, storeProbeTimeout)
			defer cancel()
			_, probes[i].Err = c.Runner.Run(ctx, p.Namespace, p.Pod, StoreProxyContainer, "node-mounts-store", "check")
			return nil
		})
	}
	_ = group.Wait() // errors are in the probes
	return probes
}

// hasBucketIn reports whether the release in a namespace keeps its store in a bucket.
func (f Facts) hasBucketIn(namespace string) bool {
	for i, config := range f.Configs.Value {
		if f.DaemonSets.Value[i].Namespace == namespace && config.Store.URL != "" {
			return config.CopyOnWrite.Enabled
		}
	}
	return false
}

func checkStore(f Facts) []Result {
	switch {
	case len(f.Configs.Value) == 0:
		return single(Skip, "no agent was found")
	case f.Deployments.Err != nil:
		return readFailure("the release's workloads", f.Deployments.Err)
	}
	var all []Result
	for i, config := range f.Configs.Value {
		namespace := f.DaemonSets.Value[i].Namespace
		switch missing := f.missingForStore(config, namespace); {
		case len(missing) > 0:
			all = append(all, Result{Status: Skip, Detail: "none: workspaces, snapshots, forks, diffs and exports need " + strings.Join(missing, ", and ")})
		case config.Store.URL != "":
			all = append(all, f.checkBucket(config, namespace)...)
		default:
			all = append(all, f.checkStoreOnVolume(config, namespace)...)
		}
	}
	return all
}

// missingForStore returns the chart values that a release would need for workspaces and snapshots.
func (f Facts) missingForStore(config agentconfig.Config, namespace string) (missing []string) {
	if !config.CopyOnWrite.Enabled {
		missing = append(missing, grant.CopyOnWriteValue+"=true")
	}
	if config.StoreName() == "" {
		missing = append(missing, grant.StoreValues)
	}
	if !slices.ContainsFunc(f.controllers(), func(d appsv1.Deployment) bool { return d.Namespace == namespace }) {
		missing = append(missing, "controller.enabled=true")
	}
	return missing
}

// checkStoreOnVolume leaves the faults of the volume and of the workspace controller to their own checks.
func (f Facts) checkStoreOnVolume(config agentconfig.Config, namespace string) []Result {
	volume := "the shared volume " + config.SharedVolume.ClaimName
	all := perNode(f, func(n nodeview.Node) Result {
		if c := claimOn(n, ""); !c.Mounted || !c.Responsive {
			return Result{Status: Skip, Detail: volume + " does not respond: see \"Shared filesystem claim\""}
		}
		return Result{Status: OK, Detail: volume + " responds; --probe tests the hard links with which it fences"}
	})
	isReady := func(d appsv1.Deployment) bool {
		return d.Namespace == namespace && d.Labels[agentclient.ComponentLabel] == workspacesComponent && d.Status.ReadyReplicas > 0
	}
	if !slices.ContainsFunc(f.Deployments.Value, isReady) {
		return append(all, Result{Status: Skip, Detail: "no workspace controller is ready: see \"Components ready\""})
	}
	return append(all, Result{Status: OK, Detail: "workspaces: " + volume + " is mounted"})
}

func (f Facts) checkBucket(config agentconfig.Config, namespace string) []Result {
	store := config.Store.Bucket().Location()
	var all []Result
	hasAgent, hasController := false, false
	for _, p := range f.StoreProbes {
		if p.Namespace != namespace {
			continue
		}
		r := describeProbe(store, p.Err)
		r.Node = p.Node
		if p.Node == "" {
			r.Detail = "workspaces: " + r.Detail
		}
		hasAgent = hasAgent || p.Node != ""
		hasController = hasController || p.Node == ""
		all = append(all, r)
	}
	if !hasAgent {
		all = append(all, Result{Status: Skip, Detail: store + ": no agent was asked: see \"Every node queried\""})
	}
	if !hasController {
		all = append(all, Result{Status: Skip, Detail: store + ": no workspace controller is ready: see \"Components ready\""})
	}
	return all
}

func describeProbe(store string, err error) Result {
	exit, hasRun := errors.AsType[*agentclient.ExitError](err)
	switch {
	case err == nil:
		return Result{Status: OK, Detail: store + " responds and fences"}
	case !hasRun:
		return Result{
			Status: Fail, Detail: fmt.Sprintf("%s could not be checked: %s", store, oneLine(err)),
			Hint: "You need create on pods/exec in the release's namespace, and the Pod's container " + StoreProxyContainer + " must run: `kubectl describe` on the Pod shows why it does not.",
		}
	case exit.Status == cmdline.ExitCheckFailed:
		return Result{
			Status: Fail, Detail: store + " cannot fence, so it is not used: " + oneLine(exit),
			Hint: "Set store.url to a server that enforces conditional writes: docs/operations/store-in-a-bucket.md lists them. A gateway before it must pass them on.",
		}
	}
	return Result{Status: Fail, Detail: store + ": " + oneLine(exit)}
}
