package verify

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"
	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	authorizationv1 "k8s.io/api/authorization/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/pager"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// Default names of a deployment.
const (
	// EnabledVariable enables the gateway, both in the agent and in the Operator.
	EnabledVariable = "DATALAYER_NODE_MOUNT_GATEWAY_ENABLED"

	DefaultNamespace      = nodeview.DefaultNamespace
	DefaultOperator       = "datalayer-operator"
	DefaultRuntimeAccount = "datalayer-runtimes-sa"
)

// Agents queries the agent of every node.
type Agents interface {
	// Nodes returns a response for each agent. The failure of one agent is in its response; an
	// error means that the agents could not be listed.
	Nodes(ctx context.Context) ([]AgentResponse, error)
}

// Cluster is the source of Facts.
type Cluster struct {
	API      kubernetes.Interface
	Agents   Agents
	Settings Settings
}

// Gather reads the facts that Evaluate needs. A failed read is recorded in its field and does not
// stop the others.
func Gather(ctx context.Context, c Cluster) Facts {
	f := Facts{Settings: c.Settings, Automount: map[Account]Fetched[*bool]{}, Allowed: map[Permission]Fetched[bool]{}}
	agentNamespaces, _ := agentclient.Namespaces(ctx, c.API, c.Settings.AgentNamespace) // f.AdmissionPolicies gets the same error
	f.SearchedNamespaces = agentNamespaces
	f.DaemonSets = fetched(agentclient.DaemonSets(ctx, c.API, agentNamespaces))
	f.Responses = fetched(c.Agents.Nodes(ctx))
	for i, a := range f.Responses.Value {
		if a.View == nil && a.Err == nil {
			f.Responses.Value[i].Err = ErrNoGateway
		}
	}
	f.applyDefaults()
	c.Settings = f.Settings
	f.Nodes = fetched(c.nodes(ctx))
	f.Operators = fetched(c.operators(ctx))
	f.Pods = fetched(c.pods(ctx, f.checkedNamespaces()))
	f.Handlers = fetched(c.handlers(ctx))
	f.NetworkPolicies = fetched(c.networkPolicies(ctx, f.agentNamespaces()))
	f.APIAddresses = fetched(c.apiAddresses(ctx))
	f.OtherDaemonSets = fetched(c.otherDaemonSets(ctx, f))
	f.Claims = c.claims(ctx, f)
	f.Controllers = fetched(c.deployments(ctx, f.agentNamespaces(), agentclient.ControllerSelector))
	f.Relays = fetched(c.deployments(ctx, f.agentNamespaces(), agentclient.RelaySelector))
	f.SnapshotControllers = fetched(c.deployments(ctx, f.agentNamespaces(), agentclient.SnapshotControllerSelector))
	f.AdmissionPolicies = fetched(c.admissionPolicies(ctx))
	f.Namespaces = fetched(c.namespaces(ctx, f.checkedNamespaces()))
	if len(f.Controllers.Value) > 0 {
		f.CRD = fetched(c.crd(ctx, crdName))
		f.PolicyCRD = fetched(c.crd(ctx, policyCRDName))
		f.MountPolicies = fetched(c.mountPolicies(ctx))
		f.Bindings = fetched(c.bindings(ctx, f.checkedNamespaces()))
		f.Accounts = fetched(c.accounts(ctx, f))
	}
	f.Holders = c.holderFacts(ctx, f)
	for _, a := range f.runtimeAccounts() {
		f.Automount[a] = fetched(c.automount(ctx, a))
	}
	c.reviewPermissions(ctx, f)
	return f
}

func fetched[T any](value T, err error) Fetched[T] { return Fetched[T]{value, err} }

func (f Facts) agentNamespaces() []string {
	var all []string
	for _, ds := range f.DaemonSets.Value {
		if !slices.Contains(all, ds.Namespace) {
			all = append(all, ds.Namespace)
		}
	}
	return all
}

// listPaged lists in pages, to limit the load on the API server of a large cluster.
func listPaged[T any](ctx context.Context, opts metav1.ListOptions, read func(context.Context, metav1.ListOptions) (runtime.Object, error)) ([]T, error) {
	var all []T
	err := pager.New(read).EachListItem(ctx, opts, func(o runtime.Object) error {
		item, ok := o.(any).(*T)
		if !ok {
			return fmt.Errorf("unexpected list item of type %T", o)
		}
		all = append(all, *item)
		return nil
	})
	return all, err
}

func (c Cluster) daemonSets(ctx context.Context, namespace string) ([]appsv1.DaemonSet, error) {
	return listPaged[appsv1.DaemonSet](ctx, metav1.ListOptions{}, func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
		return c.API.AppsV1().DaemonSets(namespace).List(ctx, o)
	})
}

// otherDaemonSets returns the other DaemonSets in the agents' namespaces. One may be the claim
// holder.
func (c Cluster) otherDaemonSets(ctx context.Context, f Facts) ([]appsv1.DaemonSet, error) {
	var all []appsv1.DaemonSet
	for _, ns := range f.agentNamespaces() {
		found, err := c.daemonSets(ctx, ns)
		if err != nil {
			return nil, err
		}
		for _, ds := range found {
			if !slices.ContainsFunc(f.DaemonSets.Value, func(a appsv1.DaemonSet) bool { return a.UID == ds.UID }) {
				all = append(all, ds)
			}
		}
	}
	return all, nil
}

func (c Cluster) nodes(ctx context.Context) ([]corev1.Node, error) {
	return listPaged[corev1.Node](ctx, metav1.ListOptions{}, func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
		return c.API.CoreV1().Nodes().List(ctx, o)
	})
}

func (c Cluster) operators(ctx context.Context) ([]appsv1.Deployment, error) {
	opts := metav1.ListOptions{FieldSelector: "metadata.name=" + c.Settings.Operator}
	return listPaged[appsv1.Deployment](ctx, opts, func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
		return c.API.AppsV1().Deployments(c.Settings.OperatorNamespace).List(ctx, o)
	})
}

func (c Cluster) pods(ctx context.Context, namespaces []string) ([]corev1.Pod, error) {
	var gateway []corev1.Pod
	for _, ns := range namespaces {
		all, err := listPaged[corev1.Pod](ctx, metav1.ListOptions{}, func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			return c.API.CoreV1().Pods(ns).List(ctx, o)
		})
		if err != nil {
			return nil, err
		}
		for _, p := range all {
			finished := p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed
			if !finished && !podinfo.IsHolder(&p) && (hasGatewayLabel(p, c.Settings.Names.Label) || findVolume(p, c.Settings.Volume) != nil) {
				gateway = append(gateway, p)
			}
		}
	}
	return gateway, nil
}

func (c Cluster) handlers(ctx context.Context) (map[string]string, error) {
	classes, err := c.API.NodeV1().RuntimeClasses().List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, err
	}
	handlers := map[string]string{}
	for _, class := range classes.Items {
		handlers[class.Name] = class.Handler
	}
	return handlers, nil
}

func (c Cluster) networkPolicies(ctx context.Context, namespaces []string) ([]networkingv1.NetworkPolicy, error) {
	var all []networkingv1.NetworkPolicy
	for _, ns := range namespaces {
		found, err := c.API.NetworkingV1().NetworkPolicies(ns).List(ctx, metav1.ListOptions{})
		if err != nil {
			return nil, err
		}
		all = append(all, found.Items...)
	}
	return all, nil
}

// apiAddresses returns the addresses of the kubernetes Service and of its endpoints.
func (c Cluster) apiAddresses(ctx context.Context) ([]Address, error) {
	const name = "kubernetes"
	service, err := c.API.CoreV1().Services(metav1.NamespaceDefault).Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil, err
	}
	endpointSlices, err := c.API.DiscoveryV1().EndpointSlices(metav1.NamespaceDefault).List(ctx,
		metav1.ListOptions{LabelSelector: discoveryv1.LabelServiceName + "=" + name})
	if err != nil {
		return nil, err
	}
	var all []Address
	add := func(ip string, port int32) {
		if addr, err := netip.ParseAddr(ip); err == nil {
			all = append(all, Address{addr, port})
		}
	}
	for _, p := range service.Spec.Ports {
		add(service.Spec.ClusterIP, p.Port)
	}
	for _, s := range endpointSlices.Items {
		for _, p := range s.Ports {
			for _, e := range s.Endpoints {
				for _, ip := range e.Addresses {
					if p.Port != nil {
						add(ip, *p.Port)
					}
				}
			}
		}
	}
	if len(all) == 0 {
		return nil, errors.New("the service default/kubernetes has no address")
	}
	return all, nil
}

// claims reads the claims of the first DaemonSet, which is the one that perClaim checks.
func (c Cluster) claims(ctx context.Context, f Facts) map[string]Fetched[*corev1.PersistentVolumeClaim] {
	if len(f.DaemonSets.Value) == 0 {
		return nil
	}
	ds, all := f.DaemonSets.Value[0], map[string]Fetched[*corev1.PersistentVolumeClaim]{}
	for _, name := range claimNames(ds) {
		object := f.claimObjectName(ds, name)
		if object == "" {
			continue
		}
		pvc, err := c.API.CoreV1().PersistentVolumeClaims(ds.Namespace).Get(ctx, object, metav1.GetOptions{})
		if !notfound.IsConfirmed(err, "persistentvolumeclaims", object) {
			all[object] = fetched(pvc, err)
		}
	}
	return all
}

// deployments lists the Deployments that match selector.
func (c Cluster) deployments(ctx context.Context, namespaces []string, selector string) ([]appsv1.Deployment, error) {
	var all []appsv1.Deployment
	for _, ns := range namespaces {
		found, err := c.API.AppsV1().Deployments(ns).List(ctx, metav1.ListOptions{LabelSelector: selector})
		if err != nil {
			return nil, err
		}
		all = append(all, found.Items...)
	}
	return all, nil
}

func (c Cluster) crd(ctx context.Context, name string) (*metav1.PartialObjectMetadata, error) {
	const resource = "customresourcedefinitions"
	result := c.API.CoreV1().RESTClient().Get().AbsPath("/apis/apiextensions.k8s.io/v1", resource, name).Do(ctx)
	err := result.Error() // more detailed than the error of Raw
	if notfound.IsConfirmed(err, resource, name) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	text, _ := result.Raw()
	var crd metav1.PartialObjectMetadata
	return &crd, json.Unmarshal(text, &crd)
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
	return slices.DeleteFunc(policies.Items, func(p admissionv1.ValidatingAdmissionPolicy) bool {
		return !slices.ContainsFunc(bindings.Items, func(b admissionv1.ValidatingAdmissionPolicyBinding) bool {
			return b.Spec.PolicyName == p.Name && slices.Contains(b.Spec.ValidationActions, admissionv1.Deny) && !exemptsRequests(b.Spec.MatchResources)
		})
	}), nil
}

// exemptsRequests reports whether a binding exempts requests from its policy. The chart's do not.
func exemptsRequests(m *admissionv1.MatchResources) bool {
	return m != nil && m.NamespaceSelector.Size()+m.ObjectSelector.Size()+len(m.ResourceRules)+len(m.ExcludeResourceRules) > 0
}

func (c Cluster) namespaces(ctx context.Context, served []string) ([]corev1.Namespace, error) {
	all, err := listPaged[corev1.Namespace](ctx, metav1.ListOptions{}, func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
		return c.API.CoreV1().Namespaces().List(ctx, o)
	})
	return slices.DeleteFunc(all, func(n corev1.Namespace) bool { return !slices.Contains(served, "") && !slices.Contains(served, n.Name) }), err
}

// accounts returns the service accounts that tenants can run Pods as.
func (c Cluster) accounts(ctx context.Context, f Facts) ([]Account, error) {
	var all []Account
	for _, ns := range f.checkedNamespaces() {
		found, err := listPaged[corev1.ServiceAccount](ctx, metav1.ListOptions{}, func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			return c.API.CoreV1().ServiceAccounts(ns).List(ctx, o)
		})
		if err != nil {
			return nil, err
		}
		for _, a := range found {
			if f.hasTenants(a.Namespace) {
				all = append(all, Account{a.Namespace, a.Name})
			}
		}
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
	case account.AutomountServiceAccountToken == nil:
		allowed := true
		return &allowed, nil
	}
	return account.AutomountServiceAccountToken, nil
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
