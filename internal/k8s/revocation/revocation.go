// Package revocation builds the patch that removes grants from a Pod. It is conditional on the Pod's UID and
// grant annotation, not on the resource version, which a tenant can change before every attempt.
package revocation

import (
	"encoding/json"
	"errors"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/datalayer/node-mounts/grant"
)

// Patch returns a JSON patch that replaces the grant annotation of p, or removes it if grants is nil, and
// removes the ready annotation. p must have a grant annotation.
func Patch(p *corev1.Pod, names grant.Names, grants *string) []byte {
	path := func(annotation string) string {
		return "/metadata/annotations/" + strings.ReplaceAll(annotation, "/", "~1")
	}
	change := map[string]string{"op": "remove", "path": path(names.Mounts)}
	if grants != nil {
		change["op"], change["value"] = "replace", *grants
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

// IsStale reports whether the patch failed because the Pod was recreated or its grants have changed. The API
// server returns a 422 without causes for that; validation and admission policies list theirs.
func IsStale(err error) bool {
	status, ok := errors.AsType[*apierrors.StatusError](err)
	return ok && apierrors.IsInvalid(err) && (status.ErrStatus.Details == nil || len(status.ErrStatus.Details.Causes) == 0)
}
