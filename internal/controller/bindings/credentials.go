package bindings

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"

	nodemounts "github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/client/datalayer"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/contract/awscreds"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// Issuer issues temporary credentials for bucket mounts that name a role.
type Issuer interface {
	// Session returns credentials for one mount of a Pod as Secret data, and their expiry. If the error wraps
	// a [*grant.Refusal], its message is shown in the object's status.
	Session(ctx context.Context, pod nodemounts.PodRef, role string, m grant.Mount) (data map[string][]byte, expires time.Time, err error)
}

const (
	// refreshTimeout limits one attempt to obtain credentials and write them to a Secret.
	refreshTimeout = 10 * time.Second

	// The maximum backoff after a failed attempt. It is shorter for a bridge, because a user may be waiting.
	maxSessionBackoff = 5 * time.Minute
	maxBridgeBackoff  = 20 * time.Second

	// bridgeLifetime is the longest that a relay keeps a bridge. A bridge's token is never renewed.
	bridgeLifetime = 30 * 24 * time.Hour

	// secretPrefix, followed by the Pod's UID, starts the name of every Secret that credentialReconciler writes or deletes.
	secretPrefix = "session-"
)

// secretName returns the name of a mount's Secret. It depends on the role, the source and the mode, so the
// permissions behind one name never change.
func secretName(pod *corev1.Pod, role string, m grant.Mount) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", role, m.Source, m.Mode))
	return fmt.Sprintf("%s%s-%x", secretPrefix, pod.UID, sum[:8])
}

// credentialReconciler keeps valid credentials in a Pod-owned Secret for each mount that needs an STS session
// or a bridge token, and deletes the Secrets that are no longer used.
type credentialReconciler struct {
	*shared
	sessions sharedSessions
}

// SetupWithManager registers the reconciler, unless no mount can need credentials.
func (r *credentialReconciler) SetupWithManager(mgr ctrl.Manager) error {
	if len(r.Roles) == 0 && !slices.Contains(r.EnabledKinds, grant.KindBridge) {
		return nil
	}
	return r.reconcilePods(mgr, "sessions", &r.credentialTrigger).Complete(r.onceSynced(r))
}

// Reconcile refreshes and deletes the Secrets of a Pod that are due, and requeues for the next one.
func (r *credentialReconciler) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var pod corev1.Pod
	err := r.client.Get(ctx, req.NamespacedName, &pod)
	if apierrors.IsNotFound(err) {
		r.credentials.deletePod(req.NamespacedName) // the garbage collector deletes the Secrets
		return ctrl.Result{}, nil
	}
	if err != nil {
		return ctrl.Result{}, fmt.Errorf("getting the Pod: %w", err)
	}
	desired, err := r.desiredState(ctx, &pod)
	if err != nil {
		return ctrl.Result{}, fmt.Errorf("computing the desired mounts: %w", err)
	}
	if err := r.adoptSecrets(ctx, &r.credentials, secretPrefix, pod.Namespace); err != nil {
		return ctrl.Result{}, err
	}
	var used []string
	for _, m := range desired.mounts {
		used = append(used, m.Secret)
	}
	deadlines, err := r.deleteUnused(ctx, &r.credentials, &pod, used)
	if err != nil {
		return ctrl.Result{}, err
	}
	for _, m := range desired.mounts {
		if m.managedSecret && !podinfo.IsFinished(&pod) {
			nextRefresh := r.refreshIfDue(ctx, &pod, m)
			deadlines = append(deadlines, nextRefresh)
		}
	}
	return r.requeueAtFirst(deadlines), nil
}

// adoptSecrets records the Secrets with a prefix that a previous controller process created, once per
// namespace, so that they are reused or deleted.
func (s *shared) adoptSecrets(ctx context.Context, store *credentialStore, prefix, namespace string) error {
	store.adoptMu.Lock()
	defer store.adoptMu.Unlock()
	if store.adopted[namespace] {
		return nil
	}
	const pageSize = 100
	var next string
	for {
		// Only the metadata is listed, because a tenant can make each Secret a megabyte.
		list := &metav1.PartialObjectMetadataList{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "SecretList"}}
		err := s.apiReader.List(ctx, list, client.InNamespace(namespace), client.Limit(pageSize), client.Continue(next))
		if apierrors.IsForbidden(err) {
			break // the chart grants access to Secrets only in the namespaces that it lists
		}
		if err != nil {
			return fmt.Errorf("listing the Secrets of an earlier controller: %w", err)
		}
		for _, secret := range list.Items {
			if len(secret.OwnerReferences) != 1 {
				continue
			}
			pod := secret.OwnerReferences[0]
			if strings.HasPrefix(secret.Name, prefix+string(pod.UID)+"-") {
				store.set(types.NamespacedName{Namespace: namespace, Name: pod.Name}, secret.Name, credential{exists: true})
			}
		}
		next = list.Continue
		if next == "" {
			break
		}
	}
	if store.adopted == nil {
		store.adopted = map[string]bool{}
	}
	store.adopted[namespace] = true
	return nil
}

// deleteUnused deletes the Secrets of a Pod that have been neither in used nor in its grant for SecretRetention,
// and returns the times at which the other unused ones are due.
func (s *shared) deleteUnused(ctx context.Context, store *credentialStore, pod *corev1.Pod, used []string) (pending []time.Time, err error) {
	if _, upToDate := s.agentStatus(pod); !upToDate {
		return nil, nil // the unmount is not confirmed yet; the agent's status triggers another reconcile
	}
	key := client.ObjectKeyFromObject(pod)
	for _, m := range s.managedMounts(pod) {
		used = append(used, m.Secret)
	}
	for name, c := range store.forPod(pod) {
		if slices.Contains(used, name) {
			continue
		}
		if c.exists && c.deleteAt.IsZero() {
			c = credential{exists: true, deleteAt: s.Clock.Now().Add(s.SecretRetention)}
			store.set(key, name, c)
		}
		if s.Clock.Now().Before(c.deleteAt) {
			pending = append(pending, c.deleteAt)
			continue
		}
		if c.exists {
			err := s.Secrets.Secrets(pod.Namespace).Delete(ctx, name, metav1.DeleteOptions{})
			if client.IgnoreNotFound(err) != nil {
				return nil, fmt.Errorf("deleting the unused Secret %s: %w", name, err)
			}
		}
		store.delete(key, name)
	}
	return pending, nil
}

// refreshIfDue refreshes a mount's credentials if they are due, and returns when they are due next.
func (r *credentialReconciler) refreshIfDue(ctx context.Context, pod *corev1.Pod, m desiredMount) time.Time {
	c := r.credentials.forPod(pod)[m.Secret]
	due := !r.Clock.Now().Before(c.refreshAt)
	if due {
		c = r.refresh(ctx, pod, m, c)
	}
	// If the agent reports that the credentials were rejected, refresh early: a user may fix the cause.
	status, _ := r.agentStatus(pod)
	wasRejected := status.Failed[m.Target] == grant.CodeSecretRefused
	soon := r.Clock.Now().Add(maxBackoff(m.Mount))
	if wasRejected && c.refreshAt.After(soon) {
		c.refreshAt = soon
	}
	r.credentials.set(client.ObjectKeyFromObject(pod), m.Secret, c)
	if due {
		notify(ctx, pod, r.grantTrigger, r.statusTrigger)
	}
	return c.refreshAt
}

// refresh obtains new credentials for a mount, writes them to its Secret and returns the new state. An
// adopted Secret is kept if its credentials have not expired.
func (r *credentialReconciler) refresh(ctx context.Context, pod *corev1.Pod, m desiredMount, state credential) credential {
	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	if isAdopted := state.exists && state.refreshAt.IsZero(); isAdopted {
		state = r.readSecret(ctx, pod.Namespace, m.Mount)
		if r.Clock.Now().Before(state.refreshAt) {
			return state
		}
	}
	expires, err := r.writeCredentials(ctx, pod, m, state.expires)
	if err == nil {
		return r.validUntil(m.Mount, expires)
	}
	log.FromContext(ctx).Error(err, "failed to refresh credentials", "kind", m.Kind, "role", m.spec.role(), "target", m.Target)
	refusal, isRefusal := errors.AsType[*grant.Refusal](err)
	if !isRefusal {
		refusal = &grant.Refusal{Code: grant.CodeSecretRefused, Message: "cannot write the credentials to a Secret: see the controller's log"}
	}
	state.refusal = refusal
	state.awaitsAPIServer = !isRefusal && isOutage(err)
	state.backoff = nextBackoff(state.backoff, maxBackoff(m.Mount))
	state.refreshAt = r.Clock.Now().Add(jitter(state.backoff))
	return state
}

// writeCredentials obtains credentials for a mount, writes them to its Secret, and returns their expiry. previous is
// the expiry of those that the Secret has now.
func (r *credentialReconciler) writeCredentials(ctx context.Context, pod *corev1.Pod, m desiredMount, previous time.Time) (expires time.Time, err error) {
	ref := nodemounts.PodRef{Namespace: pod.Namespace, Name: pod.Name, UID: pod.UID}
	var data map[string][]byte
	switch {
	case m.Kind == grant.KindBridge:
		data, expires, err = r.bridgeToken(ctx, pod.Namespace, m.Mount)
	case sharesSession(m.Mount):
		data, expires, err = r.sharedSession(ctx, pod.Namespace, m, previous)
	default:
		data, expires, err = r.Issuer.Session(ctx, ref, m.spec.role(), m.Mount)
	}
	if err != nil {
		return time.Time{}, fmt.Errorf("obtaining credentials: %w", err)
	}
	return expires, nodemounts.EnsureSecret(ctx, r.Secrets, ref, m.Secret, data)
}

// bridgeToken returns the data for a Pod's Secret, copied from the bridge's own Secret.
func (r *credentialReconciler) bridgeToken(ctx context.Context, namespace string, m grant.Mount) (data map[string][]byte, expires time.Time, err error) {
	name := datalayer.BridgeSecretName(m.Source)
	secret, err := r.Secrets.Secrets(namespace).Get(ctx, name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		secret = &corev1.Secret{} // reported below, like a Secret that lacks its keys
	} else if err != nil {
		return nil, expires, fmt.Errorf("getting the Secret %s: %w", name, err)
	}
	if len(secret.OwnerReferences) > 0 { // such as a bridge that was shared with one other Pod
		return nil, expires, &grant.Refusal{Key: m.Target, Code: grant.CodeSecretRefused, Message: "the Secret " + name + " is owned by another object"}
	}
	if len(secret.Data[admin.KeyMountToken]) == 0 || len(secret.Data[admin.KeyRelayURL]) == 0 {
		return nil, expires, &grant.Refusal{
			Key: m.Target, Code: grant.CodeBridgeNotPrepared,
			Message: "there is no Secret " + name + " with " + admin.KeyMountToken + " and " + admin.KeyRelayURL + " yet",
		}
	}
	expires = r.Clock.Now().Add(bridgeLifetime)
	return map[string][]byte{
		admin.KeyMountToken: secret.Data[admin.KeyMountToken], admin.KeyRelayURL: secret.Data[admin.KeyRelayURL],
		awscreds.KeyExpiration: []byte(expires.UTC().Format(time.RFC3339)),
	}, expires, nil
}

// readSecret returns the state of an adopted Secret. If its expiry cannot be read, it counts as expired.
func (r *credentialReconciler) readSecret(ctx context.Context, namespace string, m grant.Mount) credential {
	secret, err := r.Secrets.Secrets(namespace).Get(ctx, m.Secret, metav1.GetOptions{})
	if err != nil {
		return credential{exists: !apierrors.IsNotFound(err)}
	}
	expires, _ := time.Parse(time.RFC3339, string(secret.Data[awscreds.KeyExpiration]))
	return r.validUntil(m, expires)
}

// validUntil returns the state of an existing Secret, with a refresh after 3/8 to 3/4 of its remaining lifetime. A
// shared session is refreshed sharedRefreshMargin before its expiry instead, unless that time is near or has passed.
func (r *credentialReconciler) validUntil(m grant.Mount, expires time.Time) credential {
	now := r.Clock.Now()
	wait := jitter(expires.Sub(now) / 4 * 3)
	if sharesSession(m) {
		wait = max(expires.Sub(now)-sharedRefreshMargin, min(wait, maxSharedBackoff))
	}
	return credential{exists: true, expires: expires, refreshAt: now.Add(wait)}
}

func maxBackoff(m grant.Mount) time.Duration {
	switch {
	case m.Kind == grant.KindBridge:
		return maxBridgeBackoff
	case sharesSession(m):
		return maxSharedBackoff
	}
	return maxSessionBackoff
}

// nextBackoff doubles a backoff, which starts at one second, up to limit.
func nextBackoff(previous, limit time.Duration) time.Duration {
	return min(max(2*previous, time.Second), limit)
}

// jitter returns a random duration from d/2 to d, so that Pods that started together do not refresh together.
func jitter(d time.Duration) time.Duration {
	d = max(d, 0)
	return d/2 + rand.N(d/2+1)
}
