package retention

import (
	"context"
	"errors"
	"fmt"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/catalog"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// The $HOME of a sandbox has credentials, and must reach no later workspace of its workdir's name. So it is purged with
// the workdir. If that has not happened, as when a fork needs $HOME, such a later workspace waits for it.

// ErrHasHome means that the $HOME of a workspace's sandbox is being deleted, which causes an event.
var ErrHasHome = errors.New("the $HOME of the workspace's sandbox is not purged yet")

// PurgeHomeWith purges the $HOME that belongs to a workspace which is being deleted, if that is purged too. The error can
// be ErrHasHome or ErrHasForks.
func (r *Reconciler) PurgeHomeWith(ctx context.Context, w *v1alpha1.Workspace) error {
	if !isPurgedAtDeletion(w) {
		return nil
	}
	return r.purgeHomeOf(ctx, w.Namespace, w.Name, w.Spec.Access, true)
}

// PurgeEarlierHome precedes the preparation of a workspace that starts afresh. Its errors are those of PurgeHomeWith.
func (r *Reconciler) PurgeEarlierHome(ctx context.Context, w *v1alpha1.Workspace) error {
	return r.purgeHomeOf(ctx, w.Namespace, w.Name, w.Spec.Access, false)
}

// purgeHomeOf purges the $HOME of a workdir's owner, whether or not it has an object. That of another user only expires.
func (r *Reconciler) purgeHomeOf(ctx context.Context, namespace, workdir string, owner v1alpha1.Access, includesUnopened bool) error {
	key := client.ObjectKey{Namespace: namespace, Name: v1alpha1.HomeName(owner, workdir)}
	home := &v1alpha1.Workspace{}
	if err := r.Reader.Get(ctx, key, home); client.IgnoreNotFound(err) != nil {
		return fmt.Errorf("getting the Workspace %s: %w", key.Name, err)
	}
	isSelected := includesUnopened || home.Opened()
	if home.IsHome() && home.Spec.UserID() == owner.UserID() && isSelected {
		if err := r.deleteAndPurge(ctx, home); client.IgnoreNotFound(err) != nil {
			return fmt.Errorf("deleting the Workspace %s: %w", key.Name, err)
		}
		if len(home.Status.Forks) > 0 && !home.Spec.IsTemporary() {
			return fmt.Errorf("%w: %s", ErrHasForks, strings.Join(home.Status.Forks, ", "))
		}
		return ErrHasHome
	}
	prefix := catalog.IDPrefix(records.KindWorkspace, key.Name)
	for _, retained := range r.retainedDataAbout(namespace, func(in string) []any { return r.RetainedData.Find(in, prefix) }) {
		if !retained.IsInOwnNamespace() || retained.Data.Workspace == nil {
			continue
		}
		if err := r.purgeRetained(ctx, namespace, retained.Data.StoreID, owner); errors.Is(err, ErrHasForks) {
			return fmt.Errorf("%w: %s", err, strings.Join(retained.Data.Forks, ", "))
		} else if err != nil {
			return err
		}
	}
	return nil
}

// purgeRetained purges a directory, if the store confirms its owner, and no object has adopted it.
func (r *Reconciler) purgeRetained(ctx context.Context, namespace, id string, owner v1alpha1.Access) error {
	dir, err := r.Read(ctx, namespace, id)
	if err != nil || dir.State != catalog.Filled || !dir.Owner().Is(owner) {
		return err
	}
	if isGone, err := r.IsGone(ctx, namespace, dir.Head.Object); !isGone || err != nil {
		return err
	}
	return r.Purge(ctx, dir)
}

func (r *Reconciler) deleteAndPurge(ctx context.Context, w *v1alpha1.Workspace) error {
	if !isPurgedAtDeletion(w) {
		patch := client.MergeFromWithOptions(w.DeepCopy(), client.MergeFromWithOptimisticLock{})
		metav1.SetMetaDataAnnotation(&w.ObjectMeta, v1alpha1.PurgeAnnotation, string(w.UID))
		if w.DeletionTimestamp == nil {
			controllerutil.AddFinalizer(w, v1alpha1.PurgeFinalizer)
		}
		if err := r.Writer.Patch(ctx, w, patch); err != nil {
			return err
		}
	}
	if w.DeletionTimestamp != nil {
		return nil
	}
	return r.Writer.Delete(ctx, w, client.Preconditions{UID: &w.UID})
}

// purgeHomeOfRetained precedes the purge of a workspace's retained data, unless another directory has its name.
func (r *Reconciler) purgeHomeOfRetained(ctx context.Context, dir catalog.Directory) error {
	stored := dir.Head.Object
	if stored.Kind != records.KindWorkspace || r.namesakeOf(dir).StoreID != "" {
		return nil
	}
	err := r.purgeHomeOf(ctx, dir.Namespace, stored.Name, dir.Owner().Access(), false)
	if errors.Is(err, ErrHasHome) || errors.Is(err, ErrHasForks) {
		return nil
	}
	return err
}
