package verify

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"
	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	authorizationv1 "k8s.io/api/authorization/v1"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/pager"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/progress"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/k8s/decode"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// Default names of a deployment.
const (
	// EnabledVariable enables the gateway in the Operator.
	EnabledVariable = "DATALAYER_NODE_MOUNT_GATEWAY_ENABLED"

	DefaultNamespace      = nodeview.DefaultNamespace
	DefaultOperator       = "datalayer-operator"
	DefaultRuntimeAccount = "datalayer-runtimes-sa"
)

// Cluster is the source of Facts.
type Cluster struct {
	API      kubernetes.Interface
	Agents   agentclient.Interface
	Runner   Runner // needed only if the store is in a bucket
	Settings Settings
}

// Gather reads the facts that Evaluate needs. A failed read is recorded in its field and does not
// stop the others.
func Gather(ctx context.Context, c Cluster) Facts {
	f := Facts{Settings: c.Settings, Automount: map[Account]Fetched[*bool]{}, Allowed: map[Permission]Fetched[bool]{}}
	f.SearchedNamespaces, _ = agentclient.Namespaces(ctx, c.API, c.Settings.AgentNamespace) // f.AdmissionPolicies gets the same error
	progress.From(ctx).Show("checking the installation")
	f.DaemonSets = fetched(agentclient.DaemonSets(ctx, c.API, f.SearchedNamespaces))
	f.Configs = fetched(agentclient.Configs(f.DaemonSets.Value))
	agents, err := c.Agents.List(ctx)
	f.Responses = fetched(agentclient.DescribeAll(ctx, c.Agents, agents, agentclient.DefaultTimeout), err)
	s := &f.Settings
	s.Names = cmp.Or(s.Names, grant.NamesFor(f.config().Pods.AnnotationPrefix))
	s.Operator = cmp.Or(s.Operator, DefaultOperator)
	s.RuntimeAccount = cmp.Or(s.RuntimeAccount, DefaultRuntimeAccount)
	if s.Companions == nil {
		s.Companions = []string{client.DefaultCompanion}
	}
	c.gatherRelease(ctx, &f)
	f.StoreProbes = c.probeStores(ctx, f)
	f.Operators = list[appsv1.Deployment](ctx, c.API.AppsV1().Deployments, []string{s.OperatorNamespace}, metav1.ListOptions{FieldSelector: "metadata.name=" + s.Operator})
	f.AgentSandbox = list[appsv1.Deployment](ctx, c.API.AppsV1().Deployments, []string{""}, metav1.ListOptions{FieldSelector: "metadata.name=" + agentSandboxController})
	f.Pods = list[corev1.Pod](ctx, c.API.CoreV1().Pods, f.checkedNamespaces(), metav1.ListOptions{})
	f.Pods.Value = slices.DeleteFunc(f.Pods.Value, func(p corev1.Pod) bool { return !f.isGatewayPod(p) })
	f.AdmissionPolicies = fetched(c.admissionPolicies(ctx))
	f.Namespaces = fetched(c.namespaces(ctx, f.checkedNamespaces()))
	f.Bindings = fetched(c.bindings(ctx, f.checkedNamespaces()))
	if len(f.controllers()) > 0 {
		f.MountPolicies = fetched(listCustom[v1alpha1.MountPolicy](ctx, c.API, "mountpolicies", []string{""}))
		f.MountBindings = fetched(listCustom[metav1.PartialObjectMetadata](ctx, c.API, "mountbindings", f.checkedNamespaces()))
		f.Accounts = c.accounts(ctx, f)
	}
	if f.hasWorkspaceController() {
		f.Workspaces = fetched(listCustom[v1alpha1.Workspace](ctx, c.API, "workspaces", f.checkedNamespaces()))
		f.RetainedData = fetched(listCustom[v1alpha1.RetainedData](ctx, c.API, "retaineddata", f.agentNamespaces()))
	}
	for _, a := range f.runtimeAccounts() {
		f.Automount[a] = fetched(c.automount(ctx, a))
	}
	c.reviewPermissions(ctx, f)
	return f
}

// gatherRelease reads the objects in the agents' namespaces.
func (c Cluster) gatherRelease(ctx context.Context, f *Facts) {
	in := f.agentNamespaces()
	if len(in) == 0 {
		return
	}
	ours := metav1.ListOptions{LabelSelector: agentclient.NameLabel + "=" + agentclient.Name}
	others := metav1.ListOptions{LabelSelector: ours.LabelSelector + "," + agentclient.ComponentLabel + "!=" + agentclient.Component}
	f.OtherDaemonSets = list[appsv1.DaemonSet](ctx, c.API.AppsV1().DaemonSets, in, others)
	f.Deployments = list[appsv1.Deployment](ctx, c.API.AppsV1().Deployments, in, ours)
	f.ReleasePods = list[corev1.Pod](ctx, c.API.CoreV1().Pods, in, ours).Value
	if len(f.cachingControllers()) > 0 {
		f.Leases = list[coordinationv1.Lease](ctx, c.API.CoordinationV1().Leases, in, metav1.ListOptions{})
	}
	f.Events = list[corev1.Event](ctx, c.API.CoreV1().Events, in, metav1.ListOptions{}).Value
	f.Claims = list[corev1.PersistentVolumeClaim](ctx, c.API.CoreV1().PersistentVolumeClaims, in[:1], metav1.ListOptions{})
	if f.config().Enabled(grant.KindImage) {
		f.ImageVolumes = fetched(c.acceptsImageVolumes(ctx, in[0]))
	}
}

func fetched[T any](value T, err error) Fetched[T] { return Fetched[T]{value, err} }

// lister is a typed client whose lists have the type L.
type lister[L any] interface {
	List(context.Context, metav1.ListOptions) (L, error)
}

// list reads the objects of several namespaces. It reads in pages, to limit the load on the API server of a
// large cluster.
func list[T any, C lister[L], L runtime.Object](ctx context.Context, api func(string) C, namespaces []string, opts metav1.ListOptions) Fetched[[]T] {
	var all []T
	for _, ns := range namespaces {
		pages := pager.New(func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) { return api(ns).List(ctx, o) })
		err := pages.EachListItem(ctx, opts, func(o runtime.Object) error {
			all = append(all, *any(o).(*T))
			return nil
		})
		if err != nil {
			return Fetched[[]T]{Err: err}
		}
	}
	return Fetched[[]T]{Value: all}
}

// listCustom reads objects of our API group. There are none if their CRD is not installed. Those that cannot be
// decoded are placeholders, which the controller reports.
func listCustom[T any, P interface {
	*T
	metav1.Object
}](ctx context.Context, api kubernetes.Interface, resource string, namespaces []string) (all []T, err error) {
	for _, ns := range namespaces {
		result := api.CoreV1().RESTClient().Get().AbsPath("/apis", v1alpha1.GroupVersion.String()).NamespaceIfScoped(ns, ns != "").Resource(resource).
			SetHeader("Accept", runtime.ContentTypeJSON).Do(ctx)
		if err := result.Error(); apierrors.IsNotFound(err) {
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		text, _ := result.Raw()
		items, err := decode.List[T, P](text)
		if err != nil {
			return nil, err
		}
		all = append(all, items...)
	}
	return all, nil
}

// acceptsImageVolumes creates a PodTemplate in a dry run, which unlike a Pod meets no quota or Pod Security
// level. A server without the feature drops the volume's source. It then rejects the volume, or before
// Kubernetes 1.31 makes it an emptyDir.
func (c Cluster) acceptsImageVolumes(ctx context.Context, namespace string) (bool, error) {
	const name = "node-mounts-verify"
	created, err := c.API.CoreV1().PodTemplates(namespace).Create(ctx, &corev1.PodTemplate{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Template: corev1.PodTemplateSpec{Spec: corev1.PodSpec{
			Containers: []corev1.Container{{Name: name, Image: name}},
			Volumes:    []corev1.Volume{{Name: name, VolumeSource: corev1.VolumeSource{Image: &corev1.ImageVolumeSource{Reference: name}}}},
		}},
	}, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
	if apierrors.IsInvalid(err) && strings.Contains(err.Error(), "must specify a volume type") {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(created.Template.Spec.Volumes, func(v corev1.Volume) bool { return v.Image != nil }), nil
}

func (f Facts) isGatewayPod(p corev1.Pod) bool {
	volume := f.config().Pods.VolumeName
	hasVolume := slices.ContainsFunc(p.Spec.Volumes, func(v corev1.Volume) bool { return v.Name == volume })
	canGetMounts := hasVolume || hasGatewayLabel(p, f.Settings.Names.Label)
	return canGetMounts && !podinfo.IsFinished(&p) && !podinfo.IsHolder(&p)
}

// admissionPolicies returns the chart's policies that have a binding with the Deny action. A
// cluster before 1.30 has none.
func (c Cluster) admissionPolicies(ctx context.Context) ([]admissionv1.ValidatingAdmissionPolicy, error) {
	api := c.API.AdmissionregistrationV1()
	bindings, err := api.ValidatingAdmissionPolicyBindings().List(ctx, metav1.ListOptions{})
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	policies, err := api.ValidatingAdmissionPolicies().List(ctx, metav1.ListOptions{LabelSelector: agentclient.NameLabel + "=" + agentclient.Name})
	if err != nil {
		return nil, err
	}
	enforced := map[string]bool{} // by the policy's name
	for _, b := range bindings.Items {
		if slices.Contains(b.Spec.ValidationActions, admissionv1.Deny) && !exemptsRequests(b.Spec.MatchResources) {
			enforced[b.Spec.PolicyName] = true
		}
	}
	return slices.DeleteFunc(policies.Items, func(p admissionv1.ValidatingAdmissionPolicy) bool { return !enforced[p.Name] }), nil
}

// exemptsRequests reports whether a binding exempts requests from its policy. The chart's do not.
func exemptsRequests(m *admissionv1.MatchResources) bool {
	if m == nil {
		return false
	}
	// Size is the length of the selector's encoding, which is 0 for one that is nil or selects everything.
	hasSelector := m.NamespaceSelector.Size() > 0 || m.ObjectSelector.Size() > 0
	hasRules := len(m.ResourceRules) > 0 || len(m.ExcludeResourceRules) > 0
	return hasSelector || hasRules
}

func (c Cluster) namespaces(ctx context.Context, served []string) ([]corev1.Namespace, error) {
	all, err := c.API.CoreV1().Namespaces().List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(all.Items, func(n corev1.Namespace) bool { return !slices.Contains(served, "") && !slices.Contains(served, n.Name) }), nil
}

// accounts returns the service accounts that tenants can run Pods as.
func (c Cluster) accounts(ctx context.Context, f Facts) Fetched[[]Account] {
	found := list[corev1.ServiceAccount](ctx, c.API.CoreV1().ServiceAccounts, f.checkedNamespaces(), metav1.ListOptions{})
	var all []Account
	for _, a := range found.Value {
		if f.hasTenants(a.Namespace) {
			all = append(all, Account{a.Namespace, a.Name})
		}
	}
	return fetched(all, found.Err)
}

// bindings returns the bindings that apply in some namespaces. An access review cannot list the subjects that have
// a permission.
func (c Cluster) bindings(ctx context.Context, namespaces []string) ([]Binding, error) {
	api := c.API.RbacV1()
	every := metav1.ListOptions{}
	clusterRoles, rolesErr := api.ClusterRoles().List(ctx, every)
	clusterBindings, bindingsErr := api.ClusterRoleBindings().List(ctx, every)
	roles := list[rbacv1.Role](ctx, api.Roles, namespaces, every)
	bindings := list[rbacv1.RoleBinding](ctx, api.RoleBindings, namespaces, every)
	if err := firstError(rolesErr, bindingsErr, roles.Err, bindings.Err); err != nil {
		return nil, err
	}
	rules := map[string][]rbacv1.PolicyRule{} // by "NAMESPACE/NAME", or by the name of a ClusterRole
	for _, role := range clusterRoles.Items {
		rules[role.Name] = role.Rules
	}
	for _, role := range roles.Value {
		rules[role.Namespace+"/"+role.Name] = role.Rules
	}
	var all []Binding
	for _, b := range clusterBindings.Items {
		all = append(all, Binding{b.ObjectMeta, b.Subjects, rules[b.RoleRef.Name]})
	}
	for _, b := range bindings.Value {
		if b.RoleRef.Kind == "Role" {
			b.RoleRef.Name = b.Namespace + "/" + b.RoleRef.Name
		}
		all = append(all, Binding{b.ObjectMeta, b.Subjects, rules[b.RoleRef.Name]})
	}
	return all, nil
}

func (c Cluster) automount(ctx context.Context, a Account) (*bool, error) {
	account, err := c.API.CoreV1().ServiceAccounts(a.Namespace).Get(ctx, a.Name, metav1.GetOptions{})
	switch {
	case notfound.IsConfirmed(err, "serviceaccounts", a.Name):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return cmp.Or(account.AutomountServiceAccountToken, new(true)), nil
}

// reviewPermissions fills f.Allowed, with a few requests in parallel.
func (c Cluster) reviewPermissions(ctx context.Context, f Facts) {
	const maxConcurrent = 8
	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(maxConcurrent)
	for _, q := range f.permissionsToReview() {
		group.Go(func() error {
			result := fetched(c.reviewPermission(ctx, q))
			mu.Lock()
			defer mu.Unlock()
			f.Allowed[q] = result
			return nil
		})
	}
	_ = group.Wait() // errors are in f.Allowed
}

// reviewPermission sends a SubjectAccessReview with the user and groups of the account's token.
func (c Cluster) reviewPermission(ctx context.Context, q Permission) (bool, error) {
	resource, group, _ := strings.Cut(q.Resource, ".")
	review := &authorizationv1.SubjectAccessReview{Spec: authorizationv1.SubjectAccessReviewSpec{
		User: q.user(), Groups: q.groups(),
		ResourceAttributes: &authorizationv1.ResourceAttributes{
			Namespace: q.In, Verb: q.Verb, Group: group, Resource: resource, Subresource: q.Subresource,
		},
	}}
	result, err := c.API.AuthorizationV1().SubjectAccessReviews().Create(ctx, review, metav1.CreateOptions{})
	if err != nil {
		return false, err
	}
	return result.Status.Allowed, nil
}
