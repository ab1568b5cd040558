package install

import (
	"context"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"time"

	"helm.sh/helm/v4/pkg/kube"
	"helm.sh/helm/v4/pkg/release/common"
	release "helm.sh/helm/v4/pkg/release/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes/scheme"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

// goodLabel is the newest revision whose agents were seen ready on every node. Helm
// hands a release's labels on to its next revision, so a failed one knows it too.
const goodLabel = "node-mounts-good-revision"

// pendingBound is how long a release is believed to be at work. What is done while it
// is pending takes seconds: the rollout is waited for afterwards.
const pendingBound = time.Minute

// recoverUnfinished lets an installation go on from a release that Helm refuses to upgrade: one
// whose installation was killed, or one that `helm uninstall` has left, as the chart's
// hook refuses that while Pods have mounts.
func (h *Helm) recoverUnfinished(last *release.Release) error {
	switch {
	case last.Info.Status == common.StatusUninstalling:
		last.Info.Status = common.StatusDeployed
	case !last.Info.Status.IsPending():
		return nil
	case time.Since(last.Info.LastDeployed) < pendingBound:
		return cmdline.WithHint(
			fmt.Errorf("release %s is %s: another installation runs, or one was killed just now", ReleaseName, last.Info.Status),
			"repeat this command in a minute",
		)
	default:
		last.SetStatus(common.StatusFailed, "the installation was killed")
	}
	if err := h.cfg.Releases.Update(last); err != nil {
		return fmt.Errorf("going on from release %s, which was left unfinished: %w", ReleaseName, err)
	}
	return nil
}

// remember notes that the newest revision's agents were seen ready. It is for later
// hints alone, so a failure is told and stops nothing.
func (h *Helm) remember(tell func(string, ...any)) {
	last, err := h.lastRevision()
	if err == nil && last.Labels[goodLabel] != strconv.Itoa(last.Version) {
		last.Labels = labels.Merge(last.Labels, labels.Set{goodLabel: strconv.Itoa(last.Version)})
		err = h.cfg.Releases.Update(last)
	}
	if err != nil {
		tell("warning: that this revision is good could not be noted: %v", err)
	}
}

// back says how to return to what was: to the newest revision that was seen good, or
// to nothing.
func (h *Helm) back(t *plan) string {
	if t.last != nil {
		if version, err := strconv.Atoi(t.last.Labels[goodLabel]); err == nil {
			if _, err := h.cfg.Releases.Get(ReleaseName, version); err == nil {
				return fmt.Sprintf("mend it and repeat this command, or return to what was: `helm rollback %s %d -n %s`", ReleaseName, version, h.namespace)
			}
		}
	}
	return fmt.Sprintf("mend it and repeat this command, or take it away: `node-mounts uninstall -n %s`", h.namespace)
}

// upToDate tells whether a release is what would be made, and stands as it was applied.
func (h *Helm) upToDate(ctx context.Context, last, result *release.Release) (bool, error) {
	if last == nil || last.Info.Status != common.StatusDeployed ||
		last.Manifest != result.Manifest || last.Chart.Metadata.Version != result.Chart.Metadata.Version {
		return false, nil
	}
	objects, err := h.cfg.KubeClient.Build(strings.NewReader(last.Manifest), false)
	if err != nil {
		return false, fmt.Errorf("reading the release: %w", err)
	}
	// One after another: a few dozen at most.
	for _, o := range objects {
		body, err := runtime.Encode(unstructured.UnstructuredJSONScheme, o.Object)
		if err != nil {
			return false, fmt.Errorf("reading the release: %w", err)
		}
		if err := o.Get(); apierrors.IsNotFound(err) {
			return false, nil // somebody has deleted it
		} else if err != nil {
			return false, fmt.Errorf("looking for %s: %w", o.ObjectName(), err)
		}
		force := true // whoever has changed it: what matters is whether it is changed
		applied, err := o.Client.Patch(types.ApplyPatchType).
			NamespaceIfScoped(o.Namespace, o.Namespaced()).Resource(o.Mapping.Resource.Resource).Name(o.Name).
			VersionedParams(&metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}, Force: &force, FieldManager: kube.ManagedFieldsManager}, scheme.ParameterCodec).
			Body(body).Do(ctx).Get()
		switch {
		case apierrors.IsForbidden(err):
			return false, nil // the preflight says what is missing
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

// equalIgnoringMetadata compares two states of an object, but for its metadata: every write changes some
// of that, and Helm adds its own.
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
