package install_test

import (
	"context"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/internal/cli/install"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/test/apiserver"
)

// createHolder creates a holder with the controller's account, as soon as that has its rights.
func (p *testEnv) createHolder(t *testing.T, s *apiserver.Server, namespace, suffix string, source corev1.VolumeSource) {
	t.Helper()
	cfg := rest.CopyConfig(s.Admin)
	cfg.Impersonate.UserName = "system:serviceaccount:" + p.namespace + ":" + p.namespace + "-controller"
	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: holder.NamePrefix + suffix, Labels: map[string]string{holder.Label: "id"}},
		Spec: corev1.PodSpec{
			NodeName: "one", AutomountServiceAccountToken: new(false),
			SecurityContext: &corev1.PodSecurityContext{SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault}},
			Containers:      []corev1.Container{{Name: holder.Container, Image: "i", VolumeMounts: []corev1.VolumeMount{{Name: holder.Volume, MountPath: holder.MountPath}}}},
			Volumes:         []corev1.Volume{{Name: holder.Volume, VolumeSource: source}},
		},
	}
	var last error
	err := wait.PollUntilContextTimeout(t.Context(), 50*time.Millisecond, 30*time.Second, true, func(ctx context.Context) (bool, error) {
		_, last = kubernetes.NewForConfigOrDie(cfg).CoreV1().Pods(namespace).Create(ctx, pod, metav1.CreateOptions{})
		return last == nil, nil
	})
	if err != nil {
		t.Fatalf("creating a holder: %v", last)
	}
}

func testHoldersAreDeleted(t *testing.T, s *apiserver.Server, p *testEnv) {
	other := p.namespace + "-other"
	p.request.Operator, p.request.CreateNamespace = nil, true
	p.request.Values["controller"] = map[string]any{"enabled": true, "crds": false}
	apply := func(images bool, served ...any) {
		t.Helper()
		p.request.Values["nodeMountGateway"] = map[string]any{"volumes": true, "images": images, "namespaces": served}
		_, err := p.cluster.Install(t.Context(), p.request)
		must(t, err)
	}
	// Without a kubelet, only a forced deletion would remove a holder from the list.
	expectLive := func(want ...string) {
		t.Helper()
		list, err := p.api.CoreV1().Pods("").List(t.Context(), metav1.ListOptions{LabelSelector: holder.Label})
		must(t, err)
		var live []string
		for _, pod := range list.Items {
			if pod.DeletionTimestamp == nil {
				live = append(live, pod.Name)
			}
		}
		if !slices.Equal(live, want) || len(list.Items) != 3 {
			t.Errorf("of %d holders, %q are not deleted; want %q of 3", len(list.Items), live, want)
		}
	}
	claim := corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: "data"}}
	apply(true, p.namespace, other)
	p.createHolder(t, s, p.namespace, "claim", claim)
	p.createHolder(t, s, p.namespace, "image", corev1.VolumeSource{Image: &corev1.ImageVolumeSource{Reference: "tools"}})
	p.createHolder(t, s, other, "other", claim)

	apply(false, p.namespace)
	expectLive(holder.NamePrefix + "claim")

	operator := &install.Operator{Namespace: p.namespace, Name: "datalayer-operator"} // not that of an earlier subtest
	_, err := p.cluster.Uninstall(t.Context(), install.UninstallRequest{Operator: operator, Timeout: time.Minute})
	must(t, err)
	expectLive()
}
