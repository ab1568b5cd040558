package sandboxes

import (
	"bytes"
	"errors"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/agentsandbox"
)

// Pools finds the warm Pods of agent-sandbox's pools in the caches.
type Pools struct {
	sandboxes, pods, pools, templates, nodes informers.Set
}

// The caches of pools and nodes keep only a name, and one of these annotations.
const (
	// recreatedAnnotation names the template of a pool that replaces its Pods when that template changes.
	recreatedAnnotation = "recreated-from"
	drainedAnnotation   = "drained"
)

// PoolOf indexes a Sandbox by the name of the pool that owns it.
func PoolOf(sandbox client.Object) []string {
	if owner := metav1.GetControllerOf(sandbox); owner != nil && owner.Kind == agentsandbox.Pools().Kind {
		return []string{owner.Name}
	}
	return nil
}

// WatchPools adds the informers that Pools needs besides those of Pods and of Sandboxes, which PoolOf must index.
func WatchPools(cache *informers.Cache, sandboxes, pods informers.Set) (*Pools, error) {
	pools, poolsErr := cache.Add(informers.Resource{
		Name: agentsandbox.Pools().GroupVersionResource(), Example: &unstructured.Unstructured{}, Optional: true, Transform: stripPool,
	})
	templates, templatesErr := cache.Add(informers.Resource{
		Name: agentsandbox.Templates().GroupVersionResource(), Example: &metav1.PartialObjectMetadata{}, Optional: true, Transform: stripTemplate,
	})
	nodes, nodesErr := cache.Add(informers.Resource{
		Name: corev1.SchemeGroupVersion.WithResource("nodes"), Example: &corev1.Node{}, ClusterScoped: true, Transform: stripNode,
	})
	return &Pools{sandboxes, pods, pools, templates, nodes}, errors.Join(poolsErr, templatesErr, nodesErr)
}

func nameOf(o metav1.Object) *metav1.PartialObjectMetadata {
	return &metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{Namespace: o.GetNamespace(), Name: o.GetName(), ResourceVersion: o.GetResourceVersion()}}
}

func stripPool(o any) (any, error) {
	pool, isWhole := o.(*unstructured.Unstructured)
	if !isWhole {
		return o, nil
	}
	stripped := nameOf(pool)
	if strategy, _, _ := unstructured.NestedString(pool.Object, "spec", "updateStrategy", "type"); strategy == "Recreate" {
		template, _, _ := unstructured.NestedString(pool.Object, "spec", "sandboxTemplateRef", "name")
		metav1.SetMetaDataAnnotation(&stripped.ObjectMeta, recreatedAnnotation, template)
	}
	return stripped, nil
}

// stripTemplate keeps the time of the spec's last change, in place of the time of creation.
func stripTemplate(o any) (any, error) {
	template := o.(metav1.Object)
	stripped := nameOf(template)
	stripped.CreationTimestamp = template.GetCreationTimestamp()
	for _, write := range template.GetManagedFields() {
		isOfSpec := write.FieldsV1 != nil && bytes.Contains(write.FieldsV1.GetRawBytes(), []byte(`"f:spec"`))
		if isOfSpec && stripped.CreationTimestamp.Before(write.Time) {
			stripped.CreationTimestamp = *write.Time
		}
	}
	return stripped, nil
}

func stripNode(o any) (any, error) {
	node, isWhole := o.(*corev1.Node)
	if !isWhole {
		return o, nil
	}
	// These announce evictions on a node that is not cordoned.
	drainTaints := []string{"ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted", corev1.TaintNodeDiskPressure}
	isTainted := slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return slices.Contains(drainTaints, t.Key) })
	isReady := slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	})
	stripped := nameOf(node)
	if isTainted || !isReady || node.Spec.Unschedulable {
		metav1.SetMetaDataAnnotation(&stripped.ObjectMeta, drainedAnnotation, "true")
	}
	return stripped, nil
}

// WarmPods returns those of a pool.
func (p *Pools) WarmPods(namespace, pool string) (warm []WarmPod) {
	for _, sandbox := range p.current(namespace, pool) {
		pod, exists := p.pods.Get(namespace, agentsandbox.PodName(sandbox)).(*corev1.Pod)
		if !exists || sandbox.GetDeletionTimestamp() != nil || !isReady(pod) {
			continue
		}
		if node, exists := p.nodes.Get("", pod.Spec.NodeName).(metav1.Object); exists && node.GetAnnotations()[drainedAnnotation] == "" {
			warm = append(warm, WarmPod{Name: sandbox.GetName(), Node: pod.Spec.NodeName, Created: sandbox.GetCreationTimestamp().Time})
		}
	}
	return warm
}

func isReady(pod *corev1.Pod) bool {
	return pod.DeletionTimestamp == nil && slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// current returns the Sandboxes of a pool, without those that it is about to replace. The others were created after the
// template's last change, or have the hash of one that was. Only agent-sandbox's own types reproduce that hash.
func (p *Pools) current(namespace, pool string) []metav1.Object {
	var all []metav1.Object
	for _, sandbox := range p.sandboxes.Find(namespace, pool) {
		all = append(all, sandbox.(metav1.Object))
	}
	cached, exists := p.pools.Get(namespace, pool).(metav1.Object)
	if !exists {
		return nil
	}
	name := cached.GetAnnotations()[recreatedAnnotation]
	if name == "" {
		return all
	}
	template, exists := p.templates.Get(namespace, name).(metav1.Object)
	if !exists {
		return nil
	}
	hashes := map[string]bool{}
	for _, sandbox := range all {
		isNewer := !sandbox.GetCreationTimestamp().Time.Before(template.GetCreationTimestamp().Time)
		if isNewer && sandbox.GetAnnotations()[agentsandbox.TemplateAnnotation] == name {
			hashes[sandbox.GetLabels()[agentsandbox.TemplateHashLabel]] = true
		}
	}
	return slices.DeleteFunc(all, func(sandbox metav1.Object) bool { return !hashes[sandbox.GetLabels()[agentsandbox.TemplateHashLabel]] })
}
