package kube

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes/fake"
	clienttesting "k8s.io/client-go/testing"

	"github.com/datalayer/node-mounts/internal/node/supervisor"
)

// supervisorPod is a Pod with a supervisor's labels, made at a minute.
func supervisorPod(namespace, uid string, minute int) *corev1.Pod {
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Name: "supervisor-" + uid, Namespace: namespace, UID: types.UID(uid), Labels: map[string]string{"app": "supervisor"},
			CreationTimestamp: metav1.NewTime(time.Unix(int64(60*minute), 0)),
		},
		Spec: corev1.PodSpec{NodeName: "node-a"},
	}
}

// listenAt has a supervisor's socket in the volume of a Pod.
func listenAt(t *testing.T, kubelet, uid string) {
	t.Helper()
	l, err := supervisor.Listen(filepath.Join(kubelet, "pods", uid, "volumes", "kubernetes.io~empty-dir", SupervisorVolume, SupervisorSocket))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
}

func TestTheSupervisorIsTheOnlyLivePodOfItsNamespace(t *testing.T) {
	kubelet, err := os.MkdirTemp("", "kubelet") // a socket's path is short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(kubelet) })
	leaving, failed, tenant := supervisorPod("system", "leaving", 9), supervisorPod("system", "failed", 8), supervisorPod("runtimes", "tenant", 7)
	leaving.DeletionTimestamp, leaving.Finalizers = &metav1.Time{Time: time.Unix(600, 0)}, []string{"test/x"}
	failed.Status.Phase = corev1.PodFailed
	other := supervisorPod("system", "other-labels", 6)
	other.Labels = nil
	client := fake.NewClientset(leaving, failed, tenant, other, supervisorPod("system", "new", 2))
	var asked clienttesting.ListRestrictions
	client.PrependReactor("list", "pods", func(a clienttesting.Action) (bool, runtime.Object, error) {
		asked = a.(clienttesting.ListAction).GetListRestrictions()
		return false, nil, nil
	})
	for _, uid := range []string{"leaving", "failed", "tenant", "other-labels", "new"} {
		if err := os.MkdirAll(filepath.Join(kubelet, "pods", uid, "volumes", "kubernetes.io~empty-dir", SupervisorVolume), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	listenAt(t, kubelet, "tenant")
	k := &Supervisor{Client: client, Namespace: "system", Selector: "app=supervisor", Node: "node-a", Kubelet: kubelet}
	if conn, err := k.Dial(t.Context()); err == nil {
		_ = conn.Close()
		t.Fatal("something other than the supervisor was trusted")
	}
	listenAt(t, kubelet, "new")
	for range 2 { // the second knows the Pod from the first
		conn, err := k.Dial(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.Close()
	}
	if asked.Fields.String() != "spec.nodeName=node-a" || asked.Labels.String() != "app=supervisor" {
		t.Errorf("it asked for Pods by %v and %v", asked.Fields, asked.Labels)
	}
}

func TestATerminatingSupervisorIsUsedUntilItHasASuccessor(t *testing.T) {
	terminating := supervisorPod("system", "terminating", 1)
	terminating.DeletionTimestamp, terminating.Finalizers = &metav1.Time{Time: time.Unix(600, 0)}, []string{"test/x"}
	k := &Supervisor{Client: fake.NewClientset(terminating), Namespace: "system", Selector: "app=supervisor", Node: "node-a", Kubelet: t.TempDir()}
	if uid, err := k.find(t.Context()); uid != "terminating" || err != nil {
		t.Errorf("find = %q, %v", uid, err)
	}
}

func TestAMissingSupervisorIsReported(t *testing.T) {
	k := &Supervisor{Client: fake.NewClientset(supervisorPod("runtimes", "tenant", 1)), Namespace: "system", Selector: "app=supervisor", Node: "node-a", Kubelet: t.TempDir()}
	if _, err := k.Dial(context.Background()); !errors.Is(err, ErrNoSupervisorPod) {
		t.Errorf("%v", err)
	}
}

func TestANewerPodWithTheSupervisorsLabelsDoesNotTakeItsPlace(t *testing.T) {
	client := fake.NewClientset(supervisorPod("system", "real", 1), supervisorPod("system", "impostor", 2))
	k := &Supervisor{Client: client, Namespace: "system", Selector: "app=supervisor", Node: "node-a", Kubelet: t.TempDir()}
	uid, err := k.find(t.Context())
	if uid != "" || err == nil || !strings.Contains(err.Error(), "system/supervisor-impostor, system/supervisor-real") {
		t.Errorf("find = %q, %v", uid, err)
	}
}
