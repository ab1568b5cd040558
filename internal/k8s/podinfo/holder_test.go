package podinfo_test

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

func imageHolder(digest string) *corev1.Pod {
	image := &corev1.ImageVolumeSource{Reference: "tools:1", PullPolicy: corev1.PullAlways}
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Name: holder.NamePrefix + "a", UID: "uid", CreationTimestamp: metav1.Unix(1, 0),
			Labels:      map[string]string{holder.Label: "key"},
			Annotations: map[string]string{holder.TenantAnnotation: "tenant", holder.DigestAnnotation: "reported", holder.TagExpiredAnnotation: "true"},
		},
		Spec: corev1.PodSpec{
			Volumes:    []corev1.Volume{{Name: holder.Volume, VolumeSource: corev1.VolumeSource{Image: image}}},
			Containers: []corev1.Container{{Name: holder.Container, VolumeMounts: []corev1.VolumeMount{{Name: holder.Volume, MountPath: holder.MountPath}}}},
		},
		Status: corev1.PodStatus{ContainerStatuses: []corev1.ContainerStatus{{
			Name: holder.Container, ContainerID: "containerd://id", State: corev1.ContainerState{Running: &corev1.ContainerStateRunning{}},
			VolumeMounts: []corev1.VolumeMountStatus{{Name: holder.Volume, VolumeStatus: &corev1.VolumeStatus{Image: &corev1.ImageVolumeStatus{ImageRef: "tools@" + digest}}}},
		}}},
	}
}

func TestAStrippedHolderKeepsWhatTheAgentReads(t *testing.T) {
	digest := "sha256:" + strings.Repeat("a", 64)
	p := podinfo.Strip(imageHolder(digest), grant.NamesFor(""), grant.DefaultVolumeName)
	want := holder.Pod{
		UID: "uid", Name: p.Name, KeyID: "key", Tenant: "tenant", Source: "image/tools:1", ContainerID: "id", Digest: digest,
		Created: metav1.Unix(1, 0).Time, TagDigest: "reported", TagExpired: true,
	}
	if got := podinfo.ReadHolder(p); !podinfo.IsHolder(p) || got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestAPodThatMountsAnythingElseHoldsNoSource(t *testing.T) {
	for name, edit := range map[string]func(spec *corev1.PodSpec, c *corev1.Container){
		"an emptyDir": func(spec *corev1.PodSpec, _ *corev1.Container) {
			spec.Volumes[0].VolumeSource = corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}
		},
		"a subPath":      func(_ *corev1.PodSpec, c *corev1.Container) { c.VolumeMounts[0].SubPath = "own" },
		"another path":   func(_ *corev1.PodSpec, c *corev1.Container) { c.VolumeMounts[0].MountPath = "/elsewhere" },
		"another volume": func(_ *corev1.PodSpec, c *corev1.Container) { c.VolumeMounts[0].Name = "own" },
		"a nested volume": func(_ *corev1.PodSpec, c *corev1.Container) {
			c.VolumeMounts = append(c.VolumeMounts, corev1.VolumeMount{Name: "own", MountPath: holder.MountPath + "/bin"})
		},
	} {
		p := imageHolder("")
		if edit(&p.Spec, &p.Spec.Containers[0]); podinfo.ReadHolder(p).Source != "" {
			t.Errorf("with %s it holds %s", name, podinfo.ReadHolder(p).Source)
		}
	}
}

func TestAnImageMayBeCachedUnlessItIsAlwaysPulled(t *testing.T) {
	for policy, want := range map[corev1.PullPolicy]bool{corev1.PullAlways: false, corev1.PullIfNotPresent: true, corev1.PullNever: true, "": true} {
		p := imageHolder("")
		p.Spec.Volumes[0].Image.PullPolicy = policy
		if got := podinfo.ReadHolder(podinfo.Strip(p, grant.NamesFor(""), grant.DefaultVolumeName)).MayBeCached; got != want {
			t.Errorf("with the policy %q: got %v", policy, got)
		}
	}
}
