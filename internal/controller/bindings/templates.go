package bindings

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// template is the workspace template of one mount.
type template struct {
	*v1alpha1.WorkspaceTemplate
	object *v1alpha1.MountBinding
	name   string // of the Workspace
}

// templateOf returns the template of one of an object's mounts, or false if it has none.
func templateOf(o *v1alpha1.MountBinding, m v1alpha1.Mount) (template, bool) {
	if m.Workspace == nil || m.Workspace.Template == nil {
		return template{}, false
	}
	return template{m.Workspace.Template, o, m.Workspace.Name}, true
}

// digest identifies one version of a template. Each version is applied once, so that a Workspace that its user has
// deleted or edited stays so, and two objects with different templates do not undo each other's changes.
func (t template) digest() string {
	text, _ := json.Marshal([]any{t.name, t.WorkspaceTemplate, t.object.Spec.UserID(), t.object.Spec.PolicyName()}) // cannot fail for these types
	digest := sha256.Sum256(text)
	return fmt.Sprintf("%x", digest[:12])
}

// templateProgress is how far the controller has come with one version of a template.
type templateProgress struct {
	applied    bool
	created    bool      // the Workspace was created from the template; known once it is applied
	createdUID types.UID // of the Workspace that the last step has created
	failure    error     // an *access.Problem, if the last step has failed
}

// progressOf returns the progress of an object's templates by their digests. After a restart, the object's status
// says which ones are applied.
func (s *shared) progressOf(o *v1alpha1.MountBinding) map[string]templateProgress {
	if remembered, known := s.templates.get(o); known {
		return remembered
	}
	restored := map[string]templateProgress{}
	for _, w := range o.Status.Workspaces {
		if w.AppliedTemplate != "" {
			restored[w.AppliedTemplate] = templateProgress{applied: true, created: w.Created}
		}
	}
	return restored
}

// templateReconciler creates, updates and replaces Workspaces as the templates of MountBindings ask. nextStep decides
// what to do; docs/design/tenancy.md#templates gives the reasons for this design.
type templateReconciler struct{ *shared }

// SetupWithManager registers the reconciler, if workspaces are enabled.
func (r *templateReconciler) SetupWithManager(mgr ctrl.Manager) error {
	if !r.Workspaces {
		return nil
	}
	b := ctrl.NewControllerManagedBy(mgr).Named("templates").
		WithOptions(access.TakeTurns(controllerOptions(statusWorkers), r.client, &v1alpha1.MountBinding{})).
		WatchesRawSource(r.templateTrigger.source(enqueue(r.mapPodToObjects))).
		WatchesRawSource(r.objectTemplateTrigger.source(&handler.EnqueueRequestForObject{}))
	r.Bindings.Watch(b, &handler.EnqueueRequestForObject{}, ignoreStatusUpdates())
	r.watchPolicies(b, mapToSelf)
	r.watchSnapshots(b, mapToSelf)
	return b.Complete(informers.OnceSynced(r, r.Pods, r.Bindings, r.workspaces, r.snapshots, r.retained))
}

// Reconcile advances an object's templates. It stops after one write, whose event causes the next reconcile: the cache
// then has the Workspace, and counts it against the limits.
func (r *templateReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var o v1alpha1.MountBinding
	if err := r.client.Get(ctx, req.NamespacedName, &o); err != nil {
		r.templates.delete(req.NamespacedName)
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	if o.DeletionTimestamp != nil || decode.Problem(&o) != "" {
		return ctrl.Result{}, nil
	}
	previous := r.progressOf(&o)
	next := map[string]templateProgress{}
	var wrote bool
	var errs []error
	for _, m := range o.Spec.Mounts {
		t, hasTemplate := templateOf(&o, m)
		if !hasTemplate {
			continue
		}
		progress := previous[t.digest()]
		if !progress.applied && !wrote {
			var err error
			wrote, err = r.advance(ctx, t, &progress)
			errs = append(errs, err)
		}
		next[t.digest()] = progress
	}
	r.remember(ctx, &o, previous, next)
	if err := errors.Join(errs...); err != nil {
		return ctrl.Result{}, err
	}
	for _, progress := range next {
		if progress.failure != nil { // a limit or a quota can be freed without an event for this object
			return ctrl.Result{RequeueAfter: limitRetryInterval}, nil
		}
	}
	return ctrl.Result{}, nil
}

// remember stores the progress of an object's templates, and has its Pods and its status reconciled.
func (r *templateReconciler) remember(ctx context.Context, o *v1alpha1.MountBinding, previous, next map[string]templateProgress) {
	if len(previous) == 0 && len(next) == 0 {
		return
	}
	r.templates.set(o, next)
	pods, _ := r.podsFor(ctx, o) // reads only the cache
	for i := range pods {
		notify(ctx, &pods[i], r.grantTrigger, r.credentialTrigger, r.secretCopyTrigger)
	}
	r.objectStatusTrigger.send(ctx, o)
}

// advance takes a template's next step, and records the result in progress. wrote means that an event of the Workspace
// follows. An error is worth a retry.
func (r *templateReconciler) advance(ctx context.Context, t template, progress *templateProgress) (wrote bool, _ error) {
	progress.failure = nil
	w := r.cachedWorkspace(t.object.Namespace, t.name)
	if w != nil && w.UID == progress.createdUID {
		progress.applied = true
		progress.created = true
		return false, nil
	}
	step, problem := r.nextStep(t, w)
	if problem != nil { // templateProblem reports it, and an event follows when its cause changes
		return false, nil
	}
	if step == stepNone {
		progress.applied = true
		return false, nil
	}

	err := r.take(ctx, step, t, w, progress)
	_, isProblem := errors.AsType[*access.Problem](err)
	switch {
	case err == nil, isCacheBehind(err):
		return true, nil
	case isProblem:
		progress.failure = err
	case apierrors.IsForbidden(err), apierrors.IsInvalid(err):
		progress.failure = access.Problemf(v1alpha1.ReasonWorkspaceRefused, "the API server refuses the Workspace %s: %v", t.name, err)
	default:
		progress.failure = waitingProblem("retrying to write the Workspace %s after an error: %v", t.name, err)
		return false, fmt.Errorf("writing the Workspace %s: %w", t.name, err)
	}
	return false, nil
}

// isCacheBehind reports whether a write has failed because the API server has a newer version than the cache.
func isCacheBehind(err error) bool {
	return apierrors.IsAlreadyExists(err) || apierrors.IsConflict(err) || apierrors.IsNotFound(err)
}

// take makes the request of a step. Each is conditional on the version w, on which the decision was based.
func (r *templateReconciler) take(ctx context.Context, step templateStep, t template, w *v1alpha1.Workspace, progress *templateProgress) error {
	switch step {
	case stepCreate:
		return r.create(ctx, t, progress)
	case stepUpdate:
		return r.update(ctx, t, w)
	case stepAbandon:
		spec := *w.Spec.DeepCopy()
		spec.Abandon = w.UID
		return r.patchSpec(ctx, w, spec)
	default:
		return r.client.Delete(ctx, w.DeepCopy(), client.Preconditions{UID: &w.UID, ResourceVersion: &w.ResourceVersion})
	}
}

// create creates the Workspace without an owner, so that it outlives the MountBinding.
func (r *templateReconciler) create(ctx context.Context, t template, progress *templateProgress) error {
	if err := r.checkObjectLimits(ctx, t.object); err != nil && t.HomeOf == "" {
		return err
	}
	w := &v1alpha1.Workspace{
		ObjectMeta: metav1.ObjectMeta{Namespace: t.object.Namespace, Name: t.name},
		Spec:       r.newSpec(t),
	}
	if err := r.client.Create(ctx, w); err != nil {
		return err
	}
	progress.createdUID = w.UID
	return nil
}

func (r *templateReconciler) update(ctx context.Context, t template, w *v1alpha1.Workspace) error {
	spec := t.updatedSpec(w)
	if spec.Author != nil {
		spec.Author = t.object.Spec.Author // the same user, with the groups that they have now
	}
	// Admission has checked the MountBinding's policy. To edit the Workspace, its author would need that one's too.
	if spec.PolicyName() != t.object.Spec.PolicyName() {
		denial, err := access.CheckAuthor(ctx, r.client, spec.Access, client.ObjectKey{Namespace: w.Namespace})
		if err != nil {
			return err
		}
		if denial != nil {
			return access.Refused(denial)
		}
	}
	return r.patchSpec(ctx, w, spec)
}

// patchSpec sends a patch, because the cached object lacks most of its metadata.
func (r *templateReconciler) patchSpec(ctx context.Context, w *v1alpha1.Workspace, spec v1alpha1.WorkspaceSpec) error {
	next := w.DeepCopy()
	next.Spec = spec
	return r.client.Patch(ctx, next, client.MergeFromWithOptions(w, client.MergeFromWithOptimisticLock{}))
}

// checkObjectLimits returns a problem if an object's user may not have one more object. Admission checks that too, but
// from counts that lag, and one MountBinding can have 32 templates.
func (s *shared) checkObjectLimits(ctx context.Context, o *v1alpha1.MountBinding) error {
	const remedy = "delete MountBindings, MountSnapshots or Workspaces"
	limit := s.limitsOf(o.Spec.Access).Objects
	if limit == policy.Unlimited {
		return nil
	}
	ofUser, err := s.countObjects(ctx, o.Namespace, o.Spec.UserID())
	if err != nil {
		return err
	}
	if ofUser >= limit {
		return access.Problemf(v1alpha1.ReasonLimitExceeded, "%s", policy.Exceeded(o.Spec.Access, "objects", ofUser, limit, remedy))
	}
	if o.Spec.Author == nil {
		return nil
	}
	ofAuthors, err := s.countObjects(ctx, o.Namespace, allAuthors)
	if err != nil {
		return err
	}
	if ofAuthors >= int64(s.NamespaceObjects) {
		return access.Problemf(v1alpha1.ReasonLimitExceeded,
			"the users of this namespace have %d of the %d objects that the chart's controller.namespaceLimits.objects allows: %s", ofAuthors, s.NamespaceObjects, remedy)
	}
	return nil
}
