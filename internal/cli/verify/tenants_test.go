package verify_test

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
)

const (
	hub       = "system:serviceaccount:" + runtimes + ":hub"
	userLabel = "example.org/user"
)

func noPolicies(f *verify.Facts) { f.AdmissionPolicies.Value = nil }

func noController(f *verify.Facts) { f.Controllers.Value, f.Accounts.Value = nil, nil }

// serves sets the namespaces that the agents report; none is all.
func serves(namespaces ...string) func(*verify.Facts) {
	return func(f *verify.Facts) {
		for _, a := range f.Responses.Value {
			a.View.Namespaces = namespaces
		}
	}
}

func servesAll(f *verify.Facts) {
	serves()(f)
	f.AdmissionPolicies.Value[0].Spec.MatchConstraints.NamespaceSelector = &metav1.LabelSelector{}
}

// trusts makes a user or group the only one in a list of the grants policy.
func trusts(annotation, name string) func(*verify.Facts) {
	return func(f *verify.Facts) { f.AdmissionPolicies.Value[0].Annotations[annotation] = `["` + name + `"]` }
}

func usesLabel(f *verify.Facts) {
	f.Controllers.Value[0].Spec.Template.Spec.Containers[0].Args = []string{"--labels=" + userLabel}
}

func guardsLabel(key string) func(*verify.Facts) {
	return func(f *verify.Facts) {
		f.AdmissionPolicies.Value = append(f.AdmissionPolicies.Value, verifytest.Policy(verify.LabelsPolicy, key, hub))
	}
}

func writerCases() map[string]testCase {
	const open = "no admission policy denies grants in "
	onPurpose := func(f *verify.Facts) { f.Settings.OpenGrants = true }
	return map[string]testCase{
		"no policy":                         {writers, noPolicies, verify.Fail, open + "namespace " + runtimes},
		"no policy and no controller":       {writers, all(noPolicies, noController), verify.Fail, open},
		"a policy and no controller":        {writers, all(noController, trusts(verify.TrustedUsersAnnotation, "ada")), verify.OK, "ada, cluster administrators"},
		"no policy, on purpose":             {writers, all(noPolicies, onPurpose), verify.Warn, open},
		"a namespace that the policy omits": {writers, serves(runtimes, "team"), verify.Fail, open + "namespace team"},
		"all namespaces, a policy for one":  {writers, serves(), verify.Fail, open + "any namespace"},
		"all namespaces, a policy for all":  {writers, servesAll, verify.OK, "controller"},
		"a policy for another prefix":       {writers, func(f *verify.Facts) { f.Settings.Names = grant.NamesFor("example.org") }, verify.Fail, open},
		"policies that cannot be read":      {writers, func(f *verify.Facts) { f.AdmissionPolicies.Err = errForbidden }, verify.Fail, "forbidden"},
		"a controller that cannot be read":  {writers, func(f *verify.Facts) { f.Controllers.Err = errForbidden }, verify.Fail, "forbidden"},
		"a user label without a guard":      {writers, usesLabel, verify.Fail, "the label " + userLabel},
		"a user label, and open grants":     {writers, all(usesLabel, noPolicies, onPurpose), verify.Fail, "the label " + userLabel},
		"a guard of another label":          {writers, all(usesLabel, guardsLabel("other")), verify.Fail, "the label " + userLabel},
		"a user label with a guard":         {writers, all(usesLabel, guardsLabel(userLabel)), verify.OK, "controller"},
	}
}

func tenantCases() map[string]testCase {
	group := func(name string) func(*verify.Facts) { return trusts(verify.TrustedGroupsAnnotation, name) }
	level := func(level string) func(*verify.Facts) {
		return func(f *verify.Facts) { f.Namespaces.Value[0].Labels[verify.EnforceLabel] = level }
	}
	namespace := func(name string) func(*verify.Facts) {
		return func(f *verify.Facts) { f.Namespaces.Value = append(f.Namespaces.Value, verifytest.Namespace(name)) }
	}
	return map[string]testCase{
		"the shared layout":                 {checkOwnNamespace, serves(agentNamespace), verify.Warn, "pods/exec there is root on the node"},
		"shared, and another one checked":   {checkOwnNamespace, all(serves(agentNamespace, runtimes), func(f *verify.Facts) { f.Settings.Namespace = runtimes }), verify.Warn, "pose as the supervisor"},
		"all namespaces are not shared":     {checkOwnNamespace, servesAll, verify.OK, agentNamespace},
		"a writer among tenants":            {trusted, trusts(verify.TrustedUsersAnnotation, hub), verify.Warn, runtimes + "/hub may grant"},
		"a label setter among tenants":      {trusted, guardsLabel(userLabel), verify.Warn, runtimes + "/hub may set user labels"},
		"the accounts of the namespace":     {trusted, group("system:serviceaccounts:" + runtimes), verify.Warn, "every account in the group"},
		"all accounts":                      {trusted, group("system:serviceaccounts"), verify.Warn, "every account in the group"},
		"all authenticated users":           {trusted, group("system:authenticated"), verify.Warn, "every account in the group"},
		"the accounts of another namespace": {trusted, group("system:serviceaccounts:hub"), verify.OK, "none"},
		"an account that edits PodMounts":   {trusted, may(runtimeAccount, "patch", podMounts, "", runtimes, true), verify.Warn, "may patch PodMounts"},
		"all served, with the controller":   {trusted, servesAll, verify.OK, "none"},
		"all served, with a writer":         {trusted, all(servesAll, trusts(verify.TrustedUsersAnnotation, hub)), verify.Warn, "hub may grant"},
		"accounts that cannot be listed":    {trusted, func(f *verify.Facts) { f.Accounts.Err = errForbidden }, verify.Fail, "forbidden"},
		"no Pod Security level":             {checkPodSecurity, level(""), verify.Warn, "hostPath and privileged Pods in " + runtimes},
		"the privileged level":              {checkPodSecurity, level("privileged"), verify.Warn, runtimes},
		"the restricted level":              {checkPodSecurity, level("restricted"), verify.OK, "restricted"},
		"a second namespace without one":    {checkPodSecurity, all(serves(runtimes, "team"), namespace("team")), verify.Warn, "in team:"},
		"all served, the release's exempt":  {checkPodSecurity, all(servesAll, namespace(agentNamespace)), verify.OK, "baseline"},
		"namespaces that cannot be listed":  {checkPodSecurity, func(f *verify.Facts) { f.Namespaces = verify.Fetched[[]corev1.Namespace]{Err: errForbidden} }, verify.Fail, "forbidden"},
	}
}
