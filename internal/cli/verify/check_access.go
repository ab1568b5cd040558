package verify

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
)

// permissionsToReview returns all permissions that the checks depend on.
func (f Facts) permissionsToReview() []Permission {
	var all []Permission
	for i := range f.Configs.Value {
		needed, forbidden := f.secretPermissions(i)
		all = slices.Concat(all, f.agentPodPermissions(i), needed, forbidden)
	}
	for _, a := range f.runtimeAccounts() {
		all = append(all, grantPermissions(a)...)
		if !slices.Contains(f.Accounts.Value, a) {
			all = append(all, f.mountBindingsPermissions(a)...)
		}
	}
	for _, a := range f.Accounts.Value {
		all = append(all, f.mountBindingsPermissions(a)...)
	}
	return all
}

// permissionsOf returns an account's permission for each verb in each namespace.
func permissionsOf(a Account, resource string, namespaces []string, verbs ...string) (all []Permission) {
	for _, ns := range namespaces {
		for _, verb := range verbs {
			all = append(all, Permission{Account: a, Verb: verb, Resource: resource, In: ns})
		}
	}
	return all
}

// agentPodPermissions returns the permissions on Pods that the agents with Configs.Value[i] need.
func (f Facts) agentPodPermissions(i int) []Permission {
	namespaces := agentclient.ServedNamespaces(f.Configs.Value[i])
	if f.Settings.Namespace != "" {
		namespaces = f.checkedNamespaces()
	}
	return permissionsOf(f.agentAccount(i), "pods", namespaces, "get", "list", "watch", "patch")
}

// secretPermissions returns the permissions on Secrets that those agents need, and a sample of those that
// they must not have.
func (f Facts) secretPermissions(i int) (needed, forbidden []Permission) {
	a := f.agentAccount(i)
	config := f.Configs.Value[i]
	served := agentclient.ServedNamespaces(config)
	if config.Credentials {
		needed = permissionsOf(a, "secrets", served, "get")
	}
	sample := slices.Concat(served, []string{"", a.Namespace, "kube-system", "default"})
	slices.Sort(sample)
	sample = slices.Compact(sample)
	forbidden = permissionsOf(a, "secrets", sample, "get", "list", "watch")
	forbidden = slices.DeleteFunc(forbidden, func(q Permission) bool { return slices.Contains(needed, q) })
	return needed, forbidden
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

// mismatches describes the needed permissions that are denied, and the forbidden ones that are allowed.
func (f Facts) mismatches(needed, forbidden []Permission) ([]string, error) {
	allowed, err := f.filterAllowed(slices.Concat(needed, forbidden))
	if err != nil {
		return nil, err
	}
	var found []string
	for _, q := range needed {
		if !slices.Contains(allowed, q) {
			found = append(found, fmt.Sprintf("%s may not %s", q.Account, q))
		}
	}
	for _, q := range forbidden {
		if slices.Contains(allowed, q) {
			found = append(found, fmt.Sprintf("%s may %s", q.Account, q))
		}
	}
	return found, nil
}

// perAgentAccount evaluates the permissions of each DaemonSet of agents.
func perAgentAccount(f Facts, evaluate func(i int) (Result, error)) (all []Result) {
	if len(f.Configs.Value) == 0 {
		return single(Skip, "no agent was found")
	}
	for i := range f.Configs.Value {
		r, err := evaluate(i)
		if err != nil {
			return readFailure(accessReviews, err)
		}
		all = append(all, r)
	}
	return all
}

func checkAgentPodAccess(f Facts) []Result {
	return perAgentAccount(f, func(i int) (Result, error) {
		missing, err := f.mismatches(f.agentPodPermissions(i), nil)
		if len(missing) > 0 {
			return Result{Status: Fail, Detail: joinFirst(missing, ", ")}, err
		}
		return Result{Status: OK, Detail: "yes"}, err
	})
}

func checkSecretAccess(f Facts) []Result {
	return perAgentAccount(f, func(i int) (Result, error) {
		may, state := "no", "; credentials off"
		if f.Configs.Value[i].Credentials {
			may, state = "yes", "; credentials on"
		}
		problems, err := f.mismatches(f.secretPermissions(i))
		if len(problems) > 0 {
			return Result{Status: Fail, Detail: joinFirst(problems, ", ") + state}, err
		}
		return Result{Status: OK, Detail: "can-i get secrets: " + may + state}, err
	})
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
	objects, err := f.filterAllowed(f.mountBindingsPermissions(a))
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
		what += fmt.Sprintf("%s can %s MountBindings: yes; ", a.Name, joinVerbs(objects))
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

// hasToken reports whether a volume has a token of a service account for the API server.
func hasToken(v corev1.Volume, account string) bool {
	tokenSecretPrefix := cmp.Or(account, "default") + "-token-"
	switch {
	case v.Secret != nil:
		return strings.HasPrefix(v.Secret.SecretName, tokenSecretPrefix)
	case v.Projected == nil:
		return false
	}
	return slices.ContainsFunc(v.Projected.Sources, func(s corev1.VolumeProjection) bool {
		isBoundToken := s.ServiceAccountToken != nil && isAPIAudience(s.ServiceAccountToken.Audience)
		isTokenSecret := s.Secret != nil && strings.HasPrefix(s.Secret.Name, tokenSecretPrefix)
		return isBoundToken || isTokenSecret
	})
}

// isAPIAudience reports whether the API server accepts tokens with that audience. It rejects those
// of cloud identities, which have their own audiences.
func isAPIAudience(audience string) bool {
	return audience == "" || strings.Contains(audience, "kubernetes")
}
