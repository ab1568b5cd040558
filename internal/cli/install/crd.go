package install

import (
	"context"
	"fmt"

	"helm.sh/helm/v4/pkg/kube"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/metadata"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
)

const (
	crdGroup              = "apiextensions.k8s.io"
	crdResource           = "customresourcedefinitions"
	releaseNameAnnotation = "meta.helm.sh/release-name"
)

func (h *Helm) crds() (metadata.ResourceInterface, error) {
	client, err := metadata.NewForConfig(h.getter.config)
	if err != nil {
		return nil, err
	}
	return client.Resource(schema.GroupVersionResource{Group: crdGroup, Version: "v1", Resource: crdResource}), nil
}

// orphanedCRDs returns the CRDs that this release should install and an uninstalled one still owns. The chart
// leaves another release's CRD alone, so it would never be upgraded again.
func (c Cluster) orphanedCRDs(ctx context.Context, pl *plan) (orphans []*metav1.PartialObjectMetadata, err error) {
	if lookupValue(pl.allValues, "controller.enabled") != true || lookupValue(pl.allValues, "controller.crds") != true {
		return nil, nil
	}
	for _, resource := range []string{"podmounts", "mountsnapshots", "mountpolicies"} {
		crd, err := c.orphanedCRD(ctx, resource+"."+v1alpha1.GroupVersion.Group)
		if err != nil {
			return nil, err
		}
		if crd != nil {
			orphans = append(orphans, crd)
		}
	}
	return orphans, nil
}

// orphanedCRD returns a CRD if an uninstalled release owns it, and nil otherwise.
func (c Cluster) orphanedCRD(ctx context.Context, crdName string) (*metav1.PartialObjectMetadata, error) {
	crds, err := c.Helm.crds()
	if err != nil {
		return nil, err
	}
	crd, err := crds.Get(ctx, crdName, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("getting the CRD %s: %w", crdName, err)
	}
	name, namespace := crd.Annotations[releaseNameAnnotation], crd.Annotations[agentclient.ReleaseNamespaceAnnotation]
	if name == "" || namespace == "" || name == ReleaseName && namespace == c.Helm.namespace {
		return nil, nil
	}
	// With --keep-history, the revisions of an uninstalled release remain.
	revisions, err := c.Client.CoreV1().Secrets(namespace).List(ctx, metav1.ListOptions{
		LabelSelector: "owner=helm,name=" + name + ",status notin (uninstalled,superseded)",
	})
	switch {
	case apierrors.IsForbidden(err):
		c.progressf("warning: the CRD %s is not upgraded: it belongs to release %s in namespace %s, which you may not read", crdName, name, namespace)
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("reading release %s in namespace %s, which owns the CRD: %w", name, namespace, err)
	case len(revisions.Items) > 0:
		return nil, nil
	}
	return crd, nil
}

// adoptCRDs makes this release the owner of the orphaned CRDs. Their objects are not touched.
func (c Cluster) adoptCRDs(ctx context.Context, pl *plan) error {
	for _, crd := range pl.orphanedCRDs {
		crds, err := c.Helm.crds()
		if err != nil {
			return err
		}
		c.progressf("adopting the CRD %s of the uninstalled release in %s", crd.Name, crd.Annotations[agentclient.ReleaseNamespaceAnnotation])
		patch := fmt.Sprintf(`{"metadata": {"annotations": {%q: %q, %q: %q}}}`, releaseNameAnnotation, ReleaseName, agentclient.ReleaseNamespaceAnnotation, c.Helm.namespace)
		if _, err := crds.Patch(ctx, crd.Name, types.MergePatchType, []byte(patch), metav1.PatchOptions{FieldManager: kube.ManagedFieldsManager}); err != nil {
			return fmt.Errorf("adopting the CRD %s: %w", crd.Name, err)
		}
	}
	return nil
}

// listObjects returns the objects of one of our resources in some namespaces, as NAMESPACE/NAME. It returns none if
// there is no such CRD.
func (c Cluster) listObjects(ctx context.Context, resource string, in namespaces) (names []string, err error) {
	client, err := metadata.NewForConfig(c.Helm.getter.config)
	if err != nil {
		return nil, err
	}
	for _, namespace := range in {
		list, err := client.Resource(v1alpha1.GroupVersion.WithResource(resource)).Namespace(namespace).List(ctx, metav1.ListOptions{})
		if apierrors.IsNotFound(err) {
			return nil, nil
		}
		if err != nil {
			return names, err
		}
		for _, o := range list.Items {
			names = append(names, o.Namespace+"/"+o.Name)
		}
	}
	return names, nil
}

// listSnapshots returns the MountSnapshots in some namespaces, and warns if it cannot list them.
func (c Cluster) listSnapshots(ctx context.Context, in namespaces) []string {
	names, err := c.listObjects(ctx, "mountsnapshots", in)
	if err != nil {
		c.progressf("warning: cannot list the MountSnapshots, which remain: %v", err)
	}
	return names
}
