package bindings

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/controller/informers"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// An agent reads only the Secrets that a Pod owns. A MountBinding may name another Secret, the original, if that has
// v1alpha1.MountableLabel. The controller then keeps a copy of it that the Pod owns, and the grant names the copy.
//
// If the original must name an owner, that owner's ID is part of the copy's name. An entry can therefore never read a
// copy that was made for another mount of its Pod under other conditions, however late it is revoked.

// maxSecretCopyBackoff is the longest interval between two reads of a Secret that the watch does not cover.
const maxSecretCopyBackoff = time.Minute

// secretUse is how a Pod's grant entries use a Secret that a MountBinding names, the original.
type secretUse struct {
	direct bool // the entries name the original, not the Pod's copy of it
	// synced is true if the copy matches the original, is absent like it, or is not needed. While it is false, the
	// existing entries stay, but no new ones are granted.
	synced bool
	// revoked is true if a Secret with the copy's name has other content. The existing entries are then removed too.
	revoked bool
	problem string // why the mounts do not work, for the status and an Event
	version string // the resource version of the original that the copy has, or ""

	awaitsAPIServer bool // the problem is only an outage of the API server
}

// secretCopyState is the state of one copy of a Pod.
type secretCopyState struct {
	secretUse
	optional bool      // all mounts accept an empty copy in place of an original that does not exist
	watched  string    // the original's resource version in the watch's cache before the last sync
	poll     bool      // the watch may not report the original's next change
	retryAt  time.Time // when to sync again without an event; zero for never
	backoff  time.Duration
}

// secretOf returns the name of the Secret that the agent reads for m, or "".
func secretOf(m grant.Mount) string {
	if m.Kind == grant.KindSecret && m.Secret == "" {
		return m.Source
	}
	return m.Secret
}

// mayNeedSecretCopy reports whether a mount of this kind reads a Secret, and the controller can make this copy of it.
func (s *shared) mayNeedSecretCopy(pod *corev1.Pod, kind grant.Kind, c secret.Copy) bool {
	if !s.CopySecrets || c.Original == "" {
		return false
	}
	info, _ := kind.Info()
	kindReadsSecret := info.NeedsCredentials || kind == grant.KindGit
	nameFits := len(c.Name(string(pod.UID))) <= validation.DNS1123SubdomainMaxLength
	return kindReadsSecret && nameFits && slices.Contains(s.EnabledKinds, kind)
}

// grantReads reports whether a managed entry of a Pod's grant reads the named Secret.
func (s *shared) grantReads(pod *corev1.Pod, name string) bool {
	return slices.ContainsFunc(s.managedMounts(pod), func(m grant.Mount) bool { return secretOf(m) == name })
}

// secretCopyStateOf returns a copy's state from memory. Until it is known, as after a restart, the entries
// keep naming the Secret that they name, so that nothing is remounted.
func (s *shared) secretCopyStateOf(pod *corev1.Pod, c secret.Copy) (state secretCopyState, known bool) {
	states, _ := s.secretCopies.get(pod)
	state, known = states[c]
	if !known {
		state.direct = s.grantReads(pod, c.Original)
		state.version = s.grantedVersion(pod, c)
	}
	return state, known
}

// grantedVersion returns the version of an original that a Pod's grant has announced, or "".
func (s *shared) grantedVersion(pod *corev1.Pod, c secret.Copy) string {
	for _, m := range s.managedMounts(pod) {
		if m.Kind == grant.KindSecret && secretCopyOf(pod, m) == c {
			return m.SecretVersion
		}
	}
	return ""
}

// secretCopyReconciler keeps a Pod-owned copy of each Secret that a Pod's mounts name and that has opted in with
// v1alpha1.MountableLabel. It is separate from credentialReconciler, so that a slow STS delays no copy.
type secretCopyReconciler struct {
	*shared
	// watch has the Secrets that have opted in. It keeps no annotations, because `kubectl apply` repeats the data in one.
	watch   informers.Set
	written credentialStore // the copies that may exist, so that the unused ones are deleted
}

// SetupWithManager registers the reconciler and its watch, if Secrets may be copied.
func (r *secretCopyReconciler) SetupWithManager(mgr ctrl.Manager) error {
	if !r.CopySecrets {
		return nil
	}
	var err error
	r.watch, err = r.Cache.Add(informers.Metadata(corev1.SchemeGroupVersion.WithResource("secrets"), v1alpha1.MountableLabel+"=true"))
	if err != nil {
		return fmt.Errorf("watching mountable Secrets: %w", err)
	}
	b := r.reconcilePods(mgr, "secrets", &r.secretCopyTrigger)
	r.watch.Watch(b, enqueue(r.mapSecretToPods))
	return b.Complete(r.onceSynced(r))
}

// Reconcile syncs the copies of a Pod that are due, and deletes those that it no longer uses.
func (r *secretCopyReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var pod corev1.Pod
	err := r.client.Get(ctx, req.NamespacedName, &pod)
	if apierrors.IsNotFound(err) {
		r.secretCopies.delete(req.NamespacedName)
		r.written.deletePod(req.NamespacedName) // the garbage collector deletes the copies
		return ctrl.Result{}, nil
	}
	if err != nil {
		return ctrl.Result{}, fmt.Errorf("getting the Pod: %w", err)
	}
	desired, err := r.desiredState(ctx, &pod)
	if err != nil {
		return ctrl.Result{}, fmt.Errorf("computing the desired mounts: %w", err)
	}
	if err := r.adoptSecrets(ctx, &r.written, secret.CopyPrefix, pod.Namespace); err != nil {
		return ctrl.Result{}, err
	}
	states := map[secret.Copy]secretCopyState{}
	var deadlines []time.Time
	var used []string
	for c, optional := range r.copiesToSync(&pod, desired.mounts) {
		state := r.syncIfDue(ctx, &pod, c, optional)
		states[c] = state
		if !state.direct {
			used = append(used, c.Name(string(pod.UID)))
		}
		if !state.retryAt.IsZero() && !podinfo.IsFinished(&pod) {
			deadlines = append(deadlines, state.retryAt)
		}
	}
	previous, _ := r.secretCopies.get(&pod)
	r.secretCopies.set(&pod, states)
	if !maps.EqualFunc(previous, states, func(a, b secretCopyState) bool { return a.secretUse == b.secretUse }) {
		notify(ctx, &pod, r.grantTrigger, r.statusTrigger)
	}
	deletions, err := r.deleteUnused(ctx, &r.written, &pod, used)
	if err != nil {
		return ctrl.Result{}, err
	}
	return r.requeueAtFirst(append(deadlines, deletions...)), nil
}

// copiesToSync returns a Pod's copies, and whether each is optional. It includes those of entries whose revocation is
// waiting for the grace period.
func (r *secretCopyReconciler) copiesToSync(pod *corev1.Pod, desired []desiredMount) map[secret.Copy]bool {
	copies, required := map[secret.Copy]bool{}, map[secret.Copy]bool{}
	for _, m := range r.managedMounts(pod) {
		if c, isCopy := secret.ParseCopy(string(pod.UID), m.Secret); isCopy {
			state, _ := r.secretCopyStateOf(pod, c)
			copies[c] = state.optional
		}
	}
	for _, m := range desired {
		if c := m.secretCopy; c.Original != "" {
			isOptional := m.spec.Secret != nil && m.spec.Secret.Optional
			required[c] = required[c] || !isOptional
			copies[c] = !required[c]
		}
	}
	return copies
}

// syncIfDue syncs an original if it is new, has changed or is due for a retry, and returns its state.
func (r *secretCopyReconciler) syncIfDue(ctx context.Context, pod *corev1.Pod, c secret.Copy, optional bool) secretCopyState {
	state, known := r.secretCopyStateOf(pod, c)
	watched := ""
	if o, reported := r.watch.Get(pod.Namespace, c.Original).(client.Object); reported {
		watched = o.GetResourceVersion()
	}
	hasChanged := !known || watched != state.watched || optional != state.optional
	isRetryDue := !state.retryAt.IsZero() && !r.Clock.Now().Before(state.retryAt)
	if hasChanged || isRetryDue {
		use := r.sync(ctx, pod, c, optional, state.secretUse)
		// After a failure no event may follow: a Secret without the label is not watched, and may yet be created with
		// the Pod as its owner.
		failed := !use.synced || use.problem != ""
		watchIsBehind := !use.direct && use.version != watched
		state = secretCopyState{secretUse: use, optional: optional, watched: watched, poll: failed || watchIsBehind, backoff: state.backoff}
	}
	// The copies are not watched either. If a user deletes one, the only sign is that the agent refuses the mount.
	needsRetry := state.poll || r.agentRefuses(pod, c.Original)
	switch {
	case !needsRetry:
		state.retryAt, state.backoff = time.Time{}, 0
	case state.retryAt.IsZero():
		state.backoff = nextBackoff(state.backoff, maxSecretCopyBackoff)
		state.retryAt = r.Clock.Now().Add(jitter(state.backoff))
	}
	return state
}

// agentRefuses reports whether a Pod's agent cannot use an original or its copy.
func (r *secretCopyReconciler) agentRefuses(pod *corev1.Pod, original string) bool {
	status, _ := r.agentStatus(pod)
	return slices.ContainsFunc(r.managedMounts(pod), func(m grant.Mount) bool {
		return secretCopyOf(pod, m).Original == original && status.Failed[m.Target] == grant.CodeSecretRefused
	})
}

// secretCopyOf returns the Secret that a grant entry reads, directly or through a copy, or the zero value.
func secretCopyOf(pod *corev1.Pod, m grant.Mount) secret.Copy {
	c, _ := secret.ParseCopy(string(pod.UID), secretOf(m))
	return c
}

// sync reads an original, and writes or deletes the Pod's copy. previous is how the Pod has used the original so far.
func (r *secretCopyReconciler) sync(ctx context.Context, pod *corev1.Pod, c secret.Copy, optional bool, previous secretUse) secretUse {
	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	name, duplicate := c.Original, c.Name(string(pod.UID))
	needsNoCopy := secretUse{direct: true, synced: true}
	original, err := r.Secrets.Secrets(pod.Namespace).Get(ctx, name, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
		original = nil
	case apierrors.IsForbidden(err) && !r.grantReads(pod, duplicate):
		return needsNoCopy // the agent checks that the Pod owns it
	case err != nil:
		log.FromContext(ctx).Error(err, "failed to read a Secret")
		if previous.direct {
			return secretUse{direct: true}
		}
		return secretUse{problem: "cannot read the Secret " + name + ": see the controller's log", awaitsAPIServer: isOutage(err)}
	case isOwnedBy(original, pod):
		return needsNoCopy
	}
	problem := whyNotMountable(pod.Namespace, c, original)
	if problem != "" && previous.direct { // a mount may outlive the Pod's own Secret, and the agent reports if it does not
		return needsNoCopy
	}
	r.written.set(client.ObjectKeyFromObject(pod), duplicate, credential{exists: true})
	isAbsent := original == nil || original.DeletionTimestamp != nil
	if isAbsent && optional {
		original = &corev1.Secret{}
	} else if problem != "" {
		err := r.deleteCopy(ctx, pod.Namespace, duplicate)
		if err != nil {
			log.FromContext(ctx).Error(err, "failed to delete the copy of a Secret")
		}
		// The entry names the absent copy, so that the agent refuses it and the Pod stops waiting.
		return secretUse{synced: true, revoked: err != nil, problem: problem}
	}
	if err := r.writeCopy(ctx, pod, duplicate, original.Data); err != nil {
		log.FromContext(ctx).Error(err, "failed to copy a Secret")
		if apierrors.IsInvalid(err) {
			remedy := "delete the Secret " + duplicate + " if it is immutable or not of type Opaque, or else see the controller's log"
			return secretUse{revoked: true, problem: "cannot copy the Secret " + name + ": " + remedy}
		}
		// The copy may still have the keys of a deleted original.
		return secretUse{revoked: isAbsent, problem: "cannot copy the Secret " + name + ": see the controller's log", awaitsAPIServer: isOutage(err)}
	}
	return secretUse{synced: true, version: original.ResourceVersion}
}

// isOutage reports whether a request has failed with a timeout, a connection error, a 5xx or a 429. The mount is then
// pending rather than failed, because clients stop waiting for a failed mount.
func isOutage(err error) bool {
	if response, hasResponse := errors.AsType[*apierrors.StatusError](err); hasResponse {
		return response.Status().Code >= http.StatusInternalServerError || apierrors.IsTooManyRequests(err)
	}
	_, isFromNetwork := errors.AsType[net.Error](err) // includes context.DeadlineExceeded
	return isFromNetwork
}

func isOwnedBy(s *corev1.Secret, pod *corev1.Pod) bool {
	return slices.ContainsFunc(s.OwnerReferences, func(owner metav1.OwnerReference) bool {
		return isPod(owner) && owner.Name == pod.Name && owner.UID == pod.UID
	})
}

func isPod(owner metav1.OwnerReference) bool { return owner.APIVersion == "v1" && owner.Kind == "Pod" }

// whyNotMountable explains why a Secret may not be copied, or returns "". original is nil if it does not exist.
func whyNotMountable(namespace string, c secret.Copy, original *corev1.Secret) string {
	name := c.Original
	label := fmt.Sprintf("`kubectl label secret %s -n %s --overwrite %s=true`", name, namespace, v1alpha1.MountableLabel)
	switch {
	case original == nil || original.DeletionTimestamp != nil:
		return "the Secret " + name + " does not exist: create it, and run " + label
	case slices.ContainsFunc(original.OwnerReferences, isPod):
		return "the Secret " + name + " belongs to another Pod: name one that no Pod owns"
	case original.Type == corev1.SecretTypeServiceAccountToken:
		return "the Secret " + name + " holds the token of a service account, which is never copied: name another one"
	case original.Labels[v1alpha1.MountableLabel] != "true":
		return "the Secret " + name + " is not labelled as mountable: run " + label
	case c.OwnerID != "" && !policy.NamesOwner(original, c.OwnerID):
		return "the Secret " + name + " does not name this owner"
	}
	return ""
}

// writeCopy creates or replaces a copy. A tenant may have created a Secret of that name, so the update is
// unconditional and keeps none of its owners, labels and finalizers. It comes first, because a full
// ResourceQuota denies even the creation of a Secret that exists.
func (r *secretCopyReconciler) writeCopy(ctx context.Context, pod *corev1.Pod, name string, data map[string][]byte) error {
	secrets := r.Secrets.Secrets(pod.Namespace)
	duplicate := &corev1.Secret{Type: corev1.SecretTypeOpaque, Data: data, ObjectMeta: metav1.ObjectMeta{
		Namespace: pod.Namespace, Name: name,
		OwnerReferences: []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: pod.Name, UID: pod.UID}},
	}}
	_, err := secrets.Update(ctx, duplicate, metav1.UpdateOptions{})
	if apierrors.IsNotFound(err) {
		_, err = secrets.Create(ctx, duplicate, metav1.CreateOptions{})
	}
	return err
}

// deleteCopy deletes a copy, and returns nil only if it is really gone.
func (r *secretCopyReconciler) deleteCopy(ctx context.Context, namespace, name string) error {
	secrets := r.Secrets.Secrets(namespace)
	if err := secrets.Delete(ctx, name, metav1.DeleteOptions{}); err != nil {
		return client.IgnoreNotFound(err)
	}
	if _, err := secrets.Get(ctx, name, metav1.GetOptions{}); err != nil {
		return client.IgnoreNotFound(err)
	}
	return errors.New("a finalizer keeps the Secret " + name)
}
