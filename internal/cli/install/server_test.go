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
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/charts"
	"github.com/datalayer/node-mounts/internal/cli/agentclient/agentclienttest"
	"github.com/datalayer/node-mounts/internal/cli/install"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/nodeview"
	"github.com/datalayer/node-mounts/test/apiserver"
)

// nodes are two nodes and what works on them: the controller of DaemonSets and the
// kubelets, as far as an installation meets them.
type nodes struct {
	api       kubernetes.Interface
	namespace string
	names     []string

	mu    sync.Mutex
	fails map[string]corev1.ContainerStatus // the agent's container on a node where it is not ready
	slow  bool                              // the controllers have not come to it yet
	seen  []string                          // what was seen, in order
	other chan struct{}                     // something of this is another
}

func (n *nodes) set(edit func(*nodes)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	edit(n)
	select {
	case n.other <- struct{}{}:
	default:
	}
}

func (n *nodes) note(what string) {
	if !slices.Contains(n.seen, what) {
		n.seen = append(n.seen, what)
	}
}

// work does what controller and kubelets do, whenever something changes, until the test ends.
func (n *nodes) work(t *testing.T) {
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

func (n *nodes) round(ctx context.Context) error {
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
	return nil
}

// serve makes a DaemonSet's Pods, replaces those of an older template, and says so.
func (n *nodes) serve(ctx context.Context, set *appsv1.DaemonSet, pods []corev1.Pod) error {
	generation := fmt.Sprint(set.Generation)
	claimNamespace := map[string]bool{}
	for i := range pods {
		p := &pods[i]
		if !metav1.IsControlledBy(p, set) {
			continue
		}
		if p.Labels["pod-template-generation"] != generation {
			if err := n.api.CoreV1().Pods(n.namespace).Delete(ctx, p.Name, metav1.DeleteOptions{GracePeriodSeconds: new(int64(0))}); err != nil {
				return err
			}
			continue
		}
		claimNamespace[p.Spec.NodeName] = true
		if err := n.start(ctx, p); err != nil {
			return err
		}
	}
	for _, name := range n.names {
		if claimNamespace[name] {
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
	all := int32(len(n.names))
	if set.Status.ObservedGeneration == set.Generation && set.Status.UpdatedNumberScheduled == int32(len(claimNamespace)) {
		return nil
	}
	set.Status.ObservedGeneration, set.Status.DesiredNumberScheduled, set.Status.UpdatedNumberScheduled = set.Generation, all, int32(len(claimNamespace))
	_, err := n.api.AppsV1().DaemonSets(n.namespace).UpdateStatus(ctx, set, metav1.UpdateOptions{})
	return err
}

func (n *nodes) start(ctx context.Context, p *corev1.Pod) error {
	condition := corev1.ConditionFalse
	container, fails := n.fails[p.Spec.NodeName]
	if !fails {
		condition, container = corev1.ConditionTrue, corev1.ContainerStatus{Ready: true, State: running()}
	}
	container.Name = "driver"
	now := []corev1.ContainerStatus{container}
	if len(p.Status.Conditions) > 0 && reflect.DeepEqual(p.Status.ContainerStatuses, now) {
		return nil
	}
	p.Status.Phase = corev1.PodRunning
	p.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: condition}}
	p.Status.ContainerStatuses = now
	_, err := n.api.CoreV1().Pods(n.namespace).UpdateStatus(ctx, p, metav1.UpdateOptions{})
	return err
}

func running() corev1.ContainerState {
	return corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}
}

// waits is a container that kubelet cannot start.
func waits(reason, message string) corev1.ContainerStatus {
	return corev1.ContainerStatus{Image: "agent:1", State: corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: reason, Message: message}}}
}

// ended is a container that ended and was started again.
func ended(code int32, message string) corev1.ContainerStatus {
	return corev1.ContainerStatus{State: running(), LastTerminationState: corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{ExitCode: code, Message: message}}}
}

// place is a cluster to install into, as one test sees it.
type place struct {
	*nodes
	cluster  install.Cluster
	request  install.Request
	progress func() string
}

// newPlace makes a namespace with a claim, and an operator that is off.
func newPlace(t *testing.T, api kubernetes.Interface, cfg *rest.Config, namespace string) *place {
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
	p := &place{
		nodes: &nodes{api: api, namespace: namespace, names: []string{"one", "two"}, other: make(chan struct{}, 1)},
		cluster: install.Cluster{Client: kubernetes.NewForConfigOrDie(cfg), Helm: helm, Interval: 100 * time.Millisecond, Progress: func(line string) {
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
		p.set(func(n *nodes) { n.note("checks") })
		return []install.Row{{Check: "all", Status: verify.OK}}, nil
	}
	p.work(t)
	return p
}

// slowUntil keeps the controllers from working until this is told.
func (p *place) slowUntil(told string) {
	p.set(func(n *nodes) { n.slow = true })
	tell := p.cluster.Progress
	p.cluster.Progress = func(line string) {
		tell(line)
		if strings.Contains(line, told) {
			p.set(func(n *nodes) { n.slow = false })
		}
	}
}

func (p *place) operatorIs(t *testing.T) string {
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
func (p *place) sets(t *testing.T) int {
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
	for _, story := range []struct {
		name string
		tell func(*testing.T, *apiserver.Server, *place)
	}{
		{"the agents come first, the checks then, and the operator's half last", inOrder},
		{"the second installation changes nothing, and another value upgrades", repeated},
		{"what cannot work ends the installation soon, with what to do", hopeless},
		{"an agent that cannot serve its node says why", unfit},
		{"agents that the namespace refuses end it soon, too", refused},
		{"a failure that passes does not end the installation", passing},
		{"a claim that cannot be bound is told once, and one that waits for its consumer is well", unbound},
		{"an interrupt says in which state the release is, and the next installation works", interrupted},
		{"an installation that was killed does not stop the next one", killed},
		{"agents that do not become ready leave the operator's half alone, and it is said why", unready},
		{"a failure tells loudly of an operator's half that is on", loud},
		{"checks that fail leave the operator's half off", unchecked},
		{"who may not install is told what is missing, and nothing is made", forbidden},
		{"a claim that is not there stops the installation", claimless},
		{"an uninstallation turns the operator off and takes everything away", removed},
		{"an uninstallation refuses while Pods have mounts", inUse},
		{"an uninstallation asks the agents, and not the annotations alone", asked},
		{"what mounts are found by does not change while some stand", settled},
		{"what somebody has changed by hand is seen and taken back when told to", drifted},
		{"a way back leads to a revision that was good", wayBack},
		{"an upgrade keeps what was set, and says what changes", kept},
		{"a release in another namespace is named", claimed},
		{"helm uninstall refuses while Pods have mounts, and leaves nothing of that", unhelmed},
		{"the release's namespace is created, and the kept CRD follows a reinstall", moved},
		{"a claim in a served namespace is pointed out, and the shared layout warns", shared},
		{"the first installer may grant, and no later one", installer},
		{"namespaces are added unless they hold unchecked grants, and removed when unused", joinNames},
	} {
		t.Run(story.name, func(t *testing.T) {
			name := "place-" + strings.ToLower(strings.Fields(story.name)[len(strings.Fields(story.name))-1]) + fmt.Sprint(len(story.name))
			story.tell(t, s, newPlace(t, api, s.Admin, name))
		})
	}
}

func inOrder(t *testing.T, _ *apiserver.Server, p *place) {
	verified := ""
	p.request.Verify = func(context.Context, install.Serving) ([]install.Row, error) {
		verified = p.operatorIs(t)
		p.set(func(n *nodes) { n.note("checks") })
		return []install.Row{{Check: "all", Status: verify.OK}}, nil
	}
	report, err := p.cluster.Install(t.Context(), p.request)
	if err != nil {
		t.Fatalf("%v\n%+v", err, report)
	}
	if got := strings.Join(p.seen, " "); got != "agents checks" || verified != "" || p.operatorIs(t) != "true" {
		t.Errorf("the order is %q, the operator's half was %q at the checks and is %q", got, verified, p.operatorIs(t))
	}
	if report.Change != install.Installed || report.Revision != 1 || len(report.Rollout) != 2 || report.Operator != p.namespace+"/datalayer-operator" {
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

func repeated(t *testing.T, _ *apiserver.Server, p *place) {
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
	p.slowUntil("agents are being replaced")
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

// row is the rollout's row about a node.
func row(t *testing.T, report install.Report, node string) install.Row {
	t.Helper()
	i := slices.IndexFunc(report.Rollout, func(r install.Row) bool { return r.Node == node })
	if i < 0 {
		t.Fatalf("no row about %q: %+v", node, report.Rollout)
	}
	return report.Rollout[i]
}

func hopeless(t *testing.T, _ *apiserver.Server, p *place) {
	p.request.Timeout, p.cluster.Patience = time.Hour, 500*time.Millisecond // the test's own time is shorter
	for _, c := range []struct {
		container    corev1.ContainerStatus
		detail, hint string
	}{
		{waits("CreateContainerError", `path "/x" is mounted on "/" but it is not a shared mount`), "mounts are private", "make-rshared"},
		{ended(128, "it is not a shared or slave mount"), "mounts are private", "make-rshared"},
		{waits("ErrImagePull", "not found"), "the image agent:1 cannot be pulled: not found", "image.repository"},
		{waits("ImagePullBackOff", "not found"), "the image agent:1 cannot be pulled: not found", "image.repository"},
		{waits("InvalidImageName", ""), "the image agent:1 cannot be pulled: InvalidImageName", "image.repository"},
		{ended(1, "a line of its log\nerror: there is no cluster\nhint: look for one\n"), "its agent ends with 1: there is no cluster", "look for one"},
		{ended(137, ""), "its agent ends with 137", "describe pods"},
	} {
		p.set(func(n *nodes) { n.fails = map[string]corev1.ContainerStatus{"two": c.container} })
		report, err := p.cluster.Install(t.Context(), p.request)
		one, two := row(t, report, "one"), row(t, report, "two")
		if cmdline.ExitCode(err) != cmdline.ExitCheckFailed || !strings.Contains(hintOf(err), "uninstall") && !strings.Contains(hintOf(err), "repeat") {
			t.Errorf("%v\n%s", err, hintOf(err))
		}
		if one.Status != verify.OK || two.Status != verify.Fail || !strings.Contains(two.Detail, c.detail) || !strings.Contains(two.Hint, c.hint) {
			t.Errorf("%+v, want %s, and %s", two, c.detail, c.hint)
		}
		if !strings.Contains(p.progress(), "rollout: two: "+two.Detail) {
			t.Errorf("it was not told while it waited:\n%s", p.progress())
		}
	}
	if p.operatorIs(t) != "" || slices.Contains(p.seen, "checks") {
		t.Errorf("the operator's half is %q, seen %v", p.operatorIs(t), p.seen)
	}
}

func unfit(t *testing.T, _ *apiserver.Server, p *place) {
	p.request.Timeout, p.cluster.Patience = time.Hour, time.Second
	p.set(func(n *nodes) { n.fails = map[string]corev1.ContainerStatus{"two": {State: running()}} })
	agents := &agentclienttest.Fake{}
	agents.AddNode(nodeview.Node{Node: "one", Ready: true})
	agents.AddNode(nodeview.Node{Node: "two", Reason: "this node cannot mount: it has no mount_setattr"})
	p.cluster.Agents = agents
	report, err := p.cluster.Install(t.Context(), p.request)
	if two := row(t, report, "two"); cmdline.ExitCode(err) != cmdline.ExitCheckFailed || two.Detail != "this node cannot mount: it has no mount_setattr" {
		t.Errorf("%v, %+v", err, two)
	}
	if slices.Contains(agents.Described(), "agent-one") {
		t.Error("an agent that is ready was asked")
	}
}

func passing(t *testing.T, _ *apiserver.Server, p *place) {
	p.set(func(n *nodes) {
		n.fails = map[string]corev1.ContainerStatus{"two": waits("ErrImagePull", "the registry is away")}
	})
	tell := p.cluster.Progress
	p.cluster.Progress = func(line string) {
		tell(line)
		if strings.Contains(line, "the registry is away") {
			p.set(func(n *nodes) { n.fails = nil })
		}
	}
	if _, err := p.cluster.Install(t.Context(), p.request); err != nil {
		t.Errorf("%v\n%s", err, p.progress())
	}
}

// says is an event about an object, as controllers write them.
func (p *place) says(t *testing.T, about metav1.Object, kind, reason, message string, at time.Time) {
	t.Helper()
	_, err := p.api.CoreV1().Events(p.namespace).Create(t.Context(), &corev1.Event{
		ObjectMeta:     metav1.ObjectMeta{GenerateName: "event-"},
		InvolvedObject: corev1.ObjectReference{Namespace: p.namespace, Name: about.GetName(), UID: about.GetUID()},
		Type:           kind, Reason: reason, Message: message, LastTimestamp: metav1.NewTime(at),
	}, metav1.CreateOptions{})
	must(t, err)
}

func refused(t *testing.T, _ *apiserver.Server, p *place) {
	p.request.Timeout, p.cluster.Patience = time.Hour, 500*time.Millisecond
	p.set(func(n *nodes) { n.slow = true })
	tell := p.cluster.Progress
	p.cluster.Progress = func(line string) {
		tell(line)
		if strings.Contains(line, "0 of 2") {
			set, err := p.api.AppsV1().DaemonSets(p.namespace).Get(t.Context(), p.namespace, metav1.GetOptions{})
			must(t, err)
			p.says(t, set, "Warning", "FailedCreate", "pods is forbidden: exceeded quota", time.Now())
		}
	}
	report, err := p.cluster.Install(t.Context(), p.request)
	if cmdline.ExitCode(err) != cmdline.ExitCheckFailed || len(report.Rollout) != 1 || !strings.Contains(report.Rollout[0].Detail, "exceeded quota") {
		t.Errorf("%v\n%+v", err, report.Rollout)
	}
}

func unbound(t *testing.T, _ *apiserver.Server, p *place) {
	p.request.Timeout, p.cluster.Patience = time.Hour, 500*time.Millisecond
	claim, err := p.api.CoreV1().PersistentVolumeClaims(p.namespace).Get(t.Context(), "homes", metav1.GetOptions{})
	must(t, err)
	claim.Status.Phase = corev1.ClaimPending
	claim, err = p.api.CoreV1().PersistentVolumeClaims(p.namespace).UpdateStatus(t.Context(), claim, metav1.UpdateOptions{})
	must(t, err)
	pending := waits("ContainerCreating", "")
	p.set(func(n *nodes) { n.fails = map[string]corev1.ContainerStatus{"one": pending, "two": pending} })

	now := time.Now()
	for i, e := range []struct{ kind, reason, message string }{
		{"Normal", "FailedBinding", "no persistent volumes available for this claim and no storage class is set"},
		{"Warning", "ProvisioningFailed", `storageclass.storage.k8s.io "fast" not found`},
		{"Warning", "ProvisioningFailed", "failed to provision volume: only ReadWriteOnce is supported"},
	} {
		p.says(t, claim, e.kind, e.reason, e.message, now.Add(time.Duration(2*i)*time.Second))
		// The controller of claims goes on saying this.
		p.says(t, claim, "Normal", "ExternalProvisioning", "Waiting for a volume to be created", now.Add(time.Duration(2*i+1)*time.Second))
		report, err := p.cluster.Install(t.Context(), p.request)
		if cmdline.ExitCode(err) != cmdline.ExitCheckFailed || len(report.Rollout) != 1 || !strings.Contains(report.Rollout[0].Detail, e.message) || !strings.Contains(report.Rollout[0].Hint, "storageClassName") {
			t.Errorf("%v\n%+v", err, report.Rollout)
		}
		if strings.Count(p.progress(), e.message) != 1 {
			t.Errorf("it is not told once:\n%s", p.progress())
		}
	}

	p.says(t, claim, "Normal", "WaitForFirstConsumer", "waiting for first consumer to be created before binding", now.Add(time.Minute))
	p.request.Timeout = 3 * time.Second // longer than its patience
	if report, err := p.cluster.Install(t.Context(), p.request); !errors.Is(err, install.ErrTimeout) || len(report.Rollout) != 2 {
		t.Errorf("%v\n%+v", err, report.Rollout)
	}
	p.set(func(n *nodes) { n.fails = nil })
	p.request.Timeout = time.Minute
	if _, err := p.cluster.Install(t.Context(), p.request); err != nil {
		t.Error(err)
	}
}

func interrupted(t *testing.T, _ *apiserver.Server, p *place) {
	for _, c := range []struct{ told, says string }{
		{"preflight: ", "nothing was changed"},
		{"applying ", "revision 1 of " + install.ReleaseName + " is applied"},
	} {
		cluster := p.cluster
		ctx, interrupt := context.WithCancel(t.Context())
		cluster.Progress = func(line string) {
			if strings.HasPrefix(line, c.told) {
				interrupt()
			}
		}
		if _, err := cluster.Install(ctx, p.request); !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), c.says) {
			t.Errorf("interrupted at %q: %v", c.told, err)
		}
	}
	if report, err := p.cluster.Install(t.Context(), p.request); err != nil || report.Change != install.Unchanged {
		t.Errorf("%v %+v", err, report)
	}
}

func killed(t *testing.T, _ *apiserver.Server, p *place) {
	if _, err := p.cluster.Install(t.Context(), p.request); err != nil {
		t.Fatal(err)
	}
	must(t, p.cluster.Helm.MarkPending(0))
	if _, err := p.cluster.Install(t.Context(), p.request); err == nil || !strings.Contains(hintOf(err), "in a minute") {
		t.Errorf("it may still run: %v", err)
	}
	must(t, p.cluster.Helm.MarkPending(2*time.Minute))
	if report, err := p.cluster.Install(t.Context(), p.request); err != nil || report.Change != install.Upgraded {
		t.Errorf("%v %+v", err, report)
	}
}

func unready(t *testing.T, _ *apiserver.Server, p *place) {
	p.set(func(n *nodes) { n.fails = map[string]corev1.ContainerStatus{"one": waits("ContainerCreating", "")} })
	p.request.Timeout = 3 * time.Second
	report, err := p.cluster.Install(t.Context(), p.request)
	if !errors.Is(err, install.ErrTimeout) || !strings.Contains(hintOf(err), "uninstall") {
		t.Errorf("%v", err)
	}
	if one := row(t, report, "one"); one.Status != verify.Fail || one.Detail != "its agent is not ready" || !strings.Contains(one.Hint, "describe pods") {
		t.Errorf("%+v", one)
	}
	if p.operatorIs(t) != "" || slices.Contains(p.seen, "checks") {
		t.Errorf("the operator's half is %q, seen %v", p.operatorIs(t), p.seen)
	}
}

func loud(t *testing.T, _ *apiserver.Server, p *place) {
	p.turnOn(t)
	p.set(func(n *nodes) { n.fails = map[string]corev1.ContainerStatus{"one": waits("ErrImagePull", "")} })
	p.cluster.Patience = 100 * time.Millisecond
	_, err := p.cluster.Install(t.Context(), p.request)
	if cmdline.ExitCode(err) != cmdline.ExitCheckFailed || !strings.Contains(err.Error(), "OPERATOR'S HALF IS ON") {
		t.Errorf("%v", err)
	}
	p.request.Operator = nil // it is found by its name
	if _, err = p.cluster.Install(t.Context(), p.request); !strings.Contains(fmt.Sprint(err), "("+p.namespace+"/datalayer-operator)") {
		t.Errorf("%v", err)
	}
}

func (p *place) turnOn(t *testing.T) {
	t.Helper()
	d, err := p.api.AppsV1().Deployments(p.namespace).Get(t.Context(), "datalayer-operator", metav1.GetOptions{})
	must(t, err)
	from := &corev1.EnvVarSource{ConfigMapKeyRef: &corev1.ConfigMapKeySelector{Key: "other", LocalObjectReference: corev1.LocalObjectReference{Name: "c"}}}
	d.Spec.Template.Spec.Containers[0].Env = []corev1.EnvVar{{Name: "OTHER", ValueFrom: from}, {Name: "DATALAYER_NODE_MOUNT_GATEWAY_ENABLED", Value: "true"}}
	_, err = p.api.AppsV1().Deployments(p.namespace).Update(t.Context(), d, metav1.UpdateOptions{})
	must(t, err)
}

func unchecked(t *testing.T, _ *apiserver.Server, p *place) {
	p.request.Verify = func(context.Context, install.Serving) ([]install.Row, error) {
		return []install.Row{{Check: "one", Status: verify.Warn}, {Check: "other", Status: verify.Fail}}, nil
	}
	report, err := p.cluster.Install(t.Context(), p.request)
	if !errors.Is(err, verify.ErrFailed) || len(report.Checks) != 2 || p.operatorIs(t) != "" {
		t.Errorf("%v, %+v, the operator's half is %q", err, report.Checks, p.operatorIs(t))
	}
}

func forbidden(t *testing.T, s *apiserver.Server, p *place) {
	_, user := s.User(t, "halfway",
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"secrets", "namespaces", "nodes", "persistentvolumeclaims", "pods"}, Verbs: []string{"get", "list", "create", "update", "delete"}},
		rbacv1.PolicyRule{APIGroups: []string{"*"}, Resources: []string{"*"}, Verbs: []string{"get"}},
		rbacv1.PolicyRule{APIGroups: []string{"apps", "rbac.authorization.k8s.io"}, Resources: []string{"*"}, Verbs: []string{"create", "patch", "delete"}})
	user.QPS, user.Burst = 100, 200
	helm, err := install.NewHelm(user, p.namespace, io.Discard)
	must(t, err)
	p.cluster.Client, p.cluster.Helm = kubernetes.NewForConfigOrDie(user), helm
	report, err := p.cluster.Install(t.Context(), p.request)
	if !errors.Is(err, verify.ErrFailed) {
		t.Fatal(err)
	}
	row := report.Preflight[slices.IndexFunc(report.Preflight, func(r install.Row) bool { return r.Check == "Your permissions" })]
	for _, missing := range []string{"create serviceaccounts in " + p.namespace, "create networkpolicies.networking.k8s.io", "watch pods in " + p.namespace + " (the agent's role grants it"} {
		if row.Status != verify.Fail || !strings.Contains(row.Detail, missing) {
			t.Errorf("no %q in %+v", missing, row)
		}
	}
	if strings.Contains(row.Detail, "daemonsets") || strings.Contains(row.Detail, "secrets") {
		t.Errorf("what is there is called missing: %s", row.Detail)
	}
	if sets := p.sets(t); sets != 0 {
		t.Errorf("%d DaemonSets", sets)
	}
}

func claimless(t *testing.T, _ *apiserver.Server, p *place) {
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

func removed(t *testing.T, _ *apiserver.Server, p *place) {
	if _, err := p.cluster.Install(t.Context(), p.request); err != nil {
		t.Fatal(err)
	}
	removal := install.UninstallRequest{Timeout: time.Minute}
	if _, err := p.cluster.Uninstall(t.Context(), removal); err == nil || !strings.Contains(err.Error(), "operator's half is on") {
		t.Errorf("with the operator on: %v", err)
	}
	removal.Operator = p.request.Operator
	p.slowUntil("2 agents are still there")
	done, err := p.cluster.Uninstall(t.Context(), removal)
	if err != nil || p.operatorIs(t) != "false" || done.StateDir != "/var/lib/datalayer/node-mount-gateway" {
		t.Errorf("%v, the operator's half is %q, %+v", err, p.operatorIs(t), done)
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

func inUse(t *testing.T, _ *apiserver.Server, p *place) {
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
	done, err := p.cluster.Uninstall(t.Context(), removal)
	if sets := p.sets(t); err != nil || sets != 0 || len(done.PodsWithMounts) != 1 {
		t.Errorf("%v; %d DaemonSets, %+v", err, sets, done)
	}
}
