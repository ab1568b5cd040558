package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

// settleTime is how long a user must own nothing before their deletion ends. The controllers need a moment to show the
// data of an object that was deleted just before, or to notice that a binding with a template is gone.
const settleTime = 2 * time.Second

// relistInterval limits each wait during the deletion of a user. A sandbox that has started meanwhile can hold a workspace,
// and only the next list finds that sandbox.
const relistInterval = 5 * time.Second

// errNoUserName keeps an unset variable from selecting the objects that services have created without a user.
var errNoUserName = errors.New("the user's name is empty")

// User is the owner of objects. An author and a service's user with the same name are different users.
type User struct {
	Name string
	// IsAuthor is true if Name comes from spec.author, and false if it is the spec.user that a service has set.
	IsAuthor bool
	// Policy selects the objects under one MountPolicy, or under all if it is "". A service should set its own policy,
	// because another service may have a different user with the same name.
	Policy string
}

// Owns reports whether an object with this access is the user's.
func (u User) Owns(a v1alpha1.Access) bool {
	hasAuthor := a.Author != nil
	isSameUser := u.Name != "" && u.Name == a.UserName() && u.IsAuthor == hasAuthor
	hasPolicy := u.Policy == "" || u.Policy == a.PolicyName()
	return isSameUser && hasPolicy
}

// ObjectName converts a name that a service's user chose to the name of the Workspace or MountSnapshot object. Two
// users never get the same object name. This package's mounts and calls take object names, so convert every name that
// comes from a user. If a names an author or no user, ObjectName only escapes a name such as thread_Abc.
func ObjectName(a v1alpha1.Access, name string) string {
	name = objectname.Escape(name)
	if a.Author != nil {
		return name
	}
	return objectname.Prefix(a.PolicyName(), a.User) + name
}

// PlainName reverses [ObjectName], and returns the name that the user chose.
func PlainName(object string) string { return objectname.Plain(object) }

func (u User) selector() fields.Selector {
	if u.IsAuthor {
		return fields.OneTermEqualSelector("spec.author.name", u.Name)
	}
	return fields.SelectorFromSet(fields.Set{"spec.user": u.Name, "spec.author.name": ""})
}

// List returns the workspaces of all users in a namespace. The namespace "" means all namespaces.
func (c *Workspaces) List(ctx context.Context, namespace string) ([]v1alpha1.Workspace, error) {
	return list[v1alpha1.Workspace](ctx, c.api.Get(), workspacesResource, namespace)
}

// ListOf returns one user's workspaces in a namespace, with one request that the API server filters. The namespace ""
// means all namespaces.
func (c *Workspaces) ListOf(ctx context.Context, namespace string, user User) ([]v1alpha1.Workspace, error) {
	if user.Name == "" {
		return nil, errNoUserName
	}
	found, err := listSelected[v1alpha1.Workspace](ctx, c.api, workspacesResource, namespace, user.selector())
	return slices.DeleteFunc(found, func(w v1alpha1.Workspace) bool { return !user.Owns(w.Spec.Access) }), err
}

// listSelected asks the API server for only the objects that match a selector. Kubernetes 1.30 cannot select by the
// fields of a custom resource. There it returns all objects, so the caller must filter them too.
func listSelected[T any, P object[T]](ctx context.Context, api rest.Interface, resource, namespace string, selector fields.Selector) ([]T, error) {
	return listSelectedBy[T, P](ctx, api.Get, resource, namespace, selector)
}

// listSelectedBy is like listSelected, for a request that has further parameters.
func listSelectedBy[T any, P object[T]](ctx context.Context, request func() *rest.Request, resource, namespace string, selector fields.Selector) ([]T, error) {
	found, err := list[T, P](ctx, request().Param("fieldSelector", selector.String()), resource, namespace)
	if apierrors.IsBadRequest(err) {
		return list[T, P](ctx, request(), resource, namespace)
	}
	return found, err
}

// list returns objects of one of our custom resources. Those that cannot be decoded are placeholders (package decode).
func list[T any, P object[T]](ctx context.Context, r *rest.Request, resource, namespace string) ([]T, error) {
	response, err := sendRaw(ctx, r, resource, namespace, nil)
	if err != nil {
		return nil, fmt.Errorf("list the %s: %w", resource, err)
	}
	return decode.List[T, P](response)
}

// Objects are the custom resources that users own.
type Objects struct {
	// Bindings includes the sandboxes.
	Bindings   []v1alpha1.MountBinding
	Workspaces []v1alpha1.Workspace
	Snapshots  []v1alpha1.MountSnapshot
	Retained   []v1alpha1.RetainedData
}

// Len returns the number of objects.
func (o Objects) Len() int {
	return len(o.Bindings) + len(o.Workspaces) + len(o.Snapshots) + len(o.Retained)
}

// Of returns the objects that [Users.Delete] deletes for a user. The result omits the retained data of other clusters.
// Forks precede the other workspaces.
func (o Objects) Of(user User) Objects {
	forks := filter(o.Workspaces, func(w *v1alpha1.Workspace) bool { return w.Spec.Fork != nil })
	others := filter(o.Workspaces, func(w *v1alpha1.Workspace) bool { return w.Spec.Fork == nil })
	return Objects{
		Bindings:   filter(o.Bindings, func(b *v1alpha1.MountBinding) bool { return user.Owns(b.Spec.Access) }),
		Workspaces: filter(slices.Concat(forks, others), func(w *v1alpha1.Workspace) bool { return user.Owns(w.Spec.Access) }),
		Snapshots:  filter(o.Snapshots, func(s *v1alpha1.MountSnapshot) bool { return user.Owns(s.Spec.Access) }),
		Retained: filter(o.Retained, func(r *v1alpha1.RetainedData) bool {
			return user.Owns(r.Data.Owner.Access()) && r.Data.Reason != v1alpha1.RetainedOtherCluster
		}),
	}
}

func filter[T any](all []T, keep func(*T) bool) (kept []T) {
	for i := range all {
		if keep(&all[i]) {
			kept = append(kept, all[i])
		}
	}
	return kept
}

// Users lists and deletes the objects that users own. It needs the ClusterRole node-mounts-user or node-mounts-service.
// Its errors wrap [ErrNoController], the context's error or an API error, unless stated otherwise.
type Users struct {
	// Progress, unless nil, is called every few seconds during the wait for a workspace that a Pod still mounts.
	Progress func(*v1alpha1.Workspace)
	api      rest.Interface
}

// NewUsers returns a client for users' objects. The REST client may be that of any API group.
func NewUsers(api rest.Interface) *Users { return &Users{api: api} }

// Objects returns the objects of all users in a namespace. The namespace "" means all namespaces.
func (c *Users) Objects(ctx context.Context, namespace string) (Objects, error) {
	return c.selectObjects(ctx, namespace, fields.Everything(), fields.Everything())
}

// selectObjects returns all MountSnapshots, and at least the selected objects of the other kinds.
func (c *Users) selectObjects(ctx context.Context, namespace string, owner, retained fields.Selector) (all Objects, err error) {
	// Each kind is read before those that its objects can turn into, so that none slips between two lists.
	if all.Bindings, err = listSelected[v1alpha1.MountBinding](ctx, c.api, bindingsResource, namespace, owner); err != nil {
		return Objects{}, err
	}
	if all.Workspaces, err = listSelected[v1alpha1.Workspace](ctx, c.api, workspacesResource, namespace, owner); err != nil {
		return Objects{}, err
	}
	if all.Snapshots, err = list[v1alpha1.MountSnapshot](ctx, c.api.Get(), snapshotsResource, namespace); err != nil {
		return Objects{}, err
	}
	all.Retained, err = listSelected[v1alpha1.RetainedData](ctx, c.api, retainedResource, namespace, retained)
	return all, err
}

// Delete permanently deletes a user's sandboxes, MountBindings, Workspaces and MountSnapshots, and purges their files
// and the user's retained data. The namespace "" means all namespaces. Delete returns once nothing is left, and can be
// repeated. It does not delete Secrets or home folders.
//
// found is false if the user had no objects, as after an earlier deletion, or with a wrong name, policy or namespace.
func (c *Users) Delete(ctx context.Context, namespace string, user User) (found bool, _ error) {
	if user.Name == "" {
		return false, errNoUserName
	}
	var waitErr error // names what the last round has waited for in vain
	for wasEmpty := false; ; {
		owned, err := c.deleteAll(ctx, namespace, user)
		found = found || owned.Len() > 0
		if err != nil {
			return found, errors.Join(err, waitErr)
		}
		isEmpty := owned.Len() == 0
		switch {
		case isEmpty && wasEmpty:
			return found, nil
		case isEmpty:
			waitErr = sleep(ctx, settleTime)
		default:
			waitErr = c.waitDeleted(ctx, owned)
		}
		isRelistDue := errors.Is(waitErr, context.DeadlineExceeded) && ctx.Err() == nil
		if waitErr != nil && !isRelistDue {
			return found, waitErr
		}
		wasEmpty = isEmpty
	}
}

// deleteAll requests all deletions and waits for none, so that a workspace on a lost node keeps nothing else. Sandboxes
// and bindings go first: they keep workspaces mounted, and their templates create them. Forks are next, because the purge
// of their parent, retained or not, waits for theirs.
func (c *Users) deleteAll(ctx context.Context, namespace string, user User) (Objects, error) {
	all, err := c.selectObjects(ctx, namespace, user.selector(), fields.OneTermEqualSelector("data.owner.user", user.Name))
	if err != nil {
		return Objects{}, err
	}
	owned := all.Of(user)
	var errs []error
	for i := range owned.Bindings {
		errs = append(errs, NewMountBindings(c.api).Delete(ctx, &owned.Bindings[i]))
	}
	for i := range owned.Workspaces {
		errs = append(errs, NewWorkspaces(c.api).purge(ctx, &owned.Workspaces[i]))
	}
	for i := range owned.Snapshots {
		errs = append(errs, NewSnapshots(c.api).Delete(ctx, &owned.Snapshots[i]))
	}
	for i := range owned.Retained {
		errs = append(errs, NewRetained(c.api).requestPurge(ctx, &owned.Retained[i]))
	}
	// The next list has an object that was replaced or adopted meanwhile.
	errs = slices.DeleteFunc(errs, func(err error) bool { return apierrors.IsNotFound(err) || apierrors.IsConflict(err) })
	return owned, errors.Join(errs...)
}

func waitsForFinalizers(kind string, o metav1.Object) error {
	message := fmt.Sprintf("the deletion of the %s %s/%s waits for its finalizers %q", kind, o.GetNamespace(), o.GetName(), o.GetFinalizers())
	return &MountError{Reason: v1alpha1.ReasonInProgress, Message: message}
}

// waitDeleted returns context.DeadlineExceeded, and what it waits for, after relistInterval.
func (c *Users) waitDeleted(ctx context.Context, owned Objects) error {
	ctx, cancel := context.WithTimeout(ctx, relistInterval)
	defer cancel()
	for i := range owned.Bindings {
		_, err := waitFor(ctx, c.api, bindingsResource, &owned.Bindings[i], func(o *v1alpha1.MountBinding) (bool, error) {
			return false, waitsForFinalizers("MountBinding", o)
		})
		if ignoreNotFound(err) != nil {
			return err
		}
	}
	for i := range owned.Workspaces {
		w := &owned.Workspaces[i]
		if c.Progress != nil && w.Status.PodName != "" {
			c.Progress(w)
		}
		_, err := waitFor(ctx, c.api, workspacesResource, w, func(w *v1alpha1.Workspace) (bool, error) { return false, readyError(w) })
		if ignoreNotFound(err) != nil {
			return err
		}
	}
	for i := range owned.Snapshots {
		if err := NewSnapshots(c.api).WaitDeleted(ctx, &owned.Snapshots[i]); err != nil {
			return err
		}
	}
	for i := range owned.Retained {
		if err := NewRetained(c.api).WaitGone(ctx, &owned.Retained[i]); err != nil {
			return err
		}
	}
	return nil
}
