package install_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"helm.sh/helm/v4/pkg/chart/v2/loader"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient/agentclienttest"
	"github.com/datalayer/node-mounts/internal/cli/install"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/test/apiserver"
)

// releaseIn directs later commands at a release in another namespace, as the user of cfg.
func (p *testEnv) releaseIn(t *testing.T, cfg *rest.Config, namespace string) {
	t.Helper()
	cfg = rest.CopyConfig(cfg)
	cfg.QPS, cfg.Burst = 100, 200
	helm, err := install.NewHelm(cfg, namespace, io.Discard)
	must(t, err)
	p.cluster.Client, p.cluster.Helm, p.request.Namespace = kubernetes.NewForConfigOrDie(cfg), helm, namespace
	if namespace != p.namespace {
		(&fakeNodes{api: p.api, namespace: namespace, names: p.names}).work(t)
	}
}

// with sets values as --set does, for this and all later installations.
func (p *testEnv) with(t *testing.T, values ...string) {
	t.Helper()
	given, _, err := install.ValueSources{Set: values}.Values()
	must(t, err)
	p.request.Values = loader.MergeMaps(p.request.Values, given)
}

func (p *testEnv) mustInstall(t *testing.T) install.Report {
	t.Helper()
	report, err := p.cluster.Install(t.Context(), p.request)
	if err != nil {
		t.Fatalf("%v\n%+v", err, report.Preflight)
	}
	return report
}

func preflightRow(t *testing.T, report install.Report, check string) install.Row {
	t.Helper()
	i := slices.IndexFunc(report.Preflight, func(r install.Row) bool { return r.Check == check })
	if i < 0 {
		t.Fatalf("no row %q in %+v", check, report.Preflight)
	}
	return report.Preflight[i]
}

func testCRDAdoption(t *testing.T, s *apiserver.Server, p *testEnv) {
	ctx, client := t.Context(), dynamic.NewForConfigOrDie(s.Admin)
	crds := client.Resource(schema.GroupVersionResource{Group: "apiextensions.k8s.io", Version: "v1", Resource: "customresourcedefinitions"})
	objects := client.Resource(schema.GroupVersionResource{Group: "mounts.datalayer.io", Version: "v1alpha1", Resource: "podmounts"}).Namespace(p.namespace)
	crd := func() *unstructured.Unstructured {
		t.Helper()
		found, err := crds.Get(ctx, "podmounts.mounts.datalayer.io", metav1.GetOptions{})
		must(t, err)
		return found
	}
	p.request.Operator = nil
	p.with(t, "controller.enabled=true")
	p.mustInstall(t)
	first := p.cluster
	var object unstructured.Unstructured
	must(t, object.UnmarshalJSON([]byte(`{"apiVersion": "mounts.datalayer.io/v1alpha1", "kind": "PodMounts", "metadata": {"name": "kept"},
		"spec": {"pods": {"name": "sandbox"}, "mounts": [{"source": "x", "target": "x"}]}}`)))
	must(t, wait.PollUntilContextTimeout(ctx, 50*time.Millisecond, time.Minute, true, func(ctx context.Context) (bool, error) {
		_, err := objects.Create(ctx, &object, metav1.CreateOptions{})
		if apierrors.IsNotFound(err) { // until the CRD is established
			return false, nil
		}
		return true, err
	}))

	createSnapshot(t, client, p.namespace)

	releaseNamespace := p.namespace + "-system"
	p.releaseIn(t, s.Admin, releaseNamespace)
	p.with(t, "fullnameOverride="+releaseNamespace, "allowSharedNamespace=false", "nodeMountGateway.sharedFilesystemClaim=", "nodeMountGateway.repositories=true")
	p.mustInstall(t)
	created, err := p.api.CoreV1().Namespaces().Get(ctx, releaseNamespace, metav1.GetOptions{})
	if err != nil || created.Labels[verify.EnforceLabel] != "privileged" {
		t.Errorf("the release's namespace: %v, %v", created.Labels, err)
	}
	if owner := crd().GetAnnotations()["meta.helm.sh/release-namespace"]; owner != p.namespace {
		t.Errorf("the CRD of an installed release now belongs to %s", owner)
	}

	removal := install.UninstallRequest{Timeout: time.Minute, Force: true} // operators of other stories are on
	if report, err := first.Uninstall(ctx, removal); err != nil || !slices.Equal(report.Snapshots, []string{p.namespace + "/kept"}) {
		t.Fatalf("the remaining snapshots are %q: %v", report.Snapshots, err)
	}
	outdated := crd()
	unstructured.RemoveNestedField(outdated.Object, "metadata", "labels", "app.kubernetes.io/version")
	_, err = crds.Update(ctx, outdated, metav1.UpdateOptions{})
	must(t, err)
	p.mustInstall(t)
	if current := crd(); current.GetAnnotations()["meta.helm.sh/release-namespace"] != releaseNamespace || current.GetLabels()["app.kubernetes.io/version"] == "" {
		t.Errorf("the CRD was not adopted and upgraded: %v, %v", current.GetAnnotations(), current.GetLabels())
	}
	for _, resource := range []string{"mountsnapshots", "mountpolicies"} {
		if other, err := crds.Get(ctx, resource+".mounts.datalayer.io", metav1.GetOptions{}); err != nil || other.GetAnnotations()["meta.helm.sh/release-namespace"] != releaseNamespace {
			t.Errorf("the CRD of %s was not adopted: %v", resource, err)
		}
	}
	_, err = p.api.RbacV1().ClusterRoles().Get(ctx, "node-mounts-user", metav1.GetOptions{})
	must(t, err)
	_, err = p.cluster.Uninstall(ctx, removal)
	must(t, err)
	if kept, err := objects.Get(ctx, "kept", metav1.GetOptions{}); err != nil || kept.GetDeletionTimestamp() != nil || crd().GetDeletionTimestamp() != nil {
		t.Errorf("the PodMounts did not survive: %v", err)
	}
	if claim, err := p.api.CoreV1().PersistentVolumeClaims(p.namespace).Get(ctx, "homes", metav1.GetOptions{}); err != nil || claim.DeletionTimestamp != nil {
		t.Errorf("the claim did not survive: %v", err)
	}
	if n, err := p.api.CoreV1().Namespaces().Get(ctx, releaseNamespace, metav1.GetOptions{}); err != nil || n.DeletionTimestamp != nil {
		t.Errorf("the namespace did not survive: %v", err)
	}
}

func createSnapshot(t *testing.T, client dynamic.Interface, namespace string) {
	t.Helper()
	snapshots := client.Resource(schema.GroupVersionResource{Group: "mounts.datalayer.io", Version: "v1alpha1", Resource: "mountsnapshots"}).Namespace(namespace)
	var object unstructured.Unstructured
	must(t, object.UnmarshalJSON([]byte(`{"apiVersion": "mounts.datalayer.io/v1alpha1", "kind": "MountSnapshot", "metadata": {"name": "kept"},
		"spec": {"pod": "sandbox", "target": "x"}}`)))
	must(t, wait.PollUntilContextTimeout(t.Context(), 50*time.Millisecond, time.Minute, true, func(ctx context.Context) (bool, error) {
		_, err := snapshots.Create(ctx, &object, metav1.CreateOptions{})
		if apierrors.IsNotFound(err) { // until the CRD is established
			return false, nil
		}
		return true, err
	}))
}

func testSharedNamespace(t *testing.T, s *apiserver.Server, p *testEnv) {
	p.request.Operator = nil
	p.releaseIn(t, s.Admin, p.namespace+"-system")
	report, err := p.cluster.Install(t.Context(), p.request)
	row := preflightRow(t, report, "Shared filesystem claim")
	if !errors.Is(err, verify.ErrFailed) || !strings.Contains(row.Detail, "but in the served namespace "+p.namespace) ||
		!strings.Contains(row.Hint, "install.md#move-an-existing-claim") || !strings.Contains(row.Hint, "--set allowSharedNamespace=true -n "+p.namespace) {
		t.Errorf("%v\n%+v", err, row)
	}
	if _, err := p.api.CoreV1().Namespaces().Get(t.Context(), p.request.Namespace, metav1.GetOptions{}); !apierrors.IsNotFound(err) {
		t.Errorf("a failed preflight has created the namespace (%v)", err)
	}
	p.releaseIn(t, s.Admin, p.namespace)
	if row := preflightRow(t, p.mustInstall(t), "Release namespace"); row.Status != verify.Warn || !strings.Contains(row.Detail, "root on the node") {
		t.Errorf("%+v", row)
	}
}

func testInstalledBy(t *testing.T, s *apiserver.Server, p *testEnv) {
	everything := rbacv1.PolicyRule{APIGroups: []string{"*"}, Resources: []string{"*"}, Verbs: []string{"*"}}
	_, ada := s.User(t, "ada", everything)
	_, bob := s.User(t, "bob", everything)
	p.request.Operator, p.request.SkipPreflight = nil, true
	p.releaseIn(t, ada, p.namespace)
	if writers := p.mustInstall(t).Writers; !strings.HasPrefix(writers, "ada, ") {
		t.Errorf("after the first install %s may grant", writers)
	}
	p.releaseIn(t, bob, p.namespace)
	if report := p.mustInstall(t); report.Change != install.Unchanged || !strings.HasPrefix(report.Writers, "ada, ") {
		t.Errorf("after another user's install %s may grant (%s)", report.Writers, report.Change)
	}
	for _, empty := range []string{"", "null"} {
		p.with(t, "admission.grants.installedBy="+empty)
		p.mustInstall(t)
		p.request.Values = map[string]any{}
		if writers := p.mustInstall(t).Writers; strings.Contains(writers, "ada") || strings.Contains(writers, "bob") {
			t.Errorf("after it was set to %q, %s may grant", empty, writers)
		}
	}
}

func testNamespaceList(t *testing.T, _ *apiserver.Server, p *testEnv) {
	ctx, names := t.Context(), grant.NamesFor("")
	a, b := p.namespace+"-a", p.namespace+"-b"
	serve := func(list ...string) { p.with(t, "nodeMountGateway.namespaces={"+strings.Join(list, ",")+"}") }
	plant := func(namespace string, meta metav1.ObjectMeta) {
		t.Helper()
		_, err := p.api.CoreV1().Pods(namespace).Create(ctx, &corev1.Pod{ObjectMeta: meta, Spec: corev1.PodSpec{Containers: []corev1.Container{{Name: "c", Image: "i"}}}}, metav1.CreateOptions{})
		must(t, err)
	}
	unchecked := func(pod string) {
		t.Helper()
		report, err := p.cluster.Install(ctx, p.request)
		if row := preflightRow(t, report, "Existing grants"); !errors.Is(err, verify.ErrFailed) || !strings.HasSuffix(row.Detail, " of "+pod) || !strings.Contains(row.Hint, "--keep-grants") {
			t.Errorf("%v\n%+v", err, row)
		}
	}
	granted := metav1.ObjectMeta{Name: "early", Annotations: map[string]string{names.Mounts: `[{"source": "home/users/ada", "target": "ada"}]`}}
	p.request.Operator, p.request.CreateNamespace = nil, true
	_, err := p.api.CoreV1().Namespaces().Create(ctx, &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: a}}, metav1.CreateOptions{})
	must(t, err)
	plant(a, granted)
	plant(a, metav1.ObjectMeta{Name: "labelled", Labels: map[string]string{names.Label: "true", "user": "ada"}})
	plant(p.namespace, granted)
	serve(a, b)
	unchecked(a + "/early")
	p.request.KeepGrants = true
	p.mustInstall(t)
	p.request.KeepGrants = false

	mounted := &agentclienttest.Fake{}
	mounted.AddNode(nodeview.Node{Node: "one", Pods: []nodeview.Pod{{Namespace: a, Name: "early", Mounts: []nodeview.Mount{{Target: "ada"}}}}})
	p.cluster.Agents = mounted
	serve(a, b, p.namespace) // adding is not held up by mounts
	unchecked(p.namespace + "/early")
	serve(b)
	if _, err := p.cluster.Install(ctx, p.request); !errors.Is(err, install.ErrInUse) || !strings.Contains(err.Error(), a+"/early") {
		t.Errorf("removing a namespace with mounts: %v", err)
	}
	serve(a)
	p.mustInstall(t)
	single := p.request
	single.Values = map[string]any{"nodeMountGateway": map[string]any{"namespace": b}}
	if _, err := p.cluster.Install(ctx, single); err == nil || !strings.Contains(err.Error(), "has no effect") {
		t.Errorf("a namespace that the list replaces: %v", err)
	}
	p.with(t, "controller.enabled=true", "controller.crds=false", "controller.labels.user={hub}")
	unchecked(a + "/labelled")

	p.request.KeepGrants = true
	p.request.Verify = func(ctx context.Context, s install.Serving) ([]install.Row, error) {
		rows := verify.Evaluate(verify.Gather(ctx, verify.Cluster{API: p.api, Agents: noAgents{}, Settings: s}))
		return slices.DeleteFunc(rows, func(r install.Row) bool { return r.Check != "Only named writers may grant" }), nil
	}
	if rows := p.mustInstall(t).Checks; len(rows) != 1 || rows[0].Status != verify.OK {
		t.Errorf("verify does not recognize the chart's policies: %+v", rows)
	}
	p.with(t, "admission.grants.enabled=false")
	if report := p.mustInstall(t); verify.Worst(report.Checks) != verify.Warn || !strings.HasPrefix(report.Writers, "anyone") {
		t.Errorf("with the policy off on purpose %s may grant: %+v", report.Writers, report.Checks)
	}
}

type noAgents struct{}

func (noAgents) Nodes(context.Context) ([]verify.AgentResponse, error) { return nil, nil }
