package bindings

import (
	"slices"

	"github.com/datalayer/node-mounts/api/v1alpha1"
)

// mayHaveHome reports whether the template of a sandbox's $HOME may be applied, where home is its Workspace or nil. The
// replacement of a workdir can purge $HOME, and so does the preparation of one that starts afresh.
func (s *shared) mayHaveHome(t template, home *v1alpha1.Workspace) bool {
	w := s.cachedWorkspace(t.object.Namespace, t.HomeOf)
	if w == nil || w.DeletionTimestamp != nil {
		return false
	}
	isReplaced := w.Spec.Abandon == w.UID || slices.ContainsFunc(t.object.Spec.Mounts, func(m v1alpha1.Mount) bool {
		other, hasTemplate := templateOf(t.object, m)
		return hasTemplate && other.name == w.Name && !other.Continues(w.EffectiveSpec())
	})
	switch {
	case isReplaced && !w.Opened():
		return false
	case w.Prepared():
		return true
	}
	// A new $HOME need not wait, because no node opens it before the workdir is prepared.
	return home == nil && s.continuedSpec(t) == nil
}

// withLifetimeOfWorkdir makes the spec of a new $HOME temporary if its workdir is, and returns any other as it is.
func (s *shared) withLifetimeOfWorkdir(t template, spec v1alpha1.WorkspaceSpec) v1alpha1.WorkspaceSpec {
	spec.HomeOf = t.HomeOf
	if workdir := s.cachedWorkspace(t.object.Namespace, t.HomeOf); workdir != nil {
		spec.Temporary = workdir.Spec.IsTemporary()
		if spec.Fork != nil {
			spec.Fork.Persistent = !spec.Temporary
		}
	}
	return spec
}
