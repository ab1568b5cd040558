package verify

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// permissionsToReview returns all permissions that the checks depend on.
func (f Facts) permissionsToReview() []Permission {
	var all []Permission
	for _, a := range f.agentAccounts() {
		all = append(all, agentPodPermissions(a, f.checkedNamespaces())...)
		all = append(all, f.secretPermissions(a)...)
	}
	for _, a := range f.runtimeAccounts() {
		all = append(all, grantPermissions(a)...)
		if !slices.Contains(f.Accounts.Value, a) {
			all = append(all, f.podMountsPermissions(a)...)
		}
	}
	for _, a := range f.Accounts.Value {
		all = append(all, f.podMountsPermissions(a)...)
	}
	return append(all, f.holderPermissions()...)
}

// agentPodPermissions returns the permissions on Pods that the agent needs.
func agentPodPermissions(a Account, served []string) []Permission {
	var all []Permission
	for _, ns := range served {
		for _, verb := range []string{"get", "list", "watch", "patch"} {
			all = append(all, Permission{Account: a, Verb: verb, Resource: "pods", In: ns})
		}
	}
	return all
}

// grantPermissions returns the permissions that allow writing a Pod's annotations. A writer of
// pods/status can change them too, and a Pod can be created with them.
func grantPermissions(a Account) []Permission {
	var all []Permission
	for _, verb := range []string{"patch", "update"} {
		for _, sub := range []string{"", "status"} {
			all = append(all, Permission{Account: a, Verb: verb, Resource: "pods", Subresource: sub, In: a.Namespace})
		}
	}
	return append(all, Permission{Account: a, Verb: "create", Resource: "pods", In: a.Namespace})
}

// secretPermissions returns the permissions on Secrets that the agent may need in the served
// namespaces, and those that it must not have.
func (f Facts) secretPermissions(a Account) []Permission {
	var all []Permission
	add := func(verb, ns string) {
		q := Permission{Account: a, Verb: verb, Resource: "secrets", In: ns}
		if !slices.Contains(all, q) {
			all = append(all, q)
		}
	}
	for _, ns := range f.checkedNamespaces() {
		for _, verb := range []string{"get", "list", "watch"} {
			add(verb, ns)
		}
	}
	for _, ns := range unservedNamespaces(a, slices.Concat(f.checkedNamespaces(), f.servedNamespaces())) {
		add("get", ns)
		add("list", ns)
	}
	return all
}

// unservedNamespaces returns a sample of the namespaces that the agent does not serve; "" means
// cluster-wide.
func unservedNamespaces(a Account, served []string) []string {
	if slices.Contains(served, "") {
		return nil
	}
	var all []string
	for _, ns := range []string{"", a.Namespace, "kube-system", "default"} {
		if !slices.Contains(served, ns) && !slices.Contains(all, ns) {
			all = append(all, ns)
		}
	}
	return all
}

// filterAllowed returns the permissions that are allowed. A missing review is an error, never a
// denial.
func (f Facts) filterAllowed(permissions []Permission) ([]Permission, error) {
	var allowed []Permission
	for _, q := range permissions {
		review, reviewed := f.Allowed[q]
		switch {
		case !reviewed:
			return nil, fmt.Errorf("no access review for whether %s may %s", q.Account, q)
		case review.Err != nil:
			return nil, review.Err
		case review.Value:
			allowed = append(allowed, q)
		}
	}
	return allowed, nil
}

func (q Permission) String() string {
	what := q.Resource
	if q.Subresource != "" {
		what += "/" + q.Subresource
	}
	where := "in " + q.In
	if q.In == "" {
		where = "in every namespace"
	}
	return q.Verb + " " + what + " " + where
}

const accessReviews = "the accounts' permissions (needs create on subjectaccessreviews)"

func checkAgentPodAccess(f Facts) []Result {
	accounts := f.agentAccounts()
	if len(accounts) == 0 {
		return single(Skip, "no agent was found")
	}
	var missing []string
	for _, a := range accounts {
		permissions := agentPodPermissions(a, f.checkedNamespaces())
		allowed, err := f.filterAllowed(permissions)
		if err != nil {
			return readFailure(accessReviews, err)
		}
		for _, q := range permissions {
			if !slices.Contains(allowed, q) {
				missing = append(missing, fmt.Sprintf("%s may not %s", a, q))
			}
		}
	}
	if len(missing) > 0 {
		return single(Fail, joinFirst(missing, ", "))
	}
	return single(OK, "yes")
}

func checkSecretAccess(f Facts) []Result {
	accounts, views := f.agentAccounts(), f.views()
	switch {
	case len(accounts) == 0:
		return single(Skip, "no agent was found")
	case len(views) == 0:
		return single(Skip, "no agent reports whether it reads Secrets")
	}
	credentials := views[0].Credentials
	for _, d := range views {
		if d.Credentials != credentials {
			return single(Fail, fmt.Sprintf("%s and %s differ in whether they read Secrets", views[0].Node, d.Node))
		}
	}
	served := f.checkedNamespaces()
	var problems []string
	for _, a := range accounts {
		allowed, err := f.filterAllowed(f.secretPermissions(a))
		if err != nil {
			return readFailure(accessReviews, err)
		}
		for _, ns := range served {
			q := Permission{Account: a, Verb: "get", Resource: "secrets", In: ns}
			if credentials && !slices.Contains(allowed, q) {
				problems = append(problems, "credentials are on and "+a.String()+" may not "+q.String())
			}
		}
		for _, q := range allowed {
			if q.Verb != "get" || !credentials || !slices.Contains(served, q.In) {
				problems = append(problems, a.String()+" may "+q.String())
			}
		}
	}
	state := map[bool]string{true: "credentials on", false: "credentials off"}[credentials]
	if len(problems) > 0 {
		return single(Fail, joinFirst(problems, ", ")+"; "+state)
	}
	return single(OK, fmt.Sprintf("can-i get secrets: %s; %s", map[bool]string{true: "yes", false: "no"}[credentials], state))
}

func checkRuntimeCannotGrant(f Facts) []Result {
	if f.Pods.Err != nil {
		return readFailure("the Pods of the runtimes", f.Pods.Err)
	}
	var all []Result
	for _, a := range f.runtimeAccounts() {
		if r := f.checkRuntimeAccount(a); !slices.Contains(all, r) {
			all = append(all, r)
		}
	}
	slices.SortStableFunc(all, func(a, b Result) int { return strings.Compare(string(a.Status), string(b.Status)) })
	return all
}

// checkRuntimeAccount checks the permissions of a runtime account, and then whether user code can
// reach its token.
func (f Facts) checkRuntimeAccount(a Account) Result {
	what, err := f.describeGrantPermissions(a)
	if err != nil {
		return readFailure(accessReviews, err)[0]
	}
	if what == "" {
		return Result{Status: OK, Detail: a.Name + " can patch pods: no"}
	}
	var within []string
	pods, automount := 0, f.Automount[a]
	for _, p := range f.Pods.Value {
		if accountOf(p) != a {
			continue
		}
		pods++
		if p.Spec.AutomountServiceAccountToken == nil && automount.Err != nil {
			return readFailure("the service account "+a.String(), automount.Err)[0]
		}
		if where := f.tokenExposure(p, a); where != "" {
			within = append(within, p.Namespace+"/"+p.Name+": "+where)
		}
	}
	switch {
	case len(within) > 0:
		return Result{Status: Fail, Detail: what + "its token is within reach of user code: " + joinFirst(within, "; ")}
	case pods > 0:
		return Result{Status: Warn, Detail: what + "its token is not in any container that runs user code"}
	case automount.Err != nil:
		return readFailure("the service account "+a.String(), automount.Err)[0]
	case automount.Value == nil:
		return Result{Status: Warn, Detail: what + "the account does not exist yet, and no Pod uses it"}
	case *automount.Value:
		return Result{Status: Warn, Detail: what + "no Pod uses it yet, but by default a Pod would get its token in every container"}
	}
	return Result{Status: Warn, Detail: what + "no Pod uses it yet, and its token is not mounted by default"}
}

// describeGrantPermissions describes the permissions with which an account could obtain a mount, or
// returns "". Patching Pods counts even under the grants policy, because it can replace the image
// of another user's Pod. Creating Pods counts only if the new Pod could carry a grant, or run as a
// trusted account.
func (f Facts) describeGrantPermissions(a Account) (string, error) {
	pods, err := f.filterAllowed(grantPermissions(a))
	if err != nil {
		return "", err
	}
	objects, err := f.filterAllowed(f.podMountsPermissions(a))
	if err != nil {
		return "", err
	}
	if joinVerbs(pods) == "create" && f.guardingPolicy(GrantsPolicy, f.Settings.Names.Mounts, a.Namespace) != nil {
		trusted, err := f.trustedAccountsIn(func(ns string) bool { return ns == a.Namespace })
		if err == nil && f.Accounts.Err == nil && len(trusted) == 0 {
			pods = nil
		}
	}
	what := ""
	if len(pods) > 0 {
		what = fmt.Sprintf("%s can %s pods: yes; ", a.Name, joinVerbs(pods))
	}
	if len(objects) > 0 {
		what += fmt.Sprintf("%s can %s PodMounts: yes; ", a.Name, joinVerbs(objects))
	}
	return what, nil
}

func joinVerbs(permissions []Permission) string {
	var all []string
	for _, q := range permissions {
		if !slices.Contains(all, q.Verb) {
			all = append(all, q.Verb)
		}
	}
	return strings.Join(all, ", ")
}

// tokenExposure describes how user code can reach the token of the Pod's account, or returns "".
// Ordinary init containers do not count: they exit before a user gets the Pod.
func (f Facts) tokenExposure(p corev1.Pod, a Account) string {
	if f.automounts(p, a) {
		return "automountServiceAccountToken is on"
	}
	companion := false
	for _, c := range longRunningContainers(p) {
		volume := mountedTokenVolume(p, c.VolumeMounts)
		switch {
		case volume == "":
		case slices.Contains(f.Settings.Companions, c.Name):
			companion = true
		default:
			return fmt.Sprintf("container %q mounts the token volume %q", c.Name, volume)
		}
	}
	switch {
	case companion && p.Spec.ShareProcessNamespace != nil && *p.Spec.ShareProcessNamespace:
		return "shareProcessNamespace exposes the companion through /proc"
	case companion && p.Spec.HostPID:
		return "hostPID exposes the companion through /proc"
	}
	return ""
}

// automounts reports whether the token is mounted into every container. The Pod's setting overrides
// the account's, and the default is true.
func (f Facts) automounts(p corev1.Pod, a Account) bool {
	if p.Spec.AutomountServiceAccountToken != nil {
		return *p.Spec.AutomountServiceAccountToken
	}
	account := f.Automount[a].Value
	return account == nil || *account
}

// longRunningContainers returns the containers that run at the same time as user code.
func longRunningContainers(p corev1.Pod) []corev1.Container {
	all := slices.Clone(p.Spec.Containers)
	for _, c := range p.Spec.InitContainers {
		if isSidecar(c) {
			all = append(all, c)
		}
	}
	for _, c := range p.Spec.EphemeralContainers {
		all = append(all, corev1.Container{Name: c.Name, VolumeMounts: c.VolumeMounts, SecurityContext: c.SecurityContext})
	}
	return all
}

// mountedTokenVolume returns the name of a mounted volume that holds a token, or "". A token Secret
// is recognized by its conventional name, because verify reads no Secrets.
func mountedTokenVolume(p corev1.Pod, mounts []corev1.VolumeMount) string {
	for _, m := range mounts {
		for _, v := range p.Spec.Volumes {
			if v.Name == m.Name && hasToken(v, p.Spec.ServiceAccountName) {
				return v.Name
			}
		}
	}
	return ""
}

func hasToken(v corev1.Volume, account string) bool {
	switch {
	case v.Secret != nil:
		return strings.HasPrefix(v.Secret.SecretName, cmp.Or(account, "default")+"-token-")
	case v.Projected == nil:
		return false
	}
	return slices.ContainsFunc(v.Projected.Sources, func(s corev1.VolumeProjection) bool {
		return s.ServiceAccountToken != nil && isAPIAudience(s.ServiceAccountToken.Audience) || s.Secret != nil && strings.HasPrefix(s.Secret.Name, cmp.Or(account, "default")+"-token-")
	})
}

// isAPIAudience reports whether the API server accepts tokens with that audience. It rejects those
// of cloud identities, which have their own audiences.
func isAPIAudience(audience string) bool {
	return audience == "" || strings.Contains(audience, "kubernetes")
}
