package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

const (
	retainedResource = "retaineddata"
	// withdrawTimeout limits the withdrawal of a purge or a rewind, which also runs after the caller's context has ended.
	withdrawTimeout = 10 * time.Second
)

// Retained lists and purges the data of deleted workspaces and snapshots. It needs the ClusterRole node-mounts-user or
// node-mounts-service. Its errors wrap [ErrNoController], the context's error or an API error, unless stated otherwise.
// To get the files of a workspace back, create it again with the same name, owner and base.
type Retained struct {
	api rest.Interface
}

// NewRetained returns a client for retained data. The REST client may be that of any API group.
func NewRetained(api rest.Interface) *Retained { return &Retained{api: api} }

// List returns the retained data of all users in a namespace. The namespace "" means all namespaces.
func (c *Retained) List(ctx context.Context, namespace string) ([]v1alpha1.RetainedData, error) {
	return list[v1alpha1.RetainedData](ctx, c.api.Get(), retainedResource, namespace)
}

// Purge permanently deletes retained files, and waits until they are gone. The caller must be their owner or an
// administrator. Purge never deletes files that were adopted after r was read. It refuses files that belong to another
// cluster, or that forks depend on.
func (c *Retained) Purge(ctx context.Context, r *v1alpha1.RetainedData) error {
	if r.IsInOwnNamespace() {
		if err := NewWorkspaces(c.api).checkNoForks(ctx, r.Namespace, r.Data.Name, r.Data.Forks); err != nil {
			return err
		}
	}
	if err := c.requestPurge(ctx, r); err != nil {
		return err
	}
	return c.WaitGone(ctx, r)
}

// PurgeAll permanently deletes several retained directories, and waits until they are gone. Unlike [Retained.Purge], it
// accepts a directory that forks depend on, whose purge waits for theirs.
func (c *Retained) PurgeAll(ctx context.Context, all []v1alpha1.RetainedData) error {
	for i := range all {
		if err := c.requestPurge(ctx, &all[i]); ignoreNotFound(err) != nil {
			return err
		}
	}
	for i := range all {
		if err := c.WaitGone(ctx, &all[i]); err != nil {
			return err
		}
	}
	return nil
}

func (c *Retained) requestPurge(ctx context.Context, r *v1alpha1.RetainedData) error {
	if r.Data.Reason == v1alpha1.RetainedOtherCluster {
		return fmt.Errorf("the data of %s is another cluster's: purge it there", r.Data.Name)
	}
	if err := c.annotate(ctx, r, map[string]types.UID{v1alpha1.PurgeAnnotation: r.UID}); err != nil {
		return fmt.Errorf("purge the data of %s: %w", r.Data.Name, err)
	}
	return nil
}

// AllowAdoption lets a namespace adopt data that belonged to an earlier namespace of the same name, or to another
// cluster. namespace is the UID of the adopting namespace. The caller must be a cluster administrator. The permission
// is in effect once [Retained.WaitGone] returns.
//
// For another cluster's data, stoppedCluster must be the UID of that cluster. The caller thereby states that the other
// cluster will never use this store again. For other data, pass "".
func (c *Retained) AllowAdoption(ctx context.Context, r *v1alpha1.RetainedData, namespace, stoppedCluster types.UID) error {
	if r.Data.Cluster != stoppedCluster {
		return fmt.Errorf("the data of %s is not from the stopped cluster %q, so its own cluster may still use it", r.Data.Name, stoppedCluster)
	}
	request := map[string]types.UID{v1alpha1.AdoptIntoAnnotation: namespace, v1alpha1.StoppedClusterAnnotation: stoppedCluster}
	if err := c.annotate(ctx, r, request); err != nil {
		return fmt.Errorf("allow the adoption of %s: %w", r.Data.Name, err)
	}
	return nil
}

// WaitGone waits until r is purged or adopted, or has become adoptable.
func (c *Retained) WaitGone(ctx context.Context, r *v1alpha1.RetainedData) error {
	pending := &MountError{Reason: v1alpha1.ReasonInProgress, Message: "waiting for the workspace controller to change the data of " + r.Data.Name}
	_, err := waitFor(ctx, c.api, retainedResource, r, func(current *v1alpha1.RetainedData) (bool, error) {
		if current.Data.IsAdoptable() && !r.Data.IsAdoptable() {
			return true, nil
		}
		if forks := current.Data.Forks; len(forks) > 0 && v1alpha1.PurgeRequested(current) {
			return false, &MountError{Reason: v1alpha1.ReasonInProgress, Message: "the purge of " + r.Data.Name + " waits for those of its forks: " + nameForks(forks)}
		}
		return false, pending
	})
	return ignoreNotFound(err)
}

func (c *Retained) annotate(ctx context.Context, r *v1alpha1.RetainedData, annotations map[string]types.UID) error {
	// The API server refuses a patch with another UID.
	metadata := map[string]any{"uid": r.UID, "annotations": annotations}
	return patchMetadata(ctx, c.api, retainedResource, r, metadata)
}

func patchMetadata(ctx context.Context, api rest.Interface, resource string, o metav1.Object, metadata map[string]any) error {
	request := api.Patch(types.MergePatchType).Name(o.GetName())
	_, err := sendRaw(ctx, request, resource, o.GetNamespace(), map[string]any{"metadata": metadata})
	return err
}

// storedObject is a Workspace or a MountSnapshot that is to be deleted. A later one of the same name is left alone.
type storedObject struct {
	metav1.Object
	api      rest.Interface
	resource string
}

// storedState is what a deletion needs to know about both kinds.
type storedState struct {
	metav1.ObjectMeta `json:"metadata"`
	Status            struct {
		StoreID string `json:"storeID"`
	} `json:"status"`
}

// deleteAndPurge asks for the purge, and then deletes the object.
func (o storedObject) deleteAndPurge(ctx context.Context) error {
	if err := o.update(ctx, purgeRequest); err != nil {
		return fmt.Errorf("ask to purge %s/%s in %s: %w", o.resource, o.GetName(), o.GetNamespace(), err)
	}
	deleteErr := o.delete(ctx)
	if deleteErr == nil {
		return nil
	}
	// A request that stayed would turn a later deletion, as by kubectl replace --force, into a purge.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawTimeout)
	defer cancel()
	return errors.Join(deleteErr, o.update(ctx, purgeWithdrawal))
}

// deleteAndRetain withdraws an earlier request to purge, and then deletes the object.
func (o storedObject) deleteAndRetain(ctx context.Context) error {
	if err := o.update(ctx, purgeWithdrawal); err != nil {
		return fmt.Errorf("withdraw the purge of %s/%s in %s: %w", o.resource, o.GetName(), o.GetNamespace(), err)
	}
	return o.delete(ctx)
}

func (o storedObject) delete(ctx context.Context) error {
	return remove(ctx, o.api, o.resource, o, metav1.NewPreconditionDeleteOptions(string(o.GetUID())))
}

// update patches the object with the metadata that change returns, unless that is nil or the object is gone.
func (o storedObject) update(ctx context.Context, change func(*storedState) map[string]any) error {
	_, err := retryRaces(ctx, func() (*storedState, error) {
		current, err := send[storedState](ctx, o.api.Get().Name(o.GetName()), o.resource, o.GetNamespace(), nil)
		if err != nil || current.UID != o.GetUID() {
			return nil, err
		}
		metadata := change(current)
		if metadata == nil {
			return current, nil
		}
		metadata["resourceVersion"] = current.ResourceVersion
		return current, patchMetadata(ctx, o.api, o.resource, o, metadata)
	})
	return ignoreNotFound(err)
}

func purgeRequest(o *storedState) map[string]any {
	// An object without a directory has nothing to purge, and may have no controller that would remove the finalizer.
	if o.Status.StoreID == "" {
		return nil
	}
	metadata := map[string]any{"annotations": map[string]any{v1alpha1.PurgeAnnotation: o.UID}}
	// The API server refuses a new finalizer on an object that is being deleted.
	if o.DeletionTimestamp == nil && !slices.Contains(o.Finalizers, v1alpha1.PurgeFinalizer) {
		metadata["finalizers"] = append(o.Finalizers, v1alpha1.PurgeFinalizer)
	}
	return metadata
}

func purgeWithdrawal(o *storedState) map[string]any {
	if !v1alpha1.PurgeRequested(o) {
		return nil
	}
	return map[string]any{"annotations": map[string]any{v1alpha1.PurgeAnnotation: nil}}
}

func ignoreNotFound(err error) error {
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}
