package e2e_test

import (
	"os"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/test/node"
)

// TestWrongKubeletDirIsReported installs with the default directory first, and then with the right one.
//
//soak:only operations
func TestWrongKubeletDirIsReported(t *testing.T) {
	const elsewhere = "/data/kubelet"
	w := newWorld(t, setup{bare: true, node: func(o *node.Options) { o.KubeletDir = elsewhere }})

	// kubelet creates the default directory anyway, for the sockets of device plugins, so the
	// agent's Pod starts, and reports the problem.
	w.mustHelm(t, installArgs()...)
	w.wantRed(t, "Node Mount Gateway enabled on the node", w.Name(), []string{node.DefaultKubeletDir + ` has no directory "pods"`, "kubeletDir"}, "Node driver DaemonSet")

	w.install(t, "agent.kubeletDir="+elsewhere)
	p := w.run(t, pooled(t, "there", nil))
	w.wantGreen(t)
	w.mustGrant(t, p, home("ada"))
	w.in(t, p, "touch", "/mnt/datalayer/ada/note")
	if _, err := os.Stat(w.claim("home/users/ada/note")); err != nil {
		t.Error(err)
	}
	w.remove(t, p)
	w.leftNothing(t, p)
	if _, err := os.Stat(w.Path(node.DefaultKubeletDir, "pods")); !os.IsNotExist(err) {
		t.Errorf("something was created in the default directory: %v", err)
	}
}

//soak:only operations
func TestPrivateMountsAreReportedWithAHint(t *testing.T) {
	w := newWorld(t, setup{bare: true, node: func(o *node.Options) { o.PrivateMounts = true }})
	w.mustHelm(t, installArgs()...)
	w.awaitDiagnosis(t, "The node's mounts are private: run `mount --make-rshared /`")
}

//soak:only operations
func TestVerifyReportsWhyTheAgentsDoNotStart(t *testing.T) {
	w := newWorld(t, setup{bare: true})
	label := func(level string) {
		t.Helper()
		if out, err := w.kubectl(t, "", "label", "--overwrite", "namespace", system, verify.EnforceLabel+"="+level); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	label("baseline")
	w.mustHelm(t, installArgs("image.repository=example.org/missing")...)
	w.awaitDiagnosis(t, "violates PodSecurity")
	label("privileged")
	w.awaitDiagnosis(t, "ErrImageNeverPull")

	_, err := w.api.CoreV1().PersistentVolumeClaims(system).Create(t.Context(), &corev1.PersistentVolumeClaim{
		ObjectMeta: metav1.ObjectMeta{Name: "unbound"},
		Spec: corev1.PersistentVolumeClaimSpec{
			StorageClassName: new("missing"), AccessModes: []corev1.PersistentVolumeAccessMode{corev1.ReadWriteMany},
			Resources: corev1.VolumeResourceRequirements{Requests: corev1.ResourceList{corev1.ResourceStorage: resource.MustParse("1Gi")}},
		},
	}, metav1.CreateOptions{})
	must(t, err)
	w.mustHelm(t, installArgs("sharedVolume.claimName=unbound")...)
	w.awaitDiagnosis(t, "unbound is Pending, not Bound; ProvisioningFailed")

	w.install(t)
	w.wantGreen(t)
}
