package install

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// usage describes the mounts that exist or may exist on the nodes.
type usage struct {
	// pods lists the Pods with mounts, as NAMESPACE/NAME.
	pods []string
	// unreachable lists the nodes that have gateway Pods but no responding agent, as "NODE
	// (reason)".
	unreachable []string
}

func (u usage) empty() bool { return len(u.pods)+len(u.unreachable) == 0 }

// err returns the reason to refuse a change. u must not be empty.
func (u usage) err() error {
	var parts []error
	if len(u.pods) > 0 {
		parts = append(parts, fmt.Errorf("%w: %s", ErrInUse, joinNames(u.pods)))
	}
	if len(u.unreachable) > 0 {
		parts = append(parts, fmt.Errorf("%w: %s", ErrMountsUnknown, joinNames(u.unreachable)))
	}
	if len(parts) == 1 {
		return parts[0]
	}
	return fmt.Errorf("%w; %w", parts[0], parts[1])
}

// revokeCommand returns the command to suggest. It needs --wait, because revoking removes the
// ready annotation before the mounts are unmounted.
func (u usage) revokeCommand() string {
	namespace, pod := "NAMESPACE", "POD"
	if len(u.pods) == 1 {
		namespace, pod, _ = strings.Cut(u.pods[0], "/")
	}
	return fmt.Sprintf("`node-mounts revoke %s --all --wait -n %s`, after deleting any PodMounts that select them", pod, namespace)
}

// hint returns the hint for a refused uninstall.
func (u usage) hint() string {
	const keep = "; with --force any mounts stay, and their Pods hang in Terminating when they are deleted"
	if len(u.pods) == 0 {
		return "restore those agents, or delete the Pods on those nodes: `node-mounts status` shows them" + keep + ". It is safe if no agent has ever run there"
	}
	return "revoke them (" + u.revokeCommand() + ") or delete the Pods" + keep
}

// CheckUnused returns an error if the annotations of any Pod show mounts. The chart's pre-delete
// hook calls it, with permission only to list Pods.
func CheckUnused(ctx context.Context, client kubernetes.Interface, s Serving) error {
	u, err := Cluster{Client: client}.findUsage(ctx, s, namespaces{s.Namespace}, nil)
	if err != nil || u.empty() {
		return err
	}
	return cmdline.CheckFailed(u.err(), "without agents the mounts stay, and these Pods would hang in Terminating: revoke them ("+u.revokeCommand()+
		") or delete the Pods, and try again; `helm uninstall --no-hooks` removes the agents anyway")
}

// findUsage finds the Pods with mounts in the namespaces in, without those in except. Annotations
// are not enough: revoking removes the status at once, even if the agent is down and unmounts
// nothing. So it also queries the agents. An unreachable agent matters only if a Pod on its node
// has the gateway volume, since no other Pod can have mounts.
func (c Cluster) findUsage(ctx context.Context, s Serving, in, except namespaces) (usage, error) {
	list, err := c.listPods(ctx, in)
	if err != nil {
		return usage{}, fmt.Errorf("listing Pods to find their mounts: %w", err)
	}
	pods, unknown := map[string]bool{}, map[string]string{}
	for i := range list {
		p := &list[i]
		if except.has(p.Namespace) {
			continue
		}
		if hasMounts(p, s.Names) {
			pods[p.Namespace+"/"+p.Name] = true
		}
		if p.Spec.NodeName != "" && hasVolume(p, s.Volume) {
			unknown[p.Spec.NodeName] = "it has no agent"
		}
	}
	if c.Agents == nil {
		return usage{pods: slices.Sorted(maps.Keys(pods))}, nil
	}
	responses, err := c.describeNodes(ctx)
	if err != nil {
		return usage{}, err
	}
	for _, a := range responses {
		if a.View == nil {
			if _, isUnknown := unknown[a.Node]; isUnknown {
				unknown[a.Node] = a.Err.Error()
			}
			continue
		}
		delete(unknown, a.Node)
		for _, p := range a.View.Pods {
			if hasLiveMounts(p) && !except.has(p.Namespace) {
				pods[podName(p)] = true
			}
		}
	}
	u := usage{pods: slices.Sorted(maps.Keys(pods))}
	for node, reason := range unknown {
		u.unreachable = append(u.unreachable, fmt.Sprintf("%s (%s)", node, reason))
	}
	slices.Sort(u.unreachable)
	return u, nil
}

// describeNodes queries every agent.
func (c Cluster) describeNodes(ctx context.Context) ([]agentclient.Response, error) {
	c.progressf("querying the agents for mounts")
	found, err := c.Agents.List(ctx)
	if err != nil {
		return nil, fmt.Errorf("listing the agents: %w", err)
	}
	return agentclient.DescribeAll(ctx, c.Agents, found.Agents, agentclient.DefaultTimeout), nil
}

// hasLiveMounts reports whether a Pod has mounts that would block its termination without an agent.
// An empty tree does not, because kubelet unmounts a tmpfs.
func hasLiveMounts(p nodeview.Pod) bool { return len(p.Mounts)+len(p.Held)+p.Leaked > 0 }

func podName(p nodeview.Pod) string {
	if p.Name == "" {
		return "uid " + p.UID
	}
	return p.Namespace + "/" + p.Name
}

func hasVolume(p *corev1.Pod, name string) bool {
	return slices.ContainsFunc(p.Spec.Volumes, func(v corev1.Volume) bool { return v.Name == name })
}

// checkSafeToChange refuses an upgrade after which the agents would not find the existing mounts.
// If the upgrade only stops serving namespaces, only Pods in those count.
func (c Cluster) checkSafeToChange(ctx context.Context, pl *plan) error {
	if !installed(pl.last) {
		return nil
	}
	changes := unsafeChanges(pl.oldValues, pl.allValues)
	var unaffected namespaces
	if len(changes) == 0 {
		unaffected = servedNamespaces(pl.allValues)
	}
	if len(servedNamespaces(pl.oldValues).without(servedNamespaces(pl.allValues))) > 0 {
		changes = append(changes, fmt.Sprintf("the served namespaces would change from %s to %s", servedNamespaces(pl.oldValues), servedNamespaces(pl.allValues)))
	}
	if len(changes) == 0 {
		return nil
	}
	u, err := c.findUsage(ctx, pl.oldSettings, servedNamespaces(pl.oldValues), unaffected)
	if err != nil || u.empty() {
		return err
	}
	hint := "revoke everything first (" + u.revokeCommand() + ", for each Pod) and run this command again: the new agents would leave those mounts behind"
	if len(u.pods) == 0 {
		hint = "restore those agents, or delete the Pods with the gateway volume on those nodes; if no agent has ever run there, `node-mounts uninstall --force` is safe"
	}
	return cmdline.WithHint(fmt.Errorf("nothing was changed: %s, while %w", strings.Join(changes, ", "), u.err()), hint)
}

// unsafeChanges describes the changes to values by which the agents locate their mounts.
func unsafeChanges(before, after map[string]any) []string {
	var out []string
	for _, path := range []string{"nodeMountGateway.root", "kubeletDir", prefixValue, "nodeMountGateway.volumeName"} {
		if stringValue(before, path) != stringValue(after, path) {
			out = append(out, fmt.Sprintf("%s would change from %q to %q", path, stringValue(before, path), stringValue(after, path)))
		}
	}
	// Running Pods would keep writing to the old volume. A first claim changes no mount.
	if oldValue, newValue := stringValue(before, claimValue), stringValue(after, claimValue); oldValue != "" && oldValue != newValue {
		out = append(out, fmt.Sprintf("%s would change from %q to %q", claimValue, oldValue, newValue))
	}
	return out
}

// ErrMountsUnknown means that a change was refused because an agent could not be queried.
var ErrMountsUnknown = errors.New("mounts are unknown on nodes without a responding agent")
