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
	"github.com/datalayer/node-mounts/internal/nodeview"
)

// ErrInUse is an uninstallation while Pods have mounts.
var ErrInUse = errors.New("some Pods have mounts")

// ErrNotInstalled is an uninstallation of what is not there.
var ErrNotInstalled = errors.New("it is not installed")

// UninstallRequest is what is to be taken away.
type UninstallRequest struct {
	// Force also where Pods have mounts, or may have: they keep them, and nobody takes
	// them away.
	Force    bool
	Timeout  time.Duration
	Operator *Operator
}

// UninstallReport is what was done.
type UninstallReport struct {
	Release   string `json:"release"`
	Namespace string `json:"namespace"`
	// PodsWithMounts are the Pods that had mounts, NAMESPACE/NAME.
	PodsWithMounts []string `json:"using"`
	// UnreachableNodes are the nodes where it is not known what is mounted, and why.
	UnreachableNodes []string `json:"unasked"`
	// Operator is the Deployment that was turned off, NAMESPACE/NAME.
	Operator string `json:"operator,omitempty"`
	// StateDir is what is left on the nodes.
	StateDir string `json:"stays"`
}

// Uninstall turns the operator's half off, and takes the agents away.
func (c Cluster) Uninstall(ctx context.Context, r UninstallRequest) (UninstallReport, error) {
	done := UninstallReport{Release: ReleaseName, Namespace: c.Helm.namespace, PodsWithMounts: []string{}, UnreachableNodes: []string{}}
	last, err := c.Helm.lastRevision()
	if err != nil {
		return done, err
	}
	if !installed(last) {
		return done, cmdline.WithHint(
			fmt.Errorf("release %s in namespace %s: %w", ReleaseName, c.Helm.namespace, ErrNotInstalled),
			c.otherNamespaceHint(ctx),
		)
	}
	s, all, err := releaseSettings(last)
	if err != nil {
		return done, err
	}
	done.StateDir = cmp.Or(stringValue(all, "nodeMountGateway.root"), nodeview.DefaultRoot)
	u, err := c.findUsage(ctx, s, servedNamespaces(all), nil)
	if err != nil {
		return done, err
	}
	done.PodsWithMounts, done.UnreachableNodes = append(done.PodsWithMounts, u.pods...), append(done.UnreachableNodes, u.unreachable...)
	if !u.empty() && !r.Force {
		return done, cmdline.WithHint(u.err(), u.hint())
	}
	if done.Operator, err = c.disableOperator(ctx, r); err != nil {
		return done, err
	}
	c.progressf("taking the release away")
	if err := c.Helm.uninstall(r.Timeout); err != nil {
		return done, err
	}
	return done, c.waitForAgentsDeleted(ctx, r.Timeout)
}

// waitForAgentsDeleted waits until the agents have ended. The DaemonSet is gone before them.
func (c Cluster) waitForAgentsDeleted(ctx context.Context, timeout time.Duration) error {
	ctx, stop := context.WithTimeout(ctx, timeout)
	defer stop()
	var left []string
	err := wait.PollUntilContextCancel(ctx, c.interval(), true, func(ctx context.Context) (bool, error) {
		list, err := c.Client.CoreV1().Pods(c.Helm.namespace).List(ctx, metav1.ListOptions{LabelSelector: agentclient.Selector})
		if apierrors.IsForbidden(err) || apierrors.IsUnauthorized(err) {
			return false, err
		}
		if err != nil {
			return false, nil //nolint:nilerr // retry while the API server is unavailable
		}
		now := []string{}
		for _, p := range list.Items {
			now = append(now, p.Name+" on "+p.Spec.NodeName)
		}
		if len(now) != len(left) {
			c.progressf("%s still there", cmdline.Plural(len(now), "agent is", "agents are"))
		}
		left = now
		return len(left) == 0, nil
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return cmdline.WithHint(
			fmt.Errorf("the release is gone, and after %s agents are still there (%s): %w", timeout, joinNames(left), ErrTimeout),
			"is the kubelet of their nodes alive? `kubectl get nodes`",
		)
	}
	if err != nil {
		return fmt.Errorf("waiting for the agents to end: %w", err)
	}
	return nil
}

// disableOperator is the first half of an uninstallation. An operator that goes on granting
// makes Pods that wait for ever.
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
			fmt.Errorf("the operator's half is on: %s would go on to ask for mounts that nobody makes", o),
			fmt.Sprintf("turn it off first: `%s`, or --operator %s does it here", o.SetEnvCommand(false), o),
		)
	}
	return "", nil
}

// releaseSettings are what the agents of a release were told, and all its values.
func releaseSettings(last *release.Release) (s Serving, all map[string]any, err error) {
	all, err = util.CoalesceValues(last.Chart, last.Config)
	if err != nil {
		return s, nil, fmt.Errorf("reading the values of the release: %w", err)
	}
	return settingsFromValues(all, last.Namespace), all, nil
}

// hasMounts tells whether an agent has something of the Pod to take away. The answer
// lists what stands; a grant that is not answered yet may stand in part. Of a Pod
// that has ended the agent has taken all away, and its answer stays.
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
	const most = 10
	if len(pods) <= most {
		return strings.Join(pods, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(pods[:most], ", "), len(pods)-most)
}

// uninstall takes the release away, and waits until its objects are gone.
func (h *Helm) uninstall(timeout time.Duration) error {
	un := action.NewUninstall(h.cfg)
	un.Timeout, un.WaitStrategy, un.DeletionPropagation = timeout, kube.StatusWatcherStrategy, "background"
	un.DisableHooks = true // the agents themselves have been asked
	if _, err := un.Run(ReleaseName); err != nil {
		return cmdline.WithHint(fmt.Errorf("taking the release away: %w", err), "repeat this command; `helm uninstall "+ReleaseName+" -n "+h.namespace+"` does the same")
	}
	return nil
}
