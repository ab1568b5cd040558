package workspaces

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// nodeFacts is what a Node shows about the workspaces on it. It is the zero value if the Node does not exist.
type nodeFacts struct {
	uid          types.UID
	ready        bool
	outOfService bool
}

// agentFacts is what an agent's Pod shows about the workspaces on its node. It is the zero value if there is none.
type agentFacts struct {
	uid types.UID
	// ready follows kubelet's readiness probe, which fails while the agent hangs, crashes or may not write its reports.
	ready bool
}

func describeNode(node *corev1.Node) nodeFacts {
	isReady := func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	}
	isOutOfService := func(t corev1.Taint) bool { return t.Key == corev1.TaintNodeOutOfService }
	return nodeFacts{
		uid:          node.UID,
		ready:        slices.ContainsFunc(node.Status.Conditions, isReady),
		outOfService: slices.ContainsFunc(node.Spec.Taints, isOutOfService),
	}
}

func describeAgent(pod *corev1.Pod) agentFacts {
	if podinfo.IsFinished(pod) {
		return agentFacts{}
	}
	isReady := func(c corev1.PodCondition) bool { return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue }
	return agentFacts{uid: pod.UID, ready: pod.DeletionTimestamp == nil && slices.ContainsFunc(pod.Status.Conditions, isReady)}
}

// nodeResource caches of each Node only what describeNode and the protector read.
func nodeResource(names grant.Names) informers.Resource {
	strip := func(o any) (any, error) {
		node, isNode := o.(*corev1.Node)
		if !isNode {
			return o, nil
		}
		stripped := &corev1.Node{ObjectMeta: catalog.MinimalMetadata(node)}
		for _, key := range []string{protectionKey(names), scaleDownDisabled, doNotDisrupt} {
			if value, exists := node.Annotations[key]; exists {
				metav1.SetMetaDataAnnotation(&stripped.ObjectMeta, key, value)
			}
		}
		stripped.Spec.Taints = node.Spec.Taints
		for _, c := range node.Status.Conditions {
			if c.Type == corev1.NodeReady {
				stripped.Status.Conditions = []corev1.NodeCondition{{Type: c.Type, Status: c.Status}}
			}
		}
		return stripped, nil
	}
	return informers.Resource{Name: corev1.SchemeGroupVersion.WithResource("nodes"), Example: &corev1.Node{}, ClusterScoped: true, Transform: strip}
}

// agentResource caches of each agent's Pod only what describeAgent reads, and indexes it by its node.
func agentResource(namespace string, selector labels.Selector) informers.Resource {
	strip := func(o any) (any, error) {
		pod, isPod := o.(*corev1.Pod)
		if !isPod {
			return o, nil
		}
		stripped := &corev1.Pod{ObjectMeta: catalog.MinimalMetadata(pod)}
		stripped.Spec.NodeName = pod.Spec.NodeName
		stripped.Status = corev1.PodStatus{Phase: pod.Status.Phase, Conditions: pod.Status.Conditions}
		return stripped, nil
	}
	return informers.Resource{
		Name: corev1.SchemeGroupVersion.WithResource("pods"), Example: &corev1.Pod{}, Namespace: namespace, LabelSelector: selector.String(),
		Transform: strip, Index: func(o client.Object) []string { return []string{o.(*corev1.Pod).Spec.NodeName} },
	}
}

// agentPods finds the agent of a node. See Config.AgentSelector.
type agentPods struct {
	namespace string
	selector  labels.Selector
	cached    informers.Set
	reader    client.Reader // for while the cache is not usable
}

// on describes the agent of a node. If an old Pod is still there beside its successor, the ready one counts.
func (a agentPods) on(ctx context.Context, node string) (agentFacts, error) {
	if a.selector.Empty() {
		return agentFacts{ready: true}, nil
	}
	pods, err := a.list(ctx, node)
	if err != nil {
		return agentFacts{}, fmt.Errorf("listing the agents of the node %s: %w", node, err)
	}
	var found agentFacts
	for _, pod := range pods {
		if agent := describeAgent(pod); agent.ready || found.uid == "" {
			found = agent
		}
	}
	return found, nil
}

func (a agentPods) list(ctx context.Context, node string) (pods []*corev1.Pod, err error) {
	if a.cached.Synced(a.namespace) && !a.cached.Stale(a.namespace) {
		for _, o := range a.cached.Find(a.namespace, node) {
			pods = append(pods, o.(*corev1.Pod))
		}
		return pods, nil
	}
	var list corev1.PodList
	err = a.reader.List(ctx, &list, client.InNamespace(a.namespace), client.MatchingLabelsSelector{Selector: a.selector}, client.MatchingFields{"spec.nodeName": node})
	for i := range list.Items {
		pods = append(pods, &list.Items[i])
	}
	return pods, err
}

// writerNode describes the node that holds a workspace's lock.
type writerNode struct {
	nodeFacts
	agent agentFacts
	// hasLostCopy is true if the writer's Node was deleted, or if its agent has replied that the copy is gone.
	hasLostCopy bool
}

// isLost reports whether the next Pod may take the workspace over. That is never the case after a timeout alone,
// because a silent node may still keep newer work.
func (n writerNode) isLost() bool { return n.hasLostCopy || n.outOfService }

// problem shows why the node cannot be relied on to save, or to report that it fails to. It is "" if it can.
func (n writerNode) problem() string {
	switch {
	case n.isLost():
		return "its node is lost, so the next Pod continues from the last save"
	case !n.ready:
		return "its node is not ready"
	case n.agent.ready:
		return ""
	case n.agent.uid == "":
		return "its node has no agent"
	}
	return "its node's agent is not ready"
}

// getNode describes a node and its agent.
func (r *reconciler) getNode(ctx context.Context, name string) (writerNode, error) {
	var node corev1.Node
	err := r.Reader.Get(ctx, client.ObjectKey{Name: name}, &node)
	if apierrors.IsNotFound(err) {
		return writerNode{}, nil
	}
	if err != nil {
		return writerNode{}, fmt.Errorf("getting the Node: %w", err)
	}
	agent, err := r.agents.on(ctx, name)
	return writerNode{nodeFacts: describeNode(&node), agent: agent}, err
}
