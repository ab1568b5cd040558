package bindings

import (
	"cmp"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
)

// A template continues the retained data of a deleted Workspace as it would have continued that Workspace. Only the
// workspace controller decides on the adoption, so a RetainedData that is missing or outdated loses no file.

// retainedKeys indexes RetainedData by the name of the Workspace that can adopt it.
func retainedKeys(o client.Object) []string {
	if r := o.(*v1alpha1.RetainedData); r.IsInOwnNamespace() && r.Data.Workspace != nil && !r.Data.SetAside {
		return []string{r.Data.Name}
	}
	return nil
}

// continuedSpec returns the spec that adopts the retained data with the template's name and owner, or nil unless there
// is such data and the template continues it.
func (s *shared) continuedSpec(t template) *v1alpha1.WorkspaceSpec {
	for _, o := range s.retained.Find(t.object.Namespace, t.name) {
		data := o.(*v1alpha1.RetainedData).Data
		spec := data.Workspace.Spec(t.object.Spec.Access)
		if data.Owner.Is(t.object.Spec.Access) && t.Continues(spec.WithImageDigest(data.Workspace.ImageDigest)) {
			return &spec
		}
	}
	return nil
}

// checkRetainedPolicy returns a problem if the template's owner has retained data of that name under another policy.
// The workspace controller would refuse the Workspace, which would then keep the name from that policy's service.
func (s *shared) checkRetainedPolicy(t template) error {
	for _, o := range s.retained.Find(t.object.Namespace, t.name) {
		if owner := o.(*v1alpha1.RetainedData).Data.Owner; owner.Is(t.object.Spec.Access) {
			return access.CheckRetainedPolicy(t.name, owner, t.object.Spec.Access)
		}
	}
	return nil
}

// newSpec returns the spec of the Workspace that a template creates.
func (s *shared) newSpec(t template) v1alpha1.WorkspaceSpec {
	spec := s.continuedSpec(t)
	if spec == nil {
		return s.withLifetimeOfWorkdir(t, t.Spec(t.object.Spec.Access))
	}
	spec.FromTemplate, spec.HomeOf = true, t.HomeOf
	t.applySettings(spec)
	if isLarger(t.Size, spec.Size) {
		spec.Size = t.Size
	}
	return *spec
}

// applySettings gives a spec that the template continues the template's save interval, TTL, history, location and Secret.
func (t template) applySettings(spec *v1alpha1.WorkspaceSpec) {
	t.Relocate(spec)
	spec.SaveIntervalSeconds = cmp.Or(t.SaveIntervalSeconds, spec.SaveIntervalSeconds)
	spec.IdleTTLSeconds = cmp.Or(t.IdleTTLSeconds, spec.IdleTTLSeconds)
	spec.History = t.History.Or(spec.History)
	if t.Git != nil {
		spec.Git.SecretName = cmp.Or(t.Git.SecretName, spec.Git.SecretName)
	}
	if t.Snapshot != nil {
		spec.Snapshot.SecretName = cmp.Or(t.Snapshot.SecretName, spec.Snapshot.SecretName)
	}
}
