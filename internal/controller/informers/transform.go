package informers

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	toolscache "k8s.io/client-go/tools/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

// Custom describes a namespaced resource of our API, such as "workspaces". Its objects are stored without the metadata
// that StripMetadata drops.
func Custom(resource string, example client.Object) Resource {
	return Resource{Name: v1alpha1.GroupVersion.WithResource(resource), Example: example, Transform: StripMetadata}
}

// Bindings describes the MountBindings, except for those of sleeping sandboxes.
func Bindings() Resource {
	resource := Custom("mountbindings", &v1alpha1.MountBinding{})
	resource.LabelSelector = v1alpha1.NotAsleep
	return resource
}

// Metadata describes the objects that match a label selector, as *metav1.PartialObjectMetadata. Only their names,
// resource versions, creation times and the given annotations are stored.
func Metadata(resource schema.GroupVersionResource, selector string, annotations ...string) Resource {
	return Resource{Name: resource, Example: &metav1.PartialObjectMetadata{}, LabelSelector: selector, Transform: keepAnnotations(annotations)}
}

func keepAnnotations(annotations []string) toolscache.TransformFunc {
	return func(o any) (any, error) {
		if m, ok := o.(*metav1.PartialObjectMetadata); ok {
			all := m.Annotations
			m.ObjectMeta = metav1.ObjectMeta{Namespace: m.Namespace, Name: m.Name, ResourceVersion: m.ResourceVersion, CreationTimestamp: m.CreationTimestamp}
			for _, key := range annotations {
				if value, set := all[key]; set {
					metav1.SetMetaDataAnnotation(&m.ObjectMeta, key, value)
				}
			}
		}
		return o, nil
	}
}

// StripMetadata is a transform that drops the metadata with which an object's author could fill the cache. An
// update of the status subresource ignores those fields. A sandbox gets the mount of its $HOME.
func StripMetadata(o any) (any, error) {
	object, ok := o.(client.Object)
	if !ok {
		return o, nil
	}
	problem := decode.Problem(object)
	binding, isBinding := o.(*v1alpha1.MountBinding)
	if isBinding && binding.Spec.Sandbox != nil { // its claim gets its labels, and only awake sandboxes are cached
		binding.ManagedFields = nil
		binding.AddHome()
		return o, nil
	}
	object.SetAnnotations(nil)
	if problem != "" {
		object.SetAnnotations(map[string]string{decode.Annotation: problem})
	}
	object.SetLabels(nil)
	object.SetManagedFields(nil)
	object.SetFinalizers(nil)
	// Owners matter only for a binding that selects a SandboxClaim, which may be one of them.
	selectsClaim := isBinding && binding.Spec.Pods.SandboxClaim != ""
	if !selectsClaim {
		object.SetOwnerReferences(nil)
	}
	return o, nil
}
