package snapshots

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
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/predicate"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/inquiry"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// nodeFacts is what a Node says about the workspaces on it. It is the zero value if the Node does not exist.
type nodeFacts struct {
	uid          types.UID
	ready        bool
	outOfService bool
}

// agentFacts is what an agent's Pod says about the workspaces on its node. It is the zero value if there is none.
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

// whenChanged drops the updates that change none of an object's facts, such as the heartbeats of a Node.
func whenChanged[O client.Object, Facts comparable](describe func(O) Facts) predicate.Predicate {
	return predicate.Funcs{UpdateFunc: func(e event.UpdateEvent) bool {
		return describe(e.ObjectOld.(O)) != describe(e.ObjectNew.(O))
	}}
}

// nodeResource caches of each Node only what describeNode reads.
func nodeResource() informers.Resource {
	strip := func(o any) (any, error) {
		node, isNode := o.(*corev1.Node)
		if !isNode {
			return o, nil
		}
		stripped := &corev1.Node{ObjectMeta: identity(node)}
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
		stripped := &corev1.Pod{ObjectMeta: identity(pod)}
		stripped.Spec.NodeName = pod.Spec.NodeName
		stripped.Status = corev1.PodStatus{Phase: pod.Status.Phase, Conditions: pod.Status.Conditions}
		return stripped, nil
	}
	return informers.Resource{
		Name: corev1.SchemeGroupVersion.WithResource("pods"), Example: &corev1.Pod{}, Namespace: namespace, LabelSelector: selector.String(),
		Transform: strip, Index: func(o client.Object) []string { return []string{o.(*corev1.Pod).Spec.NodeName} },
	}
}

func identity(o metav1.Object) metav1.ObjectMeta {
	return metav1.ObjectMeta{
		Namespace: o.GetNamespace(), Name: o.GetName(), UID: o.GetUID(), ResourceVersion: o.GetResourceVersion(), DeletionTimestamp: o.GetDeletionTimestamp(),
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

// writerNode describes the node that has a workspace.
type writerNode struct {
	nodeFacts
	agent agentFacts
	// hasLostCopy is true if the Node that had the copy was deleted, or if its agent has said that the copy is gone.
	hasLostCopy bool
}

// isLost reports whether the next Pod may take the workspace over. That is never the case after a timeout alone,
// because a silent node may still have newer work.
func (n writerNode) isLost() bool { return n.hasLostCopy || n.outOfService }

// problem says why the node cannot be relied on to save, or to report that it fails to. It is "" if it can.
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
func (r *workspaceReconciler) getNode(ctx context.Context, name string) (writerNode, error) {
	var node corev1.Node
	err := r.reader.Get(ctx, client.ObjectKey{Name: name}, &node)
	if apierrors.IsNotFound(err) {
		return writerNode{}, nil
	}
	if err != nil {
		return writerNode{}, fmt.Errorf("getting the Node: %w", err)
	}
	agent, err := r.agents.on(ctx, name)
	return writerNode{nodeFacts: describeNode(&node), agent: agent}, err
}

// locateCopy sets status.nodeUID, and returns whether the copy is lost. If the writer's Pod does not show that the
// present Node has the copy, it asks that node's agent, and adds the inquiry to seen.
func (r *workspaceReconciler) locateCopy(ctx context.Context, w *v1alpha1.Workspace, seen *observation) (isLost bool) {
	status, node := &w.Status, seen.node
	isSameNode := node.uid != "" && string(node.uid) == status.NodeUID
	isInDoubt := !isSameNode || !seen.pod.hasCopy
	if isInDoubt && node.agent.uid != "" {
		seen.inquiry = inquiry.Inquiry{Agent: string(node.agent.uid), Node: string(node.uid), Pod: seen.head.Writer.PodUID, Writer: status.Writer}
		seen.reply = r.store.ask(ctx, seen.inquiry)
	}
	switch {
	case seen.reply == inquiry.Present:
		status.NodeUID = string(node.uid)
	case seen.reply == inquiry.Missing, !isSameNode:
		status.NodeUID = ""
	}
	return status.NodeUID == ""
}
