package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/util/rand"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
)

const (
	// nameSuffixLength is the number of random characters in a generated name, as in those of the API server.
	nameSuffixLength = 5
	// maxNamedForks is how many forks an error names.
	maxNamedForks = 5
)

// ForkOptions are the settings of a fork, which are all optional.
type ForkOptions struct {
	// Name is the name of the new workspace, which must not exist yet. By default a name is generated. If the forked
	// workspace was named with [ObjectName], pass a plain name: Fork adds the same user's prefix.
	Name string
	// Temporary makes a fork with a Name temporary. A fork with a generated name always is.
	Temporary bool
	// Target defaults to the last target of the workspace that is forked.
	Target string
	// Owner is the "uid:gid" of the files, and defaults to the Pod's user. AllowExec allows executing the files, and
	// defaults to true.
	Owner     string
	AllowExec *bool
	// Size limits the fork's changes, History selects the checkpoints to keep, and IdleTTLSeconds deletes the fork when
	// it is unused. [v1alpha1.WorkspaceSpec] documents their defaults.
	Size           *resource.Quantity
	History        v1alpha1.History
	IdleTTLSeconds int32
}

// Fork is a mounted fork. To end it, call [MountBindings.Unmount], and then [Workspaces.Delete].
type Fork struct {
	Workspace *v1alpha1.Workspace
	Binding   *v1alpha1.MountBinding
}

// Fork mounts a new workspace that starts from a checkpoint, and waits until the Pod sees it. To fork the
// present state, pass the result of [Workspaces.Save]. The fork gets the user and the policy of the checkpoint's
// workspace. The Pod must be in the same namespace, and pod.UID must be set. Pass the result of [WhoAmI] as caller, or
// nil for a service.
//
// A refusal is a [*MountError]. After any error, Fork deletes its MountBinding, and also the fork unless a Pod has used
// it. This cleanup takes up to 20 more seconds, even if ctx has ended.
func (c *Workspaces) Fork(ctx context.Context, of Checkpoint, pod PodRef, options ForkOptions, caller *v1alpha1.Author) (Fork, error) {
	desired, err := c.forkBinding(ctx, of, pod, options, caller)
	if err != nil {
		return Fork{}, err
	}
	fork, err := c.mountFork(ctx, desired)
	if err == nil {
		return fork, nil
	}
	if undoErr := c.undoFork(context.WithoutCancel(ctx), desired); undoErr != nil {
		return Fork{}, errors.Join(err, fmt.Errorf("the fork %s may remain: %w", desired.Spec.Mounts[0].Workspace.Name, undoErr))
	}
	return Fork{}, err
}

// forkBinding returns the binding whose template creates a fork. It changes nothing.
func (c *Workspaces) forkBinding(ctx context.Context, of Checkpoint, pod PodRef, options ForkOptions, caller *v1alpha1.Author) (*v1alpha1.MountBinding, error) {
	if pod.Namespace != of.Namespace {
		return nil, fmt.Errorf("a workspace of the namespace %s cannot be forked into a Pod of %s", of.Namespace, pod.Namespace)
	}
	if err := of.requireSaved(); err != nil {
		return nil, err
	}
	origin, err := c.Require(ctx, of.Namespace, of.Workspace)
	if err != nil {
		return nil, err
	}
	access := origin.Spec.Access
	if access.Author != nil {
		if caller == nil || caller.Name != access.Author.Name {
			return nil, &MountError{Reason: v1alpha1.ReasonPolicyDenied, Message: "the workspace " + origin.Name + " belongs to another user, and only its owner can fork it"}
		}
		access.Author = caller // admission refuses a group that they have left
	}
	target := cmp.Or(options.Target, origin.Status.Target)
	if target == "" {
		return nil, fmt.Errorf("the fork needs a target, because the workspace %s has never been mounted", origin.Name)
	}
	userPrefix, plain := objectname.Split(origin.Name)
	prefix := strings.ReplaceAll(fmt.Sprintf("%.52s-fork-", plain), ".", "-")
	name := userPrefix + objectname.Escape(cmp.Or(options.Name, prefix+rand.String(nameSuffixLength)))
	if err := c.checkNameIsFree(ctx, of.Namespace, name); err != nil {
		return nil, err
	}
	isTemporary := options.Temporary || options.Name == ""
	template := &v1alpha1.WorkspaceTemplate{
		Fork:      &v1alpha1.ForkSource{Workspace: origin.Name, Checkpoint: of.Number, Digest: of.Digest, Persistent: !isTemporary},
		Temporary: isTemporary, Size: options.Size, History: options.History, IdleTTLSeconds: options.IdleTTLSeconds,
	}
	binding := NewBinding(pod, access, v1alpha1.Mount{
		Target: target, Owner: options.Owner, AllowExec: options.AllowExec,
		Workspace: &v1alpha1.WorkspaceSource{Name: name, Template: template},
	})
	// With a known name, undoFork finds the binding even if the response to its creation is lost.
	binding.Name = binding.GenerateName + rand.String(nameSuffixLength)
	return binding, nil
}

// checkNameIsFree keeps a fork's template from replacing an existing workspace, and undoFork from deleting one.
func (c *Workspaces) checkNameIsFree(ctx context.Context, namespace, name string) error {
	_, err := c.Get(ctx, namespace, name)
	if err == nil {
		return apierrors.NewAlreadyExists(v1alpha1.GroupVersion.WithResource(workspacesResource).GroupResource(), name)
	}
	return ignoreNotFound(err)
}

func (c *Workspaces) mountFork(ctx context.Context, desired *v1alpha1.MountBinding) (Fork, error) {
	bindings := NewMountBindings(c.api)
	written, err := bindings.Apply(ctx, desired)
	if err != nil {
		return Fork{}, err
	}
	ready, err := bindings.Wait(ctx, written)
	if err != nil {
		return Fork{}, err
	}
	w, err := c.Get(ctx, desired.Namespace, desired.Spec.Mounts[0].Workspace.Name)
	return Fork{Workspace: w, Binding: ready}, err
}

// undoFork deletes what mountFork has created. A lagging controller may still create the fork later.
func (c *Workspaces) undoFork(ctx context.Context, desired *v1alpha1.MountBinding) error {
	ctx, cancel := context.WithTimeout(ctx, 2*withdrawTimeout)
	defer cancel()
	if err := NewMountBindings(c.api).withdraw(ctx, desired.Namespace, desired.Name); err != nil {
		return err
	}
	source := desired.Spec.Mounts[0].Workspace
	w, err := c.Get(ctx, desired.Namespace, source.Name)
	switch {
	case err != nil:
		return ignoreNotFound(err)
	case !source.Template.Continues(w.Spec): // another call has taken the name
		return nil
	case w.Status.Writer != "" || w.Status.Target != "": // a checkpoint proves nothing, because a fork of a fork starts with one
		return errors.New("a Pod has used it, so it is kept")
	case !w.Spec.IsTemporary(): // it may have adopted the retained files of a fork with its name
		return storedObject{w, c.api, workspacesResource}.deleteAndRetain(ctx)
	}
	return c.purge(ctx, w)
}

// withdraw deletes a binding, if it exists. It first gives the controller time to see the binding without its mounts,
// so that their templates create nothing afterwards.
func (c *MountBindings) withdraw(ctx context.Context, namespace, name string) error {
	binding, err := c.Get(ctx, namespace, name)
	if err != nil {
		return ignoreNotFound(err)
	}
	if cleared, err := c.Clear(ctx, binding); err == nil {
		waitCtx, cancel := context.WithTimeout(ctx, withdrawTimeout)
		defer cancel()
		_, _ = c.WaitAccepted(waitCtx, cleared) // whatever the result, the deletion revokes the mounts
	}
	return c.Delete(ctx, binding)
}

// Promote replaces the files of the workspace named into with the files of a fork's checkpoint, without merging. To
// promote the fork's current state, pass the result of [Workspaces.Save]. into names the fork's parent or another fork
// of the same checkpoint; "" means the workspace that was forked. The fork is unchanged.
//
// Promote fails with [v1alpha1.ReasonParentChanged] if the files or the Git refs of into have changed since the fork
// started, or since its last promotion, unless you pass [Force] or [OverwriteIgnored]. Logs, caches and build output
// that Git ignores do not count. To undo a promotion, rewind to the result's Previous. [Workspaces.Rewind] documents
// caller, the other errors and cancellation.
func (c *Workspaces) Promote(ctx context.Context, of Checkpoint, into string, caller *v1alpha1.Author, options ...Option) (Rewound, error) {
	fork, err := c.Require(ctx, of.Namespace, of.Workspace)
	if err != nil {
		return Rewound{}, err
	}
	if fork.Spec.Fork == nil {
		return Rewound{}, fmt.Errorf("the workspace %s is not a fork, so it cannot be promoted", fork.Name)
	}
	return c.rewind(ctx, cmp.Or(into, fork.Spec.Fork.Workspace), of, options, caller)
}

// checkNoForks refuses the purge of a parent if one of its forks exists and is not being deleted, or is retained. The
// controller would accept that purge, and carry it out whenever the last fork is gone.
func (c *Workspaces) checkNoForks(ctx context.Context, namespace, parent string, forks []string) error {
	var remaining []string
	listRetained := sync.OnceValue(func() []v1alpha1.RetainedData {
		all, _ := NewRetained(c.api).List(ctx, namespace) // without it, the purge only waits
		return all
	})
	for _, name := range forks {
		fork, err := c.Get(ctx, namespace, name)
		if ignoreNotFound(err) != nil {
			return fmt.Errorf("read the fork %s: %w", name, err)
		}
		remains := err == nil && fork.Spec.Fork != nil && fork.DeletionTimestamp == nil
		if remains {
			remaining = append(remaining, name)
		}
		isRetainedFork := func(r v1alpha1.RetainedData) bool {
			return r.Data.Name == name && r.Data.Workspace != nil && r.Data.Workspace.Fork != nil && !v1alpha1.PurgeRequested(&r)
		}
		if err != nil && slices.ContainsFunc(listRetained(), isRetainedFork) {
			remaining = append(remaining, name+" (retained)")
		}
		if len(remaining) > maxNamedForks {
			break
		}
	}
	if len(remaining) == 0 {
		return nil
	}
	return &MountError{Reason: v1alpha1.ReasonCheckpointPinned, Message: "the files of " + parent + " are needed by its forks: " + nameForks(remaining)}
}

func nameForks(names []string) string {
	if len(names) > maxNamedForks {
		return strings.Join(names[:maxNamedForks], ", ") + " and more"
	}
	return strings.Join(names, ", ")
}
