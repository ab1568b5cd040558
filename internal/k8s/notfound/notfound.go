// Package notfound distinguishes an API server's NotFound from other 404 responses. A load balancer
// without a backend, a proxy or a server at the wrong address also returns 404, and client-go
// reports all of them as NotFound.
package notfound

import (
	"context"
	"errors"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"
)

// ErrUnconfirmed marks a 404 that is not an API server's NotFound for the requested object.
var ErrUnconfirmed = errors.New("the 404 response is not from a Kubernetes API server, or is not about this object")

// ErrUnexpectedObject means that a successful response did not contain the requested object. It
// decodes as an empty object, which must not be mistaken for proof that the object does not exist.
var ErrUnexpectedObject = errors.New("the response is not the requested object: the server is not a Kubernetes API server")

const podsResource = "pods"

// GetPod reads a Pod. Only an error for which IsPodConfirmed is true means that the Pod does not
// exist; ErrUnconfirmed, ErrUnexpectedObject and other API errors do not.
func GetPod(ctx context.Context, from corev1client.PodsGetter, namespace, name string) (*corev1.Pod, error) {
	// An empty resource version makes this a quorum read. "0" could return a stale copy.
	p, err := from.Pods(namespace).Get(ctx, name, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err) && !IsPodConfirmed(err, name):
		return nil, fmt.Errorf("%w: %w", ErrUnconfirmed, err)
	case err != nil:
		return nil, err
	case !IsExpectedObject(p, namespace, name):
		return nil, ErrUnexpectedObject
	}
	return p, nil
}

// IsPodConfirmed reports whether err is an API server's own NotFound Status for the named Pod.
func IsPodConfirmed(err error, name string) bool { return IsConfirmed(err, podsResource, name) }

// IsConfirmed reports whether err is a NotFound Status for this resource and name that an API
// server wrote.
//
// client-go synthesizes the same Status for any 404 whose body it cannot decode, but marks it with
// a cause.
func IsConfirmed(err error, resource, name string) bool {
	if !apierrors.IsNotFound(err) || apierrors.IsUnexpectedServerError(err) {
		return false
	}
	var status apierrors.APIStatus
	if !errors.As(err, &status) {
		return false
	}
	details := status.Status().Details
	return details != nil && details.Kind == resource && details.Name == name
}

// IsExpectedObject reports whether o is the object that was requested. Any JSON object, such as
// "{}", decodes without error into an object that has no name.
func IsExpectedObject(o metav1.Object, namespace, name string) bool {
	return o.GetUID() != "" && o.GetNamespace() == namespace && o.GetName() == name
}

// IsThrottled reports whether a request was never sent, because client-go's rate limiter would have
// delayed it past the context's deadline. Such an error reveals nothing about the server, and
// should not replace an earlier one. client-go has no type for it, so this matches the message.
func IsThrottled(err error) bool {
	return err != nil && strings.Contains(err.Error(), "client rate limiter Wait returned an error")
}
