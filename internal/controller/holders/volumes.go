package holders

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/component-helpers/scheduling/corev1/nodeaffinity"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

// checkVolume returns why a claim's volume must have no holder on the key's node. A grant waits for these
// requests, so they are concurrent.
func (c *reconciliation) checkVolume(ctx context.Context, volume *corev1.PersistentVolume) (obstacle, error) {
	var checks []func() (obstacle, error)
	for _, name := range c.SharedVolumeClaims {
		checks = append(checks, func() (obstacle, error) { return c.checkNotShared(ctx, volume, name) })
	}
	checks = append(checks,
		func() (obstacle, error) { return c.checkAttach(ctx, volume) },
		func() (obstacle, error) { return c.checkAffinity(ctx, volume) },
	)
	found := make([]obstacle, len(checks))
	errs := make([]error, len(checks))
	var wg sync.WaitGroup
	for i, check := range checks {
		wg.Go(func() { found[i], errs[i] = check() })
	}
	wg.Wait()
	if why := cmp.Or(found...); why.exists() {
		return why, nil
	}
	return obstacle{}, errors.Join(errs...)
}

// checkNotShared refuses a volume that is, or contains, the shared volume that a claim of the release's namespace is
// bound to. Such a volume would expose the files of all users.
func (c *reconciliation) checkNotShared(ctx context.Context, volume *corev1.PersistentVolume, sharedVolumeClaim string) (obstacle, error) {
	claim, err := c.API.CoreV1().PersistentVolumeClaims(c.ReleaseNamespace).Get(ctx, sharedVolumeClaim, metav1.GetOptions{})
	if err != nil {
		return obstacle{}, client.IgnoreNotFound(err)
	}
	if claim.Spec.VolumeName == "" {
		return obstacle{}, nil
	}
	sharedVolume, err := c.API.CoreV1().PersistentVolumes().Get(ctx, claim.Spec.VolumeName, metav1.GetOptions{})
	if err != nil {
		return obstacle{}, client.IgnoreNotFound(err)
	}
	if sharedVolume.Name == volume.Name || encloses(volume, sharedVolume) {
		return refusedAsShared(c.key.Name), nil
	}
	return obstacle{}, nil
}

func refusedAsShared(claim string) obstacle {
	return refused("the claim %s holds a shared volume of Node Mounts, with the files of all users: use the kind home or sharedFolder", claim)
}

// location is a directory of some storage system.
type location struct{ system, path string }

// locationsOf returns the names under which a volume's directory is known.
func locationsOf(volume *corev1.PersistentVolume) []location {
	v := volume.Spec
	switch {
	case v.NFS != nil:
		return []location{{"nfs " + strings.ToLower(v.NFS.Server), v.NFS.Path}}
	case v.HostPath != nil:
		return []location{{"node", v.HostPath.Path}}
	case v.Local != nil:
		return []location{{"node", v.Local.Path}}
	case v.CSI != nil:
		// Drivers append a subdirectory to a filesystem's handle with one of these separators.
		all := []location{{"csi " + v.CSI.Driver, strings.NewReplacer(":", "/", "#", "/").Replace(v.CSI.VolumeHandle)}}
		if a := v.CSI.VolumeAttributes; a["server"] != "" && a["share"] != "" { // csi-driver-nfs, whose handles are arbitrary
			all = append(all, location{"nfs " + strings.ToLower(a["server"]), path.Join(a["share"], cmp.Or(a["subdir"], a["subDir"]))})
		}
		return all
	}
	return nil
}

// encloses reports whether outer has the same directory as inner, or one of its ancestors.
func encloses(outer, inner *corev1.PersistentVolume) bool {
	directory := func(l location) string { return strings.TrimSuffix(path.Clean("/"+l.path), "/") + "/" }
	for _, o := range locationsOf(outer) {
		for _, i := range locationsOf(inner) {
			if o.system == i.system && strings.HasPrefix(directory(i), directory(o)) {
				return true
			}
		}
	}
	return false
}

// checkAttach refuses a volume that must be attached to the node.
func (c *reconciliation) checkAttach(ctx context.Context, volume *corev1.PersistentVolume) (obstacle, error) {
	v := volume.Spec
	switch {
	case v.CSI != nil:
		const attachesByDefault = true // Kubernetes attaches the volumes of a driver without a CSIDriver.
		return c.checkDriver(ctx, v.CSI.Driver, attachesByDefault)
	case v.AWSElasticBlockStore != nil, v.GCEPersistentDisk != nil, v.AzureDisk != nil, v.Cinder != nil, v.VsphereVolume != nil,
		v.PhotonPersistentDisk != nil, v.PortworxVolume != nil, v.RBD != nil, v.ISCSI != nil, v.FC != nil:
		return refused("the claim %s is a disk that must be attached to the node, which is not supported: mount it in the Pod's spec", c.key.Name), nil
	}
	return obstacle{}, nil
}

// checkDriver refuses a driver or provisioner whose volumes must be attached. attachesByDefault is what to assume
// if it has no CSIDriver.
func (c *reconciliation) checkDriver(ctx context.Context, name string, attachesByDefault bool) (obstacle, error) {
	if slices.Contains(c.AllowAttach, name) {
		return obstacle{}, nil
	}
	attaches := attachesByDefault
	mayHaveCSIDriver := !strings.Contains(name, "/") // A name such as rancher.io/local-path cannot be that of an object.
	if mayHaveCSIDriver {
		driver, err := c.API.StorageV1().CSIDrivers().Get(ctx, name, metav1.GetOptions{})
		switch {
		case err == nil:
			attaches = ptr.Deref(driver.Spec.AttachRequired, true)
		case !apierrors.IsNotFound(err):
			return obstacle{}, fmt.Errorf("reading the claim's CSIDriver: %w", err)
		}
	}
	if !attaches {
		return obstacle{}, nil
	}
	return refused("the claim %s is a disk that must be attached to the node (%s), which is not supported: "+
		"mount it in the Pod's spec, or add the driver to the chart's holders.allowAttach if it serves a shared filesystem", c.key.Name, name), nil
}

// isDiskProvisioner reports whether name is that of an in-tree provisioner of disks.
func isDiskProvisioner(name string) bool {
	plugin, inTree := strings.CutPrefix(name, "kubernetes.io/")
	return inTree && slices.Contains([]string{"aws-ebs", "gce-pd", "azure-disk", "cinder", "vsphere-volume", "portworx-volume", "rbd"}, plugin)
}

// checkAffinity refuses a volume whose node affinity excludes the key's node.
func (c *reconciliation) checkAffinity(ctx context.Context, volume *corev1.PersistentVolume) (obstacle, error) {
	required := ptr.Deref(volume.Spec.NodeAffinity, corev1.VolumeNodeAffinity{}).Required
	if required == nil {
		return obstacle{}, nil
	}
	node, err := c.node(ctx, c.key.Node)
	if err != nil {
		return obstacle{}, err
	}
	if matches, _ := nodeaffinity.NewLazyErrorNodeSelector(required).Match(node); matches { // an invalid term matches no node
		return obstacle{}, nil
	}
	return refused("the claim %s is only available on nodes with %s, and the Pod is on %s: use a Pod on such a node",
		c.key.Name, podinfo.Quote(describeSelector(required)), node.Name), nil
}

func describeSelector(selector *corev1.NodeSelector) string {
	var terms []string
	for _, term := range selector.NodeSelectorTerms {
		var all []string
		for _, r := range slices.Concat(term.MatchExpressions, term.MatchFields) {
			all = append(all, fmt.Sprintf("%s %s (%s)", r.Key, strings.ToLower(string(r.Operator)), strings.Join(r.Values, ", ")))
		}
		terms = append(terms, strings.Join(all, " and "))
	}
	return strings.Join(terms, " or ")
}
