package workspaces

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime"
	toolscache "k8s.io/client-go/tools/cache"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/interceptor"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/controller/retention"
	"github.com/datalayer/node-mounts/internal/controller/snapshots"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// process is one run of the workspace controller, whose reconcilers the test calls.
type process struct {
	*catalog.Catalog
	f         *fixture
	orphans   *retention.Reconciler
	snapshots *snapshots.Reconciler
	// requested contains the IDs in the queue of orphans.
	requested []string
}

// process returns the controller for the next step, with informers that are up to date.
func (f *fixture) process() *process {
	f.Helper()
	p := f.running
	if p == nil {
		p = f.newProcess()
	}
	f.must(p.AddInformers(f.list))
	return p
}

// restart starts a controller that keeps its memory between the steps.
func (f *fixture) restart() { f.running = f.newProcess() }

func (f *fixture) newProcess() *process {
	writer := interceptor.NewClient(f.api, interceptor.Funcs{
		Patch: func(ctx context.Context, c client.WithWatch, o client.Object, p client.Patch, _ ...client.PatchOption) error {
			return f.write(func() error { return c.Patch(ctx, o, p) })
		},
		SubResourceUpdate: func(ctx context.Context, c client.Client, _ string, o client.Object, _ ...client.SubResourceUpdateOption) error {
			return f.write(func() error { return c.Status().Update(ctx, o) })
		},
	})
	p := &process{f: f, Catalog: &catalog.Catalog{
		Names: names, Reader: f.api, Writer: writer, Store: f, NamespaceStored: policy.Unlimited, GitCheckoutSize: checkoutSize,
		AuditLog: slog.New(slog.NewTextHandler(&f.audit, nil)), Events: f.events, Clock: f.clock,
		StoreName: f.settings.Name, StoreGeneration: f.settings.Generation,
	}}
	p.RequestRetention = func(_, id string) {
		if !slices.Contains(p.requested, id) {
			p.requested = append(p.requested, id)
		}
	}
	p.RequestWorkspace = func(ctrl.Request) {} // the tests decide when
	p.orphans = &retention.Reconciler{Catalog: p.Catalog, Retention: retentionTime}
	p.snapshots = &snapshots.Reconciler{Catalog: p.Catalog, Retention: p.orphans}
	return p
}

// list returns what an informer of one of our resources would contain now.
func (f *fixture) list(watched informers.Resource) (informers.Set, error) {
	list, isOurs := map[string]client.ObjectList{
		"workspaces": &v1alpha1.WorkspaceList{}, "mountsnapshots": &v1alpha1.MountSnapshotList{}, "retaineddata": &v1alpha1.RetainedDataList{},
		"mountbindings": &v1alpha1.MountBindingList{},
	}[watched.Name.Resource]
	if !isOurs {
		return informers.Set{}, nil
	}
	indexer := toolscache.NewIndexer(toolscache.MetaNamespaceKeyFunc, toolscache.Indexers{toolscache.NamespaceIndex: toolscache.MetaNamespaceIndexFunc})
	set := informers.ForStore(indexer)
	f.must(set.AddIndex(informers.DefaultIndex, watched.Index))
	f.must(f.api.List(f.Context(), list, client.InNamespace(f.namespace)))
	return set, meta.EachListItem(list, func(o runtime.Object) error {
		kept, err := watched.Transform(o)
		f.must(err)
		return indexer.Add(kept)
	})
}

// sweep reports these deletions, sweeps the namespace, and reconciles the orphans that either has requested.
func (p *process) sweep(deleted ...client.Object) error {
	for _, o := range deleted {
		p.orphans.NoteDeletion(catalog.Summarize(o.(v1alpha1.Checked)))
	}
	due, sweepErr := p.orphans.Sweep(p.f.Context(), p.f.namespace)
	for _, id := range due {
		p.RequestRetention(p.f.namespace, id)
	}
	return errors.Join(sweepErr, p.reconcileRequested())
}

// reconcileRequested works through the queue of orphans. Those that fail stay there for the next call.
func (p *process) reconcileRequested() error {
	var failed []string
	var errs []error
	for len(p.requested) > 0 {
		id := p.requested[0]
		p.requested = p.requested[1:]
		if _, err := p.orphans.Reconcile(p.f.Context(), workers.Request(p.f.namespace, id)); err != nil {
			failed, errs = append(failed, id), append(errs, err)
		}
	}
	p.requested = failed
	return errors.Join(errs...)
}
