// Package policy decides whether a MountPolicy allows a mount. Its functions are pure: the controller enforces
// their results, and the CLI shows them. Who may use a policy is decided by admission. docs/design/tenancy.md#policies
// gives the reasons for this design.
package policy

import (
	"cmp"
	"fmt"
	"slices"

	authorizationv1 "k8s.io/api/authorization/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/telemetry/audit"
)

// Request is one mount of one Pod. [Variables.Request] creates it.
type Request struct {
	// Mount must have been cleaned. Its Secret is the one that the object names or implies, not a copy of it. Its
	// Snapshot and Workspace are ignored.
	grant.Mount
	// SizeOmitted means that Size is only the default, which a rule's maxSize may lower.
	SizeOmitted bool
	// SizeAdmitted means that Size is that of an existing workspace, to which a lowered maxSize does not apply.
	SizeAdmitted bool
	// HistoryBudget is the one that a workspace asks for, in bytes, or 0.
	HistoryBudget int64
	// Role is the bucket role, or "".
	Role string
	// Snapshot and Workspace name what the mount starts from, unless it is the user's own. See [Request.StartFrom].
	Snapshot, Workspace string
	// isFork means that no rule shares Workspace. A generated name can match a pattern that its parent's does not.
	isFork bool
	// secretTemplate is the mount's name for its Secret, before its variables were expanded.
	secretTemplate string
	// AnySecret means that the source needs credentials, but the Secret is not known. The rule must then list at least
	// one in its secretNames.
	AnySecret bool
}

// Decision holds the conditions under which a mount is allowed.
type Decision struct {
	// Size is the size to grant, in bytes, or 0 unless the mount is a writable copy.
	Size int64
	// HistoryBudget is that of a workspace in bytes, or 0 if the request names none and the rule allows the default.
	HistoryBudget int64
	// OwnedSecretOnly means that a bridge's Secret must not be copied for the Pod. It can then be used only if the
	// Pod owns it, and never reveals its content.
	OwnedSecretOnly bool
	// SecretOwner is whom the Secret must name, or else it must not be copied for the Pod.
	SecretOwner SecretOwner
}

// Selects reports whether the policy applies in a namespace with these labels. An invalid selector selects none.
func Selects(p *v1alpha1.MountPolicy, namespaceLabels map[string]string) bool {
	selector, err := metav1.LabelSelectorAsSelector(&p.Spec.NamespaceSelector)
	return err == nil && selector.Matches(labels.Set(namespaceLabels))
}

// Right returns the RBAC right that admission checks for a verb on the named policy in a namespace. The rights that
// reach every user's files must be cluster-wide. Otherwise a Role with all verbs in one namespace would include them.
func Right(verb, name, namespace string) authorizationv1.ResourceAttributes {
	if verb == v1alpha1.VerbDelegate || name == v1alpha1.DefaultPolicy {
		namespace = metav1.NamespaceAll
	}
	return authorizationv1.ResourceAttributes{Verb: verb, Group: v1alpha1.GroupVersion.Group, Resource: "mountpolicies", Name: name, Namespace: namespace}
}

// Hint ends the message of each refusal of Check.
const Hint = ": `node-mounts can-i` lists what it allows"

// Check returns a refusal with grant.CodePolicyDenied unless a rule of the policy allows the request. It does not
// check the namespace.
func Check(p *v1alpha1.MountPolicy, vars Variables, r Request) (Decision, *grant.Refusal) {
	var reason string // why the first rule for this source does not allow the request
	var allowsOwnedSecret bool
	var conditional *Decision // of the first rule that allows the request if the Secret names its owner
	for i, allowed := range p.Spec.Allow {
		rule := allowed.Flat()
		if rule.Kind != r.Kind || !matchSource(rule.Source, vars, r.Kind, r.Source) {
			continue
		}
		forbidden, needed := exceededLimit(rule, vars, r)
		rival := findRival(p, rule, vars)
		switch {
		case rival != "":
			reason = cmp.Or(reason, explain("because the pattern "+rival+" gives it to another user", i, "a pattern that no other one overlaps"))
		case forbidden != "":
			reason = cmp.Or(reason, explain(forbidden, i, needed))
		case r.Secret == "" || matchName(rule.Secrets, vars, r.Secret):
			decision := decide(rule, r)
			decision.SecretOwner = requiredOwner(p.Name, rule, vars, r)
			if decision.SecretOwner.ID == "" {
				return decision, nil
			}
			conditional = cmp.Or(conditional, &decision)
		case r.Kind == grant.KindBridge:
			allowsOwnedSecret = true // A later rule may still allow the Secret itself.
		default:
			reason = cmp.Or(reason, explain("with the Secret "+r.Secret, i, "it in "+r.Kind.Name()+".secretNames"))
		}
	}
	if conditional != nil {
		return *conditional, nil
	}
	if allowsOwnedSecret {
		return Decision{OwnedSecretOnly: true}, nil
	}
	if reason == "" {
		reason = " (spec.allow needs a rule with " + sourceFields(r.Kind) + ")"
	}
	subject := "the source " + r.Kind.Name()
	if r.Source != "" {
		subject = fmt.Sprintf("the %s source %q", r.Kind.Name(), audit.RedactSource(r.Kind, r.Source))
	}
	return Decision{}, &grant.Refusal{
		Key: r.Target, Code: grant.CodePolicyDenied,
		Message: fmt.Sprintf("the MountPolicy %s does not allow %s%s", p.Name, subject, reason) + Hint,
	}
}

// decide lowers the defaults of a request to what its rule allows.
func decide(rule v1alpha1.FlatRule, r Request) Decision {
	decision := Decision{Size: r.Size, HistoryBudget: r.HistoryBudget}
	if r.SizeOmitted {
		decision.Size = min(r.Size, rule.MaxSize)
	}
	if limit := maxHistoryBudget(rule); grant.HistoryBudget(decision.Size, r.HistoryBudget) > limit {
		decision.HistoryBudget = limit
	}
	return decision
}

func maxHistoryBudget(rule v1alpha1.FlatRule) int64 {
	return grant.HistoryBudget(rule.MaxSize, rule.MaxHistoryBudget)
}

// explain returns the end of a denial by the rule with this index.
func explain(forbidden string, index int, needed string) string {
	return fmt.Sprintf(" %s (spec.allow[%d] needs %s)", forbidden, index, needed)
}

// sourceFields describes the fields with which a rule allows a source of this kind.
func sourceFields(kind grant.Kind) string {
	fields := map[grant.Kind]string{
		grant.KindHome:         "home.path",
		grant.KindSharedFolder: "sharedFolder.path",
		grant.KindNFS:          "nfs.server and nfs.path",
		grant.KindGit:          "git.url",
		grant.KindBucket:       "bucket.name and bucket.prefix",
		grant.KindBridge:       "bridge.uid",
		grant.KindSecret:       "secret.name",
		grant.KindVolume:       "persistentVolumeClaim.claimName and subPath",
		grant.KindImage:        "image.reference",
	}
	if names, hasSource := fields[kind]; hasSource {
		return "a matching " + names
	}
	return kind.Name()
}

// exceededLimit returns the end of a sentence about what the rule forbids, and what the rule would need to allow that.
// Both are "" if it allows everything but perhaps the source and the Secret.
func exceededLimit(rule v1alpha1.FlatRule, vars Variables, r Request) (forbidden, needed string) {
	info, _ := r.Kind.Info()
	listed := func(values []string, value string) bool {
		return value == "" || slices.Contains(values, value) || slices.Contains(values, "*")
	}
	switch {
	case r.Kind == grant.KindImage && rule.Source == anySegments && vars.IsAuthor: // the CRD refuses other wildcards there
		return "for a user", "the registry in image.reference"
	case r.Mode == grant.ReadWrite && !info.ReadOnly && rule.ReadOnly:
		return "unless it is read-only", "readOnly: false"
	case r.Mode == grant.CopyOnWrite && rule.MaxSize == 0:
		return "as a writable copy", "a copyOnWrite.maxSize above 0"
	case r.Size > rule.MaxSize && !r.SizeOmitted && !r.SizeAdmitted:
		return "with a size above " + grant.FormatSize(rule.MaxSize), "a larger copyOnWrite.maxSize"
	case r.HistoryBudget > maxHistoryBudget(rule):
		return "with a history budget above " + grant.FormatSize(maxHistoryBudget(rule)), "a larger copyOnWrite.maxHistoryBudget"
	case r.AllowExec && !rule.AllowExec:
		return "unless allowExec is false", "allowExec: true"
	case !listed(rule.Owners, r.Owner):
		return "with the owner " + r.Owner, "it in owners"
	case !listed(rule.Roles, r.Role):
		return "with the role " + r.Role, "it in bucket.roles"
	case r.Snapshot != "" && !matchName(rule.Snapshots, vars, r.Snapshot):
		return "with the snapshot " + r.Snapshot + ", which is not the user's own", "it in copyOnWrite.snapshotNames"
	case r.isFork:
		return "with the fork " + r.Workspace + " of another user", "a snapshot of it in copyOnWrite.snapshotNames"
	case r.Workspace != "" && !matchName(rule.Workspaces, vars, r.Workspace):
		return "with the workspace " + r.Workspace + " of another user", "it in copyOnWrite.workspaceNames"
	case r.AnySecret && len(rule.Secrets) == 0:
		return "with a Secret", r.Kind.Name() + ".secretNames"
	}
	return "", ""
}

// Default returns the default MountPolicy, which allows everything but another user's workspace. It selects all served
// namespaces and has the disabled sources too, so it needs no update when the chart's values change, and several
// releases can share it.
func Default() *v1alpha1.MountPolicy {
	all := []string{"*"}
	largest := resource.NewQuantity(grant.MaxSize, resource.BinarySI)
	anySnapshot := &v1alpha1.CopyOnWriteRule{MaxSize: largest, SnapshotNames: all}
	rules := []v1alpha1.Rule{
		{Home: &v1alpha1.PathRule{Path: "**"}},
		{SharedFolder: &v1alpha1.PathRule{Path: "**"}, CopyOnWrite: &v1alpha1.CopyOnWriteRule{MaxSize: largest}},
		{NFS: &v1alpha1.NFSRule{Server: "*", Path: "/**"}},
		{Git: &v1alpha1.GitRule{URL: "**", SecretNames: all}, CopyOnWrite: anySnapshot},
		{Bucket: &v1alpha1.BucketRule{Name: "*", Prefix: "**", SecretNames: all, Roles: all}},
		{Bridge: &v1alpha1.BridgeRule{UID: "*", SecretNames: all}},
		{Secret: &v1alpha1.SecretRule{Name: "*"}},
		{PersistentVolumeClaim: &v1alpha1.PersistentVolumeClaimRule{ClaimName: "*", SubPath: "**"}},
		{Image: &v1alpha1.ImageRule{Reference: "**"}, CopyOnWrite: anySnapshot},
		{Empty: &v1alpha1.EmptySource{}, CopyOnWrite: anySnapshot},
	}
	for i, rule := range rules {
		rule.ReadOnly = new(false)
		rule.Owners = all
		rules[i] = *rule.DeepCopy() // callers may edit one rule
	}
	return &v1alpha1.MountPolicy{ObjectMeta: metav1.ObjectMeta{Name: v1alpha1.DefaultPolicy}, Spec: v1alpha1.MountPolicySpec{Allow: rules}}
}
