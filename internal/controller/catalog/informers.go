package catalog

import (
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// RecoveryWindow is how long a lost node is expected to return with the changes of its workspaces.
const RecoveryWindow = 24 * time.Hour

// Informers are those that several reconcilers use.
type Informers struct {
	// Workspaces contains a *Summary of each Workspace, indexed by its Node.
	Workspaces informers.Set
	// Snapshots contains a *Summary of each MountSnapshot.
	Snapshots informers.Set
	// RetainedData contains the *v1alpha1.RetainedData of all namespaces, indexed by their store ID and its prefix.
	RetainedData informers.Set
	// Pods contains the metadata of the Pods with the gateway label.
	Pods informers.Set
}

// AddInformer creates the informers of a resource, as [informers.Cache.Add] does.
type AddInformer func(informers.Resource) (informers.Set, error)

// AddInformers sets c.Informers.
func (c *Catalog) AddInformers(add AddInformer) (err error) {
	pods := corev1.SchemeGroupVersion.WithResource("pods")
	for set, watched := range map[*informers.Set]informers.Resource{
		&c.Workspaces:   summaryResource("workspaces", &v1alpha1.Workspace{}),
		&c.Snapshots:    summaryResource("mountsnapshots", &v1alpha1.MountSnapshot{}),
		&c.RetainedData: retainedDataResource(),
		&c.Pods:         informers.Metadata(pods, c.Names.Label, c.Names.Mounts, c.Names.WorkspaceReports),
	} {
		if *set, err = add(watched); err != nil {
			return err
		}
	}
	return nil
}

// summaryResource keeps a Summary of each object, and indexes those that name a Node or a workdir.
func summaryResource(name string, example client.Object) informers.Resource {
	watched := informers.Custom(name, example)
	watched.Transform = func(o any) (any, error) {
		if whole, isWhole := o.(v1alpha1.Checked); isWhole {
			return Summarize(whole), nil
		}
		return o, nil
	}
	watched.Index = func(o client.Object) (keys []string) {
		s := o.(*Summary)
		if s.Node != "" {
			keys = append(keys, s.Node)
		}
		if s.HomeOf != "" {
			keys = append(keys, HomeKey(s.HomeOf))
		}
		return keys
	}
	return watched
}

// HomeKey finds the workspaces whose spec.homeOf is workdir. No Node has such a name.
func HomeKey(workdir string) string { return "homeOf:" + workdir }

// retainedDataResource keeps only those annotations of a RetainedData that are requests.
func retainedDataResource() informers.Resource {
	watched := informers.Custom("retaineddata", &v1alpha1.RetainedData{})
	watched.ClusterScoped = true // the release's namespace need not be served
	watched.Transform = func(o any) (any, error) {
		retained, isRetained := o.(*v1alpha1.RetainedData)
		if !isRetained {
			return o, nil
		}
		annotations := retained.Annotations
		if _, err := informers.StripMetadata(retained); err != nil {
			return nil, err
		}
		for _, key := range []string{v1alpha1.PurgeAnnotation, v1alpha1.AdoptIntoAnnotation, v1alpha1.StoppedClusterAnnotation} {
			const maxUID = 64
			if value := annotations[key]; value != "" && len(value) <= maxUID {
				metav1.SetMetaDataAnnotation(&retained.ObjectMeta, key, value)
			}
		}
		return retained, nil
	}
	watched.Index = func(o client.Object) []string {
		id := o.(*v1alpha1.RetainedData).Data.StoreID
		return []string{id, PrefixOf(id)}
	}
	return watched
}

// Serves reports whether the controller watches the objects of a namespace.
func (i *Informers) Serves(namespace string) bool { return i.Workspaces.Covers(namespace) }

// SetOf returns the informers of the Workspaces or of the MountSnapshots.
func (i *Informers) SetOf(kind records.Kind) informers.Set {
	if kind == records.KindWorkspace {
		return i.Workspaces
	}
	return i.Snapshots
}

// Summary returns the summary of an object, or an empty one if the informers do not know the object.
func (i *Informers) Summary(kind records.Kind, namespace, name string) *Summary {
	if found, exists := i.SetOf(kind).Get(namespace, name).(*Summary); exists {
		return found
	}
	return &Summary{}
}

// Summaries returns those of all Workspaces and MountSnapshots in a namespace.
func (i *Informers) Summaries(namespace string) (all []*Summary) {
	for _, o := range slices.Concat(i.Workspaces.InNamespace(namespace), i.Snapshots.InNamespace(namespace)) {
		all = append(all, o.(*Summary))
	}
	return all
}

// NewQueue returns a queue for objects of one kind. A request waits until both kinds are listed, because both count
// against the limits. It does not wait for the Pods: a namespace that is being deleted loses the Role for them.
func (c *Catalog) NewQueue(name string, kind records.Kind) *workers.Queue {
	userOf := func(req ctrl.Request) string { return c.Summary(kind, req.Namespace, req.Name).Owner.User }
	return workers.NewQueue(name, userOf, c.Workspaces, c.Snapshots)
}

// Watch enqueues the objects of one kind when they change, and when a RetainedData changes that they may be waiting for
// or have to report.
func (c *Catalog) Watch(b *builder.Builder, q *workers.Queue, kind records.Kind) {
	c.SetOf(kind).Watch(b, workers.Events(func(o client.Object, isInitial bool) {
		if isInitial {
			c.enqueueAtStart(q, o.(*Summary))
		} else {
			q.Add(workers.RequestFor(o))
		}
	}))
	c.RetainedData.Watch(b, q.Handler(func(o client.Object) []ctrl.Request {
		data := o.(*v1alpha1.RetainedData).Data
		successor := c.Summary(kind, data.Namespace, data.Name)
		mayBeDuplicate := kind == records.KindWorkspace && data.Workspace != nil && successor.StoreID != ""
		if successor.MayAdopt || mayBeDuplicate {
			return []ctrl.Request{workers.RequestFor(successor)}
		}
		return nil
	}))
}

// enqueueAtStart orders the first reconciles by their urgency. Even an idle workspace gets one, because it may have been
// mounted and released while no controller was running.
func (c *Catalog) enqueueAtStart(q *workers.Queue, s *Summary) {
	req := workers.RequestFor(s)
	isReady := s.Condition(v1alpha1.ConditionReady).Status == metav1.ConditionTrue
	mayRecoverChanges := c.Clock.Since(s.Condition(v1alpha1.ConditionChangesLost).Since) < RecoveryWindow
	switch {
	case s.IsPending, s.PurgeRequested:
		q.Add(req)
	case !isReady, s.Writer != "", mayRecoverChanges:
		q.AddSoon(req, 0)
	default:
		q.AddEventually(req)
		if !s.ExpiresAt.IsZero() {
			q.AddSoon(req, s.ExpiresAt.Sub(c.Clock.Now()))
		}
	}
}
