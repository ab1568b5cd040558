package podmounts

import (
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
)

// pinEntries pins each copy-on-write entry of a Pod's grant to the spec that it was written for. A pinned entry
// may be replaced by a newer version of itself, but is never revoked, because that discards its changes. It is
// no longer pinned once the mount or its object is removed, or the object does not select the Pod.
func pinEntries(specs []mountSpec, granted []grant.Mount) {
	for _, m := range granted {
		if m.Mode != grant.CopyOnWrite {
			continue
		}
		if i := slices.IndexFunc(specs, func(spec mountSpec) bool {
			return spec.object.UID == v1alpha1.OriginUID(m.UID) && spec.mode() == grant.CopyOnWrite && strings.TrimSpace(spec.Target) == m.Target
		}); i >= 0 {
			specs[i].pinned = &m
		}
	}
}

// startedFrom reports whether the spec's pinned entry starts from a snapshot of this name.
func (spec mountSpec) startedFrom(snapshot string) bool {
	return spec.pinned != nil && strings.HasPrefix(spec.pinned.Snapshot, snapshot+"@")
}

// resolvePinned returns the mount for a spec with a pinned entry, and the problem to report, if any. An entry that
// is not allowed is suspended even if the spec could replace it, because a tenant can block the replacement. It
// returns only by such a replacement, which also gives it its Secret back.
func (s *shared) resolvePinned(pod *corev1.Pod, spec mountSpec) (desiredMount, []problem) {
	m, refusal := s.resolve(pod, spec, nil)
	if denial := s.checkPinned(pod, spec); denial != nil {
		entry := *spec.pinned
		entry.Suspended, entry.Secret = true, ""
		spec.pinned, spec.suspend = &entry, entry != *spec.pinned
		m.spec = spec
		if refusal != nil && refusal.Code != grant.CodePolicyDenied {
			refusal = denial
		}
	}
	kept := s.keepPinned(pod, spec)
	switch {
	case refusal != nil && kept.Suspended:
		return kept, []problem{spec.problem(m.Mount, refusal.Code, refusal.Message+" (the mount is suspended, and its changes are kept)")}
	case refusal != nil:
		return kept, []problem{spec.problem(m.Mount, refusal.Code, refusal.Message+" (the Pod keeps the mount as it was)")}
	case spec.permission.pending != "" && !containsMount([]grant.Mount{kept.Mount}, m.Mount):
		return kept, []problem{spec.waiting()}
	case spec.permission.pending != "" || isTerminating(pod):
		return kept, nil
	}
	return m, nil
}

// keepPinned returns a spec's pinned entry as it is, for when the spec cannot be applied.
func (s *shared) keepPinned(pod *corev1.Pod, spec mountSpec) desiredMount {
	m := desiredMount{Mount: *spec.pinned, spec: spec}
	if original, isCopy := secret.OriginalName(string(pod.UID), m.Secret); isCopy {
		state, _ := s.copyStateOf(pod, original)
		m.original, m.use = original, state.secretUse
	}
	return m
}

// resolveCopyOnWrite sets the snapshot and the time of the last reset of m.
func (s *shared) resolveCopyOnWrite(pod *corev1.Pod, spec mountSpec, m *grant.Mount) *grant.Refusal {
	for _, entry := range s.managedMounts(pod) {
		if entry.Target == m.Target {
			m.ResetAt = entry.ResetAt // `node-mounts reset` writes it
		}
	}
	switch {
	case spec.Snapshot == "":
	case spec.startedFrom(spec.Snapshot):
		m.Snapshot = spec.pinned.Snapshot // even if it was deleted or recreated
	default:
		ref, err := s.resolveSnapshot(pod.Namespace, spec.Snapshot, m.Base())
		if err != nil {
			return &grant.Refusal{Code: grant.CodeSnapshotRefused, Message: err.Error()}
		}
		// The snapshot may have been recreated since the policy was applied. That event causes another reconcile.
		if spec.ownSnapshot != "" && ref != spec.ownSnapshot {
			return &grant.Refusal{Code: grant.CodeSnapshotRefused, Message: "the MountSnapshot " + spec.Snapshot + " has just been replaced"}
		}
		m.Snapshot = ref
	}
	return nil
}

// confirmDiscard returns an error if one of the entries to revoke is copy-on-write and the cache is behind on
// its object. That can happen after a change of leader: the previous one wrote the entry from a newer version.
func (s *shared) confirmDiscard(ctx context.Context, pod *corev1.Pod, entries []grant.Mount) error {
	for _, m := range entries {
		if m.Mode != grant.CopyOnWrite {
			continue
		}
		key := client.ObjectKey{Namespace: pod.Namespace, Name: v1alpha1.OriginName(m.UID)}
		if key.Name == "" {
			continue
		}
		var current, cached v1alpha1.PodMounts
		switch err := s.apiReader.Get(ctx, key, &current); {
		case apierrors.IsNotFound(err):
		case err != nil:
			return fmt.Errorf("confirming the revocation of %s: %w", m.Target, err)
		case s.client.Get(ctx, key, &cached) != nil || cached.UID != current.UID || cached.Generation < current.Generation:
			return fmt.Errorf("confirming the revocation of %s: the cache has not seen the last change of the PodMounts %s", m.Target, key.Name)
		}
	}
	return nil
}
