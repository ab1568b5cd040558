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

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
)

const (
	crdName               = "podmounts.mounts.datalayer.io"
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

// orphanedCRD returns the CRD if this release should install it and an uninstalled one
// still owns it, and nil otherwise. The chart leaves another release's CRD alone, so it
// would never be upgraded again.
func (c Cluster) orphanedCRD(ctx context.Context, pl *plan) (*metav1.PartialObjectMetadata, error) {
	if lookupValue(pl.allValues, "controller.enabled") != true || lookupValue(pl.allValues, "controller.crds") != true {
		return nil, nil
	}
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
		c.progressf("warning: the CRD is not upgraded: it belongs to release %s in namespace %s, which you may not read", name, namespace)
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("reading release %s in namespace %s, which owns the CRD: %w", name, namespace, err)
	case len(revisions.Items) > 0:
		return nil, nil
	}
	return crd, nil
}

// adoptCRD makes this release the owner of an orphaned CRD. Its objects are not touched.
func (c Cluster) adoptCRD(ctx context.Context, pl *plan) error {
	if pl.orphanedCRD == nil {
		return nil
	}
	crds, err := c.Helm.crds()
	if err != nil {
		return err
	}
	c.progressf("adopting the CRD of the uninstalled release in %s", pl.orphanedCRD.Annotations[agentclient.ReleaseNamespaceAnnotation])
	patch := fmt.Sprintf(`{"metadata": {"annotations": {%q: %q, %q: %q}}}`, releaseNameAnnotation, ReleaseName, agentclient.ReleaseNamespaceAnnotation, c.Helm.namespace)
	if _, err := crds.Patch(ctx, crdName, types.MergePatchType, []byte(patch), metav1.PatchOptions{FieldManager: kube.ManagedFieldsManager}); err != nil {
		return fmt.Errorf("adopting the CRD %s: %w", crdName, err)
	}
	return nil
}
