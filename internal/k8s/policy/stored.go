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

// StartFrom names what a rule must share with a for a mount of stored: a MountSnapshot, a Workspace, or nil.
func (r *Request) StartFrom(a v1alpha1.Access, stored any) {
	if s, _ := stored.(*v1alpha1.MountSnapshot); s != nil && (a.UserName() == "" || a.UserID() != s.Spec.UserID()) {
		r.Snapshot = s.Name
	}
	w, _ := stored.(*v1alpha1.Workspace)
	if w == nil {
		return
	}
	// Without a user, only the policy tells the workspaces of two services apart.
	if a.UserID() != w.Spec.UserID() || a.UserName() == "" && a.PolicyName() != w.Spec.PolicyName() {
		r.Workspace = w.Name
	}
	if w.Status.Snapshot.Shared {
		r.Snapshot, _, _ = strings.Cut(w.Status.Snapshot.Ref, "@")
	}
}

// CheckUse returns a refusal unless the policy allows a to read stored, a ready MountSnapshot or a prepared Workspace:
// it must allow the smallest copy of it, with any Secret. It checks neither the namespace nor the author's rights.
func CheckUse(p *v1alpha1.MountPolicy, a v1alpha1.Access, stored any) *grant.Refusal {
	_, refusal := CheckCopy(p, a, stored, grant.MinSize)
	return refusal
}

// CheckCopy is CheckUse for a size in bytes, or 0 for the default.
func CheckCopy(p *v1alpha1.MountPolicy, a v1alpha1.Access, stored any, size int64) (Decision, *grant.Refusal) {
	m, vars := v1alpha1.Mount{Target: "any", AllowExec: new(false), Snapshot: &v1alpha1.SnapshotSource{}}, VariablesOf(a, "", nil)
	var entry grant.Mount
	switch o := stored.(type) {
	case *v1alpha1.MountSnapshot:
		entry, vars.Namespace = m.Fork(o), o.Namespace
	case *v1alpha1.Workspace:
		entry, vars.Namespace = m.Resume(o), o.Namespace
	}
	needsSecret := entry.Secret != ""
	entry.Size, entry.Secret = size, ""
	r, refusal := vars.Request(entry)
	if refusal != nil {
		return Decision{}, refusal
	}
	r.AnySecret = needsSecret
	r.StartFrom(a, stored)
	return Check(p, vars, r)
}
