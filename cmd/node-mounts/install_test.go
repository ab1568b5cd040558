package main

import (
	"strings"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/textlog"
)

func TestSignalsEndAnInstallationWhichSaysHowToGoOn(t *testing.T) {
	s := apiserver.Start(t)
	api := s.Client(t)
	_, err := api.RbacV1().ClusterRoleBindings().Create(t.Context(), &rbacv1.ClusterRoleBinding{
		ObjectMeta: metav1.ObjectMeta{Name: "admin"},
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: "cluster-admin"},
		Subjects:   []rbacv1.Subject{{APIGroup: rbacv1.GroupName, Kind: rbacv1.UserKind, Name: "admin"}},
	}, metav1.CreateOptions{})
	must(t, err)
	_, err = api.CoreV1().Nodes().Create(t.Context(), &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "one"}}, metav1.CreateOptions{})
	must(t, err)
	kubeconfig := s.Kubeconfig(t, "admin")

	const here = "default"
	p := newProcess(t, "install", "--skip-preflight", "--claim", "homes", "-n", here, "--set", "allowSharedNamespace=true,nodeMountGateway.namespace="+here, "--kubeconfig", kubeconfig)
	var told textlog.Log
	p.Stderr = &told
	must(t, p.Start())
	t.Cleanup(func() { _ = p.Process.Kill() })
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for late := time.After(2 * time.Minute); !strings.Contains(told.String(), "applying"); {
		select {
		case <-tick.C:
		case <-late:
			t.Fatalf("it applies nothing:\n%s", told.String())
		}
	}
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGINT, syscall.SIGTERM} {
		must(t, p.Process.Signal(sig))
		<-tick.C
	}
	_ = p.Wait() // its status is looked at
	if said := told.String(); p.ProcessState.ExitCode() != 1 || !strings.Contains(said, "error: interrupted\n") ||
		!strings.Contains(said, "error: revision 1 of datalayer-node-mounts is applied") || !strings.Contains(said, "hint: run this command again") {
		t.Errorf("%v:\n%s", p.ProcessState, said)
	}
	releases, err := api.CoreV1().Secrets(here).List(t.Context(), metav1.ListOptions{LabelSelector: "owner=helm,status=failed"})
	must(t, err)
	if len(releases.Items) != 1 {
		t.Errorf("%d releases are marked failed; a pending one would block the next install", len(releases.Items))
	}
}
