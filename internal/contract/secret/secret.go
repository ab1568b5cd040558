// Package secret reads the Secrets that grants refer to.
//
// A grant is an annotation, so any user who can patch the Pod can put any Secret name in it. A
// Secret is therefore used only if it belongs to the Pod: it is in the Pod's namespace and has an
// owner reference with the Pod's UID. This keeps a grant from using the credential of another
// tenant, or of the platform in the same namespace.
//
// Secrets are read only by name, with the get verb. list and watch would require access to, and
// return, every Secret in the namespace.
package secret

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// PollInterval is the maximum interval between reads of a Secret that is in use. A rotated value
// takes effect within this interval plus one request. Secrets are polled because a watch would
// expose every Secret in the namespace.
const PollInterval = 30 * time.Second

// Errors that a Source returns.
var (
	ErrNotFound  = errors.New("the Secret does not exist")
	ErrForbidden = errors.New("the agent may not read it")
)

// ErrUnavailable means that the request to the API server failed, so the Secret's content is
// unknown. Unlike a RefusedError, it is transient and should be retried.
var ErrUnavailable = errors.New("the API server request failed for the Secret")

// Ref identifies a Secret and the Pod on whose behalf it is read.
type Ref struct {
	Namespace, PodUID string
	PodName           string
	Name              string
}

// owner returns the owner reference that the Secret must have. It need not be marked as the controller.
// Its kind must match too, because an aggregated API server may assign any UID to its own objects. So must its name,
// because admission checks the rights of the Secret's creator on the Pod of that name.
func (r Ref) owner() OwnerReference {
	return OwnerReference{APIVersion: "v1", Kind: "Pod", Name: r.PodName, UID: r.PodUID}
}

// OwnerReference holds the relevant fields of a Kubernetes owner reference.
type OwnerReference struct {
	APIVersion, Kind, Name, UID string
}

// Object holds the relevant fields of a Kubernetes Secret.
type Object struct {
	Owners []OwnerReference
	Data   Data
}

// Source gets a Secret from the API server by name. Errors: ErrNotFound, ErrForbidden, or the error
// of a failed request.
type Source interface {
	Secret(ctx context.Context, namespace, name string) (Object, error)
}

// RefusedError reports that a Secret cannot be used. Reason is one sentence for the user who wrote
// the grant.
type RefusedError struct {
	Reason string
	cause  error
}

func (e *RefusedError) Error() string { return e.Reason }

func (e *RefusedError) Unwrap() error { return e.cause }

func refuse(cause error, format string, args ...any) error {
	return &RefusedError{Reason: fmt.Sprintf(format, args...), cause: cause}
}

// Getter is the interface of [Reader], for the packages that need Secrets.
type Getter interface {
	Read(ctx context.Context, ref Ref) (Data, error)
}

// Reader reads Secrets on behalf of Pods and enforces their ownership.
type Reader struct {
	Source Source
	// StoreSecret is NAMESPACE/NAME of the Secret with the store's credentials, or empty. No Pod gets it, even its owner.
	StoreSecret string
}

// ReservedMessage explains why the store's Secret is refused.
const ReservedMessage = "the Secret has the credentials of the store, which no mount may use: name another one"

// Read gets the Secret, without caching, and checks that the Pod owns it.
// Errors: *RefusedError, ErrUnavailable.
func (r *Reader) Read(ctx context.Context, ref Ref) (Data, error) {
	if ref.Namespace == "" || ref.PodUID == "" || ref.Name == "" {
		// An empty UID would match an owner reference that has none.
		return Data{}, refuse(nil, "the Secret %q cannot be read: the requesting Pod is unknown", ref.Name)
	}
	duplicate, isCopy := ParseCopy(ref.PodUID, ref.Name)
	if ref.Namespace+"/"+duplicate.Original == r.StoreSecret {
		return Data{}, &RefusedError{Reason: ReservedMessage}
	}
	obj, err := r.Source.Secret(ctx, ref.Namespace, ref.Name)
	switch {
	case errors.Is(err, ErrNotFound) && isCopy:
		return Data{}, refuse(err, "the Pod has no copy of the Secret %q: it must exist and have the label mounts.datalayer.io/mountable=true, and a user's must name its owner; the status of the MountBinding has details", duplicate.Original)
	case errors.Is(err, ErrNotFound):
		return Data{}, refuse(err, "the Secret %q does not exist in the Pod's namespace: create it with `node-mounts secret`", ref.Name)
	case errors.Is(err, ErrForbidden):
		return Data{}, refuse(err, "the agent may not read Secrets in the namespace %s: it needs a Role with secrets: get there, which the chart creates for each of namespaces", ref.Namespace)
	case err != nil:
		return Data{}, fmt.Errorf("%w %q: %w", ErrUnavailable, ref.Name, err)
	case !slices.Contains(obj.Owners, ref.owner()):
		return Data{}, refuse(nil, "the Secret %q does not belong to this Pod: create one with `node-mounts secret`", ref.Name)
	}
	return obj.Data, nil
}
