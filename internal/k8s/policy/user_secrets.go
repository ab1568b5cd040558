package policy

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
)

// A Secret's name does not show whose it is: "$(user)-keys" is "openai-keys" for a user who calls themselves "openai".
// So a Secret that is reached through a variable must name its owner. An author's has v1alpha1.AuthorAnnotation.
const (
	// userAnnotation names the service's user who owns a Secret.
	userAnnotation = "mounts.datalayer.io/user"
	// policyAnnotation lists the MountPolicies, separated by commas, whose services mean that user by that name.
	policyAnnotation = "mounts.datalayer.io/policy"
)

// SecretOwner is the owner whom a Secret must name. The zero value requires none.
type SecretOwner struct {
	// ID is a digest that can be part of an object's name.
	ID string
	// Metadata describes the annotations or the label with which a Secret names this owner.
	Metadata string
}

func newSecretOwner(format string, args ...any) SecretOwner {
	metadata := fmt.Sprintf(format, args...)
	digest := sha256.Sum256([]byte(metadata))
	return SecretOwner{ID: fmt.Sprintf("%x", digest[:16]), Metadata: metadata}
}

func authorAsOwner(name string) SecretOwner {
	return newSecretOwner("the annotation %s=%q", v1alpha1.AuthorAnnotation, name)
}

func userAsOwner(name, policy string) SecretOwner {
	return newSecretOwner("the annotations %s=%q and %s=%q", userAnnotation, name, policyAnnotation, policy)
}

func labelAsOwner(key, value string) SecretOwner {
	return newSecretOwner("the label %s=%q", key, value)
}

// NamesOwner reports whether a Secret names the owner with this [SecretOwner.ID].
func NamesOwner(secret metav1.Object, id string) bool {
	annotations := secret.GetAnnotations()
	owners := []SecretOwner{authorAsOwner(annotations[v1alpha1.AuthorAnnotation])}
	for _, policy := range SecretPolicies(secret) {
		owners = append(owners, userAsOwner(annotations[userAnnotation], policy))
	}
	for key, value := range secret.GetLabels() {
		owners = append(owners, labelAsOwner(key, value))
	}
	return slices.ContainsFunc(owners, func(owner SecretOwner) bool { return owner.ID == id })
}

// SecretPolicies returns the MountPolicies that a Secret of a service's user lists.
func SecretPolicies(secret metav1.Object) []string {
	return strings.Fields(strings.ReplaceAll(secret.GetAnnotations()[policyAnnotation], ",", " "))
}

// IsUsersSecret reports whether a Secret names an author, or a service's user under any policy. name must not be empty.
func IsUsersSecret(secret metav1.Object, name string, isAuthor bool) bool {
	if isAuthor {
		return secret.GetAnnotations()[v1alpha1.AuthorAnnotation] == name
	}
	return secret.GetAnnotations()[userAnnotation] == name
}

// ownerImpliedBy returns the owner that the variables in a pattern, or in a mount's name for a Secret, stand for.
func (v Variables) ownerImpliedBy(pattern, policy string) SecretOwner {
	hasUser := strings.Contains(pattern, "$(user)")
	keys := LabelKeys(pattern)
	switch {
	case hasUser && v.IsAuthor:
		return authorAsOwner(v.User)
	case hasUser:
		return userAsOwner(v.User, policy)
	case len(keys) > 0:
		return labelAsOwner(keys[0], v.Labels[keys[0]])
	}
	return SecretOwner{}
}

// requiredOwner returns the owner whom the Secret of a request must name, given the rule that allows the request.
func requiredOwner(policy string, rule v1alpha1.FlatRule, vars Variables, r Request) SecretOwner {
	name, patterns := r.Secret, rule.Secrets
	if r.Kind == grant.KindSecret {
		name, patterns = r.Source, []v1alpha1.Pattern{rule.Source}
	}
	if isForEveryone := matchName(patterns, Variables{Namespace: vars.Namespace}, name); !isForEveryone {
		for _, pattern := range patterns {
			if matchName([]v1alpha1.Pattern{pattern}, vars, name) {
				return vars.ownerImpliedBy(pattern, policy)
			}
		}
	}
	// A service that asks for "$(user)-keys" means the user's own Secret, even if its policy allows all.
	return vars.ownerImpliedBy(r.secretTemplate, policy)
}
