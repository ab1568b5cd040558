package verify_test

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
)

// may changes what an account may do.
func may(account verify.Account, verb, resource, sub, in string, allowed bool) func(*verify.Facts) {
	return func(f *verify.Facts) {
		f.Allowed[verify.Permission{Account: account, Verb: verb, Resource: resource, Subresource: sub, In: in}] = verify.Fetched[bool]{Value: allowed}
	}
}

func credentials(f *verify.Facts) { config(f).Credentials = true }

func all(changes ...func(*verify.Facts)) func(*verify.Facts) {
	return func(f *verify.Facts) {
		for _, c := range changes {
			c(f)
		}
	}
}

func accessCases() map[string]testCase {
	reads := may(agentAccount, "get", "secrets", "", runtimes, true)
	createsPods := all(noRights, automounted, may(runtimeAccount, "create", "pods", "", runtimes, true))
	return map[string]testCase{
		"Secrets of a served namespace that is not checked": {checkSecretAccess, all(credentials, reads, serves(runtimes, "default"), may(agentAccount, "get", "secrets", "", "default", true),
			func(f *verify.Facts) { f.Settings.Namespace = runtimes }), verify.OK, "credentials on"},
		"a second namespace without a Role": {checkAgentPodAccess, all(serves(runtimes, "team"), may(agentAccount, "get", "pods", "", "team", false), may(agentAccount, "list", "pods", "", "team", false),
			may(agentAccount, "watch", "pods", "", "team", false), may(agentAccount, "patch", "pods", "", "team", false)), verify.Fail, "may not get pods in team"},
		"the agent may not patch":                  {checkAgentPodAccess, may(agentAccount, "patch", "pods", "", runtimes, false), verify.Fail, "may not patch pods in datalayer-runtimes"},
		"the agent may not watch":                  {checkAgentPodAccess, may(agentAccount, "watch", "pods", "", runtimes, false), verify.Fail, "may not watch pods"},
		"no access reviews":                        {checkAgentPodAccess, func(f *verify.Facts) { clear(f.Allowed) }, verify.Fail, "no access review"},
		"rights cannot be asked for":               {checkAgentPodAccess, refuseReviews, verify.Fail, "forbidden"},
		"no agent whose rights could be asked for": {checkAgentPodAccess, noAgents, verify.Skip, "no agent"},

		"Secrets may be read and are not":      {checkSecretAccess, reads, verify.Fail, "may get secrets in datalayer-runtimes; credentials off"},
		"Secrets are read and may not be":      {checkSecretAccess, credentials, verify.Fail, "datalayer-system/datalayer-node-mounts may not get secrets"},
		"Secrets are read and may be":          {checkSecretAccess, all(credentials, reads), verify.OK, "can-i get secrets: yes; credentials on"},
		"Secrets of other namespaces":          {checkSecretAccess, all(credentials, reads, may(agentAccount, "get", "secrets", "", "kube-system", true)), verify.Fail, "may get secrets in kube-system"},
		"Secrets of every namespace":           {checkSecretAccess, all(credentials, reads, may(agentAccount, "get", "secrets", "", "", true)), verify.Fail, "may get secrets in every namespace"},
		"Secrets may be listed":                {checkSecretAccess, all(credentials, reads, may(agentAccount, "list", "secrets", "", runtimes, true)), verify.Fail, "may list secrets"},
		"a right to Secrets that is not known": {checkSecretAccess, refuseReviews, verify.Fail, "forbidden"},

		"a runtime that may not patch":            {runtimeGrants, noRights, verify.OK, "can patch pods: no"},
		"a runtime that may write the status":     {runtimeGrants, all(noRights, may(runtimeAccount, "patch", "pods", "status", runtimes, true)), verify.Warn, "can patch pods: yes"},
		"a runtime that may create Pods":          {runtimeGrants, all(createsPods, noPolicies), verify.Fail, "can create pods: yes"},
		"one that may create Pods without grants": {runtimeGrants, createsPods, verify.OK, "can patch pods: no"},
		"one that may create Pods as a writer":    {runtimeGrants, all(createsPods, trusts(verify.TrustedUsersAnnotation, hub)), verify.Fail, "can create pods: yes"},
		"a runtime that may create MountBindings": {runtimeGrants, all(noRights, automounted, may(runtimeAccount, "create", mountBindings, "", runtimes, true)), verify.Fail, "can create MountBindings: yes"},
		"a token in every container":              {runtimeGrants, automounted, verify.Fail, "automountServiceAccountToken is on"},
		"a Pod's word against its account's":      {runtimeGrants, func(f *verify.Facts) { f.Pods.Value[0].Spec.AutomountServiceAccountToken = ptr.To(true) }, verify.Fail, "automountServiceAccountToken is on"},
		"an account's word against its Pod's":     {runtimeGrants, all(automounted, func(f *verify.Facts) { f.Pods.Value[0].Spec.AutomountServiceAccountToken = ptr.To(false) }), verify.Warn, "not in any container that runs user code"},
		"a token in the user's container":         {runtimeGrants, spec(func(p *corev1.PodSpec) { verifytest.MountToken(&p.Containers[0]) }), verify.Fail, `container "runtime" mounts the token volume "token"`},
		"a token in a sidecar":                    {runtimeGrants, spec(sidecar), verify.Fail, `container "sidecar" mounts the token volume`},
		"a token in a debugging container":        {runtimeGrants, spec(debugger), verify.Fail, `container "debug" mounts the token volume`},
		"a token in an init container":            {runtimeGrants, spec(func(p *corev1.PodSpec) { verifytest.MountToken(&p.InitContainers[0]) }), verify.Warn, "not in any container"},
		"a token of another audience":             {runtimeGrants, spec(cloudToken), verify.Warn, "not in any container"},
		"a token in a Secret":                     {runtimeGrants, spec(secretToken), verify.Fail, `container "runtime" mounts the token volume "old"`},
		"a companion whose processes are shared":  {runtimeGrants, spec(func(p *corev1.PodSpec) { p.ShareProcessNamespace = ptr.To(true) }), verify.Fail, "shareProcessNamespace"},
		"a companion with the host's processes":   {runtimeGrants, spec(func(p *corev1.PodSpec) { p.HostPID = true }), verify.Fail, "hostPID"},
		"a companion of another name":             {runtimeGrants, func(f *verify.Facts) { f.Settings.Companions = []string{"helper"} }, verify.Fail, `container "companion" mounts`},
		"an account that Pods have in its place":  {runtimeGrants, otherAccount, verify.Fail, "other-sa can patch"},
		"no Pods, an account that automounts":     {runtimeGrants, all(noPods, automounted), verify.Warn, "no Pod uses it yet, but by default"},
		"no Pods, an account that does not":       {runtimeGrants, noPods, verify.Warn, "its token is not mounted by default"},
		"Pods whose account is not there":         {runtimeGrants, func(f *verify.Facts) { clear(f.Automount) }, verify.Fail, "automountServiceAccountToken is on"},
		"no Pods and no account":                  {runtimeGrants, all(noPods, func(f *verify.Facts) { clear(f.Automount) }), verify.Warn, "does not exist yet"},
		"an account that cannot be read":          {runtimeGrants, unreadableAccount, verify.Fail, "forbidden"},
		"a runtime's rights cannot be asked for":  {runtimeGrants, refuseReviews, verify.Fail, "forbidden"},
		"Pods that cannot be read, for the token": {runtimeGrants, func(f *verify.Facts) { f.Pods.Err = errForbidden }, verify.Fail, "forbidden"},
	}
}

func refuseReviews(f *verify.Facts) {
	for q := range f.Allowed {
		f.Allowed[q] = verify.Fetched[bool]{Err: errForbidden}
	}
}

func noRights(f *verify.Facts) {
	for q := range f.Allowed {
		if q.Account == runtimeAccount {
			f.Allowed[q] = verify.Fetched[bool]{}
		}
	}
}

func automounted(f *verify.Facts) {
	f.Automount[runtimeAccount] = verify.Fetched[*bool]{Value: ptr.To(true)}
}

func unreadableAccount(f *verify.Facts) {
	f.Automount[runtimeAccount] = verify.Fetched[*bool]{Err: errForbidden}
}

func noPods(f *verify.Facts) { f.Pods.Value = nil }

// otherAccount: the Pods have another account than the one that is known by name.
func otherAccount(f *verify.Facts) {
	other := verify.Account{Namespace: runtimes, Name: "other-sa"}
	f.Pods.Value[0].Spec.ServiceAccountName = other.Name
	f.Automount[other] = verify.Fetched[*bool]{Value: ptr.To(true)}
	for q, review := range f.Allowed {
		if q.Account == runtimeAccount {
			q.Account = other
			f.Allowed[q] = review
		}
	}
}

// spec changes the spec of the Pod.
func spec(change func(*corev1.PodSpec)) func(*verify.Facts) {
	return func(f *verify.Facts) { change(&f.Pods.Value[0].Spec) }
}

func sidecar(p *corev1.PodSpec) {
	c := corev1.Container{Name: "sidecar", RestartPolicy: ptr.To(corev1.ContainerRestartPolicyAlways)}
	verifytest.MountToken(&c)
	p.InitContainers = append(p.InitContainers, c)
}

func debugger(p *corev1.PodSpec) {
	var c corev1.Container
	verifytest.MountToken(&c)
	p.EphemeralContainers = append(p.EphemeralContainers, corev1.EphemeralContainer{
		EphemeralContainerCommon: corev1.EphemeralContainerCommon{Name: "debug", VolumeMounts: c.VolumeMounts},
	})
}

func cloudToken(p *corev1.PodSpec) {
	v := verifytest.TokenVolume("cloud")
	v.Projected.Sources[0].ServiceAccountToken.Audience = "sts.example.org"
	p.Volumes = append(p.Volumes, v)
	p.Containers[0].VolumeMounts = append(p.Containers[0].VolumeMounts, corev1.VolumeMount{Name: "cloud", MountPath: "/cloud"})
}

func secretToken(p *corev1.PodSpec) {
	p.Volumes = append(p.Volumes, corev1.Volume{Name: "old", VolumeSource: corev1.VolumeSource{
		Secret: &corev1.SecretVolumeSource{SecretName: verify.DefaultRuntimeAccount + "-token-x7k2p"},
	}})
	p.Containers[0].VolumeMounts = append(p.Containers[0].VolumeMounts, corev1.VolumeMount{Name: "old", MountPath: "/old"})
}

func podCases() map[string]testCase {
	return map[string]testCase{
		"no Pods to look at":              {podReports, noPods, verify.Skip, "no Pod"},
		"Pods that cannot be read":        {podReports, func(f *verify.Facts) { f.Pods.Err = errForbidden }, verify.Fail, "forbidden"},
		"an unsupported Pod":              {podReports, reported(grant.WholeSet, grant.CodePodUnsupported), verify.Warn, "1 of 1 Pod: datalayer-runtimes/sandbox: NODE_MOUNT_GATEWAY_POD_UNSUPPORTED: the reason"},
		"a Pod without its holder":        {podReports, reported("data", grant.CodeHolderFailed), verify.Warn, "HOLDER_FAILED"},
		"no seccomp profile":              {checkSeccomp, spec(func(p *corev1.PodSpec) { p.SecurityContext = nil }), verify.Warn, `container "runtime" has no seccompProfile: unless kubelet runs with seccompDefault, a tenant can hide a mount from revocation`},
		"an unconfined container":         {checkSeccomp, spec(unconfined), verify.Warn, `container "companion" is Unconfined: a tenant can hide a mount from revocation`},
		"a privileged container":          {checkSeccomp, spec(func(p *corev1.PodSpec) { privileged(&p.Containers[0]) }), verify.Fail, `container "runtime" is privileged`},
		"a privileged init container":     {checkSeccomp, spec(func(p *corev1.PodSpec) { privileged(&p.InitContainers[0]) }), verify.OK, "filtered"},
		"a privileged sidecar":            {checkSeccomp, spec(privilegedSidecar), verify.Fail, `container "sidecar" is privileged`},
		"a Pod that wrote early":          {podReports, reported(grant.WholeSet, grant.CodeVolumeNotEmpty), verify.Warn, "VOLUME_NOT_EMPTY"},
		"a gVisor Pod that started early": {podReports, reported("home", grant.CodeStartedEarly), verify.Warn, "STARTED_EARLY"},
		"a Pod with another failure":      {podReports, reported("home", grant.CodeMountFailed), verify.OK, "none"},
	}
}

// reported gives the Pod a status with one failure.
func reported(key string, code grant.Code) func(*verify.Facts) {
	return func(f *verify.Facts) {
		status := grant.Status{State: grant.StateFailed, Failed: map[string]grant.Code{key: code}, Messages: map[string]string{key: "the reason"}}
		metav1.SetMetaDataAnnotation(&f.Pods.Value[0].ObjectMeta, f.Settings.Names.Ready, status.Encode())
	}
}

func unconfined(p *corev1.PodSpec) {
	p.Containers[1].SecurityContext = &corev1.SecurityContext{SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeUnconfined}}
}

func privileged(c *corev1.Container) {
	c.SecurityContext = &corev1.SecurityContext{Privileged: ptr.To(true)}
}

func privilegedSidecar(p *corev1.PodSpec) {
	sidecar(p)
	p.InitContainers[1].VolumeMounts = nil
	privileged(&p.InitContainers[1])
}
