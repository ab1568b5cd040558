package agentclient_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/agentclient/agentclienttest"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
)

func agentLabels() map[string]string {
	return map[string]string{
		"app.kubernetes.io/name": "node-mounts", "app.kubernetes.io/component": "agent", "app.kubernetes.io/version": "v0.3.0",
	}
}

// agentPod is an agent's Pod on a node, with what a change makes of it.
func agentPod(name, node string, change func(p *corev1.Pod)) *corev1.Pod {
	p := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: "agents", Name: name, Labels: agentLabels()},
		Spec:       corev1.PodSpec{NodeName: node},
		Status: corev1.PodStatus{
			Phase:      corev1.PodRunning,
			Conditions: []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}},
		},
	}
	if change != nil {
		change(p)
	}
	return p
}

func unready(p *corev1.Pod) { p.Status.Conditions[0].Status = corev1.ConditionFalse }

func found(t *testing.T, c *agentclient.Cluster) []agentclient.Agent {
	t.Helper()
	f, err := c.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestAgentsAreFoundByTheirLabels(t *testing.T) {
	client := fake.NewClientset(
		agentPod("a", "node-a", nil),
		agentPod("b", "node-b", func(p *corev1.Pod) {
			unready(p)
			p.Status.ContainerStatuses = []corev1.ContainerStatus{{
				Name: "driver", State: corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "CrashLoopBackOff"}},
			}}
		}),
		agentPod("other", "node-c", func(p *corev1.Pod) { p.Labels = nil }),
		agentPod("unscheduled", "", unready),
	)
	got := found(t, &agentclient.Cluster{Client: client, Namespace: "agents"})
	want := []agentclient.Agent{
		{Node: "node-a", Namespace: "agents", Pod: "a", Ready: true, Version: "v0.3.0"},
		{Node: "node-b", Namespace: "agents", Pod: "b", Version: "v0.3.0", Reason: "CrashLoopBackOff"},
	}
	if !slices.Equal(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
	if got := found(t, &agentclient.Cluster{Client: client, Namespace: "elsewhere"}); len(got) != 0 {
		t.Errorf("in another namespace there are %+v", got)
	}
}

func TestTheReadyAgentOfANodeIsPreferred(t *testing.T) {
	now := metav1.Now()
	ending := func(p *corev1.Pod) { p.DeletionTimestamp, p.Finalizers = &now, []string{"x/y"} }
	for name, other := range map[string]func(p *corev1.Pod){
		"ending": ending, "starting": unready, "finished": func(p *corev1.Pod) { p.Status.Phase = corev1.PodFailed },
	} {
		for _, order := range [][]string{{"a", "b"}, {"b", "a"}} {
			client := fake.NewClientset(agentPod(order[0], "node-a", nil), agentPod(order[1], "node-a", other))
			if got := found(t, &agentclient.Cluster{Client: client, Namespace: "agents"}); len(got) != 1 || got[0].Pod != order[0] {
				t.Errorf("beside one that is %s: %+v, want %s", name, got, order[0])
			}
		}
	}
}

func TestATenantCannotPoseAsAnAgent(t *testing.T) {
	policy := &admissionv1.ValidatingAdmissionPolicy{ObjectMeta: metav1.ObjectMeta{
		Name: "grants", Labels: map[string]string{agentclient.NameLabel: agentclient.Name, agentclient.ReleaseNamespaceLabel: "agents"},
	}}
	in := func(namespace string) func(*corev1.Pod) { return func(p *corev1.Pod) { p.Namespace = namespace } }
	for home, policies := range map[string][]runtime.Object{"agents": {policy}, nodeview.DefaultReleaseNamespace: nil} {
		client := fake.NewClientset(append(policies,
			agentPod("real", "node-a", in(home)), agentPod("a-forged", "node-a", in("tenants")), agentPod("b-forged", "node-b", in("tenants")))...)
		if got := found(t, &agentclient.Cluster{Client: client}); len(got) != 1 || got[0].Pod != "real" {
			t.Errorf("with the release in %s: %+v", home, got)
		}
	}
}

func forbid(client *fake.Clientset, resource string) {
	client.PrependReactor("list", resource, func(clienttesting.Action) (bool, runtime.Object, error) {
		return true, nil, apierrors.NewForbidden(schema.GroupResource{Resource: resource}, "", errors.New("no"))
	})
}

func TestAForbiddenListIsAnError(t *testing.T) {
	client := fake.NewClientset()
	forbid(client, "pods")
	if _, err := (&agentclient.Cluster{Client: client, Namespace: "agents"}).List(t.Context()); !apierrors.IsForbidden(err) ||
		!strings.HasPrefix(err.Error(), "list the agents' Pods in namespace agents: ") {
		t.Errorf("without the right to list Pods: %v", err)
	}
}

func TestAHangingOrMissingAgentDoesNotAffectTheOthers(t *testing.T) {
	synctest.Test(t, testHangingAgent) // time passes once all others have responded
}

func testHangingAgent(t *testing.T) {
	var f agentclienttest.Fake
	broken := errors.New("the connection broke")
	defer f.AddHanging("node-a")() // no goroutine may be left in there
	f.AddNode(nodeview.Node{Node: "node-b", Leaked: 1})
	f.AddFailing("node-c", broken)
	for range 40 { // more than are asked at once
		f.AddNode(nodeview.Node{Node: "node-z"})
	}
	all, err := f.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	got := agentclient.DescribeAll(t.Context(), &f, append(all, agentclient.Agent{Node: "node-d"}), 200*time.Millisecond)
	if len(got) != 44 {
		t.Fatalf("%d responses", len(got))
	}
	if got[0].Node != "node-a" || got[0].View != nil || !errors.Is(got[0].Err, agentclient.ErrTimeout) || !strings.Contains(got[0].Err.Error(), "200ms") {
		t.Errorf("the one that hangs: %+v", got[0])
	}
	if got[1].Node != "node-b" || got[1].View == nil || got[1].View.Leaked != 1 || got[1].Err != nil {
		t.Errorf("the one that responds: %+v", got[1])
	}
	if !errors.Is(got[2].Err, broken) || got[2].View != nil {
		t.Errorf("the one that fails: %+v", got[2])
	}
	if got[3].Node != "node-d" || !errors.Is(got[3].Err, agentclient.ErrNoAgent) {
		t.Errorf("the one without an agent: %+v", got[3])
	}
	for _, a := range got[4:] {
		if a.View == nil {
			t.Errorf("no response: %+v", a)
		}
	}
	if slices.Contains(f.Described(), "") {
		t.Error("a node without an agent was asked")
	}
}

func TestDescribeAllReturnsWhenCanceled(t *testing.T) {
	var f agentclienttest.Fake
	f.AddHanging("node-a")
	all, err := f.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if got := agentclient.DescribeAll(ctx, &f, all, time.Hour); !errors.Is(got[0].Err, context.Canceled) {
		t.Errorf("got %+v", got)
	}
}
