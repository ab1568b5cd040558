package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// ErrNoDirectory means that [Workspaces.Choose] has found no workspace's directory with the ID in the namespace.
var ErrNoDirectory = errors.New("has no workspace's directory with the ID")

// Choice selects one of the directories that the store has for a workspace's name and owner.
type Choice struct {
	// StoreID is the Status.StoreID of the workspace, or that of its retained data.
	StoreID string
	// Force allows another directory than the present one while the workspace is mounted. A sandbox whose workdir it is
	// ends. For any other Pod, the choice waits for the unmount.
	Force bool
	// Caller is the result of [WhoAmI], or nil for a service.
	Caller *v1alpha1.Author
}

// Choose resolves [v1alpha1.ConditionDuplicateData], and returns the workspace once it uses the chosen directory. The other
// directories are set aside and kept, so the choice can be revised. Choose can be repeated after any error.
//
// Another directory than the present one needs a new Workspace object, which keeps the metadata and the settings of the
// old one. While the workspace is mounted, the error is then a [*MountError] with [v1alpha1.ReasonWorkspaceInUse].
func (c *Workspaces) Choose(ctx context.Context, namespace string, choice Choice) (*v1alpha1.Workspace, error) {
	workspaces, err := c.List(ctx, namespace)
	if err != nil {
		return nil, err
	}
	retained, err := NewRetained(c.api).List(ctx, namespace)
	if err != nil {
		return nil, err
	}
	retained = filter(retained, func(r *v1alpha1.RetainedData) bool { return r.IsInOwnNamespace() && r.Data.Workspace != nil })
	inUse := filter(workspaces, func(w *v1alpha1.Workspace) bool { return w.Prepared() && w.Status.StoreID == choice.StoreID })
	chosen := filter(retained, func(r *v1alpha1.RetainedData) bool { return r.Data.StoreID == choice.StoreID })
	switch {
	case len(inUse) > 0:
		return c.keepDirectory(ctx, &inUse[0], retained)
	case len(chosen) == 0:
		return nil, fmt.Errorf("the namespace %s %w %.80q", namespace, ErrNoDirectory, choice.StoreID)
	}
	var old *v1alpha1.Workspace
	if namesakes := filter(workspaces, func(w *v1alpha1.Workspace) bool { return w.Name == chosen[0].Data.Name }); len(namesakes) > 0 {
		old = &namesakes[0]
	}
	next, err := successorOf(old, chosen[0].Data, choice.Caller)
	if err != nil {
		return nil, err
	}
	rejected := slices.DeleteFunc(duplicateIDs(next, retained), func(id string) bool { return id == choice.StoreID })
	if old != nil && old.Prepared() {
		rejected = append(rejected, old.Status.StoreID)
	}
	metav1.SetMetaDataAnnotation(&next.ObjectMeta, v1alpha1.SetAsideAnnotation, strings.Join(rejected, ","))
	return c.replace(ctx, old, next, choice)
}

func duplicateIDs(w *v1alpha1.Workspace, retained []v1alpha1.RetainedData) (ids []string) {
	for _, r := range retained {
		if r.Data.Duplicates(w) {
			ids = append(ids, r.Data.StoreID)
		}
	}
	return ids
}

// keepDirectory sets the other directories of a workspace aside. Its error reports any that remains, because that is not
// in the namespace yet.
func (c *Workspaces) keepDirectory(ctx context.Context, w *v1alpha1.Workspace, retained []v1alpha1.RetainedData) (*v1alpha1.Workspace, error) {
	if w.DeletionTimestamp != nil {
		return nil, readyError(w)
	}
	rejected := duplicateIDs(w, retained)
	metadata := map[string]any{"uid": w.UID, "annotations": map[string]string{v1alpha1.SetAsideAnnotation: strings.Join(rejected, ",")}}
	if err := patchMetadata(ctx, c.api, workspacesResource, w, metadata); err != nil {
		return nil, fmt.Errorf("set the other directories of %s aside: %w", w.Name, err)
	}
	w, err := c.follow(ctx, w, func(w *v1alpha1.Workspace) bool {
		reported := meta.FindStatusCondition(w.Status.Conditions, v1alpha1.ConditionDuplicateData)
		return reported == nil || !slices.ContainsFunc(rejected, func(id string) bool { return strings.Contains(reported.Message, id) })
	})
	if err != nil {
		return nil, err
	}
	return w, problem(w, v1alpha1.ConditionDuplicateData, metav1.ConditionTrue)
}

// successorOf returns the Workspace that adopts data in place of old, which is nil if there is none. It has none of the
// old one's requests, because those name the checkpoints of another directory.
func successorOf(old *v1alpha1.Workspace, data v1alpha1.RetainedDirectory, caller *v1alpha1.Author) (*v1alpha1.Workspace, error) {
	next := &v1alpha1.Workspace{
		TypeMeta:   metav1.TypeMeta{APIVersion: v1alpha1.GroupVersion.String(), Kind: "Workspace"},
		ObjectMeta: metav1.ObjectMeta{Namespace: data.Namespace, Name: data.Name},
		Spec:       data.Workspace.Spec(data.Owner.Access()),
	}
	isCallers := data.Owner.Author && caller != nil && caller.Name == data.Owner.User
	switch {
	case old == nil && data.Owner.Author && !isCallers: // the data does not record the author's groups
		return nil, &MountError{Reason: v1alpha1.ReasonWorkspaceNotFound, Message: fmt.Sprintf("the Workspace %s does not exist, and %s must create it first", data.Name, data.Owner.User)}
	case old == nil:
	case !data.Owner.Is(old.Spec.Access):
		return nil, &MountError{Reason: v1alpha1.ReasonPolicyDenied, Message: fmt.Sprintf("the Workspace %s belongs to another user than the directory %s", old.Name, data.StoreID)}
	default:
		next.Labels, next.Annotations, next.OwnerReferences = old.Labels, maps.Clone(old.Annotations), old.OwnerReferences
		inheritSettings(&next.Spec, old.Spec)
	}
	if isCallers {
		next.Spec.Author = caller // admission refuses a group that they have left
	}
	delete(next.Annotations, v1alpha1.PurgeAnnotation)
	metav1.SetMetaDataAnnotation(&next.ObjectMeta, v1alpha1.StoreIDAnnotation, data.StoreID)
	return next, nil
}

func inheritSettings(spec *v1alpha1.WorkspaceSpec, old v1alpha1.WorkspaceSpec) {
	if old.Author != nil { // a service's data stays under its own policy
		spec.Access = old.Access
	}
	spec.SaveIntervalSeconds, spec.IdleTTLSeconds, spec.FromTemplate = old.SaveIntervalSeconds, old.IdleTTLSeconds, old.FromTemplate
	if old.Size != nil && old.Size.Cmp(*cmp.Or(spec.Size, old.Size)) >= 0 {
		spec.Size = old.Size
	}
}

// replace deletes old, which may be nil, and retains its files. It then creates next, and waits for its adoption.
func (c *Workspaces) replace(ctx context.Context, old, next *v1alpha1.Workspace, choice Choice) (*v1alpha1.Workspace, error) {
	if old != nil {
		// Admission comes before the check of the name.
		_, err := sendRaw(ctx, withJSON(c.api.Post().Param("dryRun", metav1.DryRunAll)), workspacesResource, next.Namespace, next)
		if err != nil && !apierrors.IsAlreadyExists(err) {
			return nil, fmt.Errorf("check that the Workspace %s can be created again: %w", next.Name, err)
		}
		if err := c.vacate(ctx, old, choice.Force); err != nil {
			return nil, err
		}
	}
	created, err := send[v1alpha1.Workspace](ctx, withJSON(c.api.Post()), workspacesResource, next.Namespace, next)
	if apierrors.IsAlreadyExists(err) { // a mount or GitOps was faster, and its Workspace waits for the choice
		created, err = c.annotateChoice(ctx, next)
	}
	if err != nil {
		return nil, fmt.Errorf("create the Workspace %s again: %w", next.Name, err)
	}
	return waitFor(ctx, c.api, workspacesResource, created, func(w *v1alpha1.Workspace) (bool, error) {
		reason := w.ReadyCondition().Reason
		switch {
		case w.Prepared() && w.Status.StoreID == choice.StoreID:
			return true, nil
		case w.Prepared():
			return true, fmt.Errorf("the Workspace %s was meanwhile created with the directory %s: repeat the choice", w.Name, w.Status.StoreID)
		}
		return v1alpha1.Explain(reason).State == v1alpha1.MountFailed && reason != v1alpha1.ReasonDuplicateData, readyError(w)
	})
}

// vacate deletes a workspace, retains its files, and waits until its name is free.
func (c *Workspaces) vacate(ctx context.Context, w *v1alpha1.Workspace, force bool) error {
	// Unlike a plain deletion, this needs the final save to end, so it also refuses a writer that no MountBinding shows.
	if w.Status.Writer != "" && !force && w.DeletionTimestamp == nil {
		return &MountError{Reason: v1alpha1.ReasonWorkspaceInUse, Message: fmt.Sprintf("the Pod %s has mounted the workspace %s", w.Status.PodName, w.Name)}
	}
	var options []Option
	if force {
		options = append(options, Force)
	}
	if err := c.DeleteAndRetain(ctx, w, options...); err != nil {
		return err
	}
	_, err := c.follow(ctx, w, func(*v1alpha1.Workspace) bool { return false })
	return ignoreNotFound(err)
}

// annotateChoice gives the existing Workspace with the name of next that one's annotations, and returns it.
func (c *Workspaces) annotateChoice(ctx context.Context, next *v1alpha1.Workspace) (*v1alpha1.Workspace, error) {
	if err := patchMetadata(ctx, c.api, workspacesResource, next, map[string]any{"annotations": next.Annotations}); err != nil {
		return nil, err
	}
	return c.Get(ctx, next.Namespace, next.Name)
}
