package controllercmd

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
)

func hostPath(path string) corev1.PersistentVolumeSpec {
	return corev1.PersistentVolumeSpec{PersistentVolumeSource: corev1.PersistentVolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: path}}}
}

func csiVolume(driver string, modes ...corev1.PersistentVolumeAccessMode) corev1.PersistentVolumeSpec {
	return corev1.PersistentVolumeSpec{AccessModes: modes, PersistentVolumeSource: corev1.PersistentVolumeSource{CSI: &corev1.CSIPersistentVolumeSource{Driver: driver, VolumeHandle: "h"}}}
}

func oneGi() corev1.ResourceList {
	return corev1.ResourceList{corev1.ResourceStorage: resource.MustParse("1Gi")}
}

func (h holding) unboundClaim(name string, spec corev1.PersistentVolumeClaimSpec) *corev1.PersistentVolumeClaim {
	h.Helper()
	spec.Resources.Requests = oneGi()
	if spec.AccessModes == nil {
		spec.AccessModes = []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce}
	}
	claim := &corev1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Namespace: h.ns, Name: name}, Spec: spec}
	h.must(h.Create(h.Context(), claim))
	return claim
}

func (h holding) bind(claim *corev1.PersistentVolumeClaim, spec corev1.PersistentVolumeSpec) *corev1.PersistentVolumeClaim {
	h.Helper()
	spec.Capacity, spec.AccessModes = oneGi(), claim.Spec.AccessModes
	claim.Spec.VolumeName = h.ns + "-" + claim.Name
	h.must(h.Create(h.Context(), &corev1.PersistentVolume{ObjectMeta: metav1.ObjectMeta{Name: claim.Spec.VolumeName}, Spec: spec}))
	h.must(h.Update(h.Context(), claim))
	claim.Status.Phase = corev1.ClaimBound
	h.must(h.Status().Update(h.Context(), claim))
	return claim
}

func (h holding) claim(name string, spec corev1.PersistentVolumeSpec) *corev1.PersistentVolumeClaim {
	h.Helper()
	return h.bind(h.unboundClaim(name, corev1.PersistentVolumeClaimSpec{AccessModes: spec.AccessModes, VolumeMode: spec.VolumeMode}), spec)
}

func refusedClaims(h holding) {
	holding{h.cluster, "default"}.claim("shared", hostPath("/srv/homes"))
	h.must(h.Create(h.Context(), &storagev1.CSIDriver{ObjectMeta: metav1.ObjectMeta{Name: "fuse"}, Spec: storagev1.CSIDriverSpec{AttachRequired: new(false)}}))
	h.must(h.Create(h.Context(), &storagev1.StorageClass{ObjectMeta: metav1.ObjectMeta{Name: "ebs"}, Provisioner: "kubernetes.io/aws-ebs"}))
	block, remote := hostPath("/dev/a"), hostPath("/a")
	block.VolumeMode = new(corev1.PersistentVolumeBlock)
	remote.NodeAffinity = &corev1.VolumeNodeAffinity{Required: &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{{
		MatchExpressions: []corev1.NodeSelectorRequirement{{Key: corev1.LabelHostname, Operator: corev1.NodeSelectorOpIn, Values: []string{"b"}}},
	}}}}
	for name, spec := range map[string]corev1.PersistentVolumeSpec{
		"block": block, "remote": remote, "parent": hostPath("/srv"), "disk": csiVolume("unknown"), "ceph": csiVolume("cephfs"),
	} {
		h.claim(name, spec)
	}
	h.unboundClaim("new-disk", corev1.PersistentVolumeClaimSpec{StorageClassName: new("ebs")})
	want := map[string]string{
		"volume/late": "does not exist", "volume/block": "volumeMode Block", "volume/remote": "kubernetes.io/hostname in (b)",
		"volume/parent": "files of all users", "volume/disk": "must be attached", "volume/new-disk": "must be attached",
	}
	tenant := h.tenant("tenant", "a", append(slices.Collect(maps.Keys(want)), "volume/ceph")...)
	for source, text := range want {
		h.waitForProblem(tenant, source, grant.CodeVolumeRefused, text)
		h.waitForHolders(source, 0)
	}
	h.waitForHolders("volume/ceph", 1)
	h.tenant("local", "b", "volume/remote")
	h.waitForHolders("volume/remote", 1)

	h.claim("late", csiVolume("fuse", corev1.ReadOnlyMany))
	h.run(h.waitForHolder("volume/late", func(p *corev1.Pod) bool { return p.Spec.Volumes[0].PersistentVolumeClaim.ReadOnly }))
	h.waitForProblem(tenant, "volume/late", "", "")
}

func unboundClaim(h holding) {
	h.must(h.Create(h.Context(), &storagev1.StorageClass{
		ObjectMeta: metav1.ObjectMeta{Name: "local"}, Provisioner: "rancher.io/local-path", VolumeBindingMode: new(storagev1.VolumeBindingWaitForFirstConsumer),
	}))
	claim := h.unboundClaim("data", corev1.PersistentVolumeClaimSpec{StorageClassName: new("local")})
	tenant := h.tenant("tenant", "a", "volume/data")
	h.waitForHolder("volume/data", servesNoTenant)
	h.waitForProblem(tenant, "volume/data", grant.CodeHolderFailed, "still not bound")
	h.warn("PersistentVolumeClaim", claim, "ProvisioningFailed", "out of space")
	h.waitForProblem(tenant, "volume/data", grant.CodeHolderFailed, "out of space")
	h.bind(claim, csiVolume("unknown"))
	h.waitForProblem(tenant, "volume/data", grant.CodeVolumeRefused, "must be attached")
	h.waitForHolders("volume/data", 0)

	for name, mode := range map[string]corev1.PersistentVolumeAccessMode{"plain": corev1.ReadWriteOnce, "exclusive": corev1.ReadWriteOncePod} {
		claim = h.unboundClaim(name, corev1.PersistentVolumeClaimSpec{StorageClassName: new("local"), AccessModes: []corev1.PersistentVolumeAccessMode{mode}})
		source, tenant := "volume/"+name, h.tenant(name, "a", "volume/"+name)
		h.waitForHolder(source, servesNoTenant)
		h.bind(claim, csiVolume("cephfs"))
		want := ""
		if mode == corev1.ReadWriteOncePod {
			want = string(tenant.UID)
		}
		h.waitForHolder(source, func(p *corev1.Pod) bool { return p.Annotations[holder.TenantAnnotation] == want })
	}
}

func servesNoTenant(p *corev1.Pod) bool {
	return p.Annotations[holder.TenantAnnotation] == holder.NoTenant
}

func deletedClaim(h holding) {
	used, idle := h.claim("used", hostPath("/used")), h.claim("idle", hostPath("/idle"))
	tenant := h.tenant("tenant", "a", "volume/used", "volume/idle")
	h.run(h.waitForHolders("volume/used", 1)[0], h.waitForHolders("volume/idle", 1)[0])
	h.grant(tenant, "volume/used")
	h.must(h.Delete(h.Context(), used)) // their finalizer keeps them
	h.must(h.Delete(h.Context(), idle))
	h.waitForProblem(tenant, "volume/used", grant.CodeVolumeRefused, "being deleted")
	h.waitForHolders("volume/used", 0)
	h.waitForHolders("volume/idle", 0)
}

func exclusiveClaim(h holding) {
	h.claim("data", csiVolume("cephfs", corev1.ReadWriteOncePod))
	holderOf := func(tenant *corev1.Pod) *corev1.Pod {
		return h.run(h.waitForHolder("volume/data", func(p *corev1.Pod) bool { return p.Annotations[holder.TenantAnnotation] == string(tenant.UID) }))[0]
	}
	previous := h.tenant("first", "a", "volume/data")
	held := holderOf(previous)
	for _, node := range []string{"a", "b"} {
		next := h.tenant("next-on-"+node, node, "volume/data")
		h.waitForProblem(next, "volume/data", grant.CodeVolumeRefused, "the Pod "+previous.Name+" uses it")
		h.grant(previous)
		h.waitForProblem(next, "volume/data", grant.CodeVolumeRefused, "previous holder has not ended")
		h.waitForHolders("volume/data", 0)
		h.setStatus(held, corev1.PodStatus{Phase: corev1.PodSucceeded})
		held = holderOf(next) // a holder that is not scheduled would soon be the next problem
		h.waitForProblem(next, "volume/data", "", "")
		previous = next
	}
}
