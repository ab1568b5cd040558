package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"

	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

// ErrNotOwned means that a Secret with the name exists, but the Pod is not its only owner. The
// Secret was left unchanged.
var ErrNotOwned = errors.New("the Secret exists and is not owned solely by this Pod")

var errNoOwner = errors.New("the owning Pod's namespace, name and uid are required")

// EnsureSecret creates a Secret that is owned by the Pod, or replaces the data of one that the Pod
// already owns. Updated credentials take effect without a remount. pod.UID must be set. The garbage
// collector deletes the Secret with the Pod, or immediately if no Pod has that UID.
//
// It needs the create, get and update permissions on secrets, and none on pods. Agents use a Secret
// only for its owner, so a Secret with any other owner is left unchanged and [ErrNotOwned] is
// returned. Other errors wrap the context's error or an API error. Errors never contain the data,
// but client-go logs request bodies at verbosity 8 and above.
func EnsureSecret(ctx context.Context, secrets corev1client.SecretsGetter, pod PodRef, name string, data map[string][]byte) error {
	_, err := retryRaces(ctx, func() (*corev1.Secret, error) {
		if pod.Namespace == "" || pod.Name == "" || pod.UID == "" {
			return nil, errNoOwner
		}
		return trySecret(ctx, secrets.Secrets(pod.Namespace), pod, name, data)
	})
	if err != nil {
		return fmt.Errorf("write Secret %q for Pod %s/%s: %w", name, pod.Namespace, pod.Name, err)
	}
	return nil
}

// trySecret tries to create first, because the Secret is usually new. A concurrent change is a conflict.
func trySecret(ctx context.Context, secrets corev1client.SecretInterface, pod PodRef, name string, data map[string][]byte) (*corev1.Secret, error) {
	object := metav1.ObjectMeta{Name: name, Namespace: pod.Namespace, OwnerReferences: ownedBy(pod)}
	s, err := secrets.Create(ctx, &corev1.Secret{ObjectMeta: object, Type: corev1.SecretTypeOpaque, Data: data}, metav1.CreateOptions{})
	if apierrors.IsAlreadyExists(err) {
		s, err = updateSecret(ctx, secrets, pod, name, data)
	}
	switch {
	case notfound.IsConfirmed(err, "secrets", name):
		return nil, apierrors.NewConflict(corev1.Resource("secrets"), name, err)
	case err == nil && !notfound.IsExpectedObject(s, pod.Namespace, name): // such as a proxy's reply
		return nil, notfound.ErrUnexpectedObject
	}
	return s, err
}

// updateSecret replaces the data of an existing Secret.
func updateSecret(ctx context.Context, secrets corev1client.SecretInterface, pod PodRef, name string, data map[string][]byte) (*corev1.Secret, error) {
	current, err := secrets.Get(ctx, name, metav1.GetOptions{})
	switch {
	case err != nil:
		return nil, err
	case !isSoleOwner(current.OwnerReferences, pod):
		return nil, ErrNotOwned
	case current.DeletionTimestamp != nil:
		return nil, apierrors.NewConflict(corev1.Resource("secrets"), name, errors.New("the Secret is being deleted"))
	case maps.EqualFunc(current.Data, data, bytes.Equal):
		return current, nil
	}
	// The update carries the UID and resource version that were read, so the owner cannot have
	// changed since the check.
	current.Data = data
	return secrets.Update(ctx, current, metav1.UpdateOptions{})
}

// ownedBy sets neither controller nor blockOwnerDeletion: some clusters would then require a
// permission on the Pod's finalizers.
func ownedBy(pod PodRef) []metav1.OwnerReference {
	return []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: pod.Name, UID: pod.UID}}
}

// isSoleOwner reports whether the Pod is the only owner. A second owning Pod could mount with the
// first one's credentials.
func isSoleOwner(owners []metav1.OwnerReference, pod PodRef) bool {
	return len(owners) > 0 && !slices.ContainsFunc(owners, func(o metav1.OwnerReference) bool {
		isPod := o.APIVersion == "v1" && o.Kind == "Pod"
		return !isPod || o.Name != pod.Name || o.UID != pod.UID
	})
}
