// Package informers is the controllers' cache of API objects. It replaces that of controller-runtime's manager, which
// starts no reconciler until every watch has synced, and whose watches fail as a whole on one object that they cannot
// decode. Either would let one tenant stop revocations for all (docs/design/tenancy.md#the-cache). Here:
//
//   - Each resource has its own informer in each namespace, and a reconciler waits only for those of its request.
//   - An object that cannot be decoded is cached as a placeholder (package decode).
//   - A watch that fails or hangs is noticed, and Cache.Report lists it.
//
// A builder's For and Watches would start the manager's cache, so .golangci.yml forbids them; use Set.Watch.
package informers

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	toolscache "k8s.io/client-go/tools/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/manager"

	"github.com/datalayer/node-mounts/internal/contract/cachereport"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

// DefaultWatchTimeout is how long a watch lasts before it is renewed. A watch that hangs is noticed within twice that.
const DefaultWatchTimeout = time.Minute

// Cache creates the informers of a controller, and reports on all of them. They run while the manager is the leader.
type Cache struct {
	mgr          manager.Manager
	namespaces   []string
	watchTimeout time.Duration
	sets         []Set // does not change once the manager has started
}

// NewCache returns a cache of the served namespaces; none means all.
func NewCache(mgr manager.Manager, namespaces []string, watchTimeout time.Duration) *Cache {
	if len(namespaces) == 0 {
		namespaces = []string{metav1.NamespaceAll}
	}
	return &Cache{mgr: mgr, namespaces: namespaces, watchTimeout: watchTimeout}
}

// Resource describes what to watch.
type Resource struct {
	Name schema.GroupVersionResource
	// Example has the type of the objects that Transform gets: one in the manager's scheme,
	// *metav1.PartialObjectMetadata, or *unstructured.Unstructured.
	Example client.Object
	// ClusterScoped is true if the objects have no namespace.
	ClusterScoped bool
	// Namespace, unless it is "", is watched instead of the served namespaces.
	Namespace string
	// Optional is true if the CRD may be installed later, or never. The resource has no objects until then.
	Optional bool

	LabelSelector, FieldSelector string

	// Transform returns what is stored of an object. It may be given its own result.
	Transform toolscache.TransformFunc
	// Index returns the values by which Set.Find finds a stored object. It may be nil.
	Index client.IndexerFunc
}

// Add returns the informers of a resource. It must be called before the manager starts.
func (c *Cache) Add(r Resource) (Set, error) {
	api, err := c.clientFor(r)
	if err != nil {
		return Set{}, fmt.Errorf("creating the client for %s: %w", r.Name.Resource, err)
	}
	namespaces := c.namespaces
	if r.ClusterScoped {
		namespaces = []string{metav1.NamespaceAll}
	}
	if r.Namespace != "" {
		namespaces = []string{r.Namespace}
	}
	set := Set{resource: r}
	for _, namespace := range namespaces {
		source := &listWatch{resource: r, api: api(namespace), timeout: c.watchTimeout}
		// Without an example, the informer accepts whichever type the transform returns.
		informer := toolscache.NewSharedIndexInformerWithOptions(source, nil, toolscache.SharedIndexInformerOptions{
			ObjectDescription: r.Name.Resource,
			Indexers:          toolscache.Indexers{toolscache.NamespaceIndex: toolscache.MetaNamespaceIndexFunc},
		})
		if err := informer.SetTransform(r.Transform); err != nil {
			return Set{}, fmt.Errorf("setting the transform of %s: %w", r.Name.Resource, err)
		}
		run := manager.RunnableFunc(func(ctx context.Context) error {
			source.health.fail(errNotListed)
			informer.RunWithContext(ctx)
			return nil
		})
		if err := c.mgr.Add(run); err != nil {
			return Set{}, fmt.Errorf("adding the informer of %s: %w", r.Name.Resource, err)
		}
		set.shards = append(set.shards, shard{namespace: namespace, store: informer.GetIndexer(), informer: informer, health: &source.health})
	}
	if err := set.AddIndex(undecodableIndex, indexUndecodable); err != nil {
		return Set{}, err
	}
	if r.Index != nil {
		if err := set.AddIndex(DefaultIndex, r.Index); err != nil {
			return Set{}, err
		}
	}
	c.sets = append(c.sets, set)
	return set, nil
}

// undecodableIndex has the placeholders, under a value of the same name.
const undecodableIndex = "undecodable"

func indexUndecodable(o client.Object) []string {
	if decode.Problem(o) == "" {
		return nil
	}
	return []string{undecodableIndex}
}

// Resources returns the names of the watched resources, sorted.
func (c *Cache) Resources() (names []string) {
	for _, set := range c.sets {
		names = append(names, set.resource.Name.Resource)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Report returns all watches that have not worked for at least minAge, and all placeholders, in a stable order. It is
// empty until the informers run.
func (c *Cache) Report(minAge time.Duration) cachereport.Report {
	var report cachereport.Report
	for _, set := range c.sets {
		resource := set.resource.Name.Resource
		for _, shard := range set.shards {
			if since, err := shard.health.failure(); err != nil && time.Since(since) >= minAge {
				report.Stale = append(report.Stale, cachereport.StaleWatch{Resource: resource, Namespace: shard.namespace, Since: since, Error: err.Error()})
			}
			for _, found := range shard.find(undecodableIndex, metav1.NamespaceAll, undecodableIndex) {
				o := found.(client.Object)
				report.Undecodable = append(report.Undecodable, cachereport.UndecodableObject{
					Resource: resource, Namespace: o.GetNamespace(), Name: o.GetName(), Error: decode.Problem(o),
				})
			}
		}
	}
	slices.SortFunc(report.Undecodable, func(a, b cachereport.UndecodableObject) int {
		return cmp.Or(cmp.Compare(a.Resource, b.Resource), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	return report
}
