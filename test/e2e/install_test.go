package e2e_test

import (
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// TestInstallReportsWhyItsPodsAreNotReady begins with what cannot work, mends it, and ends
// with a claim that is bound when the first agent uses it, as on kind, k3s and EKS.
func TestInstallReportsWhyItsPodsAreNotReady(t *testing.T) {
	w := newWorld(t, setup{bare: true})
	ctx := within(t, 10*time.Minute)
	size := corev1.ResourceList{corev1.ResourceStorage: resource.MustParse("1Gi")}
	for name, class := range map[string]*string{"late": new("late"), "missing": new("missing"), "default": nil} {
		_, err := w.api.CoreV1().PersistentVolumeClaims(system).Create(ctx, &corev1.PersistentVolumeClaim{
			ObjectMeta: metav1.ObjectMeta{Name: name},
			Spec: corev1.PersistentVolumeClaimSpec{
				AccessModes: []corev1.PersistentVolumeAccessMode{corev1.ReadWriteMany}, StorageClassName: class,
				Resources: corev1.VolumeResourceRequirements{Requests: size},
			},
		}, metav1.CreateOptions{})
		must(t, err)
	}
	late := storagev1.VolumeBindingWaitForFirstConsumer
	_, err := w.api.StorageV1().StorageClasses().Create(ctx, &storagev1.StorageClass{
		ObjectMeta: metav1.ObjectMeta{Name: "late"}, Provisioner: "kubernetes.io/no-provisioner", VolumeBindingMode: &late,
	}, metav1.CreateOptions{})
	must(t, err)
	_, err = w.api.CoreV1().PersistentVolumes().Create(ctx, &corev1.PersistentVolume{ObjectMeta: metav1.ObjectMeta{Name: "late"}, Spec: corev1.PersistentVolumeSpec{
		Capacity: size, AccessModes: []corev1.PersistentVolumeAccessMode{corev1.ReadWriteMany}, StorageClassName: "late",
		PersistentVolumeSource: corev1.PersistentVolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: claimPath}},
	}}, metav1.CreateOptions{})
	must(t, err)

	install := func(claim string, set ...string) (string, int) {
		start := time.Now()
		out, err := w.command(ctx, append(append([]string{"install", "--claim", claim, "-n", system}, testNodeValues()...), set...)...)
		t.Logf("%s %v: %s\n%s", claim, set, time.Since(start).Round(time.Second), out)
		return out, exitCode(err)
	}
	if out, exit := install("missing", "--timeout", "20s"); exit != 4 || !strings.Contains(out, `"missing" not found`) || !strings.Contains(out, "storageClassName") {
		t.Error("a claim whose class does not exist")
	}
	if out, exit := install("default", "--timeout", "20s"); exit != 4 || !strings.Contains(out, "no storage class is set") || !strings.Contains(out, "storageClassName") {
		t.Error("a claim without a class, where none is the default")
	}
	if out, exit := install("late", "--set-string", "image.tag=none", "--timeout", "45s"); exit != 4 || !strings.Contains(out, "ErrImageNeverPull") || !strings.Contains(out, "image.repository") {
		t.Error("an image that does not exist")
	}
	if out, exit := install("late"); exit != 0 || !strings.Contains(out, "Next, try it on every node: node-mounts verify --probe") {
		t.Error("a claim that is bound at its first use")
	}
	if out, err := w.command(ctx, "verify", "--agent-only"); err != nil || !strings.Contains(out, "This cluster is ready: 1 of 1 node.") {
		t.Errorf("%v\n%s", err, out)
	}
}
