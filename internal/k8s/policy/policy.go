// Package policy decides whether a MountPolicy allows a mount. Its functions are pure: the controller enforces
// their results, and the CLI shows them. Who may use a policy is decided by admission. docs/adr/0039 gives the
// reasons for this design.
package policy

import (
	"cmp"
	"fmt"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// Request is one mount of one Pod.
type Request struct {
	// Mount must have been cleaned, and have its size. Its Secret is the one that the object names or implies, not
	// a copy of it. Its Snapshot is ignored.
	grant.Mount
	// Role is the bucket role, or "".
	Role string
	// Snapshot is the name of the MountSnapshot that the mount starts from, or "" if there is none or it is the
	// user's own.
	Snapshot string
}

// Decision holds the condition under which a mount is allowed.
type Decision struct {
	// OwnedSecretOnly means that a bridge's Secret must not be copied for the Pod. It can then be used only if the
	// Pod owns it, and never reveals its content.
	OwnedSecretOnly bool
}

// Selects reports whether the policy applies in a namespace with these labels. An invalid selector selects none.
func Selects(p *v1alpha1.MountPolicy, namespaceLabels map[string]string) bool {
	selector, err := metav1.LabelSelectorAsSelector(&p.Spec.NamespaceSelector)
	return err == nil && selector.Matches(labels.Set(namespaceLabels))
}

// Check returns a refusal with grant.CodePolicyDenied unless a rule of the policy allows the request. It does not
// check the namespace.
func Check(p *v1alpha1.MountPolicy, vars Variables, r Request) (Decision, *grant.Refusal) {
	var reason string
	var conditional bool
	for _, rule := range p.Spec.Allow {
		if rule.Kind != string(r.Kind) || !matchSource(rule.Source, vars, r.Kind, r.Source) {
			continue
		}
		exceeded := exceededLimit(rule, vars, r)
		switch {
		case exceeded != "":
			reason = cmp.Or(reason, exceeded)
		case r.Secret == "" || matchName(rule.Secrets, vars, r.Secret):
			return Decision{}, nil
		case r.Kind == grant.KindLocalBridge:
			conditional = true
		default:
			reason = cmp.Or(reason, " with the Secret "+r.Secret)
		}
	}
	if conditional {
		return Decision{OwnedSecretOnly: true}, nil
	}
	subject := "the kind " + string(r.Kind)
	if r.Source != "" {
		subject = fmt.Sprintf("the %s source %q", r.Kind, audit.RedactSource(r.Kind, r.Source))
	}
	return Decision{}, &grant.Refusal{
		Key: r.Target, Code: grant.CodePolicyDenied,
		Message: fmt.Sprintf("the MountPolicy %s does not allow %s%s: `node-mounts can-i` lists what it allows", p.Name, subject, reason),
	}
}

// exceededLimit returns the end of a sentence about what the rule forbids, or "" if it allows everything but
// perhaps the source and the Secret.
func exceededLimit(rule v1alpha1.Rule, vars Variables, r Request) string {
	info, _ := r.Kind.Info()
	listed := func(values []string, value string) bool {
		return value == "" || slices.Contains(values, value) || slices.Contains(values, "*")
	}
	switch {
	case r.Mode == grant.ReadWrite && !info.ReadOnly && rule.Mode != string(grant.ReadWrite):
		return " with the mode rw"
	case r.Mode == grant.CopyOnWrite && MaxSize(rule) == 0:
		return " with the mode cow"
	case r.Mode == grant.CopyOnWrite && r.Size > MaxSize(rule):
		return " with a size above " + grant.FormatSize(MaxSize(rule))
	case r.AllowExec && rule.AllowExec != nil && !*rule.AllowExec:
		return " unless allowExec is false"
	case !listed(rule.Owners, r.Owner):
		return " with the owner " + r.Owner
	case !listed(rule.Roles, r.Role):
		return " with the role " + r.Role
	case r.Snapshot != "" && !matchName(rule.Snapshots, vars, r.Snapshot):
		return " with the snapshot " + r.Snapshot
	}
	return ""
}

// MaxSize returns the rule's limit for the mode cow in bytes, or 0 if it forbids that mode.
func MaxSize(rule v1alpha1.Rule) int64 {
	if rule.MaxSize == "" {
		return grant.DefaultSize
	}
	size, _ := grant.ParseSize(rule.MaxSize)
	return size
}
