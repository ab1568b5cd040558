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
	"github.com/datalayer/node-mounts/internal/nodeview"
)

// usage is what stands on the nodes, as far as it is known.
type usage struct {
	// pods have mounts, NAMESPACE/NAME.
	pods []string
	// unreachable are nodes with Pods that may have mounts and no agent that says so, with
	// the reason.
	unreachable []string
}

func (u usage) empty() bool { return len(u.pods)+len(u.unreachable) == 0 }

// err is why nothing is done while something stands or may stand.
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

// revokeCommand is the command that takes mounts away and waits for it. Without the wait
// the answer is gone before the mounts are.
func (u usage) revokeCommand() string {
	namespace, pod := "NAMESPACE", "POD"
	if len(u.pods) == 1 {
		namespace, pod, _ = strings.Cut(u.pods[0], "/")
	}
	return fmt.Sprintf("`node-mounts revoke %s --all --wait -n %s`", pod, namespace)
}

// hint is what to do before the agents go.
func (u usage) hint() string {
	const keep = "; with --force mounts stay, and their Pods hang in Terminating when they are deleted"
	if len(u.pods) == 0 {
		return "bring those agents back, or delete the Pods of those nodes: `node-mounts status` shows them" + keep
	}
	return "revoke them (" + u.revokeCommand() + ") or delete the Pods" + keep
}

// CheckUnused is an error while Pods have mounts, as far as their annotations tell. The
// chart's hook asks it before `helm uninstall`, and may do no more than list Pods.
func CheckUnused(ctx context.Context, client kubernetes.Interface, s Serving) error {
	u, err := Cluster{Client: client}.findUsage(ctx, s, namespaces{s.Namespace}, nil)
	if err != nil || u.empty() {
		return err
	}
	return cmdline.CheckFailed(u.err(), "without agents nobody unmounts them, and these Pods would hang in Terminating: revoke them ("+u.revokeCommand()+
		") or delete the Pods, and repeat; `helm uninstall --no-hooks` removes the agents all the same")
}

// findUsage finds out which Pods have mounts. The annotations alone do not tell: a
// revocation removes the answer at once, and an agent that is dead takes nothing
// away. So the agents are asked, and one that does not answer counts where a Pod of
// its node carries the gateway volume: nothing can stand for any other Pod.
// Pods in the namespaces of except do not count.
func (c Cluster) findUsage(ctx context.Context, s Serving, in, except namespaces) (usage, error) {
	list, err := c.listPods(ctx, in)
	if err != nil {
		return usage{}, fmt.Errorf("looking for Pods with mounts: %w", err)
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

// describeNodes asks every agent what stands on its node.
func (c Cluster) describeNodes(ctx context.Context) ([]agentclient.Response, error) {
	c.progressf("asking the agents what is mounted")
	found, err := c.Agents.List(ctx)
	if err != nil {
		return nil, fmt.Errorf("looking for the agents: %w", err)
	}
	return agentclient.DescribeAll(ctx, c.Agents, found.Agents, agentclient.DefaultTimeout), nil
}

// hasLiveMounts tells whether something would be left of a Pod without its agent that keeps
// it from ending. Its empty tree does not: kubelet unmounts a tmpfs.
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

// checkSafeToChange refuses a change of what the agents find their mounts by while some stand:
// the agents of after would know nothing of them. The same goes for a namespace that
// is no longer served, but only its own Pods count.
func (c Cluster) checkSafeToChange(ctx context.Context, t *plan) error {
	if !installed(t.last) {
		return nil
	}
	changes := unsafeChanges(t.oldValues, t.allValues)
	var unaffected namespaces
	if len(changes) == 0 {
		unaffected = servedNamespaces(t.allValues)
	}
	if len(servedNamespaces(t.oldValues).without(servedNamespaces(t.allValues))) > 0 {
		changes = append(changes, fmt.Sprintf("the served namespaces would change from %s to %s", servedNamespaces(t.oldValues), servedNamespaces(t.allValues)))
	}
	if len(changes) == 0 {
		return nil
	}
	u, err := c.findUsage(ctx, t.oldSettings, servedNamespaces(t.oldValues), unaffected)
	if err != nil || u.empty() {
		return err
	}
	return cmdline.WithHint(
		fmt.Errorf("nothing was changed: %s, while %w", strings.Join(changes, ", "), u.err()),
		"revoke everything first ("+u.revokeCommand()+", for each Pod) and repeat this command: agents with another value would leave those mounts behind",
	)
}

// unsafeChanges are the values that mounts are found by and that would be others.
func unsafeChanges(before, after map[string]any) []string {
	var out []string
	for _, path := range []string{"nodeMountGateway.root", "kubeletDir", prefixValue, "nodeMountGateway.volumeName"} {
		if stringValue(before, path) != stringValue(after, path) {
			out = append(out, fmt.Sprintf("%s would change from %q to %q", path, stringValue(before, path), stringValue(after, path)))
		}
	}
	// Running Pods would keep writing to the old volume. A first claim changes no mount.
	if was, is := stringValue(before, claimValue), stringValue(after, claimValue); was != "" && was != is {
		out = append(out, fmt.Sprintf("%s would change from %q to %q", claimValue, was, is))
	}
	return out
}

// ErrMountsUnknown is an uninstallation while it is not known what stands.
var ErrMountsUnknown = errors.New("what is mounted is not known where no agent answers")
