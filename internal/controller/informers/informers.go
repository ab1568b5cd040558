// Package informers runs informers outside a manager's cache. A manager starts no reconciler until its cache
// has synced, so a missing Role or CRD for one resource would stop revocations and deletions for all.
package informers

import (
	"cmp"
	"context"
	"errors"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"
	toolscache "k8s.io/client-go/tools/cache"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/apiutil"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/source"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// Set holds one informer per namespace for one resource. The zero value has no objects and no events.
type Set struct {
	informers  []toolscache.SharedIndexInformer
	stores     []toolscache.Store
	namespaces []string // of informers
}

// ForStore returns a synced Set with the objects of store, and without events.
func ForStore(store toolscache.Store) Set { return Set{stores: []toolscache.Store{store}} }

// Resource describes what to watch.
type Resource struct {
	// Example has the type of the objects that ListWatch returns.
	Example   runtime.Object
	ListWatch func(namespace string) *toolscache.ListWatch
	// Transform returns what is stored of an object. It may be given its own result.
	Transform toolscache.TransformFunc
	// Index returns the values by which Find finds a stored object. It may be nil.
	Index func(any) []string
}

const indexName = "values"

// PageSize is the number of objects that are read at once if tenants can create them.
const PageSize = 100

func (r Resource) indexers() toolscache.Indexers {
	if r.Index == nil {
		return toolscache.Indexers{}
	}
	return toolscache.Indexers{indexName: func(o any) (keys []string, _ error) {
		for _, value := range r.Index(o) {
			keys = append(keys, o.(metav1.Object).GetNamespace()+"/"+value)
		}
		return keys, nil
	}}
}

// Add returns informers that run with mgr. No namespaces means all.
func Add(mgr manager.Manager, namespaces []string, r Resource) (Set, error) {
	if len(namespaces) == 0 {
		namespaces = []string{metav1.NamespaceAll}
	}
	set := Set{namespaces: namespaces}
	for _, namespace := range namespaces {
		informer := toolscache.NewSharedIndexInformer(r.ListWatch(namespace), r.Example, 0, r.indexers())
		run := manager.RunnableFunc(func(ctx context.Context) error {
			informer.RunWithContext(ctx)
			return nil
		})
		if err := errors.Join(informer.SetTransform(r.Transform), mgr.Add(run)); err != nil {
			return Set{}, err
		}
		set.informers, set.stores = append(set.informers, informer), append(set.stores, informer.GetStore())
	}
	return set, nil
}

// AddTyped is like Add for all objects of a resource whose type is in the manager's scheme. namespaces must be
// empty for a cluster-scoped one.
func AddTyped(mgr manager.Manager, namespaces []string, resource string, example runtime.Object, transform toolscache.TransformFunc) (Set, error) {
	kind, err := apiutil.GVKForObject(example, mgr.GetScheme())
	if err != nil {
		return Set{}, err
	}
	api, err := apiutil.RESTClientForGVK(kind, true, false, mgr.GetConfig(), serializer.NewCodecFactory(mgr.GetScheme()), mgr.GetHTTPClient())
	if err != nil {
		return Set{}, err
	}
	return Add(mgr, namespaces, Resource{Example: example, Transform: transform, ListWatch: func(namespace string) *toolscache.ListWatch {
		return Paged(toolscache.NewListWatchFromClient(api, resource, namespace, fields.Everything()), transform)
	}})
}

// Paged makes a list apply a transform, which must work in place, to one page at a time. An API server that does not
// stream lists (before Kubernetes 1.34) would send all objects at once, because its cache has no pages.
func Paged(objects toolscache.ListerWatcher, transform toolscache.TransformFunc) *toolscache.ListWatch {
	lw := toolscache.ToListerWatcherWithContext(objects)
	return &toolscache.ListWatch{WatchFuncWithContext: lw.WatchWithContext, ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
		o.ResourceVersion, o.ResourceVersionMatch, o.Limit = "", "", PageSize
		page, err := lw.ListWithContext(ctx, o)
		if err != nil {
			return nil, err
		}
		return page, meta.EachListItem(page, func(item runtime.Object) error {
			_, err := transform(item)
			return err
		})
	}}
}

// AddMetadata is like Add for the objects that match a label selector, as *metav1.PartialObjectMetadata. Only
// their names, resource versions, creation times and the given annotations are stored.
func AddMetadata(mgr manager.Manager, namespaces []string, resource schema.GroupVersionResource, selector string, annotations ...string) (Set, error) {
	api, err := metadata.NewForConfigAndClient(mgr.GetConfig(), mgr.GetHTTPClient())
	if err != nil {
		return Set{}, err
	}
	return Add(mgr, namespaces, Resource{Example: &metav1.PartialObjectMetadata{}, Transform: stripMetadata(annotations), ListWatch: func(namespace string) *toolscache.ListWatch {
		return Paged(listWatch(api.Resource(resource).Namespace(namespace), selector), stripMetadata(annotations))
	}})
}

// AddOptional is like Add for a resource whose CRD may be installed later, or never. It has no objects until then.
// transform gets *unstructured.Unstructured or, with onlyMetadata, *metav1.PartialObjectMetadata.
func AddOptional(mgr manager.Manager, namespaces []string, resource schema.GroupVersionResource, onlyMetadata bool, transform toolscache.TransformFunc) (Set, error) {
	partial, partialErr := metadata.NewForConfigAndClient(mgr.GetConfig(), mgr.GetHTTPClient())
	whole, wholeErr := dynamic.NewForConfigAndClient(mgr.GetConfig(), mgr.GetHTTPClient())
	if err := errors.Join(partialErr, wholeErr); err != nil {
		return Set{}, err
	}
	// Without an Example, the informer accepts either type.
	return Add(mgr, namespaces, Resource{Transform: transform, ListWatch: func(namespace string) *toolscache.ListWatch {
		if onlyMetadata {
			return optional(listWatch(partial.Resource(resource).Namespace(namespace), ""))
		}
		return optional(listWatch(whole.Resource(resource).Namespace(namespace), ""))
	}})
}

// watchable is a client for the objects of one resource, whose lists have the type L.
type watchable[L runtime.Object] interface {
	List(context.Context, metav1.ListOptions) (L, error)
	Watch(context.Context, metav1.ListOptions) (watch.Interface, error)
}

func listWatch[L runtime.Object](objects watchable[L], selector string) *toolscache.ListWatch {
	return &toolscache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			o.LabelSelector = selector
			return objects.List(ctx, o)
		},
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
			o.LabelSelector = selector
			return objects.Watch(ctx, o)
		},
	}
}

// crdInterval is how often a watch is retried while its CRD is missing.
const crdInterval = 5 * time.Second

// optional makes a missing resource an empty list, whose watch starts when the CRD is installed. An informer would
// never sync, would log each attempt, and back off for up to a minute.
func optional(lw *toolscache.ListWatch) *toolscache.ListWatch {
	return &toolscache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			list, err := lw.ListWithContext(ctx, o)
			if apierrors.IsNotFound(err) {
				return &metav1.List{}, nil
			}
			return list, err
		},
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (w watch.Interface, err error) {
			stopped := wait.PollUntilContextCancel(ctx, crdInterval, true, func(context.Context) (bool, error) {
				w, err = lw.WatchWithContext(ctx, o)
				return !apierrors.IsNotFound(err) || o.SendInitialEvents != nil, nil // a streamed list falls back to the one above
			})
			return w, cmp.Or(stopped, err)
		},
	}
}

func stripMetadata(annotations []string) toolscache.TransformFunc {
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

// Watch makes b send the events of the informers to h, and returns b.
func (s Set) Watch(b *builder.Builder, h handler.EventHandler) *builder.Builder {
	for _, informer := range s.informers {
		b.WatchesRawSource(&source.Informer{Informer: informer, Handler: h})
	}
	return b
}

// Synced reports whether the objects of a namespace have been listed.
func (s Set) Synced(namespace string) bool {
	for i, watched := range s.namespaces {
		if watched == namespace || watched == metav1.NamespaceAll {
			return s.informers[i].HasSynced()
		}
	}
	return len(s.informers) < len(s.stores) // see ForStore
}

// IndexBy sets the Resource.Index of a set that has none.
func (s Set) IndexBy(index client.IndexerFunc) (err error) {
	for _, store := range s.stores {
		r := Resource{Index: func(o any) []string { return index(o.(client.Object)) }}
		err = errors.Join(err, store.(toolscache.Indexer).AddIndexers(r.indexers()))
	}
	return err
}

// Find returns the objects of a namespace for which Resource.Index returned value. They must not be modified.
func (s Set) Find(namespace, value string) (all []any) {
	for _, store := range s.stores {
		found, _ := store.(toolscache.Indexer).ByIndex(indexName, namespace+"/"+value) // fails only without an Index
		all = append(all, found...)
	}
	return all
}

// List returns all objects. They must not be modified.
func (s Set) List() (all []any) {
	for _, store := range s.stores {
		all = append(all, store.List()...)
	}
	return all
}

// Get returns an object, which must not be modified, or nil if no informer has reported it.
func (s Set) Get(namespace, name string) any {
	for _, store := range s.stores {
		if o, exists, _ := store.GetByKey(toolscache.NewObjectName(namespace, name).String()); exists { // a Store returns no error
			return o
		}
	}
	return nil
}

// StripMetadata is a transform that drops the metadata with which an object's author could fill the cache. An
// update of the status subresource ignores those fields.
func StripMetadata(o any) (any, error) {
	if object, ok := o.(client.Object); ok {
		object.SetAnnotations(nil)
		object.SetLabels(nil)
		object.SetManagedFields(nil)
		object.SetFinalizers(nil)
		if b, ok := o.(*v1alpha1.MountBinding); !ok || b.Spec.Pods.SandboxClaim == "" { // only a claim's ownership matters
			object.SetOwnerReferences(nil)
		}
	}
	return o, nil
}
