package holders

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

func TestQuotesOmitWhatDiffersBetweenAttempts(t *testing.T) {
	id := strings.Repeat("ab", 32)
	for text, want := range map[string]string{
		`pods "node-mounts-holder-0a-1" is forbidden: exceeded quota: q, requested: pods=1, used: cpu=1,pods=3, limited: pods=3`: "exceeded quota: q, requested: pods=1, limited: pods=3",
		"Node didn't have enough resource: pods, requested: 1, used: 110, capacity: 110":                                         "Node didn't have enough resource: pods, requested: 1, capacity: 110",
		`(combined from similar events): rpc error: code = Unknown desc = sandbox "` + id + `": no IP`:                           `sandbox "…": no IP`,
		"mount /pods/0a1b2c3d-0000-1111-2222-333344445555/pvc-0a1b2c3d-0000-1111-2222-333344445555\nfailed.":                     "mount /pods/…/pvc-0a1b2c3d-0000-1111-2222-333344445555 failed",
		"a@sha256:" + id + ": read tcp 10.0.0.1:43210->10.0.0.2:443: reset":                                                      "a@sha256:" + id + ": read tcp …10.0.0.2:443: reset",
	} {
		if got := quote(text); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
	if got := quote(strings.Repeat("x ", 5000) + "cause"); len(got) > 2*podinfo.MaxQuote || !strings.HasSuffix(got, "cause") {
		t.Errorf("a long text becomes %q", got)
	}
}

func TestTheSchedulersReasonIsThatOfTheTenantsNode(t *testing.T) {
	for _, message := range []string{
		"0/1 nodes are available: 1 Too many pods. preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod.",
		"0/9 nodes are available: 1 Too many pods, 8 node(s) didn't satisfy plugin(s) [NodeAffinity]. no new claims to deallocate, preemption: 0/9 nodes",
	} {
		if got := schedulerReason(message); got != "Too many pods" {
			t.Errorf("%q becomes %q", message, got)
		}
	}
}

func TestMountFailuresThatEndByThemselvesAreTransient(t *testing.T) {
	for message, want := range map[string]bool{
		`persistentvolumeclaims "a" is forbidden: node: no relationship found between node 'n' and this object`: true,
		`Multi-Attach error for volume "v" Volume is already used by pod(s) p`:                                  true,
		"mount.nfs: access denied by server":                                                                    false,
	} {
		if why, _ := explainMountFailure(&corev1.Event{Reason: "FailedMount", Message: message}); why.transient != want {
			t.Errorf("%s: transient is %v", message, why.transient)
		}
	}
}

func TestAFailedPullIsBlamedOnTheRightImage(t *testing.T) {
	h := &corev1.Pod{Spec: corev1.PodSpec{Containers: []corev1.Container{{Name: holder.Container, Image: "busybox:1"}}}}
	for _, test := range []struct {
		volume, failed string
		want           grant.Code
	}{
		{"tools", "docker.io/library/tools:latest", grant.CodePullFailed},
		{"tools", "docker.io/library/busybox:1", grant.CodeHolderFailed},
		{"example.org/busybox:1", "example.org/busybox:1", grant.CodePullFailed},
		{"busybox:2", "docker.io/library/busybox:2", grant.CodePullFailed},
		{"box", "docker.io/library/busybox:1", grant.CodeHolderFailed},
	} {
		c := reconciliation{shared: &shared{}, state: &state{}, key: holder.Key{Kind: grant.KindImage, Name: test.volume}}
		cause := `failed to pull and unpack image "` + test.failed + `": not found`
		first := c.explainWaiting(h, &corev1.ContainerStateWaiting{Reason: "ErrImagePull", Message: cause})
		later := c.explainWaiting(h, &corev1.ContainerStateWaiting{Reason: "ImagePullBackOff", Message: `Back-off pulling image "` + test.failed + `": ErrImagePull: ` + cause})
		if first.Code != test.want || later != first {
			t.Errorf("%+v: %v, and then %v", test, first, later)
		}
	}
}

func TestAVolumeEnclosesItselfAndItsSubdirectories(t *testing.T) {
	type source = corev1.PersistentVolumeSource
	nfs := func(path string) source { return source{NFS: &corev1.NFSVolumeSource{Server: "nas", Path: path}} }
	csi := func(handle string, attributes map[string]string) source {
		return source{CSI: &corev1.CSIPersistentVolumeSource{Driver: "d", VolumeHandle: handle, VolumeAttributes: attributes}}
	}
	for i, test := range []struct {
		outer, inner source
		want         bool
	}{
		{nfs("/a/"), nfs("/a"), true},
		{nfs("/"), nfs("/a"), true},
		{nfs("/a"), nfs("/ab"), false},
		{nfs("/a/b"), nfs("/a"), false},
		{csi("fs-1", nil), csi("fs-1::fsap-2", nil), true},
		{csi("fs-1", nil), csi("fs-12", nil), false},
		{csi("other", map[string]string{"server": "nas", "share": "/a"}), nfs("/a/b"), true},
		{source{HostPath: &corev1.HostPathVolumeSource{Path: "/srv"}}, source{Local: &corev1.LocalVolumeSource{Path: "/srv/a"}}, true},
	} {
		var outer, inner corev1.PersistentVolume
		outer.Spec.PersistentVolumeSource, inner.Spec.PersistentVolumeSource = test.outer, test.inner
		if got := encloses(&outer, &inner); got != test.want {
			t.Errorf("case %d: got %v", i, got)
		}
	}
}

func TestADroppedImageVolumeIsExplained(t *testing.T) {
	h := &corev1.Pod{Spec: corev1.PodSpec{Volumes: []corev1.Volume{{Name: holder.Volume, VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}}}}}
	if got := explainAltered(h, holder.Key{Kind: grant.KindImage}); !strings.Contains(got.Message, "ImageVolume") {
		t.Errorf("got %v", got)
	}
}

func TestAPullErrorWithoutACauseRepeatsOnlyAnEarlierPullError(t *testing.T) {
	c := reconciliation{shared: &shared{}, state: &state{}, key: holder.Key{Kind: grant.KindImage, Name: "tools"}}
	h := &corev1.Pod{Spec: corev1.PodSpec{Containers: []corev1.Container{{Name: holder.Container, Image: "busybox:1"}}}}
	backOff := &corev1.ContainerStateWaiting{Reason: "ImagePullBackOff", Message: `Back-off pulling image "tools"`}

	// A busy controller sees none of the states between these two.
	c.pending = c.explainUnscheduled(h, nil)
	if got := c.explainWaiting(h, backOff); got.Code != grant.CodePullFailed {
		t.Errorf("after the wait for the scheduler: %v", got)
	}
	c.pending = c.explainWaiting(h, &corev1.ContainerStateWaiting{Reason: "ErrImagePull", Message: "401 Unauthorized"})
	if got := c.explainWaiting(h, backOff); got != c.pending {
		t.Errorf("after a pull error: %v", got)
	}
}
