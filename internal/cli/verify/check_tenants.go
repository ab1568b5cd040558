package verify

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
)

// Component labels of the chart's admission policies, and the annotations that list each policy's
// trusted users and groups as JSON.
const (
	GrantsPolicy            = "grants-policy"
	AuthorsPolicy           = "authors-policy"
	LabelsPolicy            = "labels-policy"
	HoldersPolicy           = "holders-policy"
	TrustedUsersAnnotation  = "mounts.datalayer.io/trusted-users"
	TrustedGroupsAnnotation = "mounts.datalayer.io/trusted-groups"
)

// EnforceLabel holds the Pod Security level that a namespace enforces.
const EnforceLabel = "pod-security.kubernetes.io/enforce"

// The risk of installing the release in a served namespace, and the fix.
const (
	sharedNamespaceRisk = "pods/exec there is root on the node, and create pods is enough to mount the whole shared volume, " +
		"run as the controller's account, join the relay's Service, or pose as the supervisor"
	sharedNamespaceHint = "Install into a dedicated namespace: docs/reference/recovery.md#move-an-existing-claim. " +
		"Until then, give only cluster administrators the right to create Pods, or to exec into them, in this one."
)

// policyWriters returns the users and groups that a policy with these annotations lets write.
func policyWriters(annotations map[string]string) (users, groups []string) {
	// The chart renders both lists; a policy without them names no writer.
	_ = json.Unmarshal([]byte(annotations[TrustedUsersAnnotation]), &users)
	_ = json.Unmarshal([]byte(annotations[TrustedGroupsAnnotation]), &groups)
	return users, groups
}

// describeWriters describes who may grant under a grants policy with these annotations.
func describeWriters(annotations map[string]string) string {
	users, groups := policyWriters(annotations)
	for _, g := range groups {
		users = append(users, "group "+g)
	}
	return strings.Join(append(users, "cluster administrators"), ", ")
}

// hasTenants reports whether tenants may have rights in a namespace. If the agents
// serve all namespaces, the release's own does not count.
func (f Facts) hasTenants(namespace string) bool {
	if slices.Contains(f.checkedNamespaces(), "") {
		return !slices.Contains(f.agentNamespaces(), namespace)
	}
	return slices.Contains(f.checkedNamespaces(), namespace)
}

// policyApplies reports whether a policy covers a namespace, "" for all. The chart selects
// namespaces by name, and no list of names contains "".
func policyApplies(p admissionv1.ValidatingAdmissionPolicy, namespace string) bool {
	m := p.Spec.MatchConstraints
	if m == nil || m.NamespaceSelector == nil {
		return m != nil
	}
	selector, err := metav1.LabelSelectorAsSelector(m.NamespaceSelector)
	return err == nil && selector.Matches(labels.Set{corev1.LabelMetadataName: namespace})
}

// guardingPolicy returns the denying policy that guards an annotation or label key in a
// namespace, or nil. A release with another annotation prefix guards other keys.
func (f Facts) guardingPolicy(component, key, namespace string) *admissionv1.ValidatingAdmissionPolicy {
	for i, p := range f.AdmissionPolicies.Value {
		var expressions []string
		for _, v := range p.Spec.Variables {
			expressions = append(expressions, v.Expression)
		}
		for _, v := range p.Spec.Validations {
			expressions = append(expressions, v.Expression)
		}
		mentionsKey := strings.Contains(strings.Join(expressions, " "), strconv.Quote(key))
		if p.Labels[agentclient.ComponentLabel] == component && policyApplies(p, namespace) && mentionsKey {
			return &f.AdmissionPolicies.Value[i]
		}
	}
	return nil
}

// authorsPolicy returns the denying admission policy for MountBindings and MountSnapshots, or nil. That of any release
// covers all namespaces; the checked release's own is preferred.
func (f Facts) authorsPolicy() (found *admissionv1.ValidatingAdmissionPolicy) {
	for i, p := range f.AdmissionPolicies.Value {
		if p.Labels[agentclient.ComponentLabel] != AuthorsPolicy {
			continue
		}
		isOwn := slices.Contains(f.agentNamespaces(), p.Labels[agentclient.ReleaseNamespaceLabel])
		if found == nil || isOwn {
			found = &f.AdmissionPolicies.Value[i]
		}
	}
	return found
}

// userLabels returns the keys of the Pod labels that sources of MountBindings may use.
func (f Facts) userLabels() []string {
	var keys []string
	for _, d := range f.controllers() {
		for _, c := range d.Spec.Template.Spec.Containers {
			for _, arg := range c.Args {
				if joined, found := strings.CutPrefix(arg, "--labels="); found && joined != "" {
					keys = append(keys, strings.Split(joined, ",")...)
				}
			}
		}
	}
	return keys
}

func checkNamedWriters(f Facts) []Result {
	switch {
	case f.AdmissionPolicies.Err != nil:
		return readFailure("the admission policies", f.AdmissionPolicies.Err)
	case f.Deployments.Err != nil:
		return readFailure("the controller's Deployment", f.Deployments.Err)
	}
	var all []Result
	add := func(r Result) {
		if !slices.Contains(all, r) {
			all = append(all, r)
		}
	}
	missing := func(detail string) {
		add(Result{Status: Fail, Detail: detail, Hint: "Run `helm upgrade` to restore the policy and its binding, then review what was written meanwhile."})
	}
	if len(f.controllers()) > 0 && f.authorsPolicy() == nil {
		missing("no admission policy checks who uses a MountPolicy: anyone who may create MountBindings can use any, in any user's name")
	}
	for _, ns := range f.checkedNamespaces() {
		guardsHolders := slices.ContainsFunc(f.AdmissionPolicies.Value, func(p admissionv1.ValidatingAdmissionPolicy) bool {
			return p.Labels[agentclient.ComponentLabel] == HoldersPolicy && policyApplies(p, ns)
		})
		usesHolders := f.config().Enabled(grant.KindVolume) || f.config().Enabled(grant.KindImage)
		if usesHolders && !guardsHolders {
			missing("no admission policy refuses forged holders" + inNamespace(ns))
		}
		open := "no admission policy denies grants" + inNamespace(ns) + ": anyone who may patch Pods, or create Pods, Jobs or Deployments, can grant"
		p := f.guardingPolicy(GrantsPolicy, f.Settings.Names.Mounts, ns)
		switch {
		case p != nil:
			add(Result{Status: OK, Detail: describeWriters(p.Annotations)})
		case f.Settings.OpenGrants:
			add(Result{Status: Warn, Detail: open})
		default:
			add(Result{Status: Fail, Detail: open})
		}
		for _, key := range f.userLabels() {
			if f.guardingPolicy(LabelsPolicy, key, ns) == nil {
				missing(fmt.Sprintf("sources may use the label %s, and no admission policy guards it%s: any Pod can claim to be any user's", key, inNamespace(ns)))
			}
		}
	}
	return all
}

func checkOwnNamespace(f Facts) []Result {
	agentNamespaces := f.agentNamespaces()
	if len(agentNamespaces) == 0 {
		return single(Skip, "no agent was found")
	}
	for _, ns := range agentNamespaces {
		if slices.Contains(f.servedNamespaces(), ns) {
			return single(Warn, "the agents run in "+ns+", which they serve: "+sharedNamespaceRisk)
		}
	}
	return single(OK, strings.Join(agentNamespaces, ", "))
}

// mountBindingsPermissions returns the permissions with which an account can make the controller write
// a grant.
func (f Facts) mountBindingsPermissions(a Account) []Permission {
	if len(f.controllers()) == 0 {
		return nil
	}
	namespaces := f.checkedNamespaces()
	if slices.Contains(namespaces, "") {
		namespaces = []string{a.Namespace} // a cluster-wide permission shows here too
	}
	return permissionsOf(a, "mountbindings."+v1alpha1.GroupVersion.Group, namespaces, "create", "patch", "update")
}

// trustedAccountsIn describes the service accounts that control grants and whose namespace
// satisfies in.
func (f Facts) trustedAccountsIn(in func(namespace string) bool) ([]string, error) {
	var all []string
	for _, p := range f.AdmissionPolicies.Value {
		may := map[string]string{GrantsPolicy: " may grant", LabelsPolicy: " may set user labels"}[p.Labels[agentclient.ComponentLabel]]
		if may == "" || !slices.ContainsFunc(f.checkedNamespaces(), func(ns string) bool { return policyApplies(p, ns) }) {
			continue
		}
		users, groups := policyWriters(p.Annotations)
		for _, user := range users {
			rest, isAccount := strings.CutPrefix(user, accountPrefix)
			if ns, name, _ := strings.Cut(rest, ":"); isAccount && in(ns) {
				all = append(all, ns+"/"+name+may)
			}
		}
		for _, group := range groups {
			ns, ofOne := strings.CutPrefix(group, accountsGroup+":")
			hasAllAccounts := slices.Contains(Account{}.groups(), group)
			hasAccountsThere := ofOne && in(ns)
			if hasAllAccounts || hasAccountsThere {
				all = append(all, "every account in the group "+group+may)
			}
		}
	}
	for _, a := range f.Accounts.Value {
		allowed, err := f.filterAllowed(f.mountBindingsPermissions(a))
		if err != nil {
			return nil, err
		}
		if len(allowed) > 0 && in(a.Namespace) {
			all = append(all, a.String()+" may "+allowed[0].Verb+" MountBindings")
		}
	}
	slices.Sort(all)
	return slices.Compact(all), nil
}

func checkTrustedAccounts(f Facts) []Result {
	switch {
	case len(f.DaemonSets.Value) == 0:
		return single(Skip, "no agent was found")
	case f.AdmissionPolicies.Err != nil || f.Deployments.Err != nil:
		return single(Skip, "could not determine who may grant")
	case f.Accounts.Err != nil:
		return readFailure("the service accounts of the served namespaces", f.Accounts.Err)
	}
	found, err := f.trustedAccountsIn(f.tenantsMayCreatePods)
	switch {
	case err != nil:
		return readFailure(accessReviews, err)
	case len(found) > 0:
		return single(Warn, joinFirst(found, "; ")+": anyone who may create Pods in an account's namespace can run as it"+f.describeIgnoredLabels())
	}
	return single(OK, "none")
}

func checkPodSecurity(f Facts) []Result {
	if f.Namespaces.Err != nil {
		return readFailure("the namespaces", f.Namespaces.Err)
	}
	if len(f.Namespaces.Value) == 0 {
		return single(Skip, "no served namespace exists yet")
	}
	var open []string
	for _, n := range f.Namespaces.Value {
		level := n.Labels[EnforceLabel]
		refusesPrivileges := level == "baseline" || level == "restricted"
		if f.tenantsMayCreatePods(n.Name) && !refusesPrivileges {
			open = append(open, n.Name)
		}
	}
	if len(open) > 0 {
		return single(Warn, "Pod Security admits hostPath and privileged Pods in "+joinFirst(open, ", ")+": anyone who may create Pods there can read every mount on the node"+f.describeIgnoredLabels())
	}
	return single(OK, "baseline, restricted or admins-only")
}
