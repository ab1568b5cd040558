package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	authenticationv1 "k8s.io/api/authentication/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	authenticationv1client "k8s.io/client-go/kubernetes/typed/authentication/v1"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
)

// ErrNoController means that the cluster lacks the custom resources, or the controller that serves them.
var ErrNoController = errors.New("the controller is not installed: set the Helm value controller.enabled=true")

// MountError is the state of a mount, a snapshot or a workspace that has failed, or is still pending.
type MountError struct {
	Target  string // "" if the reason applies to the whole object
	Reason  string // for programs; [v1alpha1.Explain] has its remedy
	Message string // for people
}

// Error returns the reason, the target and the message, with plain names in place of those from [ObjectName].
func (e *MountError) Error() string {
	message := cmp.Or(objectname.PlainText(e.Message), v1alpha1.Explain(e.Reason).Meaning)
	if e.Target == "" {
		return e.Reason + ": " + message
	}
	return e.Reason + ": " + e.Target + ": " + message
}

// WhoAmI returns the caller's identity, for [v1alpha1.Access.Author]. It needs no permission.
func WhoAmI(ctx context.Context, api authenticationv1client.SelfSubjectReviewsGetter) (*v1alpha1.Author, error) {
	review, err := api.SelfSubjectReviews().Create(ctx, &authenticationv1.SelfSubjectReview{}, metav1.CreateOptions{})
	if err != nil {
		return nil, fmt.Errorf("look up your user name: %w", err)
	}
	return &v1alpha1.Author{Name: review.Status.UserInfo.Username, Groups: review.Status.UserInfo.Groups}, nil
}

// object is a pointer to one of our custom resources.
type object[T any] interface {
	*T
	metav1.Object
}

// send sends a request for a custom resource, and decodes the single object in the response.
func send[T any, P object[T]](ctx context.Context, r *rest.Request, resource, namespace string, body any) (*T, error) {
	response, err := sendRaw(ctx, r, resource, namespace, body)
	if err != nil {
		return nil, err
	}
	var o T
	if err := decode.Object(response, P(&o)); err != nil {
		return nil, err
	}
	return &o, nil
}

// sendRaw sends a request for one of our custom resources, with the body unless that is nil, and returns the response's
// JSON. It bypasses the REST client's scheme, which need not know the types.
func sendRaw(ctx context.Context, r *rest.Request, resource, namespace string, body any) ([]byte, error) {
	if body != nil {
		encoded, err := json.Marshal(body)
		if err != nil {
			return nil, fmt.Errorf("encode the request: %w", err)
		}
		r.Body(encoded)
	}
	result := ofResource(r, resource, namespace).Do(ctx)
	err := result.Error() // more detailed than the error of Raw
	// For an unknown resource, the API server responds with plain text instead of a Status.
	if apierrors.IsNotFound(err) && apierrors.IsUnexpectedServerError(err) {
		return nil, ErrNoController
	}
	if err != nil {
		return nil, explainNoStore(err)
	}
	return result.Raw()
}

// ofResource directs a request to one of our custom resources.
func ofResource(r *rest.Request, resource, namespace string) *rest.Request {
	return r.AbsPath("/apis", v1alpha1.GroupVersion.String()).Namespace(namespace).Resource(resource).SetHeader("Accept", runtime.ContentTypeJSON)
}

// remove deletes an object, unless it is gone already.
func remove(ctx context.Context, api rest.Interface, resource string, o metav1.Object, options *metav1.DeleteOptions) error {
	_, err := sendRaw(ctx, withJSON(api.Delete().Name(o.GetName())), resource, o.GetNamespace(), options)
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete %s/%s in %s: %w", resource, o.GetName(), o.GetNamespace(), err)
	}
	return nil
}

// retryRaces repeats a write for as long as other writers come first.
func retryRaces[T any](ctx context.Context, write func() (*T, error)) (*T, error) {
	for backoff := newBackoff(); ; {
		written, err := write()
		if !apierrors.IsConflict(err) && !apierrors.IsAlreadyExists(err) {
			return written, err
		}
		if ctxErr := sleep(ctx, backoff.Step()); ctxErr != nil {
			return nil, errors.Join(ctxErr, err)
		}
	}
}

// withJSON sets the content type, because the REST client's default may be Protobuf.
func withJSON(r *rest.Request) *rest.Request {
	return r.SetHeader("Content-Type", runtime.ContentTypeJSON)
}

// notFoundError is the API server's error for a missing object of one of our resources.
func notFoundError(resource, name string) error {
	return apierrors.NewNotFound(v1alpha1.GroupVersion.WithResource(resource).GroupResource(), name)
}

// conditionError returns a condition as a [*MountError] if it has the status that is a problem, and otherwise nil.
func conditionError(conditions []metav1.Condition, kind string, problem metav1.ConditionStatus) error {
	c := meta.FindStatusCondition(conditions, kind)
	if c == nil || c.Status != problem {
		return nil
	}
	return &MountError{Reason: c.Reason, Message: c.Message}
}
