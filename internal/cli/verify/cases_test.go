package verify_test

import (
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cli/verify/verifytest"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// may changes what an account may do.
func may(account verify.Account, verb, resource, sub, in string, allowed bool) func(*verify.Facts) {
	return func(f *verify.Facts) {
		f.Allowed[verify.Permission{Account: account, Verb: verb, Resource: resource, Subresource: sub, In: in}] = verify.Fetched[bool]{Value: allowed}
	}
}

func credentials(f *verify.Facts) {
	for _, a := range f.Responses.Value {
		a.View.Credentials = true
	}
}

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
		"nobody tells what the agent may":          {checkAgentPodAccess, func(f *verify.Facts) { clear(f.Allowed) }, verify.Fail, "no access review"},
		"rights cannot be asked for":               {checkAgentPodAccess, refuseReviews, verify.Fail, "forbidden"},
		"no agent whose rights could be asked for": {checkAgentPodAccess, func(f *verify.Facts) { f.DaemonSets.Value = nil }, verify.Skip, "no agent"},

		"Secrets may be read and are not":      {checkSecretAccess, reads, verify.Fail, "may get secrets in datalayer-runtimes; credentials off"},
		"Secrets are read and may not be":      {checkSecretAccess, credentials, verify.Fail, "credentials are on and datalayer-system/datalayer-node-mounts may not get secrets"},
		"Secrets are read and may be":          {checkSecretAccess, all(credentials, reads), verify.OK, "can-i get secrets: yes; credentials on"},
		"Secrets of other namespaces":          {checkSecretAccess, all(credentials, reads, may(agentAccount, "get", "secrets", "", "kube-system", true)), verify.Fail, "may get secrets in kube-system"},
		"Secrets of every namespace":           {checkSecretAccess, all(credentials, reads, may(agentAccount, "get", "secrets", "", "", true)), verify.Fail, "may get secrets in every namespace"},
		"Secrets may be listed":                {checkSecretAccess, all(credentials, reads, may(agentAccount, "list", "secrets", "", runtimes, true)), verify.Fail, "may list secrets"},
		"agents that differ about Secrets":     {checkSecretAccess, gatewayOn(func(n *nodeview.Node) { n.Credentials = true }), verify.Fail, "differ"},
		"no agent tells about Secrets":         {checkSecretAccess, unreachableAgent, verify.Skip, "no agent reports"},
		"a right to Secrets that is not known": {checkSecretAccess, refuseReviews, verify.Fail, "forbidden"},

		"a runtime that may not patch":            {runtimeGrants, noRights, verify.OK, "can patch pods: no"},
		"a runtime that may write the status":     {runtimeGrants, all(noRights, may(runtimeAccount, "patch", "pods", "status", runtimes, true)), verify.Warn, "can patch pods: yes"},
		"a runtime that may create Pods":          {runtimeGrants, all(createsPods, noPolicies), verify.Fail, "can create pods: yes"},
		"one that may create Pods without grants": {runtimeGrants, createsPods, verify.OK, "can patch pods: no"},
		"one that may create Pods as a writer":    {runtimeGrants, all(createsPods, trusts(verify.TrustedUsersAnnotation, hub)), verify.Fail, "can create pods: yes"},
		"a runtime that may create PodMounts":     {runtimeGrants, all(noRights, automounted, may(runtimeAccount, "create", podMounts, "", runtimes, true)), verify.Fail, "can create PodMounts: yes"},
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
		"no Pods, an account that says nothing":   {runtimeGrants, all(noPods, automounted), verify.Warn, "no Pod uses it yet, but by default"},
		"no Pods, an account that says no":        {runtimeGrants, noPods, verify.Warn, "its token is not mounted by default"},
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
	for q, answer := range f.Allowed {
		if q.Account == runtimeAccount {
			q.Account = other
			f.Allowed[q] = answer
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
	gateway := func(p *corev1.PodSpec) *corev1.VolumeMount { return &p.Containers[0].VolumeMounts[0] }
	return map[string]testCase{
		"a volume on the disk":              {memory, spec(func(p *corev1.PodSpec) { p.Volumes[0].EmptyDir.Medium = "" }), verify.Fail, "on the node's disk"},
		"a volume of huge pages":            {memory, spec(func(p *corev1.PodSpec) { p.Volumes[0].EmptyDir.Medium = "HugePages" }), verify.Fail, "on the node's disk"},
		"a label without the volume":        {memory, spec(func(p *corev1.PodSpec) { p.Volumes[0].Name = "other" }), verify.Fail, "1 of 1 Pod: datalayer-runtimes/sandbox: no volume"},
		"a volume of another type":          {memory, spec(func(p *corev1.PodSpec) { p.Volumes[0].VolumeSource = verifytest.TokenVolume("x").VolumeSource }), verify.Fail, "not an emptyDir"},
		"a volume without the label":        {memory, func(f *verify.Facts) { f.Pods.Value[0].Labels = nil }, verify.Warn, "not the label"},
		"no Pods to look at":                {memory, noPods, verify.Skip, "no Pod"},
		"Pods that cannot be read":          {memory, func(f *verify.Facts) { f.Pods.Err = errForbidden }, verify.Fail, "forbidden"},
		"no propagation":                    {checkVolumeMounts, spec(func(p *corev1.PodSpec) { gateway(p).MountPropagation = nil }), verify.Fail, `container "runtime" mounts it without`},
		"a subPath":                         {checkVolumeMounts, spec(func(p *corev1.PodSpec) { gateway(p).SubPath = "x" }), verify.Fail, "with a subPath"},
		"a subPath from the environment":    {checkVolumeMounts, spec(func(p *corev1.PodSpec) { gateway(p).SubPathExpr = "$(X)" }), verify.Fail, "with a subPath"},
		"a second container without it":     {checkVolumeMounts, spec(secondWithout), verify.Fail, `container "companion" mounts it without`},
		"a volume that nobody mounts":       {checkVolumeMounts, spec(func(p *corev1.PodSpec) { p.Containers[0].VolumeMounts = nil }), verify.Fail, "no container mounts it"},
		"a static Pod":                      {checkVolumeMounts, mirror, verify.Fail, "static Pod"},
		"a sandboxed runtime class":         {checkRuntimeClass, class("kata-qemu"), verify.Fail, `runtime class "kata-qemu"`},
		"a volume that gVisor keeps":        {checkRuntimeClass, annotated("dev.gvisor.spec.mount." + volume + ".type"), verify.Fail, `dev.gvisor.empty-dir.` + volume + `.force-shared: "true"`},
		"a volume that gVisor shares":       {checkRuntimeClass, all(annotated("dev.gvisor.spec.mount."+volume+".type"), annotated(grant.GVisorForceSharedAnnotation(volume))), verify.OK, "1 Pod"},
		"a sandboxed handler":               {checkRuntimeClass, all(class("safe"), handler("safe", "kata-qemu")), verify.Fail, `handler "kata-qemu"`},
		"a runtime class like any other":    {checkRuntimeClass, all(class("nvidia"), handler("nvidia", "nvidia")), verify.OK, "1 Pod"},
		"a runtime class that is not known": {checkRuntimeClass, class("nvidia"), verify.Warn, "could not be read"},
		"a user namespace":                  {checkRuntimeClass, spec(func(p *corev1.PodSpec) { p.HostUsers = ptr.To(false) }), verify.Fail, "hostUsers"},
		"no seccomp profile":                {checkSeccomp, spec(func(p *corev1.PodSpec) { p.SecurityContext = nil }), verify.Warn, `container "runtime" has no seccompProfile: unless kubelet runs with seccompDefault, a tenant can hide a mount from revocation`},
		"an unconfined container":           {checkSeccomp, spec(unconfined), verify.Warn, `container "companion" is Unconfined: a tenant can hide a mount from revocation`},
		"a privileged container":            {checkSeccomp, spec(func(p *corev1.PodSpec) { privileged(&p.Containers[0]) }), verify.Fail, `container "runtime" is privileged`},
		"a privileged init container":       {checkSeccomp, spec(func(p *corev1.PodSpec) { privileged(&p.InitContainers[0]) }), verify.OK, "filtered"},
		"a privileged sidecar":              {checkSeccomp, spec(privilegedSidecar), verify.Fail, `container "sidecar" is privileged`},
		"a Pod that wrote early":            {checkStartedEarly, reported(grant.WholeSet, grant.CodeVolumeNotEmpty), verify.Warn, "datalayer-runtimes/sandbox: it wrote to the volume"},
		"a gVisor Pod that started early":   {checkStartedEarly, reported("home", grant.CodeStartedEarly), verify.Warn, "datalayer-runtimes/sandbox: a gVisor container"},
		"a Pod with another failure":        {checkStartedEarly, reported("home", grant.CodeMountFailed), verify.OK, "none reported"},
	}
}

// reported gives the Pod a status with one failure.
func reported(key string, code grant.Code) func(*verify.Facts) {
	return func(f *verify.Facts) {
		status := grant.Status{State: grant.StateFailed, Failed: map[string]grant.Code{key: code}}
		metav1.SetMetaDataAnnotation(&f.Pods.Value[0].ObjectMeta, f.Settings.Names.Ready, status.Encode())
	}
}

func secondWithout(p *corev1.PodSpec) {
	p.Containers[1].VolumeMounts = append(p.Containers[1].VolumeMounts, corev1.VolumeMount{Name: volume, MountPath: "/mnt/datalayer"})
}

func mirror(f *verify.Facts) {
	f.Pods.Value[0].Annotations = map[string]string{corev1.MirrorPodAnnotationKey: "x"}
}

func class(name string) func(*verify.Facts) {
	return spec(func(p *corev1.PodSpec) { p.RuntimeClassName = &name })
}

func annotated(key string) func(*verify.Facts) {
	return func(f *verify.Facts) {
		metav1.SetMetaDataAnnotation(&f.Pods.Value[0].ObjectMeta, key, "true")
	}
}

func handler(class, handler string) func(*verify.Facts) {
	return func(f *verify.Facts) { f.Handlers.Value = map[string]string{class: handler} }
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

func coverageCases() map[string]testCase {
	third := func(change func(*corev1.Node)) func(*verify.Facts) {
		return func(f *verify.Facts) {
			n := verifytest.Node("three")
			change(&n)
			f.Nodes.Value = append(f.Nodes.Value, n)
		}
	}
	tainted := func(t corev1.Taint) func(*verify.Facts) {
		return third(func(n *corev1.Node) { n.Spec.Taints = []corev1.Taint{t} })
	}
	taint := corev1.Taint{Key: "gpu", Value: "yes", Effect: corev1.TaintEffectNoSchedule}
	tolerate := func(o corev1.Toleration) func(*verify.Facts) {
		return all(tainted(taint), func(f *verify.Facts) {
			f.DaemonSets.Value[0].Spec.Template.Spec.Tolerations = []corev1.Toleration{o}
		})
	}
	require := func(terms ...corev1.NodeSelectorTerm) func(*verify.Facts) {
		return all(third(func(n *corev1.Node) { n.Labels["pool"] = "big" }), func(f *verify.Facts) {
			f.DaemonSets.Value[0].Spec.Template.Spec.Affinity = &corev1.Affinity{NodeAffinity: &corev1.NodeAffinity{
				RequiredDuringSchedulingIgnoredDuringExecution: &corev1.NodeSelector{NodeSelectorTerms: terms},
			}}
		})
	}
	pool := func(op corev1.NodeSelectorOperator, values ...string) corev1.NodeSelectorTerm {
		return corev1.NodeSelectorTerm{MatchExpressions: []corev1.NodeSelectorRequirement{{Key: "pool", Operator: op, Values: values}}}
	}
	named := func(name string) corev1.NodeSelectorTerm {
		return corev1.NodeSelectorTerm{MatchFields: []corev1.NodeSelectorRequirement{{Key: "metadata.name", Operator: corev1.NodeSelectorOpIn, Values: []string{name}}}}
	}
	return map[string]testCase{
		"nobody may ask":                    {checkEveryNodeQueried, unreachableAgent, verify.Fail, "could not be queried: user is forbidden"},
		"nobody could be asked at all":      {checkEveryNodeQueried, func(f *verify.Facts) { f.Responses = verify.Fetched[[]verify.AgentResponse]{Err: errForbidden} }, verify.Fail, "forbidden"},
		"agents that serve none were asked": {checkEveryNodeQueried, noViews, verify.OK, "2 nodes"},
		"no agents":                         {checkEveryNodeQueried, all(noPods, func(f *verify.Facts) { f.Responses.Value, f.Nodes.Value = nil, nil }), verify.Fail, "no agent was found"},
		"a node without an agent":           {checkEveryNodeQueried, third(func(*corev1.Node) {}), verify.Fail, "no agent runs there"},
		"a cordoned node":                   {checkEveryNodeQueried, third(func(n *corev1.Node) { n.Spec.Unschedulable = true }), verify.OK, "2 nodes"},
		"a cordoned node with a Pod":        {checkEveryNodeQueried, all(third(func(n *corev1.Node) { n.Spec.Unschedulable = true }), move("three")), verify.Fail, "1 gateway Pod waits"},
		"a node of another system":          {checkEveryNodeQueried, third(func(n *corev1.Node) { n.Labels[corev1.LabelOSStable] = "windows" }), verify.OK, "1 other excluded"},
		"a node with a taint":               {checkEveryNodeQueried, tainted(taint), verify.OK, "1 other"},
		"a taint that keeps nothing out":    {checkEveryNodeQueried, tainted(corev1.Taint{Key: "gpu", Effect: corev1.TaintEffectPreferNoSchedule}), verify.Fail, "no agent runs"},
		"a node that is not well":           {checkEveryNodeQueried, tainted(corev1.Taint{Key: "node.kubernetes.io/not-ready", Effect: corev1.TaintEffectNoExecute}), verify.Fail, "no agent runs"},
		"a taint that is tolerated":         {checkEveryNodeQueried, tolerate(corev1.Toleration{Operator: corev1.TolerationOpExists}), verify.Fail, "no agent runs"},
		"a taint tolerated by value":        {checkEveryNodeQueried, tolerate(corev1.Toleration{Key: "gpu", Value: "yes"}), verify.Fail, "no agent runs"},
		"a taint of another value":          {checkEveryNodeQueried, tolerate(corev1.Toleration{Key: "gpu", Value: "no"}), verify.OK, "1 other"},
		"a taint of another effect":         {checkEveryNodeQueried, tolerate(corev1.Toleration{Operator: corev1.TolerationOpExists, Effect: corev1.TaintEffectNoExecute}), verify.OK, "1 other"},
		"a node selector that matches": {checkEveryNodeQueried, all(third(func(n *corev1.Node) { n.Labels["pool"] = "big" }), func(f *verify.Facts) {
			f.DaemonSets.Value[0].Spec.Template.Spec.NodeSelector = map[string]string{"pool": "big"}
		}), verify.Fail, "no agent runs"},
		"a node selector that does not": {checkEveryNodeQueried, all(third(func(*corev1.Node) {}), func(f *verify.Facts) {
			f.DaemonSets.Value[0].Spec.Template.Spec.NodeSelector = map[string]string{"pool": "big"}
		}), verify.OK, "1 other"},
		"an affinity that matches":          {checkEveryNodeQueried, require(pool(corev1.NodeSelectorOpIn, "small"), pool(corev1.NodeSelectorOpExists)), verify.Fail, "no agent runs"},
		"an affinity that does not":         {checkEveryNodeQueried, require(pool(corev1.NodeSelectorOpNotIn, "big")), verify.OK, "1 other"},
		"an affinity by name":               {checkEveryNodeQueried, require(named("three")), verify.Fail, "no agent runs"},
		"an affinity by another name":       {checkEveryNodeQueried, require(named("four")), verify.OK, "1 other"},
		"an affinity without a term":        {checkEveryNodeQueried, require(corev1.NodeSelectorTerm{}), verify.OK, "1 other"},
		"a node that is covered by nothing": {checkEveryNodeQueried, all(tainted(taint), move("three")), verify.Fail, "waits"},
		"nodes that cannot be listed":       {checkEveryNodeQueried, func(f *verify.Facts) { f.Nodes.Err = errForbidden }, verify.OK, "2 of 2 desired agents"},
		"fewer answers than the DaemonSet counts": {checkEveryNodeQueried, func(f *verify.Facts) {
			f.Nodes.Err = errForbidden
			f.Responses.Value = f.Responses.Value[:1]
		}, verify.Fail, "1 of 2"},
	}
}

func move(to string) func(*verify.Facts) {
	return spec(func(p *corev1.PodSpec) { p.NodeName = to })
}

func supervisorCases() map[string]testCase {
	// on changes what the first node tells.
	np := func(change func(*nodeview.Node)) func(*verify.Facts) {
		return func(f *verify.Facts) { change(f.Responses.Value[0].View) }
	}
	is := func(k *nodeview.Supervisor) func(*verify.Facts) {
		return np(func(n *nodeview.Node) { n.Supervisor = k })
	}
	of := func(agent, supervisor string) func(*verify.Facts) {
		return np(func(n *nodeview.Node) { n.Version, n.Supervisor.Version = agent, supervisor })
	}
	everywhere := func(f *verify.Facts) {
		for _, a := range f.Responses.Value {
			a.View.Serves, a.View.Supervisor = []grant.Kind{grant.KindFiles, grant.KindGit}, nil
		}
	}
	return map[string]testCase{
		"a supervisor that does not answer":        {checkSupervisor, is(&nodeview.Supervisor{Reason: "no supervisor runs on this node"}), verify.Fail, "no supervisor runs on this node"},
		"a supervisor that gives no reason":        {checkSupervisor, is(&nodeview.Supervisor{}), verify.Fail, "no reason"},
		"a bucket's agent that tells of none":      {checkSupervisor, is(nil), verify.Fail, "serves cloud-storage but reports no supervisor"},
		"no kind that needs a supervisor":          {checkSupervisor, everywhere, verify.Skip, "no enabled kind"},
		"a supervisor that runs nothing":           {checkSupervisor, is(&nodeview.Supervisor{Reachable: true, Version: "v1.2.3"}), verify.OK, "0 processes"},
		"a supervisor of an earlier release":       {checkSupervisorVersion, of("v1.10.0", "v1.9.0"), verify.Warn, "supervisor v1.9.0, agent v1.10.0"},
		"a supervisor of an earlier commit":        {checkSupervisorVersion, of("v0.0.0-20260201000000-aaaaaaaaaaaa", "v0.0.0-20260101000000-ffffffffffff+dirty"), verify.Warn, "supervisor v0.0.0-2026"},
		"a supervisor of a later release":          {checkSupervisorVersion, of("v1.9.0", "v1.10.0"), verify.OK, "supervisor v1.10.0"},
		"a supervisor of a release before the tag": {checkSupervisorVersion, of("v1.2.3", "v1.2.3-rc.1"), verify.Warn, "v1.2.3-rc.1"},
		"versions that are none":                   {checkSupervisorVersion, of("v1.2.3", "(devel)"), verify.Skip, "cannot be compared"},
		"the same version that is none":            {checkSupervisorVersion, of("unknown", "unknown"), verify.OK, "supervisor unknown"},
		"the version of no supervisor":             {checkSupervisorVersion, is(&nodeview.Supervisor{Reason: "gone"}), verify.Skip, "no supervisor"},
	}
}

func controllerCases() map[string]testCase {
	none := func(f *verify.Facts) { f.Controllers.Value = nil }
	hidden := func(f *verify.Facts) { f.Controllers = verify.Fetched[[]appsv1.Deployment]{Err: errForbidden} }
	// awaited is a controller without a Pod that is ready, and what Kubernetes says of the change.
	awaited := func(goesOn corev1.ConditionStatus, reason string) func(*verify.Facts) {
		return func(f *verify.Facts) {
			f.Controllers.Value[0].Status = appsv1.DeploymentStatus{Replicas: 1, Conditions: []appsv1.DeploymentCondition{{
				Type: appsv1.DeploymentProgressing, Status: goesOn, Reason: reason,
			}}}
		}
	}
	return map[string]testCase{
		"a controller that is not ready":    {controller, awaited(corev1.ConditionFalse, "ProgressDeadlineExceeded"), verify.Fail, "0/1 ready"},
		"a controller that has ended":       {controller, awaited(corev1.ConditionTrue, "NewReplicaSetAvailable"), verify.Fail, "0/1 ready"},
		"a controller that starts":          {controller, awaited(corev1.ConditionTrue, "ReplicaSetUpdated"), verify.Warn, "0/1 ready, starting"},
		"no CRD":                            {controller, func(f *verify.Facts) { f.CRD.Value = nil }, verify.Fail, "there is no CRD"},
		"a CRD that cannot be read":         {controller, func(f *verify.Facts) { f.CRD.Err = errForbidden }, verify.Fail, "forbidden"},
		"a CRD of another version":          {controller, func(f *verify.Facts) { f.Controllers.Value[0].Labels[agentclient.VersionLabel] = "1.3.0" }, verify.Warn, "version is 1.3.0, but the CRD's is 1.2.3"},
		"a CRD that somebody else has made": {controller, func(f *verify.Facts) { f.CRD.Value.Labels = nil }, verify.Warn, "the CRD's is unknown"},
		"no controller":                     {controller, none, verify.Skip, "controller.enabled is off"},
		"a controller that cannot be seen":  {controller, hidden, verify.Skip, "could not list"},
	}
}

func relayCases() map[string]testCase {
	return map[string]testCase{
		"a relay that crashes": {relay, func(f *verify.Facts) {
			f.Relays.Value[0].Status = appsv1.DeploymentStatus{Replicas: 1}
		}, verify.Fail, "0/1 ready"},
		"no relay":                    {relay, func(f *verify.Facts) { f.Relays.Value = nil }, verify.Skip, "relay.deploy is off"},
		"a relay that cannot be seen": {relay, func(f *verify.Facts) { f.Relays.Err = errForbidden }, verify.Skip, "could not list"},
	}
}

func copyOnWriteCases() map[string]testCase {
	return map[string]testCase{
		"a kernel without overlayfs":        {copyOnWrite, gatewayOn(func(n *nodeview.Node) { n.CopyOnWrite.Problem = "no overlayfs" }), verify.Fail, "no overlayfs"},
		"a budget that is nearly exhausted": {copyOnWrite, gatewayOn(func(n *nodeview.Node) { n.CopyOnWrite.Used = 60 << 30 }), verify.Warn, "60 GiB of 64 GiB"},
		"copy-on-write is off":              {copyOnWrite, gatewayOn(func(n *nodeview.Node) { n.CopyOnWrite = nil }), verify.Skip, "copyOnWrite is off"},
		"a snapshot controller that crashes": {snapshotController, func(f *verify.Facts) {
			f.SnapshotControllers.Value[0].Status = appsv1.DeploymentStatus{Replicas: 1}
		}, verify.Fail, "0/1 ready"},
		"no snapshot controller": {snapshotController, func(f *verify.Facts) { f.SnapshotControllers.Value = nil }, verify.Skip, "controller.enabled is off"},
	}
}
