package install

import (
	"context"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// hasHolders reports whether a release with these values has a controller that manages holders.
func hasHolders(all map[string]any) bool {
	return lookupValue(all, grant.VolumesValue) == true || lookupValue(all, grant.ImagesValue) == true
}

// deleteOrphanedHolders deletes the holders that the controller no longer manages after an upgrade.
// They belong to their Node, so nothing else would.
func (c Cluster) deleteOrphanedHolders(ctx context.Context, pl *plan) error {
	if !hasHolders(pl.oldValues) {
		return nil
	}
	served := servedNamespaces(pl.allValues)
	return c.deleteHolders(ctx, servedNamespaces(pl.oldValues), func(p *corev1.Pod) bool {
		value := grant.ImagesValue
		if holdsClaim(p) {
			value = grant.VolumesValue
		}
		return served.has(p.Namespace) && lookupValue(pl.allValues, value) == true
	})
}

func holdsClaim(p *corev1.Pod) bool {
	for _, v := range p.Spec.Volumes {
		if v.Name == holder.Volume {
			return v.PersistentVolumeClaim != nil
		}
	}
	return false
}

// DeleteHolders deletes the holders in these namespaces; "" means all. It does not wait, because a
// holder exits only after its last mount is gone. The chart's post-delete hook calls it, with
// permission only to list and delete Pods.
func (c Cluster) DeleteHolders(ctx context.Context, in []string) error {
	return c.deleteHolders(ctx, in, func(*corev1.Pod) bool { return false })
}

func (c Cluster) deleteHolders(ctx context.Context, in namespaces, keep func(*corev1.Pod) bool) error {
	for _, namespace := range in {
		if err := c.deleteHoldersIn(ctx, namespace, keep); err != nil {
			return cmdline.WithHint(fmt.Errorf("deleting the holders of volumes and images: %w", err),
				"delete the rest with `kubectl delete pods -A -l "+holder.Label+" --wait=false`; that breaks no mount")
		}
	}
	return nil
}

func (c Cluster) deleteHoldersIn(ctx context.Context, namespace string, keep func(*corev1.Pod) bool) error {
	list, err := c.Client.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{LabelSelector: holder.Label})
	if err != nil {
		return err
	}
	for i := range list.Items {
		p := &list.Items[i]
		if !podinfo.IsHolder(p) || p.DeletionTimestamp != nil || keep(p) {
			continue
		}
		c.progressf("deleting the holder %s/%s", p.Namespace, p.Name)
		if err := c.Client.CoreV1().Pods(p.Namespace).Delete(ctx, p.Name, metav1.DeleteOptions{}); err != nil && !apierrors.IsNotFound(err) {
			return err
		}
	}
	return nil
}
