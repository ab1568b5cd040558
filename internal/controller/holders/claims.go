package holders

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// selectedNodeAnnotation is set by the scheduler to the node for which a claim is provisioned.
const selectedNodeAnnotation = "volume.kubernetes.io/selected-node"

// admitClaim completes the demand for a PersistentVolumeClaim, or sets c.blocked if the claim must have no holder.
func (c *reconciliation) admitClaim(ctx context.Context, d *demand) (err error) {
	claim := c.cachedClaim(c.key.Namespace, c.key.Source())
	if claim == nil { // it may have been created together with the grant
		claim, err = c.API.CoreV1().PersistentVolumeClaims(c.key.Namespace).Get(ctx, c.key.Name, metav1.GetOptions{})
		if apierrors.IsNotFound(err) {
			c.blocked = refused("the PersistentVolumeClaim %s does not exist in the namespace %s: create it, or correct the source", c.key.Name, c.key.Namespace)
			return nil
		}
		if err != nil {
			return fmt.Errorf("reading the claim: %w", err)
		}
	}
	d.claim = claim
	c.blocked, err = c.checkClaim(ctx, claim)
	if err != nil {
		return err
	}
	if c.blocked.exists() || !isExclusive(claim) {
		return nil
	}
	return c.assignExclusive(ctx, d)
}

// checkClaim returns why a claim must have no holder on the key's node, or not yet.
func (c *reconciliation) checkClaim(ctx context.Context, claim *corev1.PersistentVolumeClaim) (obstacle, error) {
	switch {
	case claim.Namespace == c.ReleaseNamespace && slices.Contains(c.SharedVolumeClaims, claim.Name):
		return refusedAsShared(claim.Name), nil
	case claim.DeletionTimestamp != nil:
		return refused("the claim %s is being deleted: revoke its mounts, so that the deletion can finish", claim.Name), nil
	case claim.Status.Phase == corev1.ClaimLost:
		return refused("the claim %s has lost its PersistentVolume %s: restore that, or use another claim", claim.Name, claim.Spec.VolumeName), nil
	case ptr.Deref(claim.Spec.VolumeMode, "") == corev1.PersistentVolumeBlock:
		return refused("the claim %s has the volumeMode Block: use a claim with a filesystem", claim.Name), nil
	case claim.Spec.VolumeName == "":
		return c.checkUnbound(ctx, claim)
	case c.current != nil && c.accepted == claim.UID: // Its volume was checked for the current holder.
		return obstacle{}, nil
	}
	volume, err := c.API.CoreV1().PersistentVolumes().Get(ctx, claim.Spec.VolumeName, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return refused("the PersistentVolume %s of the claim %s does not exist: create it, or use another claim", claim.Spec.VolumeName, claim.Name), nil
	}
	if err != nil {
		return obstacle{}, fmt.Errorf("reading the claim's volume: %w", err)
	}
	why, err := c.checkVolume(ctx, volume)
	switch {
	case err != nil || why.exists():
		return why, err
	case claim.Status.Phase != corev1.ClaimBound && c.current == nil:
		return c.explainUnbound(claim), nil
	}
	c.accepted = claim.UID
	return obstacle{}, nil
}

// checkUnbound judges a claim by its StorageClass. Only a claim that waits for its first consumer gets a holder
// before it is bound: see holder.NoTenant.
func (c *reconciliation) checkUnbound(ctx context.Context, claim *corev1.PersistentVolumeClaim) (obstacle, error) {
	if storageClassOf(claim) == "" {
		return c.explainUnbound(claim), nil
	}
	class, err := c.API.StorageV1().StorageClasses().Get(ctx, storageClassOf(claim), metav1.GetOptions{})
	if apierrors.IsNotFound(err) { // the name may still match that of a static volume
		return c.explainUnbound(claim), nil
	}
	if err != nil {
		return obstacle{}, fmt.Errorf("reading the claim's StorageClass: %w", err)
	}
	// A provisioner without a CSIDriver need not be a CSI driver at all, so it is refused only if it is known to attach.
	attachesByDefault := isDiskProvisioner(class.Provisioner)
	if why, err := c.checkDriver(ctx, class.Provisioner, attachesByDefault); err != nil || why.exists() {
		return why, err
	}
	if node := claim.Annotations[selectedNodeAnnotation]; node != "" && node != c.key.Node {
		why := refused("the claim %s is being provisioned for the node %s, and the Pod is on %s: use a Pod on that node", claim.Name, node, c.key.Node)
		why.transient = slices.Contains(claim.Spec.AccessModes, corev1.ReadWriteMany) || slices.Contains(claim.Spec.AccessModes, corev1.ReadOnlyMany)
		return why, nil
	}
	if ptr.Deref(class.VolumeBindingMode, "") != storagev1.VolumeBindingWaitForFirstConsumer {
		return c.explainUnbound(claim), nil
	}
	return obstacle{}, nil
}

// assignExclusive gives a ReadWriteOncePod claim to one tenant, the owner, and excludes the key's other tenants. The
// tenants of a claim may have different keys, which are reconciled independently, so the choice depends only on what
// all those reconciles see.
func (c *reconciliation) assignExclusive(ctx context.Context, d *demand) error {
	candidates, err := c.tenantsOf(ctx, c.key.Namespace, c.key.Source())
	if err != nil {
		return err
	}
	ofOtherKeys := without(c.holdersOf(c.key.Namespace, c.key.Source()), func(h *corev1.Pod) bool { return h.Labels[holder.Label] == c.id })
	holders := without(slices.Concat(c.all, ofOtherKeys), podinfo.IsFinished)
	slices.SortFunc(holders, byProgress)
	owner := c.ownerOf(candidates, holders)

	d.tenants = without(d.tenants, func(t *corev1.Pod) bool { return t.UID != owner.UID })
	c.excluded = map[types.UID]obstacle{}
	var taken obstacle
	for _, tenant := range c.tenants {
		if tenant.UID == owner.UID {
			d.owner = owner.UID
			continue
		}
		if podinfo.IsTerminating(tenant) {
			continue
		}
		if !taken.exists() {
			taken = c.explainTaken(ctx, owner, holders)
		}
		c.excluded[tenant.UID] = taken
	}
	// The scheduler would hold back a second holder, or preempt the first.
	if len(holders) > 0 && holders[0] != c.current {
		cause := refused("the claim %s is ReadWriteOncePod, and its previous holder has not ended", c.key.Name).asTransient()
		d.busy = c.explainInUse(ctx, holders[0], cause, "unmount it from the Pod that had it, and close its files there")
	}
	return nil
}

// explainTaken explains to the other tenants of a ReadWriteOncePod claim that owner has it.
func (c *reconciliation) explainTaken(ctx context.Context, owner *corev1.Pod, holders []*corev1.Pod) obstacle {
	cause := refused("the claim %s is ReadWriteOncePod, and the Pod %s uses it", c.key.Name, owner.Name)
	cause.transient = podinfo.IsTerminating(owner)
	user := owner
	if len(holders) > 0 {
		user = holders[0]
	}
	return c.explainInUse(ctx, user, cause, "revoke it there, or delete that Pod")
}

// ownerOf chooses the tenant that gets a ReadWriteOncePod claim. In order of preference, that is the one that has a
// holder, the one that still has the mount of a killed holder, or the oldest one that is not terminating. If there is
// none, it returns an empty Pod.
func (c *reconciliation) ownerOf(tenants, holders []*corev1.Pod) *corev1.Pod {
	for _, h := range holders {
		if i := slices.IndexFunc(tenants, func(t *corev1.Pod) bool { return string(t.UID) == h.Annotations[holder.TenantAnnotation] }); i >= 0 {
			return tenants[i]
		}
	}
	if i := slices.IndexFunc(tenants, c.hasClaimMounted); i >= 0 {
		return tenants[i]
	}
	if live := without(tenants, podinfo.IsTerminating); len(live) > 0 {
		return live[0]
	}
	return &corev1.Pod{}
}

// hasClaimMounted reports whether a tenant's current status lists a mount of the key's claim.
func (c *reconciliation) hasClaimMounted(tenant *corev1.Pod) bool {
	set := grant.Decode(tenant.Annotations[c.Names.Mounts])
	status, _ := grant.DecodeStatus(tenant.Annotations[c.Names.Ready])
	return status.Hash == set.Hash && slices.ContainsFunc(set.Mounts, func(m grant.Mount) bool {
		claim, _ := grant.SplitVolume(m.Source)
		return m.Kind == grant.KindVolume && claim == c.key.Name && slices.Contains(status.Mounted, m.Target)
	})
}

// predates reports whether a holder is older than a claim, and so has the volume of an earlier claim of the same name.
// A claim can be deleted while a holder uses it, if its finalizer is removed.
func predates(h *corev1.Pod, claim *corev1.PersistentVolumeClaim) bool {
	return h.CreationTimestamp.Before(&claim.CreationTimestamp)
}

// excludesOtherNodes reports whether a holder of the claim may keep it from a Pod on another node. A driver that does
// not attach can still lock its volume, or corrupt one that two nodes have mounted.
func (c *reconciliation) excludesOtherNodes(ctx context.Context, claim *corev1.PersistentVolumeClaim) bool {
	if slices.Contains(claim.Spec.AccessModes, corev1.ReadWriteMany) || isReadOnly(claim) {
		return false
	}
	volume, err := c.API.CoreV1().PersistentVolumes().Get(ctx, claim.Spec.VolumeName, metav1.GetOptions{})
	if err != nil {
		return true
	}
	isOnNode := volume.Spec.Local != nil || volume.Spec.HostPath != nil
	return !isOnNode
}

func isReadOnly(claim *corev1.PersistentVolumeClaim) bool {
	return !slices.ContainsFunc(claim.Spec.AccessModes, func(m corev1.PersistentVolumeAccessMode) bool { return m != corev1.ReadOnlyMany })
}

func isExclusive(claim *corev1.PersistentVolumeClaim) bool {
	return slices.Contains(claim.Spec.AccessModes, corev1.ReadWriteOncePod)
}

func storageClassOf(claim *corev1.PersistentVolumeClaim) string {
	return cmp.Or(claim.Annotations[corev1.BetaStorageClassAnnotation], ptr.Deref(claim.Spec.StorageClassName, ""))
}
