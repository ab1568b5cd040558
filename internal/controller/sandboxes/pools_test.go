package sandboxes

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	toolscache "k8s.io/client-go/tools/cache"

	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
)

// cluster has a pool with one warm Pod, which was created a minute after its template.
type cluster struct {
	pool      *unstructured.Unstructured
	template  *metav1.PartialObjectMetadata
	sandboxes []*metav1.PartialObjectMetadata
	pod       *corev1.Pod
	node      *corev1.Node
}

func minute(n int64) metav1.Time { return metav1.NewTime(time.Unix(60*n, 0)) }

func named(name string) metav1.ObjectMeta { return metav1.ObjectMeta{Namespace: namespace, Name: name} }

func newCluster() *cluster {
	c := &cluster{template: &metav1.PartialObjectMetadata{ObjectMeta: named("template")}, pod: &corev1.Pod{ObjectMeta: named("warm")}, node: &corev1.Node{}}
	c.pool = &unstructured.Unstructured{Object: map[string]any{
		"metadata": map[string]any{"namespace": namespace, "name": "pool"},
		"spec":     map[string]any{"updateStrategy": map[string]any{"type": "Recreate"}, "sandboxTemplateRef": map[string]any{"name": "template"}},
	}}
	c.template.CreationTimestamp = minute(1)
	c.addSandbox("warm", "first", minute(2))
	c.pod.Spec.NodeName, c.node.Name = "node", "node"
	c.pod.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
	c.node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
	return c
}

func (c *cluster) addSandbox(name, hash string, created metav1.Time) {
	sandbox := &metav1.PartialObjectMetadata{ObjectMeta: named(name)}
	sandbox.CreationTimestamp = created
	sandbox.Labels = map[string]string{agentsandbox.TemplateHashLabel: hash}
	sandbox.Annotations = map[string]string{agentsandbox.TemplateAnnotation: "template"}
	sandbox.OwnerReferences = []metav1.OwnerReference{{Kind: agentsandbox.Pools().Kind, Name: "pool", Controller: new(true)}}
	c.sandboxes = append(c.sandboxes, sandbox)
}

func (c *cluster) editTemplate(field string) {
	c.template.ManagedFields = []metav1.ManagedFieldsEntry{{Time: new(minute(3)), FieldsV1: metav1.NewFieldsV1(`{"f:` + field + `":{}}`)}}
}

func (c *cluster) pools(t *testing.T) *Pools {
	byPool := func(o any) ([]string, error) {
		if pools := PoolOf(o.(*metav1.PartialObjectMetadata)); len(pools) > 0 {
			return []string{namespace + "/" + pools[0]}, nil
		}
		return nil, nil
	}
	cached := func(transform toolscache.TransformFunc, objects ...any) informers.Set {
		store := toolscache.NewStore(toolscache.MetaNamespaceKeyFunc)
		if transform == nil {
			store = toolscache.NewIndexer(toolscache.MetaNamespaceKeyFunc, toolscache.Indexers{informers.DefaultIndex: byPool})
			transform = func(o any) (any, error) { return agentsandbox.Strip(o.(metav1.Object)), nil }
		}
		for _, o := range objects {
			if stripped, err := transform(o); err != nil || store.Add(stripped) != nil {
				t.Fatal(err)
			}
		}
		return informers.ForStore(store)
	}
	var sandboxes []any
	for _, sandbox := range c.sandboxes {
		sandboxes = append(sandboxes, sandbox)
	}
	whole := func(o any) (any, error) { return o, nil }
	return &Pools{cached(nil, sandboxes...), cached(whole, c.pod), cached(stripPool, c.pool), cached(stripTemplate, c.template), cached(stripNode, c.node)}
}

// agent-sandbox checks none of this for a Sandbox that a claim names.
func TestOnlyAReadyAndCurrentPodOnAStayingNodeIsWarm(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*cluster)
		isWarm bool
	}{
		"unchanged":            {func(*cluster) {}, true},
		"not ready":            {func(c *cluster) { c.pod.Status.Conditions = nil }, false},
		"being deleted":        {func(c *cluster) { c.sandboxes[0].DeletionTimestamp = new(minute(3)) }, false},
		"claimed":              {func(c *cluster) { c.sandboxes[0].OwnerReferences[0].Kind = agentsandbox.ClaimKind }, false},
		"cordoned":             {func(c *cluster) { c.node.Spec.Unschedulable = true }, false},
		"disrupted":            {func(c *cluster) { c.node.Spec.Taints = []corev1.Taint{{Key: "karpenter.sh/disrupted"}} }, false},
		"lost node":            {func(c *cluster) { c.node.Status.Conditions = nil }, false},
		"relabeled template":   {func(c *cluster) { c.editTemplate("metadata") }, true},
		"edited template":      {func(c *cluster) { c.editTemplate("spec") }, false},
		"outdated":             {func(c *cluster) { c.editTemplate("spec"); c.addSandbox("next", "second", minute(4)) }, false},
		"edit without effect":  {func(c *cluster) { c.editTemplate("spec"); c.addSandbox("next", "first", minute(4)) }, true},
		"pool that keeps Pods": {func(c *cluster) { c.editTemplate("spec"); delete(c.pool.Object, "spec") }, true},
	} {
		c := newCluster()
		test.change(c)
		if warm := c.pools(t).WarmPods(namespace, "pool"); (len(warm) == 1) != test.isWarm {
			t.Errorf("%s: the warm Pods are %v", name, warm)
		}
	}
}
