// Package revocation removes grants from a Pod in a way that the Pod's tenant cannot prevent
// (docs/design/tenancy.md#revocation).
package revocation

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/grant"
)

// ErrStale means that the Pod was recreated, or that its grants have changed, since it was read.
var ErrStale = errors.New("the Pod's grants have changed since they were read")

// Pods is the part of client-go's PodInterface that Write needs. It must use Protobuf, as that does by default.
type Pods interface {
	Get(ctx context.Context, name string, options metav1.GetOptions) (*corev1.Pod, error)
	Patch(ctx context.Context, name string, patchType types.PatchType, patch []byte, options metav1.PatchOptions, subresources ...string) (*corev1.Pod, error)
	Update(ctx context.Context, pod *corev1.Pod, options metav1.UpdateOptions) (*corev1.Pod, error)
}

// Write replaces the grant annotation of p, or removes it if grants is nil, and removes the ready annotation. It returns
// the new Pod. p must have a grant annotation.
//
// The write is conditional on the Pod's UID and grant annotation, not on the resource version, which a tenant can change
// before every attempt.
func Write(ctx context.Context, pods Pods, p *corev1.Pod, names grant.Names, grants *string) (*corev1.Pod, error) {
	written, err := pods.Patch(ctx, p.Name, types.JSONPatchType, patchFor(p, names, grants), metav1.PatchOptions{})
	if !MayBeUnpatchable(err) {
		return written, err
	}
	for {
		written, err = update(ctx, pods, p, names, grants)
		if !apierrors.IsConflict(err) {
			return written, err
		}
	}
}

// MayBeUnpatchable reports whether an error may mean that the API server refuses every patch of a Pod.
//
// It applies a patch to the Pod as JSON. A tenant can store what it then cannot read back: a time in the year 10000, in
// the status or in managedFields, or managedFields that are nested too deeply. The error can be the same as for a
// patch whose test has failed.
func MayBeUnpatchable(err error) bool {
	return apierrors.IsInvalid(err) || apierrors.IsBadRequest(err) || apierrors.IsInternalError(err)
}

func patchFor(p *corev1.Pod, names grant.Names, grants *string) []byte {
	path := func(annotation string) string {
		return "/metadata/annotations/" + strings.ReplaceAll(annotation, "/", "~1")
	}
	change := map[string]string{"op": "remove", "path": path(names.Mounts)}
	if grants != nil {
		change["op"] = "replace"
		change["value"] = *grants
	}
	patch, _ := json.Marshal([]map[string]string{ // strings cannot fail
		{"op": "test", "path": "/metadata/uid", "value": string(p.UID)},
		{"op": "test", "path": path(names.Mounts), "value": p.Annotations[names.Mounts]},
		change,
		{"op": "add", "path": path(names.Ready), "value": ""}, // "remove" fails if it is absent
		{"op": "remove", "path": path(names.Ready)},
	})
	return patch
}

// update makes the same change as the patch by replacing the whole Pod, which involves no JSON.
func update(ctx context.Context, pods Pods, p *corev1.Pod, names grant.Names, grants *string) (*corev1.Pod, error) {
	current, err := pods.Get(ctx, p.Name, metav1.GetOptions{})
	if err != nil {
		return nil, fmt.Errorf("reading the Pod, after the API server refused a patch: %w", err)
	}
	text, hasGrant := current.Annotations[names.Mounts]
	if current.UID != p.UID || !hasGrant || text != p.Annotations[names.Mounts] {
		return nil, ErrStale
	}
	delete(current.Annotations, names.Ready)
	delete(current.Annotations, names.Mounts)
	if grants != nil {
		current.Annotations[names.Mounts] = *grants
	}
	// One empty entry makes the API server reset managedFields. The agent's patches then work again, so that it can
	// report the unmount.
	current.ManagedFields = []metav1.ManagedFieldsEntry{{}}
	written, err := pods.Update(ctx, current, metav1.UpdateOptions{})
	if err != nil {
		return nil, fmt.Errorf("updating the Pod, after the API server refused a patch: %w", err)
	}
	return written, nil
}
