package install

import (
	"context"
	"fmt"
	"reflect"
	"strings"
	"time"

	"helm.sh/helm/v4/pkg/kube"
	"helm.sh/helm/v4/pkg/release/common"
	release "helm.sh/helm/v4/pkg/release/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes/scheme"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

// recoverUnfinished resets the status of a release that Helm would refuse to upgrade:
// "uninstalling", left by a `helm uninstall` that the chart's pre-delete hook rejected, or
// pending, left by an install that was killed. A release is pending during Helm's wait, so
// it counts as abandoned only a minute after the timeout.
func (h *Helm) recoverUnfinished(last *release.Release, timeout time.Duration) error {
	remaining := time.Until(last.Info.LastDeployed.Add(timeout + time.Minute))
	switch {
	case last.Info.Status == common.StatusUninstalling:
		last.Info.Status = common.StatusDeployed
	case !last.Info.Status.IsPending():
		return nil
	case remaining > 0:
		return cmdline.WithHint(
			fmt.Errorf("release %s is %s: another install is running, or was killed recently", ReleaseName, last.Info.Status),
			fmt.Sprintf("run this command again in %s; if no other install is running, a lower --timeout shortens that", remaining.Round(time.Second)),
		)
	default:
		last.SetStatus(common.StatusFailed, "the install was killed")
	}
	if err := h.cfg.Releases.Update(last); err != nil {
		return fmt.Errorf("resetting the status of the unfinished release %s: %w", ReleaseName, err)
	}
	return nil
}

// upToDate reports whether the last revision is deployed, equals the rendered one, and
// its objects have not been modified or deleted since.
func (h *Helm) upToDate(ctx context.Context, last, result *release.Release) (bool, error) {
	if last == nil || last.Info.Status != common.StatusDeployed ||
		last.Manifest != result.Manifest || last.Chart.Metadata.Version != result.Chart.Metadata.Version {
		return false, nil
	}
	objects, err := h.cfg.KubeClient.Build(strings.NewReader(last.Manifest), false)
	if err != nil {
		return false, fmt.Errorf("reading the release: %w", err)
	}
	// Sequential requests are fast enough for a few dozen objects.
	for _, o := range objects {
		body, err := runtime.Encode(unstructured.UnstructuredJSONScheme, o.Object)
		if err != nil {
			return false, fmt.Errorf("reading the release: %w", err)
		}
		if err := o.Get(); apierrors.IsNotFound(err) {
			return false, nil // deleted outside Helm
		} else if err != nil {
			return false, fmt.Errorf("getting %s: %w", o.ObjectName(), err)
		}
		force := true // report a difference even if another manager owns the field
		applied, err := o.Client.Patch(types.ApplyPatchType).
			NamespaceIfScoped(o.Namespace, o.Namespaced()).Resource(o.Mapping.Resource.Resource).Name(o.Name).
			VersionedParams(&metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}, Force: &force, FieldManager: kube.ManagedFieldsManager}, scheme.ParameterCodec).
			Body(body).Do(ctx).Get()
		switch {
		case apierrors.IsForbidden(err):
			return false, nil // the upgrade reports the missing permission
		case err != nil:
			return false, fmt.Errorf("comparing %s with the release: %w", o.ObjectName(), err)
		}
		alike, err := equalIgnoringMetadata(o.Object, applied)
		if err != nil || !alike {
			return false, err
		}
	}
	return true, nil
}

// equalIgnoringMetadata compares two versions of an object. Metadata is ignored because every write
// changes it, and Helm adds labels and annotations.
func equalIgnoringMetadata(a, b runtime.Object) (bool, error) {
	var contents [2]map[string]any
	for i, o := range []runtime.Object{a, b} {
		content, err := runtime.DefaultUnstructuredConverter.ToUnstructured(o)
		if err != nil {
			return false, fmt.Errorf("comparing with the release: %w", err)
		}
		delete(content, "metadata")
		contents[i] = content
	}
	return reflect.DeepEqual(contents[0], contents[1]), nil
}
