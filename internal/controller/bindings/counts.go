package bindings

import (
	"context"
	"fmt"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/informers"
)

// allAuthors is the index value that the objects of all authors share. No user ID equals it.
const allAuthors = "authors"

// ownerKeys indexes an object by its user's ID, and also by allAuthors if that user is an author.
// A sandbox and its $HOME count as one with the workdir that they are named after.
func ownerKeys(o client.Object) []string {
	if b, isBinding := o.(*v1alpha1.MountBinding); isBinding && b.Workdir() != "" && b.Name == v1alpha1.SandboxName(b.Spec.Access, b.Workdir()) {
		return nil
	}
	switch owner := ownerOf(o); {
	case owner.UserName() == "", isHome(o):
		return nil
	case owner.Author != nil:
		return []string{owner.UserID(), allAuthors}
	default:
		return []string{owner.UserID()}
	}
}

// addByUser watches a resource whose objects count against limits, and indexes them by ownerKeys.
func (s *shared) addByUser(r informers.Resource) (informers.Set, error) {
	r.Index = ownerKeys
	return s.Cache.Add(r)
}

// countObjects returns how many MountBindings, Workspaces, MountSnapshots and MountExports of a namespace belong to an
// owner, which is a user ID or allAuthors. It reads no other objects.
func (s *shared) countObjects(ctx context.Context, namespace, owner string) (int64, error) {
	var bindings v1alpha1.MountBindingList
	if err := s.client.List(ctx, &bindings, client.InNamespace(namespace), client.MatchingFields{objectsByUser: owner}, readOnly); err != nil {
		return 0, fmt.Errorf("counting the MountBindings: %w", err)
	}
	count := len(bindings.Items)
	for _, set := range []informers.Set{s.workspaces, s.snapshots, s.exports} {
		count += len(set.Find(namespace, owner))
	}
	return int64(count), nil
}
