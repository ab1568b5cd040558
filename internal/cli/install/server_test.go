package install_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/charts"
	"github.com/datalayer/node-mounts/internal/cli/install"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/test/apiserver"
)

// fakeNodes are two nodes and what works on them: the controller of DaemonSets and the
// kubelets, as far as an installation meets them.
type fakeNodes struct {
	api       kubernetes.Interface
	namespace string
	names     []string

	mu    sync.Mutex
	fails map[string]corev1.ContainerStatus // the agent's container on a node where it is not ready
	slow  bool                              // the controllers have not come to it yet
	seen  []string                          // what was seen, in order
	other chan struct{}                     // something of this is another
}

func (n *fakeNodes) set(edit func(*fakeNodes)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	edit(n)
	select {
	case n.other <- struct{}{}:
	default:
	}
}

func (n *fakeNodes) note(what string) {
	if !slices.Contains(n.seen, what) {
		n.seen = append(n.seen, what)
	}
}

// work does what controller and kubelets do, whenever something changes, until the test ends.
func (n *fakeNodes) work(t *testing.T) {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	sets, err := n.api.AppsV1().DaemonSets(n.namespace).Watch(ctx, metav1.ListOptions{})
	must(t, err)
	pods, err := n.api.CoreV1().Pods(n.namespace).Watch(ctx, metav1.ListOptions{})
	must(t, err)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		again := time.NewTicker(time.Second) // after an error
		defer again.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-sets.ResultChan():
			case <-pods.ResultChan():
			case <-n.other:
			case <-again.C:
			}
			// Objects come and go while it looks; the next round sees what is then.
			if err := n.round(ctx); err != nil && ctx.Err() == nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) && !apierrors.IsAlreadyExists(err) {
				t.Errorf("the nodes: %v", err)
				return
			}
		}
	}()
	t.Cleanup(func() { stop(); <-ended })
}

func (n *fakeNodes) round(ctx context.Context) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	pods, err := n.api.CoreV1().Pods(n.namespace).List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	if n.slow {
		return nil
	}
	sets, err := n.api.AppsV1().DaemonSets(n.namespace).List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	for i := range pods.Items { // the garbage collector
		p := &pods.Items[i]
		if owner := metav1.GetControllerOf(p); owner != nil && !slices.ContainsFunc(sets.Items, func(s appsv1.DaemonSet) bool { return s.UID == owner.UID }) {
			if err := n.api.CoreV1().Pods(n.namespace).Delete(ctx, p.Name, metav1.DeleteOptions{GracePeriodSeconds: new(int64(0))}); err != nil {
				return err
			}
		}
	}
	for i := range sets.Items {
		n.note("agents")
		if err := n.serve(ctx, &sets.Items[i], pods.Items); err != nil {
			return err
		}
	}
	deployments, err := n.api.AppsV1().Deployments(n.namespace).List(ctx, metav1.ListOptions{LabelSelector: "app.kubernetes.io/name=node-mounts"})
	if err != nil {
		return err
	}
	for _, d := range deployments.Items {
		if d.Status.ObservedGeneration == d.Generation {
			continue
		}
		all := *d.Spec.Replicas
		d.Status = appsv1.DeploymentStatus{
			ObservedGeneration: d.Generation, Replicas: all, UpdatedReplicas: all, ReadyReplicas: all, AvailableReplicas: all,
			Conditions: []appsv1.DeploymentCondition{
				{Type: appsv1.DeploymentAvailable, Status: corev1.ConditionTrue},
				{Type: appsv1.DeploymentProgressing, Status: corev1.ConditionTrue, Reason: "NewReplicaSetAvailable"},
			},
		}
		if _, err := n.api.AppsV1().Deployments(n.namespace).UpdateStatus(ctx, &d, metav1.UpdateOptions{}); err != nil {
			return err
		}
	}
	return nil
}

// serve creates a DaemonSet's Pods, replaces outdated ones, and writes its status.
func (n *fakeNodes) serve(ctx context.Context, set *appsv1.DaemonSet, pods []corev1.Pod) error {
	generation := fmt.Sprint(set.Generation)
	hasPod := map[string]bool{}
	status := appsv1.DaemonSetStatus{ObservedGeneration: set.Generation, DesiredNumberScheduled: int32(len(n.names))}
	for i := range pods {
		p := &pods[i]
		if !metav1.IsControlledBy(p, set) {
			continue
		}
		if p.Labels["pod-template-generation"] == generation {
			status.UpdatedNumberScheduled++
		} else if set.Spec.UpdateStrategy.Type != appsv1.OnDeleteDaemonSetStrategyType {
			if err := n.api.CoreV1().Pods(n.namespace).Delete(ctx, p.Name, metav1.DeleteOptions{GracePeriodSeconds: new(int64(0))}); err != nil {
				return err
			}
			continue
		}
		hasPod[p.Spec.NodeName] = true
		status.CurrentNumberScheduled++
		if _, fails := n.fails[p.Spec.NodeName]; !fails {
			status.NumberReady++
			status.NumberAvailable++
		}
		if err := n.start(ctx, p); err != nil {
			return err
		}
	}
	for _, name := range n.names {
		if hasPod[name] {
			continue
		}
		p := &corev1.Pod{ObjectMeta: set.Spec.Template.ObjectMeta, Spec: set.Spec.Template.Spec}
		p.GenerateName, p.Spec.NodeName = set.Name+"-", name
		p.Labels["pod-template-generation"] = generation
		p.OwnerReferences = []metav1.OwnerReference{*metav1.NewControllerRef(set, appsv1.SchemeGroupVersion.WithKind("DaemonSet"))}
		if _, err := n.api.CoreV1().Pods(n.namespace).Create(ctx, p, metav1.CreateOptions{}); err != nil {
			return err
		}
	}
	if reflect.DeepEqual(set.Status, status) {
		return nil
	}
	set.Status = status
	_, err := n.api.AppsV1().DaemonSets(n.namespace).UpdateStatus(ctx, set, metav1.UpdateOptions{})
	return err
}

func (n *fakeNodes) start(ctx context.Context, p *corev1.Pod) error {
	condition := corev1.ConditionFalse
	container, fails := n.fails[p.Spec.NodeName]
	if !fails {
		condition, container = corev1.ConditionTrue, corev1.ContainerStatus{Ready: true, State: running()}
	}
	container.Name = "driver"
	current := []corev1.ContainerStatus{container}
	if len(p.Status.Conditions) > 0 && reflect.DeepEqual(p.Status.ContainerStatuses, current) {
		return nil
	}
	p.Status.Phase = corev1.PodRunning
	p.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: condition}}
	p.Status.ContainerStatuses = current
	_, err := n.api.CoreV1().Pods(n.namespace).UpdateStatus(ctx, p, metav1.UpdateOptions{})
	return err
}

func running() corev1.ContainerState {
	return corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}
}

// waiting is a container that kubelet cannot start.
func waiting(reason, message string) corev1.ContainerStatus {
	return corev1.ContainerStatus{Image: "agent:1", State: corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: reason, Message: message}}}
}

// crashed is a container that ended and was started again.
func crashed(code int32, message string) corev1.ContainerStatus {
	return corev1.ContainerStatus{State: running(), LastTerminationState: corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{ExitCode: code, Message: message}}}
}

// testEnv is a cluster to install into, as one test sees it.
type testEnv struct {
	*fakeNodes
	cluster  install.Cluster
	request  install.Request
	progress func() string
}

// newTestEnv makes a namespace with a claim, and an operator that is off.
func newTestEnv(t *testing.T, api kubernetes.Interface, cfg *rest.Config, namespace string) *testEnv {
	t.Helper()
	_, err := api.CoreV1().Namespaces().Create(t.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}}, metav1.CreateOptions{})
	must(t, err)
	claim := &corev1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Name: "homes"}}
	claim.Spec.AccessModes = []corev1.PersistentVolumeAccessMode{corev1.ReadWriteMany}
	claim.Spec.Resources.Requests = corev1.ResourceList{corev1.ResourceStorage: *quantity(t, "1Gi")}
	claim, err = api.CoreV1().PersistentVolumeClaims(namespace).Create(t.Context(), claim, metav1.CreateOptions{})
	must(t, err)
	claim.Status.Phase = corev1.ClaimBound
	_, err = api.CoreV1().PersistentVolumeClaims(namespace).UpdateStatus(t.Context(), claim, metav1.UpdateOptions{})
	must(t, err)
	labels := map[string]string{"app": "operator"}
	operator := &appsv1.Deployment{ObjectMeta: metav1.ObjectMeta{Name: "datalayer-operator"}}
	operator.Spec.Selector = &metav1.LabelSelector{MatchLabels: labels}
	operator.Spec.Template.Labels = labels
	operator.Spec.Template.Spec.Containers = []corev1.Container{{Name: "operator", Image: "operator"}}
	_, err = api.AppsV1().Deployments(namespace).Create(t.Context(), operator, metav1.CreateOptions{})
	must(t, err)
	chart, err := charts.NodeMounts()
	must(t, err)
	helm, err := install.NewHelm(cfg, namespace, io.Discard)
	must(t, err)
	var mu sync.Mutex
	var lines []string
	p := &testEnv{
		fakeNodes: &fakeNodes{api: api, namespace: namespace, names: []string{"one", "two"}, other: make(chan struct{}, 1)},
		cluster: install.Cluster{Client: kubernetes.NewForConfigOrDie(cfg), Helm: helm, Interval: 200 * time.Millisecond, Progress: func(line string) {
			mu.Lock()
			defer mu.Unlock()
			lines = append(lines, line)
		}},
		request: install.Request{
			Chart: chart, Namespace: namespace, Timeout: time.Minute,
			Values: map[string]any{
				"fullnameOverride":     namespace, // cluster-wide objects of parallel releases
				"allowSharedNamespace": true,
				"nodeMountGateway":     map[string]any{"enabled": true, "sharedFilesystemClaim": "homes", "namespace": namespace},
			},
			Operator: &install.Operator{Namespace: namespace, Name: "datalayer-operator"},
		},
		progress: func() string {
			mu.Lock()
			defer mu.Unlock()
			return strings.Join(lines, "\n")
		},
	}
	p.request.Verify = func(context.Context, install.Serving) ([]install.Row, error) {
		p.set(func(n *fakeNodes) { n.note("checks") })
		return []install.Row{{Check: "all", Status: verify.OK}}, nil
	}
	p.work(t)
	return p
}

// slowUntil keeps the controllers from working until this is told.
func (p *testEnv) slowUntil(told string) {
	p.set(func(n *fakeNodes) { n.slow = true })
	tell := p.cluster.Progress
	p.cluster.Progress = func(line string) {
		tell(line)
		if strings.Contains(line, told) {
			p.set(func(n *fakeNodes) { n.slow = false })
		}
	}
}

func (p *testEnv) operatorIs(t *testing.T) string {
	t.Helper()
	d, err := p.api.AppsV1().Deployments(p.namespace).Get(t.Context(), "datalayer-operator", metav1.GetOptions{})
	must(t, err)
	for _, e := range d.Spec.Template.Spec.Containers[0].Env {
		if e.Name == "DATALAYER_NODE_MOUNT_GATEWAY_ENABLED" {
			return e.Value
		}
	}
	return ""
}

// sets counts the DaemonSets that are there.
func (p *testEnv) sets(t *testing.T) int {
	t.Helper()
	all, err := p.api.AppsV1().DaemonSets(p.namespace).List(t.Context(), metav1.ListOptions{})
	must(t, err)
	return len(all.Items)
}

func TestOnAServer(t *testing.T) {
	s := apiserver.Start(t)
	api := s.Client(t)
	for _, name := range []string{"one", "two"} {
		n, err := api.CoreV1().Nodes().Create(t.Context(), &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"kubernetes.io/os": "linux"}}}, metav1.CreateOptions{})
		must(t, err)
		n.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
		_, err = api.CoreV1().Nodes().UpdateStatus(t.Context(), n, metav1.UpdateOptions{})
		must(t, err)
	}
	for i, test := range []struct {
		name string
		run  func(*testing.T, *apiserver.Server, *testEnv)
	}{
		{"the agents are ready before the checks, and the Operator is enabled last", testOrder},
		{"a second install changes nothing, and a new value upgrades", testRepeatedInstall},
		{"the events of a claim are printed and returned if its provisioner never responds", testSilentProvisioner},
		{"warnings and crashes of the release's Pods are printed once", testPodEvents},
		{"an interrupt reports the state of the release, and the next install works", testInterrupt},
		{"an upgrade that times out is rolled back unless that could leave mounts behind", testRollback},
		{"a node that is down neither blocks nor rolls back an upgrade", testNodeDown},
		{"an upgrade does not wait for OnDelete Pods to be replaced", testOnDelete},
		{"a forbidden install leaves no agents, keeps the claims and has a hint", testForbidden},
		{"a killed install does not block the next one", testKilledInstall},
		{"failed checks leave the Operator disabled", testFailedChecks},
		{"a missing claim fails the preflight", testMissingClaim},
		{"uninstall disables the Operator and deletes the release", testUninstall},
		{"uninstall refuses while Pods have mounts", testUninstallInUse},
		{"uninstall queries the agents in addition to the annotations", testUninstallQueriesAgents},
		{"no holder stays after its kind, its namespace or the release is removed", testHoldersAreDeleted},
		{"values that locate mounts cannot change while there are mounts", testUnsafeChange},
		{"extra claims change only if no grant uses their names, and a full claim only warns", testExtraClaims},
		{"manual changes are detected, and overwritten with force-conflicts", testDrift},
		{"an upgrade keeps earlier values and lists the changes", testValuesAreKept},
		{"a release in another namespace is named", testOtherNamespace},
		{"helm uninstall refuses while Pods have mounts, and deletes its hook", testHelmUninstall},
		{"the release's namespace is created, and the kept CRD follows a reinstall", testCRDAdoption},
		{"a claim in a served namespace is pointed out, and the shared layout warns", testSharedNamespace},
		{"the first installer may grant, and no later one", testInstalledBy},
		{"namespaces are added unless they hold unchecked grants, and removed when unused", testNamespaceList},
		{"a rollback lists what it restores, and does not undo an earlier upgrade", testRollbackSkipsNoRevision},
		{"a rollback does not serve a namespace that was unguarded during the wait", testRollbackTrustsNoUncheckedGrant},
	} {
		t.Run(test.name, func(t *testing.T) {
			// A fake kubelet needs more than client-go's default of five requests a second.
			cfg := rest.CopyConfig(s.Admin)
			cfg.QPS = -1
			test.run(t, s, newTestEnv(t, kubernetes.NewForConfigOrDie(cfg), cfg, fmt.Sprintf("test-%02d", i)))
		})
	}
}

func testOrder(t *testing.T, _ *apiserver.Server, p *testEnv) {
	verified := ""
	p.request.Verify = func(context.Context, install.Serving) ([]install.Row, error) {
		verified = p.operatorIs(t)
		p.set(func(n *fakeNodes) { n.note("checks") })
		return []install.Row{{Check: "all", Status: verify.OK}}, nil
	}
	report, err := p.cluster.Install(t.Context(), p.request)
	if err != nil {
		t.Fatalf("%v\n%+v", err, report)
	}
	if got := strings.Join(p.seen, " "); got != "agents checks" || verified != "" || p.operatorIs(t) != "true" {
		t.Errorf("the order is %q, the operator's half was %q at the checks and is %q", got, verified, p.operatorIs(t))
	}
	if report.Change != install.Installed || report.Revision != 1 || report.Operator != p.namespace+"/datalayer-operator" {
		t.Errorf("%+v", report)
	}
	if sets := p.sets(t); sets != 1 {
		t.Errorf("%d DaemonSets are there", sets)
	}
	secrets, err := p.api.CoreV1().Secrets(p.namespace).List(t.Context(), metav1.ListOptions{LabelSelector: "owner=helm,name=" + install.ReleaseName + ",status=deployed"})
	must(t, err)
	if len(secrets.Items) != 1 || secrets.Items[0].Type != "helm.sh/release.v1" {
		t.Errorf("`helm list` would not show it: %d Secrets", len(secrets.Items))
	}
	set, err := p.api.AppsV1().DaemonSets(p.namespace).Get(t.Context(), p.namespace, metav1.GetOptions{})
	must(t, err)
	if len(set.ManagedFields) == 0 || set.ManagedFields[0].Manager != "helm" {
		t.Errorf("`helm upgrade` would conflict with %+v", set.ManagedFields)
	}
}

func testRepeatedInstall(t *testing.T, _ *apiserver.Server, p *testEnv) {
	p.request.Operator = nil
	step := func(change install.Change, revision int) {
		t.Helper()
		report, err := p.cluster.Install(t.Context(), p.request)
		if err != nil || report.Change != change || report.Revision != revision {
			t.Fatalf("%s %d, %v; want %s %d\n%s", report.Change, report.Revision, err, change, revision, p.progress())
		}
	}
	step(install.Installed, 1)
	step(install.Unchanged, 1)
	p.request.Values["nodeMountGateway"].(map[string]any)["maxMountsPerPod"] = 7
	step(install.Upgraded, 2)
	pods, err := p.api.CoreV1().Pods(p.namespace).List(t.Context(), metav1.ListOptions{LabelSelector: "pod-template-generation=1"})
	must(t, err)
	if len(pods.Items) > 0 {
		t.Errorf("%d agents of before are there", len(pods.Items))
	}
	must(t, p.api.AppsV1().DaemonSets(p.namespace).Delete(t.Context(), p.namespace, metav1.DeleteOptions{PropagationPolicy: new(metav1.DeletePropagationBackground)}))
	step(install.Upgraded, 3)
	p.request.Values = map[string]any{}
	step(install.Unchanged, 3)
}

func testKilledInstall(t *testing.T, _ *apiserver.Server, p *testEnv) {
	if _, err := p.cluster.Install(t.Context(), p.request); err != nil {
		t.Fatal(err)
	}
	must(t, p.cluster.Helm.MarkPending(0))
	if _, err := p.cluster.Install(t.Context(), p.request); err == nil || !strings.Contains(hintOf(err), "run this command again in") {
		t.Errorf("it may still run: %v", err)
	}
	must(t, p.cluster.Helm.MarkPending(p.request.Timeout+2*time.Minute))
	if report, err := p.cluster.Install(t.Context(), p.request); err != nil || report.Change != install.Upgraded {
		t.Errorf("%v %+v", err, report)
	}
}

func (p *testEnv) turnOn(t *testing.T) {
	t.Helper()
	d, err := p.api.AppsV1().Deployments(p.namespace).Get(t.Context(), "datalayer-operator", metav1.GetOptions{})
	must(t, err)
	from := &corev1.EnvVarSource{ConfigMapKeyRef: &corev1.ConfigMapKeySelector{Key: "other", LocalObjectReference: corev1.LocalObjectReference{Name: "c"}}}
	d.Spec.Template.Spec.Containers[0].Env = []corev1.EnvVar{{Name: "OTHER", ValueFrom: from}, {Name: "DATALAYER_NODE_MOUNT_GATEWAY_ENABLED", Value: "true"}}
	_, err = p.api.AppsV1().Deployments(p.namespace).Update(t.Context(), d, metav1.UpdateOptions{})
	must(t, err)
}

func testFailedChecks(t *testing.T, _ *apiserver.Server, p *testEnv) {
	p.request.Verify = func(context.Context, install.Serving) ([]install.Row, error) {
		return []install.Row{{Check: "one", Status: verify.Warn}, {Check: "other", Status: verify.Fail}}, nil
	}
	report, err := p.cluster.Install(t.Context(), p.request)
	if !errors.Is(err, verify.ErrFailed) || len(report.Checks) != 2 || p.operatorIs(t) != "" {
		t.Errorf("%v, %+v, the operator's half is %q", err, report.Checks, p.operatorIs(t))
	}
}

func testMissingClaim(t *testing.T, _ *apiserver.Server, p *testEnv) {
	p.request.Values["nodeMountGateway"].(map[string]any)["sharedFilesystemClaim"] = "nothing"
	p.request.Values["nodeMountGateway"].(map[string]any)["namespace"] = "nowhere"
	report, err := p.cluster.Install(t.Context(), p.request)
	var fails []string
	for _, r := range report.Preflight {
		if r.Status == verify.Fail {
			fails = append(fails, r.Check)
		}
	}
	if !errors.Is(err, verify.ErrFailed) || strings.Join(fails, ", ") != "Runtimes namespace, Shared filesystem claim" || p.sets(t) != 0 {
		t.Errorf("%v; %q fail", err, fails)
	}
}

func testUninstall(t *testing.T, _ *apiserver.Server, p *testEnv) {
	if _, err := p.cluster.Install(t.Context(), p.request); err != nil {
		t.Fatal(err)
	}
	removal := install.UninstallRequest{Timeout: time.Minute}
	if _, err := p.cluster.Uninstall(t.Context(), removal); err == nil || !strings.Contains(err.Error(), "the gateway is enabled in the Operator") {
		t.Errorf("with the operator on: %v", err)
	}
	removal.Operator = p.request.Operator
	p.slowUntil("2 agents are still terminating")
	report, err := p.cluster.Uninstall(t.Context(), removal)
	if err != nil || p.operatorIs(t) != "false" || report.StateDir != "/var/lib/datalayer/node-mount-gateway" {
		t.Errorf("%v, the operator's half is %q, %+v", err, p.operatorIs(t), report)
	}
	if sets := p.sets(t); sets != 0 {
		t.Errorf("%d DaemonSets are there", sets)
	}
	pods, err := p.api.CoreV1().Pods(p.namespace).List(t.Context(), metav1.ListOptions{})
	must(t, err)
	if len(pods.Items) > 0 {
		t.Errorf("%d agents are there", len(pods.Items))
	}
	if _, err := p.cluster.Uninstall(t.Context(), removal); !errors.Is(err, install.ErrNotInstalled) {
		t.Errorf("again: %v", err)
	}
}

func testUninstallInUse(t *testing.T, _ *apiserver.Server, p *testEnv) {
	p.request.Operator = nil
	// Before the release is there: its policy lets nobody but the agent answer.
	pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "sandbox", Annotations: map[string]string{
		"runtime-pools.datalayer.io/node-mount-gateway-ready": `{"failed":{},"hash":"h","mounted":["ada"],"state":"ready"}`,
	}}, Spec: corev1.PodSpec{NodeName: "one", Containers: []corev1.Container{{Name: "c", Image: "i"}}}}
	_, err := p.api.CoreV1().Pods(p.namespace).Create(t.Context(), pod, metav1.CreateOptions{})
	must(t, err)
	if _, err := p.cluster.Install(t.Context(), p.request); err != nil {
		t.Fatal(err)
	}
	removal := install.UninstallRequest{Timeout: time.Minute}
	if _, err := p.cluster.Uninstall(t.Context(), removal); !errors.Is(err, install.ErrInUse) || !strings.Contains(err.Error(), p.namespace+"/sandbox") {
		t.Errorf("%v", err)
	}
	if sets := p.sets(t); sets != 1 {
		t.Errorf("%d DaemonSets are there", sets)
	}
	removal.Force = true
	report, err := p.cluster.Uninstall(t.Context(), removal)
	if sets := p.sets(t); err != nil || sets != 0 || len(report.PodsWithMounts) != 1 {
		t.Errorf("%v; %d DaemonSets, %+v", err, sets, report)
	}
}
