package install_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/internal/cli/install"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/test/apiserver"
)

// shortTimeout is for waits that are meant to time out.
const shortTimeout = 2 * time.Second

// emit creates an event about an object.
func (p *testEnv) emit(t *testing.T, kind string, about metav1.Object, eventType, reason, message string) {
	t.Helper()
	_, err := p.api.CoreV1().Events(p.namespace).Create(t.Context(), &corev1.Event{
		ObjectMeta:     metav1.ObjectMeta{GenerateName: "event-"},
		InvolvedObject: corev1.ObjectReference{Kind: kind, Namespace: p.namespace, Name: about.GetName(), UID: about.GetUID()},
		Type:           eventType, Reason: reason, Message: message, LastTimestamp: metav1.Now(),
	}, metav1.CreateOptions{})
	must(t, err)
}

// failOn sets the status of the containers on the nodes. Without nodes, all are ready.
func (p *testEnv) failOn(status corev1.ContainerStatus, names ...string) {
	p.set(func(n *fakeNodes) {
		n.fails = map[string]corev1.ContainerStatus{}
		for _, name := range names {
			n.fails[name] = status
		}
	})
}

// onProgress calls f for each progress line that contains text.
func (p *testEnv) onProgress(text string, f func()) {
	record := p.cluster.Progress
	p.cluster.Progress = func(line string) {
		record(line)
		if strings.Contains(line, text) {
			f()
		}
	}
}

// wantPrinted checks what the command would print for err.
func wantPrinted(t *testing.T, err error, texts ...string) {
	t.Helper()
	var out strings.Builder
	cmdline.Print(&out, err, cmdline.Hint)
	t.Log(out.String())
	for _, text := range texts {
		if !strings.Contains(out.String(), text) {
			t.Errorf("the error lacks %q", text)
		}
	}
}

func testSilentProvisioner(t *testing.T, _ *apiserver.Server, p *testEnv) {
	const message = "Waiting for a volume to be created by the external provisioner 'nfs.csi.k8s.io'"
	claims := p.api.CoreV1().PersistentVolumeClaims(p.namespace)
	claim, err := claims.Get(t.Context(), "homes", metav1.GetOptions{})
	must(t, err)
	claim.Status.Phase = corev1.ClaimPending
	claim, err = claims.UpdateStatus(t.Context(), claim, metav1.UpdateOptions{})
	must(t, err)
	p.failOn(waiting("ContainerCreating", ""), "one", "two")
	p.emit(t, "PersistentVolumeClaim", claim, "Normal", "ExternalProvisioning", message)

	p.request.Timeout = shortTimeout
	_, err = p.cluster.Install(t.Context(), p.request)
	if !errors.Is(err, install.ErrTimeout) || p.operatorIs(t) != "" {
		t.Errorf("got %v with the Operator %q, want a timeout with the Operator untouched", err, p.operatorIs(t))
	}
	wantPrinted(t, err, "error: PersistentVolumeClaim homes: ExternalProvisioning: "+message, "hint: if the claim stays Pending", "revision 1 stays applied", "node-mounts uninstall")
	if strings.Count(p.progress(), message) != 1 {
		t.Errorf("the event was not printed once:\n%s", p.progress())
	}
	if claim, err = claims.Get(t.Context(), "homes", metav1.GetOptions{}); err != nil || claim.DeletionTimestamp != nil || p.sets(t) != 1 {
		t.Errorf("the failed install deleted the claim or the agents: %v", err)
	}

	// The event is printed during the wait: the Pods start only once it has been.
	p.request.Timeout = time.Minute
	p.onProgress(message, func() { p.failOn(corev1.ContainerStatus{}) })
	p.mustInstall(t)
}

func testPodEvents(t *testing.T, _ *apiserver.Server, p *testEnv) {
	const private = `path "/x" is mounted on "/" but it is not a shared mount`
	p.failOn(crashed(1, "a log line\nerror: no cluster\nhint: create one\n"), "one", "two")
	stranger, err := p.api.CoreV1().Pods(p.namespace).Create(t.Context(), &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: "stranger"}, Spec: corev1.PodSpec{Containers: []corev1.Container{{Name: "c", Image: "i"}}},
	}, metav1.CreateOptions{})
	must(t, err)
	p.emit(t, "Pod", stranger, "Warning", "Failed", "unwanted")
	p.onProgress("exited with code 1", func() {
		pods, err := p.api.CoreV1().Pods(p.namespace).List(t.Context(), metav1.ListOptions{LabelSelector: "pod-template-generation"})
		must(t, err)
		for _, pod := range pods.Items {
			p.emit(t, "Pod", &pod, "Normal", "Pulled", "unwanted")
			p.emit(t, "Pod", &pod, "Warning", "Failed", pod.Name+": "+private)
		}
	})
	p.onProgress(private, func() { p.failOn(corev1.ContainerStatus{}) })
	p.mustInstall(t)
	for text, want := range map[string]int{"exited with code 1: no cluster; hint: create one": 1, private: 1, "make-rshared": 1, "unwanted": 0, "a log line": 0} {
		if got := strings.Count(p.progress(), text); got != want {
			t.Errorf("%q was printed %d times, want %d:\n%s", text, got, want, p.progress())
		}
	}
}

func testInterrupt(t *testing.T, _ *apiserver.Server, p *testEnv) {
	const quota = "pods is forbidden: exceeded quota"
	p.set(func(n *fakeNodes) { n.slow = true })
	for _, c := range []struct{ at, want string }{
		{"running the preflight", "nothing was changed"},
		{"applying ", "revision 1 of " + install.ReleaseName + " is applied"},
		{"DaemonSet " + p.namespace + ": FailedCreate: " + quota, "revision 2 of " + install.ReleaseName + " is applied"},
	} {
		if set, err := p.api.AppsV1().DaemonSets(p.namespace).Get(t.Context(), p.namespace, metav1.GetOptions{}); err == nil {
			p.emit(t, "DaemonSet", set, "Warning", "FailedCreate", quota)
		}
		cluster := p.cluster
		ctx, interrupt := context.WithCancel(t.Context())
		cluster.Progress = func(line string) {
			if strings.HasPrefix(line, c.at) {
				interrupt()
			}
		}
		if _, err := cluster.Install(ctx, p.request); !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("interrupted at %q: %v", c.at, err)
		}
	}
	p.set(func(n *fakeNodes) { n.slow = false })
	p.mustInstall(t)
}

func testNodeDown(t *testing.T, _ *apiserver.Server, p *testEnv) {
	setReady := func(status corev1.ConditionStatus) {
		node, err := p.api.CoreV1().Nodes().Get(context.Background(), "two", metav1.GetOptions{})
		must(t, err)
		node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: status}}
		_, err = p.api.CoreV1().Nodes().UpdateStatus(context.Background(), node, metav1.UpdateOptions{})
		must(t, err)
	}
	p.mustInstall(t)
	setReady(corev1.ConditionUnknown)
	defer setReady(corev1.ConditionTrue)
	p.failOn(waiting("ContainerCreating", ""), "two")
	p.request.Values["nodeMountGateway"].(map[string]any)["nfs"] = true
	p.mustInstall(t)
	if !strings.Contains(p.progress(), "not waiting for 1 node") {
		t.Errorf("the skipped node is not mentioned:\n%s", p.progress())
	}

	// The allowance covers only the nodes that are down.
	p.failOn(waiting("ContainerCreating", ""), "one", "two")
	p.request.Values["nodeMountGateway"].(map[string]any)["nfs"] = false
	p.request.Timeout = shortTimeout
	if _, err := p.cluster.Install(t.Context(), p.request); !errors.Is(err, install.ErrTimeout) {
		t.Errorf("got %v, want a timeout", err)
	}
}

func testRollback(t *testing.T, _ *apiserver.Server, p *testEnv) {
	const nfs = "DATALAYER_NODE_MOUNT_GATEWAY_NFS"
	p.request.Operator = nil
	p.mustInstall(t)
	p.turnOn(t)
	p.failOn(waiting("ImagePullBackOff", ""), "one")
	p.request.Timeout = shortTimeout
	p.with(t, "nodeMountGateway.nfs=true")
	report, err := p.cluster.Install(t.Context(), p.request)
	if cmdline.ExitCode(err) != cmdline.ExitTimeout || p.setting(t, nfs) != "false" || len(report.Checks) == 0 {
		t.Errorf("got %v, nfs=%s, checks %v; want a timeout, the old value and the checks", err, p.setting(t, nfs), report.Checks)
	}
	wantPrinted(t, err, "error: the release was rolled back to revision 1, which changes nodeMountGateway.nfs: true -> false\n", "error: the gateway is enabled in the Operator ("+p.namespace+"/datalayer-operator)")

	p.with(t, "kubeletDir=/data/kubelet") // the agent on node two may have mounts there
	_, err = p.cluster.Install(t.Context(), p.request)
	if wantPrinted(t, err, "revision 4 stays applied"); p.setting(t, nfs) != "true" {
		t.Error("an upgrade that moved the mounts was rolled back")
	}
}

func testOnDelete(t *testing.T, _ *apiserver.Server, p *testEnv) {
	p.request.Operator = nil
	p.with(t, "claimHolder.enabled=true")
	p.mustInstall(t)
	p.with(t, "image.tag=next")
	p.mustInstall(t)
	old, err := p.api.CoreV1().Pods(p.namespace).List(t.Context(), metav1.ListOptions{LabelSelector: "pod-template-generation=1"})
	if err != nil || len(old.Items) != 2 {
		t.Errorf("%d Pods of the first revision, want the two claim holders: %v", len(old.Items), err)
	}
}

func testForbidden(t *testing.T, s *apiserver.Server, p *testEnv) {
	_, user := s.User(t, "no-policies",
		rbacv1.PolicyRule{APIGroups: []string{"*"}, Resources: []string{"*"}, Verbs: []string{"get", "list", "watch"}},
		rbacv1.PolicyRule{APIGroups: []string{"", "apps", "rbac.authorization.k8s.io", "networking.k8s.io"}, Resources: []string{"*"}, Verbs: []string{"*"}})
	p.releaseIn(t, user, p.namespace)
	p.with(t, "relay.deploy=true", "relay.host=relay.example.org", "nodeMountGateway.localBridges=true", "nodeMountGateway.credentials=true")
	_, err := p.cluster.Install(t.Context(), p.request)
	wantPrinted(t, err, "validatingadmissionpolicies", "hint: install as a cluster administrator", "error: the partly installed release was deleted")
	if !apierrors.IsForbidden(err) || p.sets(t) != 0 {
		t.Errorf("got %v and %d DaemonSets, want Forbidden and none", err, p.sets(t))
	}
	claims, err := p.api.CoreV1().PersistentVolumeClaims(p.namespace).List(t.Context(), metav1.ListOptions{})
	must(t, err)
	if len(claims.Items) != 2 || claims.Items[0].DeletionTimestamp != nil || claims.Items[1].DeletionTimestamp != nil {
		t.Errorf("want the shared claim and the relay's claim, got %+v", claims.Items)
	}
	p.releaseIn(t, s.Admin, p.namespace)
	p.with(t, "relay.stateSize=")
	if report := p.mustInstall(t); report.Change != install.Installed {
		t.Errorf("the next install: %s", report.Change)
	}
}

func testRollbackSkipsNoRevision(t *testing.T, _ *apiserver.Server, p *testEnv) {
	p.request.Operator = nil
	p.with(t, "admission.grants.writers={mallory}")
	p.mustInstall(t)
	p.failOn(waiting("ImagePullBackOff", ""), "one")
	p.with(t, "admission.grants.writers={ada}", "nodeMountGateway.nfs=true")
	p.request.Timeout = shortTimeout
	_, err := p.cluster.Install(t.Context(), p.request)
	wantPrinted(t, err, "rolled back to revision 1", `admission.grants.writers: ["ada"] -> ["mallory"]`)

	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	p.onProgress("applying ", interrupt)
	_, err = p.cluster.Install(ctx, p.request)
	wantPrinted(t, err, "revision 4 of "+install.ReleaseName+" is applied")

	p.with(t, "image.tag=next")
	_, err = p.cluster.Install(t.Context(), p.request)
	wantPrinted(t, err, "revision 5 stays applied", "also undo revision 4")
}

func testRollbackTrustsNoUncheckedGrant(t *testing.T, _ *apiserver.Server, p *testEnv) {
	p.request.Operator, p.request.CreateNamespace = nil, true
	delete(p.request.Values["nodeMountGateway"].(map[string]any), "namespace")
	p.with(t, "nodeMountGateway.namespaces={"+p.namespace+","+p.namespace+"-dropped}")
	p.mustInstall(t)
	p.failOn(waiting("ImagePullBackOff", ""), "one")
	p.request.Timeout = shortTimeout
	p.with(t, "nodeMountGateway.namespaces={"+p.namespace+"}")
	_, err := p.cluster.Install(t.Context(), p.request)
	wantPrinted(t, err, "revision 2 stays applied", "no admission policy")
}
