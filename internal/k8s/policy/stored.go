package policy

import (
	"strings"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// VariablesOf returns the variables of a request in a namespace. labels is nil if there is no Pod.
func VariablesOf(a v1alpha1.Access, namespace string, labels map[string]string) Variables {
	return Variables{User: a.UserName(), Namespace: namespace, Labels: labels, IsAuthor: a.Author != nil}
}

// StartFrom records that the mount starts from stored, which is a *MountSnapshot, a *Workspace, or nil. If that does
// not belong to the requester a, it sets r.Snapshot or r.Workspace, so that a rule must list it by name.
func (r *Request) StartFrom(a v1alpha1.Access, stored any) {
	if snapshot, _ := stored.(*v1alpha1.MountSnapshot); snapshot != nil && !ownsSnapshot(a, snapshot) {
		r.Snapshot = snapshot.Name
	}
	workspace, _ := stored.(*v1alpha1.Workspace)
	if workspace == nil {
		return
	}
	if !IsSameOwner(a, workspace.Spec.Access) {
		r.Workspace = workspace.Name
		r.isFork = workspace.Spec.Fork != nil
	}
	if workspace.Status.Snapshot.Shared {
		r.Snapshot, _, _ = strings.Cut(workspace.Status.Snapshot.Ref, "@")
	}
}

// ownsSnapshot reports whether a snapshot is the requester's own. A requester without a user owns none.
func ownsSnapshot(a v1alpha1.Access, s *v1alpha1.MountSnapshot) bool {
	return a.UserName() != "" && IsSameOwner(a, s.Spec.Access)
}

// IsSameOwner reports whether an object with the access owner belongs to the requester a.
func IsSameOwner(a, owner v1alpha1.Access) bool {
	if a.UserID() != owner.UserID() {
		return false
	}
	// Kubernetes authenticates an author. A service can name any user, so only the policy distinguishes two services.
	return a.Author != nil || a.PolicyName() == owner.PolicyName()
}

// CheckUse returns a refusal unless the policy allows a to read stored, a ready MountSnapshot or a prepared Workspace:
// it must allow the smallest copy of it, with any Secret. It checks neither the namespace nor the author's rights.
func CheckUse(p *v1alpha1.MountPolicy, a v1alpha1.Access, stored any) *grant.Refusal {
	_, refusal := CheckCopy(p, a, asServed(stored), grant.MinSize, 0)
	return refusal
}

// PredatesLimit reports whether p is the policy of the workspace w, which may be nil, and no longer allows its size. A
// workspace cannot shrink, so its mounts then ignore maxSize. While one rule still allows that size, they do not: they
// would combine the size of that rule with the options of another.
func PredatesLimit(p *v1alpha1.MountPolicy, w *v1alpha1.Workspace) bool {
	if p == nil || w == nil || !w.Prepared() || p.Name != w.Spec.PolicyName() {
		return false
	}
	// Until a node has fetched the base, the size may have been admitted for a repository that does not contain it.
	if namesRepository := w.Spec.Git != nil || w.Spec.Image != nil; namesRepository && !w.Opened() {
		return false
	}
	_, refusal := CheckCopy(p, w.Spec.Access, w, w.Status.Size.Value(), 0)
	return refusal != nil && CheckUse(p, w.Spec.Access, w) == nil
}

// CheckSize decides whether the policy allows a workspace's size and history budget, in bytes or 0 for the default.
// While the policy allows the repository that has served its image, the limits for that repository apply too. Otherwise
// the owner could name a repository with higher limits, grow, and return before anything is pulled, which
// [PredatesLimit] would take for a lowered maxSize.
func CheckSize(p *v1alpha1.MountPolicy, w *v1alpha1.Workspace, size, historyBudget int64) (Decision, *grant.Refusal) {
	decision, refusal := CheckCopy(p, w.Spec.Access, w, size, historyBudget)
	if refusal != nil || CheckUse(p, w.Spec.Access, w) != nil {
		return decision, refusal
	}
	served, refusal := CheckCopy(p, w.Spec.Access, asServed(w), size, historyBudget)
	if refusal != nil {
		return Decision{}, refusal
	}
	decision.Size = min(decision.Size, served.Size)
	if limit := served.HistoryBudget; limit > 0 && limit < grant.HistoryBudget(decision.Size, decision.HistoryBudget) {
		decision.HistoryBudget = limit
	}
	return decision, nil
}

// asServed returns a snapshot or a workspace with the repository that has served its image. The changes can contain files
// of that image, and a read pulls nothing, so merely naming an allowed repository must not reveal them.
func asServed(stored any) any {
	switch o := stored.(type) {
	case *v1alpha1.MountSnapshot:
		if base := o.Status.Base; base != nil {
			served := *o
			served.Spec.Image = base.Image
			return &served
		}
	case *v1alpha1.Workspace:
		if base := o.Status.Base; base != nil {
			served := *o
			served.Spec.Image = base.Image
			return &served
		}
	}
	return stored
}

// CheckCopy decides whether the policy allows a to make a copy of stored with a size and a history budget. Both are in
// bytes, or 0 for the default.
func CheckCopy(p *v1alpha1.MountPolicy, a v1alpha1.Access, stored any, size, historyBudget int64) (Decision, *grant.Refusal) {
	m := v1alpha1.Mount{Target: "any", AllowExec: new(false), Snapshot: &v1alpha1.SnapshotSource{}}
	vars := VariablesOf(a, "", nil)
	var entry grant.Mount
	switch o := stored.(type) {
	case *v1alpha1.MountSnapshot:
		entry = m.FromSnapshot(o)
		vars.Namespace = o.Namespace
	case *v1alpha1.Workspace:
		entry = m.Resume(o)
		// A workspace is checked before it gets a directory, and the policy does not depend on that.
		entry.Workspace = grant.ObjectRef{Name: o.Name, ID: "any"}.String()
		// The files are those of the URL that has served them, whatever the spec names by now.
		if base := o.Status.Base; base != nil && base.Git != nil {
			entry.Source = base.Git.URL
		}
		vars.Namespace = o.Namespace
	}
	needsSecret := entry.Secret != ""
	entry.Secret = ""
	entry.Size = size
	r, refusal := vars.Request(entry)
	if refusal != nil {
		return Decision{}, refusal
	}
	r.HistoryBudget = historyBudget
	r.AnySecret = needsSecret
	r.StartFrom(a, stored)
	return Check(p, vars, r)
}
