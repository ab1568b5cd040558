package policy

import (
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// IsUsersSecret reports whether the policies that select a namespace name a Secret with $(user), and so give it to this
// user. It is false if one of them also names it for everyone, as "bucket-keys" is although a user is called "bucket".
func IsUsersSecret(policies []v1alpha1.MountPolicy, namespace metav1.Object, user, name string) bool {
	var patterns []v1alpha1.Pattern
	for i := range policies {
		if Selects(&policies[i], namespace.GetLabels()) {
			patterns = append(patterns, secretPatterns(&policies[i])...)
		}
	}
	isNamedWith := func(vars Variables) bool {
		return slices.ContainsFunc(patterns, func(pattern v1alpha1.Pattern) bool {
			expanded, err := vars.ExpandName(pattern)
			return err == nil && expanded == name
		})
	}
	isShared := isNamedWith(Variables{Namespace: namespace.GetName()})
	return !isShared && isNamedWith(Variables{User: user})
}

// secretPatterns returns the patterns of the Secrets that a policy allows, as files or as credentials.
func secretPatterns(p *v1alpha1.MountPolicy) (patterns []v1alpha1.Pattern) {
	for _, rule := range p.Spec.Allow {
		flat := rule.Flat()
		patterns = append(patterns, flat.Secrets...)
		if flat.Kind == grant.KindSecret {
			patterns = append(patterns, flat.Source)
		}
	}
	return patterns
}
