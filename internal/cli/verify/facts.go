package verify

import (
	"cmp"
	"slices"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/contract/agentconfig"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

// Settings are the names and options that the checks expect. Empty fields have defaults.
type Settings struct {
	// Names default to those of the agents' configuration.
	Names grant.Names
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
}

// Fetched is a value read from the cluster, or the error from reading it.
type Fetched[T any] struct {
	Value T
	Err   error
}

// firstError returns the first of the errors of several Fetched values, or nil.
func firstError(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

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

// Binding is a RoleBinding or a ClusterRoleBinding, with the rules of its role.
type Binding struct {
	// The namespace is "" for a ClusterRoleBinding.
	metav1.ObjectMeta

	Subjects []rbacv1.Subject
	Rules    []rbacv1.PolicyRule
}

// Facts is the state of a cluster, as read by Gather.
type Facts struct {
	Settings Settings

	// SearchedNamespaces are the namespaces that were searched for agents.
	SearchedNamespaces []string
	// DaemonSets are the agents', and Configs has the configuration of each.
	DaemonSets Fetched[[]appsv1.DaemonSet]
	Configs    Fetched[[]agentconfig.Config]
	Responses  Fetched[[]agentclient.Response]
	// OtherDaemonSets and Deployments are the chart's other workloads in the agents' namespaces.
	OtherDaemonSets Fetched[[]appsv1.DaemonSet]
	Deployments     Fetched[[]appsv1.Deployment]
	// ReleasePods and Events are those of the agents' namespaces. They only explain failures, so they are
	// empty if they cannot be read.
	ReleasePods []corev1.Pod
	Events      []corev1.Event
	// Leases are those of the agents' namespaces. They are read only if there is a controller.
	Leases Fetched[[]coordinationv1.Lease]
	// Claims are the PersistentVolumeClaims of the first agents' namespace.
	Claims Fetched[[]corev1.PersistentVolumeClaim]
	// StoreProbes are those of the releases whose store is in a bucket.
	StoreProbes []StoreProbe
	// ImageVolumes is whether the API server accepts image volumes. It is read only if the kind is enabled.
	ImageVolumes Fetched[bool]
	// Operators are the Deployments named Settings.Operator.
	Operators Fetched[[]appsv1.Deployment]
	// AgentSandbox are the Deployments of agent-sandbox's controller.
	AgentSandbox Fetched[[]appsv1.Deployment]
	// Pods are the unfinished Pods that have the gateway's label or volume.
	Pods Fetched[[]corev1.Pod]
	// AdmissionPolicies are the chart's admission policies that deny requests.
	AdmissionPolicies Fetched[[]admissionv1.ValidatingAdmissionPolicy]
	// Namespaces are the served namespaces that exist, and Bindings the bindings that apply in them.
	Namespaces Fetched[[]corev1.Namespace]
	Bindings   Fetched[[]Binding]
	// MountPolicies, and the MountBindings and Accounts of the served namespaces, are read only if there is a
	// controller.
	MountPolicies Fetched[[]v1alpha1.MountPolicy]
	MountBindings Fetched[[]metav1.PartialObjectMetadata]
	Accounts      Fetched[[]Account]
	// Workspaces are those of the served namespaces, and RetainedData those of the agents' namespaces. They are read only if
	// there is a workspace controller.
	Workspaces   Fetched[[]v1alpha1.Workspace]
	RetainedData Fetched[[]v1alpha1.RetainedData]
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
	if len(f.Configs.Value) == 0 {
		return []string{cmp.Or(f.Settings.Namespace, DefaultNamespace)}
	}
	return agentclient.ServedNamespaces(f.Configs.Value...)
}

// config returns the configuration of the first agents, or the defaults.
func (f Facts) config() agentconfig.Config {
	if len(f.Configs.Value) == 0 {
		return agentconfig.Default()
	}
	return f.Configs.Value[0]
}

func (f Facts) agentNamespaces() []string {
	var all []string
	for _, ds := range f.DaemonSets.Value {
		all = append(all, ds.Namespace)
	}
	return slices.Compact(all)
}

// agentAccount returns the service account of the agents with Configs.Value[i].
func (f Facts) agentAccount(i int) Account {
	ds := f.DaemonSets.Value[i]
	return Account{ds.Namespace, cmp.Or(ds.Spec.Template.Spec.ServiceAccountName, "default")}
}

// controllers returns the Deployments of the MountBinding controller.
func (f Facts) controllers() []appsv1.Deployment {
	return slices.DeleteFunc(slices.Clone(f.Deployments.Value), func(d appsv1.Deployment) bool { return d.Labels[agentclient.ComponentLabel] != "controller" })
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
	return Account{p.Namespace, cmp.Or(p.Spec.ServiceAccountName, "default")}
}
