package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"helm.sh/helm/v4/pkg/action"
	"helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/kube"
	release "helm.sh/helm/v4/pkg/release/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// ErrInUse means that an uninstall or upgrade was refused because Pods have mounts.
var ErrInUse = errors.New("some Pods have mounts")

// ErrNotInstalled means that there is no release to uninstall.
var ErrNotInstalled = errors.New("not installed")

// UninstallRequest describes an uninstall.
type UninstallRequest struct {
	// Force uninstalls even if Pods have or may have mounts. Those mounts stay, with no agent to
	// unmount them.
	Force    bool
	Timeout  time.Duration
	Operator *Operator
}

// UninstallReport is the result of an uninstall.
type UninstallReport struct {
	Release   string `json:"release"`
	Namespace string `json:"namespace"`
	// PodsWithMounts lists the Pods that had mounts, as NAMESPACE/NAME.
	PodsWithMounts []string `json:"using"`
	// UnreachableNodes lists the nodes whose mounts are unknown, as "NODE (reason)".
	UnreachableNodes []string `json:"unasked"`
	// Operator is the Deployment that was disabled, as NAMESPACE/NAME.
	Operator string `json:"operator,omitempty"`
	// StateDir is the agents' directory, which stays on the nodes.
	StateDir string `json:"stays"`
	// Snapshots lists the MountSnapshots that remain, as NAMESPACE/NAME.
	Snapshots []string `json:"snapshots,omitempty"`
}

// Uninstall disables the gateway in the Operator and then deletes the release and its holders.
// Unless r.Force is set, it returns ErrInUse or ErrMountsUnknown if Pods have or may have mounts.
func (c Cluster) Uninstall(ctx context.Context, r UninstallRequest) (UninstallReport, error) {
	report := UninstallReport{Release: ReleaseName, Namespace: c.Helm.namespace, PodsWithMounts: []string{}, UnreachableNodes: []string{}}
	last, err := c.Helm.lastRevision()
	if err != nil {
		return report, err
	}
	if !installed(last) {
		return report, cmdline.WithHint(
			fmt.Errorf("release %s in namespace %s: %w", ReleaseName, c.Helm.namespace, ErrNotInstalled),
			c.otherNamespaceHint(ctx),
		)
	}
	s, all, err := releaseSettings(last)
	if err != nil {
		return report, err
	}
	report.StateDir = cmp.Or(stringValue(all, "nodeMountGateway.root"), nodeview.DefaultRoot)
	u, err := c.findUsage(ctx, s, servedNamespaces(all), nil)
	if err != nil {
		return report, err
	}
	report.PodsWithMounts, report.UnreachableNodes = append(report.PodsWithMounts, u.pods...), append(report.UnreachableNodes, u.unreachable...)
	if !u.empty() && !r.Force {
		return report, cmdline.WithHint(u.err(), u.hint())
	}
	if report.Operator, err = c.disableOperator(ctx, r); err != nil {
		return report, err
	}
	if lookupValue(all, "controller.enabled") == true {
		report.Snapshots = c.listSnapshots(ctx, servedNamespaces(all))
	}
	c.progressf("deleting the release")
	if err := c.Helm.uninstall(r.Timeout); err != nil {
		return report, err
	}
	// Only now can the controller no longer replace them.
	if hasHolders(all) {
		if err := c.DeleteHolders(ctx, servedNamespaces(all)); err != nil {
			return report, err
		}
	}
	return report, c.waitForAgentsDeleted(ctx, r.Timeout)
}

// waitForAgentsDeleted waits for the agents' Pods, which are deleted after their DaemonSet.
func (c Cluster) waitForAgentsDeleted(ctx context.Context, timeout time.Duration) error {
	ctx, stop := context.WithTimeout(ctx, timeout)
	defer stop()
	var remaining []string
	err := wait.PollUntilContextCancel(ctx, c.interval(), true, func(ctx context.Context) (bool, error) {
		list, err := c.Client.CoreV1().Pods(c.Helm.namespace).List(ctx, metav1.ListOptions{LabelSelector: agentclient.Selector})
		if apierrors.IsForbidden(err) || apierrors.IsUnauthorized(err) {
			return false, err
		}
		if err != nil {
			return false, nil // retry while the API server is unavailable
		}
		current := []string{}
		for _, p := range list.Items {
			current = append(current, p.Name+" on "+p.Spec.NodeName)
		}
		if len(current) != len(remaining) {
			c.progressf("%s still terminating", cmdline.Plural(len(current), "agent is", "agents are"))
		}
		remaining = current
		return len(remaining) == 0, nil
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return cmdline.WithHint(
			fmt.Errorf("the release is deleted, but after %s agents are still terminating (%s): %w", timeout, joinNames(remaining), ErrTimeout),
			"check that their nodes are Ready: `kubectl get nodes`",
		)
	}
	if err != nil {
		return fmt.Errorf("waiting for the agents to terminate: %w", err)
	}
	return nil
}

// disableOperator disables the gateway in r.Operator and returns its name. Without r.Operator it
// refuses if an enabled Operator exists, whose Pods would wait for mounts indefinitely.
func (c Cluster) disableOperator(ctx context.Context, r UninstallRequest) (string, error) {
	if r.Operator != nil {
		o, _, err := c.resolveOperator(ctx, *r.Operator)
		if err != nil {
			return "", err
		}
		return o.String(), c.setOperatorEnabled(ctx, o, false)
	}
	operators, err := c.enabledOperators(ctx, nil)
	if err != nil || r.Force {
		return "", err
	}
	for _, o := range operators {
		return "", cmdline.WithHint(
			fmt.Errorf("the gateway is enabled in the Operator (%s): without agents, its Pods would wait for mounts indefinitely", o),
			fmt.Sprintf("disable it first with `%s`, or add --operator %s", o.SetEnvCommand(false), o),
		)
	}
	return "", nil
}

// releaseSettings returns the agents' settings and the merged values of a revision.
func releaseSettings(last *release.Release) (s Serving, all map[string]any, err error) {
	all, err = util.CoalesceValues(last.Chart, last.Config)
	if err != nil {
		return s, nil, fmt.Errorf("reading the values of the release: %w", err)
	}
	return settingsFromValues(all, last.Namespace), all, nil
}

// hasMounts reports whether a Pod's annotations show that it has or may have mounts. The status
// lists the mounts, and a grant without a status may be partly mounted. A finished Pod has none,
// although its ready annotation stays.
func hasMounts(p *corev1.Pod, names grant.Names) bool {
	if p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed {
		return false
	}
	var statusHash string
	if text, ok := p.Annotations[names.Ready]; ok {
		st, err := grant.DecodeStatus(text)
		if err != nil || len(st.Mounted) > 0 {
			return true
		}
		statusHash = st.Hash
	}
	text, hasGrant := p.Annotations[names.Mounts]
	if !hasGrant || p.Spec.NodeName == "" {
		return false
	}
	set := grant.Decode(text)
	return len(set.Mounts) > 0 && set.Hash != statusHash
}

func joinNames(pods []string) string {
	const limit = 10
	if len(pods) <= limit {
		return strings.Join(pods, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(pods[:limit], ", "), len(pods)-limit)
}

// uninstall deletes the release and waits until its objects are deleted.
func (h *Helm) uninstall(timeout time.Duration) error {
	un := action.NewUninstall(h.cfg)
	un.Timeout, un.WaitStrategy, un.DeletionPropagation = timeout, kube.StatusWatcherStrategy, "background"
	un.DisableHooks = true // the caller checks for mounts and deletes the holders
	if _, err := un.Run(ReleaseName); err != nil {
		return cmdline.WithHint(fmt.Errorf("deleting the release: %w", err), "run this command again; `helm uninstall "+ReleaseName+" -n "+h.namespace+"` does the same")
	}
	return nil
}
