package agentclient

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/pager"

	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// Cluster implements Interface through a cluster's API server.
type Cluster struct {
	Client kubernetes.Interface
	// Config is the configuration of Client. Exec needs it to open its own connection.
	Config *rest.Config
	// Namespace is the agents' namespace. If empty, Namespaces finds it.
	Namespace string
}

var _ Interface = (*Cluster)(nil)

// ReleaseNamespaceLabel holds the namespace of the release that an object belongs to. Helm's own annotation
// is missing where rendered manifests are applied.
const ReleaseNamespaceLabel = "mounts.datalayer.io/release-namespace"

// Namespaces returns the namespaces in which to search for agents: override, or
// else those of the releases that own the chart's admission policies, or else the
// default. If the policies cannot be listed, it returns the default with the error.
//
// Labels alone prove nothing, because a tenant can put them on its own Pods and
// DaemonSets. The policies are cluster-scoped, so a tenant cannot write them.
func Namespaces(ctx context.Context, client kubernetes.Interface, override string) ([]string, error) {
	if override != "" {
		return []string{override}, nil
	}
	fallback := []string{nodeview.DefaultReleaseNamespace}
	policies, err := client.AdmissionregistrationV1().ValidatingAdmissionPolicies().List(ctx, metav1.ListOptions{LabelSelector: NameLabel + "=" + Name})
	if err != nil {
		return fallback, err
	}
	var found []string
	for _, p := range policies.Items {
		if ns := p.Labels[ReleaseNamespaceLabel]; ns != "" {
			found = append(found, ns)
		}
	}
	if len(found) == 0 {
		return fallback, nil
	}
	slices.Sort(found)
	return slices.Compact(found), nil
}

// DaemonSets returns the agents' DaemonSets in the namespaces.
func DaemonSets(ctx context.Context, client kubernetes.Interface, namespaces []string) ([]appsv1.DaemonSet, error) {
	var all []appsv1.DaemonSet
	for _, ns := range namespaces {
		list, err := client.AppsV1().DaemonSets(ns).List(ctx, metav1.ListOptions{LabelSelector: Selector})
		if err != nil {
			return nil, err
		}
		all = append(all, list.Items...)
	}
	return all, nil
}

// Configs decodes the configuration of each DaemonSet of agents.
func Configs(sets []appsv1.DaemonSet) ([]agentconfig.Config, error) {
	var all []agentconfig.Config
	for _, ds := range sets {
		text, found := ds.Spec.Template.Annotations[agentconfig.Annotation]
		config, err := agentconfig.ParseAnyVersion([]byte(text))
		if !found || err != nil { // err is not wrapped, because it may quote a proxy's password
			return nil, fmt.Errorf("the DaemonSet %s/%s has no valid annotation %s in its Pod template", ds.Namespace, ds.Name, agentconfig.Annotation)
		}
		all = append(all, config)
	}
	return all, nil
}

// ServedNamespaces returns the sorted namespaces that agents with these configurations serve; [""] means all.
func ServedNamespaces(configs ...agentconfig.Config) []string {
	var all []string
	for _, c := range configs {
		if c.ServedNamespaces() == nil {
			return []string{metav1.NamespaceAll}
		}
		all = append(all, c.ServedNamespaces()...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// List implements Interface.
func (c *Cluster) List(ctx context.Context) ([]Agent, error) {
	namespaces, _ := Namespaces(ctx, c.Client, c.Namespace) // with an error, the default namespace
	byNode := map[string]corev1.Pod{}
	for _, ns := range namespaces {
		pods := pager.New(func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			return c.Client.CoreV1().Pods(ns).List(ctx, o)
		})
		err := pods.EachListItem(ctx, metav1.ListOptions{LabelSelector: Selector}, func(object runtime.Object) error {
			p := *object.(*corev1.Pod)
			if p.Spec.NodeName == "" {
				return nil
			}
			if old, taken := byNode[p.Spec.NodeName]; !taken || preferPod(p, old) {
				byNode[p.Spec.NodeName] = p
			}
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("list the agents' Pods in namespace %s: %w", ns, err)
		}
	}
	var found []Agent
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		found = append(found, agentFromPod(byNode[node]))
	}
	return found, nil
}

// preferPod reports whether to query a instead of b. During a rollout, a node can have a
// terminating agent and a starting one.
func preferPod(a, b corev1.Pod) bool {
	rank := func(p corev1.Pod) int {
		switch {
		case podinfo.IsFinished(&p):
			return 0
		case p.DeletionTimestamp != nil:
			return 1
		case !PodReady(p):
			return 2
		}
		return 3
	}
	return cmp.Or(cmp.Compare(rank(a), rank(b)), strings.Compare(b.Name, a.Name)) > 0
}

func agentFromPod(p corev1.Pod) Agent {
	a := Agent{
		Node: p.Spec.NodeName, Namespace: p.Namespace, Pod: p.Name,
		Ready: PodReady(p), Version: p.Labels[VersionLabel],
	}
	if !a.Ready {
		a.Reason = WaitingReason(&p)
	}
	return a
}

// PodReady reports whether a Pod is ready and not terminating.
func PodReady(p corev1.Pod) bool {
	return p.DeletionTimestamp == nil && slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// WaitingReason describes why a Pod is not ready.
func WaitingReason(p *corev1.Pod) string {
	if p.DeletionTimestamp != nil {
		return "it is being deleted"
	}
	for _, s := range p.Status.ContainerStatuses {
		exit := cmp.Or(s.State.Terminated, s.LastTerminationState.Terminated)
		waiting := s.State.Waiting
		// In a crash loop, the last exit says more than the reason for waiting.
		isCrashLoop := waiting != nil && waiting.Reason == "CrashLoopBackOff" && exit != nil
		switch {
		case waiting != nil && !isCrashLoop:
			return strings.TrimSuffix(waiting.Reason+": "+waiting.Message, ": ")
		case s.State.Running == nil && exit != nil:
			return fmt.Sprintf("container %s exited with code %d: %s", s.Name, exit.ExitCode, cmp.Or(lastError(exit.Message), exit.Reason))
		}
	}
	for _, c := range p.Status.Conditions {
		if c.Status == corev1.ConditionFalse && c.Message != "" {
			return c.Message
		}
	}
	return "its phase is " + cmp.Or(string(p.Status.Phase), "unknown")
}

// lastError shortens a termination message, which is the tail of the container's log, to its last
// "error:" line with the hint, or else to its last line.
func lastError(message string) string {
	message = "\n" + strings.TrimSpace(message)
	if i := strings.LastIndex(message, "\nerror: "); i >= 0 {
		return strings.ReplaceAll(message[i+len("\nerror: "):], "\n", "; ")
	}
	return message[strings.LastIndex(message, "\n")+1:]
}
