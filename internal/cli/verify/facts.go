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

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// Settings are the names and options that the checks expect. Empty fields default to the agents'
// configuration, and then to the built-in defaults.
type Settings struct {
	Names grant.Names
	// Volume is the name of the gateway volume.
	Volume string
	// Namespace is the runtimes' namespace. If empty, the agents' served namespaces are checked.
	Namespace string
	// AgentNamespace is the agents' namespace. If empty, agentclient.Namespaces finds it.
	AgentNamespace string
	// Operator is the name of the Operator's Deployment in OperatorNamespace ("" for all).
	Operator, OperatorNamespace string
	// AgentOnly means that the gateway need not be enabled in the Operator yet.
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

// Fetched is a value read from the cluster, or the error from reading it.
type Fetched[T any] struct {
	Value T
	Err   error
}

// AgentResponse is the result of querying the agent of one node.
type AgentResponse struct {
	Node string
	// Pod is the name of the agent's Pod, or "" if there is none.
	Pod   string
	Ready bool
	// View is the agent's description of its node. If it is nil, Err is the reason.
	View *nodeview.Node
	Err  error
}

// ErrNoGateway means that the agent's container is reachable but does not serve /gateway.
var ErrNoGateway = errors.New("the agent is running but does not serve /gateway")

// noGateway reports whether the agent was reachable but returned no view.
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

// user returns the account's user name in the API server.
func (a Account) user() string { return accountPrefix + a.Namespace + ":" + a.Name }

// groups returns the groups of the account's token.
func (a Account) groups() []string {
	return []string{accountsGroup, accountsGroup + ":" + a.Namespace, "system:authenticated"}
}

// Permission is an action of an account, to be checked with a SubjectAccessReview.
type Permission struct {
	Account
	// Resource has its API group after a dot, as in kubectl.
	Verb, Resource, Subresource string
	// In is the namespace of the resource, or "" for all namespaces.
	In string
}

// Address is one address of the API server, as Pods reach it.
type Address struct {
	IP   netip.Addr
	Port int32
}

// Facts is the state of a cluster, as read by Gather.
type Facts struct {
	Settings Settings

	// SearchedNamespaces are the namespaces that were searched for agents.
	SearchedNamespaces []string
	// DaemonSets are the agents' DaemonSets. OtherDaemonSets are the rest in their namespaces.
	DaemonSets      Fetched[[]appsv1.DaemonSet]
	OtherDaemonSets Fetched[[]appsv1.DaemonSet]
	Responses       Fetched[[]AgentResponse]
	Nodes           Fetched[[]corev1.Node]
	// Operators are the Deployments named Settings.Operator.
	Operators Fetched[[]appsv1.Deployment]
	// Claims are the claims that the agents mount, by their object names. One that does not exist is nil.
	Claims map[string]Fetched[*corev1.PersistentVolumeClaim]
	// Pods are the unfinished Pods that have the gateway's label or volume.
	Pods Fetched[[]corev1.Pod]
	// Handlers maps the name of each runtime class to its handler.
	Handlers Fetched[map[string]string]
	// NetworkPolicies are those in the agents' namespaces. APIAddresses are the API server's.
	NetworkPolicies Fetched[[]networkingv1.NetworkPolicy]
	APIAddresses    Fetched[[]Address]
	// AdmissionPolicies are the chart's admission policies that deny requests.
	AdmissionPolicies Fetched[[]admissionv1.ValidatingAdmissionPolicy]
	// Namespaces are the served namespaces that exist.
	Namespaces Fetched[[]corev1.Namespace]
	// Controllers are the PodMounts controllers. Only if there is one, Gather also reads the CRDs
	// (nil if they do not exist), the MountPolicies, and the service accounts and role bindings of the
	// served namespaces.
	Controllers   Fetched[[]appsv1.Deployment]
	CRD           Fetched[*metav1.PartialObjectMetadata]
	PolicyCRD     Fetched[*metav1.PartialObjectMetadata]
	MountPolicies Fetched[[]v1alpha1.MountPolicy]
	Accounts      Fetched[[]Account]
	Bindings      Fetched[[]Binding]
	// Relays are the Deployments of the bridge relay.
	Relays Fetched[[]appsv1.Deployment]
	// SnapshotControllers are the Deployments of the MountSnapshot controller.
	SnapshotControllers Fetched[[]appsv1.Deployment]
	// Holders is the state of the holders of volumes and images.
	Holders HolderFacts
	// Automount is automountServiceAccountToken of each runtime account: true if unset, and nil if
	// the account does not exist.
	Automount map[Account]Fetched[*bool]
	// Allowed holds the result of each review that permissionsToReview lists.
	Allowed map[Permission]Fetched[bool]
}

// views returns the views of the agents that responded.
func (f Facts) views() []nodeview.Node {
	var views []nodeview.Node
	for _, a := range f.Responses.Value {
		if a.View != nil {
			views = append(views, *a.View)
		}
	}
	return views
}

// checkedNamespaces returns the namespaces to check; [""] means all.
func (f Facts) checkedNamespaces() []string {
	if f.Settings.Namespace != "" {
		return []string{f.Settings.Namespace}
	}
	return f.servedNamespaces()
}

// servedNamespaces returns the namespaces whose Pods the agents serve; [""] means all.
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

// ServedNamespaces returns the namespaces that the agents of these DaemonSets are configured to
// serve; "" means all. It returns nil if a DaemonSet lacks the setting.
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

// agentAccounts returns the service accounts of the agents.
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

// runtimeAccounts returns Settings.RuntimeAccount in each checked namespace, and the accounts of
// the existing gateway Pods.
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

// agentContainer returns the agent's container, or else the Pod's first one.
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

// agentSetting returns a setting of the agent's container from its flag or, with lower precedence
// as in the agent, its environment variable. Either name may be "".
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

// flagValue returns the value of --flag in args.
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

// claimPath returns the first claim's mount point in the agent, or "" if no claim is configured.
func (f Facts) claimPath(ds appsv1.DaemonSet) string {
	if views := f.views(); len(views) > 0 {
		return views[0].Facts.Claim.Path
	}
	if path, ok := agentSetting(ds, "DATALAYER_SHARED_FS_MOUNT_PATH", "shared-root"); ok {
		return path
	}
	return nodeview.DefaultSharedRoot
}

// claimNames returns "", for the first claim, and the names of the extra claims.
func claimNames(ds appsv1.DaemonSet) []string {
	extra, _ := agentSetting(ds, "DATALAYER_NODE_MOUNT_GATEWAY_EXTRA_CLAIMS", "extra-claims")
	return append([]string{""}, strings.Fields(strings.ReplaceAll(extra, ",", " "))...)
}

// claimVolume returns the volume that is mounted for the claim with this name, or nil.
func (f Facts) claimVolume(ds appsv1.DaemonSet, name string) *corev1.Volume {
	path := nodeview.ClaimPath(f.claimPath(ds), name)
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

// claimObjectName returns the name of claimVolume's PersistentVolumeClaim, or "".
func (f Facts) claimObjectName(ds appsv1.DaemonSet, name string) string {
	if v := f.claimVolume(ds, name); v != nil && v.PersistentVolumeClaim != nil {
		return v.PersistentVolumeClaim.ClaimName
	}
	return ""
}

// applyDefaults fills in the settings that are empty.
func (f *Facts) applyDefaults() {
	agentFlag := func(flag string) string {
		for _, ds := range f.DaemonSets.Value {
			if v, ok := agentSetting(ds, "", flag); ok {
				return v
			}
		}
		return ""
	}
	s := &f.Settings
	if s.Names == (grant.Names{}) {
		s.Names = grant.NamesFor(agentFlag("annotation-prefix"))
	}
	for _, d := range f.views() {
		s.Volume = cmp.Or(s.Volume, d.VolumeName)
	}
	s.Volume = cmp.Or(s.Volume, agentFlag("volume-name"), grant.DefaultVolumeName)
	s.Operator = cmp.Or(s.Operator, DefaultOperator)
	s.RuntimeAccount = cmp.Or(s.RuntimeAccount, DefaultRuntimeAccount)
	if s.Companions == nil {
		s.Companions = []string{client.DefaultCompanion}
	}
	if s.SandboxedRuntimes == nil {
		s.SandboxedRuntimes = grant.DefaultSandboxedRuntimes()
		if list := agentFlag("sandboxed-runtimes"); list != "" {
			s.SandboxedRuntimes = strings.Split(list, ",")
		}
	}
}
