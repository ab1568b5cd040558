package verify

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// subject is a user or a group. A service account is its user.
type subject struct {
	name    string
	isGroup bool
}

func (s subject) String() string {
	if s.isGroup {
		return "group " + s.name
	}
	return s.name
}

// includes reports whether other is s or a member of it. Only the members of Kubernetes' own groups are known.
func (s subject) includes(other subject) bool {
	switch {
	case s == other:
		return true
	case !s.isGroup:
		return false
	case s.name == "system:authenticated":
		return true
	}
	rest, isAccount := strings.CutPrefix(other.name, accountPrefix)
	namespace, _, _ := strings.Cut(rest, ":")
	return isAccount && slices.Contains(Account{Namespace: namespace}.groups(), s.name)
}

// subjectsAllowed returns the subjects that may do something in a namespace. An empty name means all objects.
func (f Facts) subjectsAllowed(namespace, verb, group, resource, name string) (all []subject) {
	has := func(values []string, value string) bool {
		return slices.Contains(values, value) || slices.Contains(values, "*")
	}
	_, subresource, _ := strings.Cut(resource, "/")
	allows := func(r rbacv1.PolicyRule) bool {
		coversAction := has(r.Verbs, verb) && has(r.APIGroups, group)
		coversResource := has(r.Resources, resource) || has(r.Resources, "*/"+subresource)
		coversName := len(r.ResourceNames) == 0 || slices.Contains(r.ResourceNames, name)
		return coversAction && coversResource && coversName
	}
	for _, b := range f.Bindings.Value {
		if b.appliesIn(namespace) && slices.ContainsFunc(b.Rules, allows) {
			all = append(all, b.subjects()...)
		}
	}
	return all
}

// appliesIn reports whether a binding gives rights in a namespace. A ClusterRoleBinding does so in all.
func (b Binding) appliesIn(namespace string) bool {
	return b.Namespace == "" || b.Namespace == namespace
}

func (b Binding) subjects() (all []subject) {
	for _, s := range b.Subjects {
		if s.Kind == rbacv1.ServiceAccountKind {
			s.Name = Account{cmp.Or(s.Namespace, b.Namespace), s.Name}.user()
		}
		all = append(all, subject{s.Name, s.Kind == rbacv1.GroupKind})
	}
	return all
}

// policyUse is the right of an ordinary user to use a policy in a namespace.
type policyUse struct {
	subject   subject
	policy    *v1alpha1.MountPolicy
	namespace string
}

// ordinaryUses returns who may use which policy where, except for named writers and cluster administrators.
func (f Facts) ordinaryUses() (all []policyUse) {
	trusted := f.trustedSubjects()
	for _, ns := range f.Namespaces.Value {
		for i := range f.MountPolicies.Value {
			p := &f.MountPolicies.Value[i]
			if !policy.Selects(p, ns.Labels) {
				continue
			}
			use := policy.Right(v1alpha1.VerbUse, p.Name, ns.Name)
			for _, s := range f.subjectsAllowed(use.Namespace, use.Verb, use.Group, use.Resource, use.Name) {
				if !anyIncludes(trusted, s) {
					all = append(all, policyUse{s, p, ns.Name})
				}
			}
		}
	}
	return all
}

// trustedSubjects returns the cluster administrators and the named writers.
func (f Facts) trustedSubjects() []subject {
	all := f.subjectsAllowed("", "*", "*", "*", "")
	if p := f.authorsPolicy(); p != nil {
		all = append(all, policySubjects(p.Annotations)...)
	}
	return all
}

// policySubjects returns the users and groups that an admission policy with these annotations trusts.
func policySubjects(annotations map[string]string) (all []subject) {
	users, groups := policyWriters(annotations)
	for _, name := range users {
		all = append(all, subject{name: name})
	}
	for _, name := range groups {
		all = append(all, subject{name: name, isGroup: true})
	}
	return all
}

func anyIncludes(subjects []subject, other subject) bool {
	return slices.ContainsFunc(subjects, func(s subject) bool { return s.includes(other) })
}

// checkUses warns about the uses of policies for which describe returns a finding.
func (f Facts) checkUses(describe func(policyUse) string) []Result {
	if len(f.controllers()) == 0 && f.Deployments.Err == nil {
		return single(Skip, "there is no controller")
	}
	if err := firstError(f.Deployments.Err, f.MountPolicies.Err, f.Bindings.Err, f.Namespaces.Err, f.AdmissionPolicies.Err); err != nil {
		return readFailure("who may use the MountPolicies", err)
	}
	var findings []string
	for _, use := range f.ordinaryUses() {
		if finding := describe(use); finding != "" && !slices.Contains(findings, finding) {
			findings = append(findings, finding)
		}
	}
	if len(findings) > 0 {
		return single(Warn, joinFirst(findings, "; "))
	}
	return single(OK, "yes")
}

func checkHomesApart(f Facts) []Result {
	parents := []string{"home/users"}
	for claim := range f.config().SharedVolume.Extra {
		parents = append(parents, claim+"/users", claim+"/home/users")
	}
	return f.checkUses(func(use policyUse) string {
		for _, allowed := range use.policy.Spec.Allow {
			rule := allowed.Flat()
			onSharedVolume := rule.Kind == grant.KindHome || rule.Kind == grant.KindSharedFolder
			if onSharedVolume && slices.ContainsFunc(parents, func(parent string) bool { return reachesChildren(rule.Source, parent) }) {
				return fmt.Sprintf("%s may use the policy %s in %s, which allows %s", use.subject, use.policy.Name, use.namespace, rule.Source)
			}
		}
		return ""
	})
}

// reachesChildren reports whether a pattern matches a directory, one above it, or its children by a wildcard.
func reachesChildren(pattern v1alpha1.Pattern, directory string) bool {
	segments := strings.FieldsFunc(pattern, func(r rune) bool { return r == '/' })
	for name := range strings.SplitSeq(directory, "/") {
		if len(segments) == 0 || segments[0] == "**" {
			return true
		}
		if matches, _ := path.Match(segments[0], name); !matches {
			return false
		}
		segments = segments[1:]
	}
	return len(segments) == 0 || strings.Contains(segments[0], "*")
}

func checkExecIsPerPod(f Facts) []Result {
	trusted := f.trustedSubjects()
	rights := []struct{ verb, resource, phrase string }{
		{"create", "pods/exec", "exec into"},
		{"get", "pods", "read"},
		{"list", "pods", "read"},
		{"watch", "pods", "read"},
	}
	return f.checkUses(func(use policyUse) string {
		for _, right := range rights {
			for _, s := range f.subjectsAllowed(use.namespace, right.verb, "", right.resource, "") {
				// Of a group and its member, only the member certainly has both rights.
				if s.includes(use.subject) {
					s = use.subject
				}
				if use.subject.includes(s) && !anyIncludes(trusted, s) {
					return fmt.Sprintf("%s may use a policy and %s every Pod in %s", s, right.phrase, use.namespace)
				}
			}
		}
		return ""
	})
}
