package verify

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"strings"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/nodeview"
)

// Settings are what the cluster is expected to be called and to look like. What is
// empty is what the agents say, and the default where they say nothing.
type Settings struct {
	Names grant.Names
	// Volume is the name of the gateway volume.
	Volume string
	// Namespace is that of the runtimes; "" is what the agents say they serve.
	Namespace string
	// AgentNamespace is that of the agents; "" is where agentclient.Namespaces finds them.
	AgentNamespace string
	// Operator is the name of the Operator's Deployment, looked for in
	// OperatorNamespace, "" for all.
	Operator, OperatorNamespace string
	// AgentOnly: the Operator's half is not expected to be on yet.
	AgentOnly bool
	// OpenGrants means that the grants policy was turned off on purpose, so its absence
	// is a warning and not a failure.
	OpenGrants bool
	// RuntimeAccount is the service account that runtimes use.
	RuntimeAccount string
	// Companions are the containers that run no user code and may have a token.
	Companions []string
	// SandboxedRuntimes are prefixes of runtime classes and their handlers whose Pods are
	// virtual machines.
	SandboxedRuntimes []string
}

// Fetched is something that was looked up, or why it could not be.
type Fetched[T any] struct {
	Value T
	Err   error
}

// AgentResponse is what became of asking the agent of one node.
type AgentResponse struct {
	Node string
	// Pod is the agent's; "" where none runs.
	Pod   string
	Ready bool
	// View is what the agent tells of its node. Without it Err says why there is
	// none: it is ErrNoGateway where the agent was asked and serves none.
	View *nodeview.Node
	Err  error
}

// ErrNoGateway is that an agent's container answers and no gateway in it.
var ErrNoGateway = errors.New("the agent runs and does not serve /gateway")

// noGateway tells whether the agent was asked, and had nothing to tell.
func (a AgentResponse) noGateway() bool { return a.View == nil && errors.Is(a.Err, ErrNoGateway) }

// Account is a service account.
type Account struct {
	Namespace, Name string
}

func (a Account) String() string { return a.Namespace + "/" + a.Name }

const (
	accountPrefix = "system:serviceaccount:"
	accountsGroup = "system:serviceaccounts"
)

// user is the name under which the API server authenticates the account.
func (a Account) user() string { return accountPrefix + a.Namespace + ":" + a.Name }

// groups are those that the account's token has.
func (a Account) groups() []string {
	return []string{accountsGroup, accountsGroup + ":" + a.Namespace, "system:authenticated"}
}

// Permission is one thing that an account may or may not do.
type Permission struct {
	Account
	// Resource has its API group after a dot, as in kubectl.
	Verb, Resource, Subresource string
	// In is the namespace, "" for all of them.
	In string
}

// Address is one address of the API server, as Pods reach it.
type Address struct {
	IP   netip.Addr
	Port int32
}

// Facts are what was found out about a cluster.
type Facts struct {
	Settings Settings

	// SearchedNamespaces are the namespaces in which agents were looked for.
	SearchedNamespaces []string
	// DaemonSets are the agents'; Others are all others in their namespaces.
	DaemonSets      Fetched[[]appsv1.DaemonSet]
	OtherDaemonSets Fetched[[]appsv1.DaemonSet]
	Responses       Fetched[[]AgentResponse]
	Nodes           Fetched[[]corev1.Node]
	// Operators are the Deployments of the Operator's name.
	Operators Fetched[[]appsv1.Deployment]
	// Claim is the one the agents mount, nil where they mount none.
	Claim Fetched[*corev1.PersistentVolumeClaim]
	// Pods are those that carry the gateway's label or its volume and have not
	// finished.
	Pods Fetched[[]corev1.Pod]
	// Handlers are the runtime classes' handlers, by name.
	Handlers Fetched[map[string]string]
	// NetworkPolicies are the network policies in the agents' namespaces; API is where the
	// API server is.
	NetworkPolicies Fetched[[]networkingv1.NetworkPolicy]
	APIAddresses    Fetched[[]Address]
	// AdmissionPolicies are the chart's admission policies that deny requests.
	AdmissionPolicies Fetched[[]admissionv1.ValidatingAdmissionPolicy]
	// Namespaces are the served namespaces that exist.
	Namespaces Fetched[[]corev1.Namespace]
	// Controllers are those of PodMounts. The rest is looked up where there is one: the CRD,
	// nil where it does not exist, and the service accounts of the served namespaces.
	Controllers Fetched[[]appsv1.Deployment]
	CRD         Fetched[*metav1.PartialObjectMetadata]
	Accounts    Fetched[[]Account]
	// Relays are those for folders of people's computers.
	Relays Fetched[[]appsv1.Deployment]
	// Automount is what each account of the runtimes says, nil where the account
	// does not exist; an account that says nothing automounts.
	Automount map[Account]Fetched[*bool]
	// Allowed are the answers to the questions that questions lists.
	Allowed map[Permission]Fetched[bool]
}

// views are the answers that have one.
func (f Facts) views() []nodeview.Node {
	var views []nodeview.Node
	for _, a := range f.Responses.Value {
		if a.View != nil {
			views = append(views, *a.View)
		}
	}
	return views
}

// checkedNamespaces are the namespaces to check; [""] is all.
func (f Facts) checkedNamespaces() []string {
	if f.Settings.Namespace != "" {
		return []string{f.Settings.Namespace}
	}
	return f.servedNamespaces()
}

// servedNamespaces returns the namespaces whose Pods the agents serve; [""] is all.
func (f Facts) servedNamespaces() []string {
	var all []string
	for _, d := range f.views() {
		if len(d.Namespaces) == 0 {
			return []string{""}
		}
		all = append(all, d.Namespaces...)
	}
	if len(all) == 0 {
		all = ServedNamespaces(f.DaemonSets.Value)
	}
	switch {
	case len(all) == 0:
		return []string{cmp.Or(f.Settings.Namespace, DefaultNamespace)}
	case slices.Contains(all, ""):
		return []string{""}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// ServedNamespaces are the namespaces whose Pods the agents of these DaemonSets serve, "" for all
// of them. There is none where a DaemonSet does not say it.
func ServedNamespaces(sets []appsv1.DaemonSet) []string {
	var all []string
	for _, ds := range sets {
		list, ok := agentSetting(ds, "DATALAYER_RUNTIMES_NAMESPACE", "namespace")
		if !ok {
			return nil
		}
		for ns := range strings.SplitSeq(list, ",") {
			all = append(all, strings.TrimSpace(ns))
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// agentAccounts are the service accounts of the agents.
func (f Facts) agentAccounts() []Account {
	var all []Account
	for _, ds := range f.DaemonSets.Value {
		a := Account{ds.Namespace, ds.Spec.Template.Spec.ServiceAccountName}
		if a.Name == "" {
			a.Name = "default"
		}
		if !slices.Contains(all, a) {
			all = append(all, a)
		}
	}
	return all
}

// runtimeAccounts are the accounts that runtimes have, by their name and by the
// Pods that are there.
func (f Facts) runtimeAccounts() []Account {
	var all []Account
	add := func(a Account) {
		if !slices.Contains(all, a) {
			all = append(all, a)
		}
	}
	for _, ns := range f.checkedNamespaces() {
		if ns != "" {
			add(Account{ns, f.Settings.RuntimeAccount})
		}
	}
	for _, p := range f.Pods.Value {
		add(accountOf(p))
	}
	if len(all) == 0 {
		add(Account{DefaultNamespace, f.Settings.RuntimeAccount})
	}
	return all
}

func accountOf(p corev1.Pod) Account {
	if p.Spec.ServiceAccountName == "" {
		return Account{p.Namespace, "default"}
	}
	return Account{p.Namespace, p.Spec.ServiceAccountName}
}

// agentContainer is the agent's container, whatever else its Pod has.
func agentContainer(ds appsv1.DaemonSet) corev1.Container {
	containers := ds.Spec.Template.Spec.Containers
	for _, c := range containers {
		if c.Name == agentclient.Container {
			return c
		}
	}
	if len(containers) > 0 {
		return containers[0]
	}
	return corev1.Container{}
}

// agentSetting is what the agent's container says about a setting, as flag or as
// variable; "" is none. A flag wins, as it does in the agent.
func agentSetting(ds appsv1.DaemonSet, variable, flag string) (string, bool) {
	c := agentContainer(ds)
	if value, ok := flagValue(slices.Concat(c.Command, c.Args), flag); ok {
		return value, true
	}
	for _, e := range c.Env {
		if e.Name == variable && e.ValueFrom == nil {
			return e.Value, true
		}
	}
	return "", false
}

// flagValue is the value of a flag among arguments.
func flagValue(args []string, flag string) (string, bool) {
	if flag == "" {
		return "", false
	}
	for i, a := range args {
		if value, ok := strings.CutPrefix(a, "--"+flag+"="); ok {
			return value, true
		}
		if a == "--"+flag && i+1 < len(args) {
			return args[i+1], true
		}
	}
	return "", false
}

// claimPath is where the agent has the claim, "" where it was told of none.
func (f Facts) claimPath(ds appsv1.DaemonSet) string {
	if views := f.views(); len(views) > 0 {
		return views[0].Facts.Claim.Path
	}
	if path, ok := agentSetting(ds, "DATALAYER_SHARED_FS_MOUNT_PATH", "shared-root"); ok {
		return path
	}
	return nodeview.DefaultSharedRoot
}

// claimVolume is the volume that the agent's container has at the claim's path.
func (f Facts) claimVolume(ds appsv1.DaemonSet) *corev1.Volume {
	path := f.claimPath(ds)
	for _, m := range agentContainer(ds).VolumeMounts {
		if m.MountPath != path {
			continue
		}
		for _, v := range ds.Spec.Template.Spec.Volumes {
			if v.Name == m.Name {
				return &v
			}
		}
	}
	return nil
}

// claimName is the persistent volume claim behind it, "" where it is none.
func (f Facts) claimName(ds appsv1.DaemonSet) string {
	if v := f.claimVolume(ds); v != nil && v.PersistentVolumeClaim != nil {
		return v.PersistentVolumeClaim.ClaimName
	}
	return ""
}

// applyDefaults fills in the settings that are empty.
func (f *Facts) applyDefaults() {
	said := func(flag string) string {
		for _, ds := range f.DaemonSets.Value {
			if v, ok := agentSetting(ds, "", flag); ok {
				return v
			}
		}
		return ""
	}
	s := &f.Settings
	if s.Names == (grant.Names{}) {
		s.Names = grant.NamesFor(said("annotation-prefix"))
	}
	for _, d := range f.views() {
		s.Volume = cmp.Or(s.Volume, d.VolumeName)
	}
	s.Volume = cmp.Or(s.Volume, said("volume-name"), grant.DefaultVolumeName)
	s.Operator = cmp.Or(s.Operator, DefaultOperator)
	s.RuntimeAccount = cmp.Or(s.RuntimeAccount, DefaultRuntimeAccount)
	if s.Companions == nil {
		s.Companions = []string{client.DefaultCompanion}
	}
	if s.SandboxedRuntimes == nil {
		s.SandboxedRuntimes = grant.DefaultSandboxedRuntimes()
		if list := said("sandboxed-runtimes"); list != "" {
			s.SandboxedRuntimes = strings.Split(list, ",")
		}
	}
}
