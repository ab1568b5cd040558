package install

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log"
	"log/slog"
	"slices"
	"strings"

	"helm.sh/helm/v4/pkg/action"
	helmcommon "helm.sh/helm/v4/pkg/chart/common"
	chart "helm.sh/helm/v4/pkg/chart/v2"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/kube"
	releases "helm.sh/helm/v4/pkg/release"
	"helm.sh/helm/v4/pkg/release/common"
	release "helm.sh/helm/v4/pkg/release/v1"
	"helm.sh/helm/v4/pkg/storage/driver"
	appsv1 "k8s.io/api/apps/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/rest"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/verify"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// maxHistory is the number of revisions to keep, as in the helm command.
const maxHistory = 10

// offlineKubeVersion is the version that Render assumes: the oldest that serves every API in the
// chart. Helm's default is the version it was compiled with, or 1.20.
const offlineKubeVersion = "v1.30.0"

// Helm manages the release in one namespace. It stores it like the helm command, so `helm list`,
// `upgrade`, `rollback` and `uninstall` work on it.
type Helm struct {
	cfg       *action.Configuration
	getter    *restClientGetter
	namespace string
}

// NewHelm returns a Helm that writes its log to logs. It does not contact the API server.
func NewHelm(cfg *rest.Config, namespace string, logs io.Writer) (*Helm, error) {
	// With any other field manager, server-side apply would report conflicts to the next `helm
	// upgrade`.
	kube.ManagedFieldsManager = "helm"
	// Parts of Helm write to the standard logger regardless of the configured one.
	log.SetOutput(logs)
	handler := slog.NewTextHandler(logs, nil)
	h := &Helm{cfg: action.NewConfiguration(action.ConfigurationSetLogger(handler)), namespace: namespace}
	var err error
	if h.getter, err = newRESTClientGetter(cfg, namespace); err == nil {
		err = h.cfg.Init(h.getter, namespace, "secrets")
	}
	if err != nil {
		return nil, fmt.Errorf("initializing Helm: %w", err)
	}
	return h, nil
}

// plan describes what an install would do.
type plan struct {
	values       map[string]any // stored with the release
	allValues    map[string]any // values merged with the chart's defaults
	settings     Serving
	last         *release.Release
	oldSettings  Serving        // settings of last
	oldValues    map[string]any // allValues of last
	changes      []string       // changed values, as "name: old -> new"
	unchanged    bool
	objects      []unstructured.Unstructured
	agent        *appsv1.DaemonSet
	nodesDown    int64                           // nodes that should run an agent and are not Ready
	orphanedCRDs []*metav1.PartialObjectMetadata // the CRDs to adopt
}

// prepare renders the chart for this cluster and compares it with the installed release.
func (c Cluster) prepare(ctx context.Context, r Request) (*plan, error) {
	h := c.Helm
	loaded, err := loadChart(r.Chart)
	if err != nil {
		return nil, err
	}
	pl := &plan{values: r.Values}
	if _, err = coalesceAndValidate(loaded, pl.values); err != nil { // fail before the first request
		return nil, err
	}
	if pl.last, err = h.lastRevision(); err != nil {
		return nil, err
	}
	if installed(pl.last) && !r.ResetValues {
		pl.values = loader.MergeMaps(pl.last.Config, pl.values)
	}
	if pl.values, err = c.withInstaller(ctx, pl.values); err != nil {
		return nil, err
	}
	if pl.allValues, err = coalesceAndValidate(loaded, pl.values); err != nil {
		return nil, err
	}
	if err := checkEffective(r.Values, pl.allValues); err != nil {
		return nil, err
	}
	if installed(pl.last) {
		if err := h.recoverUnfinished(pl.last, r.Timeout); err != nil {
			return nil, err
		}
		if err := pl.compare(loaded); err != nil {
			return nil, err
		}
	}
	pl.settings = settingsFromValues(pl.allValues, h.namespace)
	result, err := h.run(ctx, r, pl, action.DryRunServer)
	if err != nil {
		return nil, c.renderError(ctx, pl, err)
	}
	if pl.objects, err = parseManifest(result.Manifest, h.namespace); err != nil {
		return nil, err
	}
	if pl.agent, err = findAgent(pl.objects); err != nil {
		return nil, err
	}
	if pl.orphanedCRDs, err = c.orphanedCRDs(ctx, pl); err != nil {
		return nil, err
	}
	if len(pl.changes) == 0 && len(pl.orphanedCRDs) == 0 {
		pl.unchanged, err = h.upToDate(ctx, pl.last, result)
	}
	return pl, err
}

// compare records the differences from the installed release.
func (pl *plan) compare(c *chart.Chart) (err error) {
	if pl.oldSettings, pl.oldValues, err = releaseSettings(pl.last); err != nil {
		return err
	}
	pl.changes = diffValues(pl.oldValues, pl.allValues, "")
	if before, after := pl.last.Chart.Metadata.Version, c.Metadata.Version; before != after {
		pl.changes = append([]string{"version: " + before + " -> " + after}, pl.changes...)
	}
	return nil
}

// settingsFromValues derives the settings for verify from the chart's merged values.
func settingsFromValues(all map[string]any, namespace string) Serving {
	sandboxed, _, _ := unstructured.NestedStringSlice(all, "nodeMountGateway", "sandboxedRuntimes")
	actions, _, _ := unstructured.NestedStringSlice(all, "admission", "grants", "actions")
	return Serving{
		OpenGrants: lookupValue(all, "admission.grants.enabled") != true || !slices.Contains(actions, "Deny"),
		Names:      grant.NamesFor(stringValue(all, prefixValue)), Volume: stringValue(all, "nodeMountGateway.volumeName"),
		AgentNamespace: namespace, SandboxedRuntimes: sandboxed,
		AgentOnly: true, Operator: verify.DefaultOperator, RuntimeAccount: verify.DefaultRuntimeAccount, Companions: []string{client.DefaultCompanion},
	}
}

// renderError adds a hint and an exit code to the error of a dry run.
func (c Cluster) renderError(ctx context.Context, pl *plan, err error) error {
	if apierrors.IsForbidden(err) {
		return cmdline.WithHint(err, forbiddenHint)
	}
	if apierrors.IsUnauthorized(err) {
		return err
	}
	if strings.Contains(err.Error(), "invalid ownership metadata") {
		return c.Helm.ownershipError(err)
	}
	if rejected := templateError(err); rejected.Error() != err.Error() {
		// A plain `install` fails here, for lack of a claim, if -n was forgotten.
		if others := c.otherReleaseNamespaces(ctx); !installed(pl.last) && len(others) > 0 {
			return cmdline.Usage(rejected, fmt.Sprintf("the release is installed in namespace %s: to upgrade it, add -n %s", strings.Join(others, ", "), others[0]))
		}
		return cmdline.Usage(rejected, valuesHint)
	}
	return cmdline.WithHint(fmt.Errorf("rendering the release: %w", err), "check --set, --values and the environment variables: `node-mounts install --dry-run` renders without a cluster")
}

// templateError extracts the message of a template's `fail` from Helm's error, without the
// template's name and position. It returns other errors unchanged.
func templateError(err error) error {
	if _, refusal, found := strings.Cut(err.Error(), "execution error at ("); found {
		if _, refusal, found = strings.Cut(refusal, "): "); found {
			return errors.New(refusal)
		}
	}
	return err
}

// lastRevision returns the newest revision of the release, or nil if there is none.
func (h *Helm) lastRevision() (*release.Release, error) {
	found, err := h.cfg.Releases.Last(ReleaseName)
	switch {
	case errors.Is(err, driver.ErrReleaseNotFound):
		return nil, nil
	case err != nil:
		err = fmt.Errorf("reading the release %s in namespace %s: %w", ReleaseName, h.namespace, err)
		if apierrors.IsForbidden(err) {
			err = cmdline.WithHint(err, "releases are Secrets: you need get, list, create, update and delete on secrets in that namespace")
		}
		return nil, err
	}
	return asV1Release(found)
}

func asV1Release(found releases.Releaser) (*release.Release, error) {
	r, ok := found.(*release.Release)
	if !ok {
		return nil, fmt.Errorf("the release %s has the unsupported type %T", ReleaseName, found)
	}
	return r, nil
}

// installed reports whether there is a release to upgrade.
func installed(last *release.Release) bool {
	return last != nil && last.Info.Status != common.StatusUninstalled
}

// run installs or upgrades the release and, except in a dry run, waits until it is ready.
// With an error it also returns the new revision if there is one. The caller must have
// validated the values.
func (h *Helm) run(ctx context.Context, r Request, pl *plan, dry action.DryRunStrategy) (*release.Release, error) {
	c, err := loadChart(r.Chart) // Helm modifies the chart
	if err != nil {
		return nil, err
	}
	waitOpts := waitOptions(ctx, pl)
	if dry == action.DryRunNone {
		// Ctrl-C ends only the wait. Applying takes seconds, and must not stop halfway.
		ctx = context.WithoutCancel(ctx)
	}
	// Helm's OpenAPI validation downloads megabytes of schemas, and server-side apply
	// rejects unknown fields anyway.
	var result releases.Releaser
	if installed(pl.last) {
		up := action.NewUpgrade(h.cfg)
		up.Namespace, up.DryRunStrategy = h.namespace, dry
		up.ResetValues = true // prepare has merged the old values
		up.Timeout, up.WaitStrategy, up.WaitOptions = r.Timeout, kube.StatusWatcherStrategy, waitOpts
		up.MaxHistory, up.ForceConflicts = maxHistory, r.ForceConflicts
		up.SkipSchemaValidation, up.DisableOpenAPIValidation = true, true
		result, err = up.RunWithContext(ctx, ReleaseName, c, pl.values)
	} else {
		in := action.NewInstall(h.cfg)
		if in.KubeVersion, err = helmcommon.ParseKubeVersion(offlineKubeVersion); err != nil {
			return nil, err
		}
		in.ReleaseName, in.Namespace, in.DryRunStrategy = ReleaseName, h.namespace, dry
		in.ForceConflicts = r.ForceConflicts
		in.Replace = pl.last != nil // uninstalled, with its history kept
		in.Timeout, in.WaitStrategy, in.WaitOptions = r.Timeout, kube.StatusWatcherStrategy, waitOpts
		in.SkipSchemaValidation, in.DisableOpenAPIValidation = true, true
		result, err = in.RunWithContext(ctx, c, pl.values)
	}
	if err != nil {
		failed, _ := result.(*release.Release)
		return failed, err
	}
	return asV1Release(result)
}

// Render returns the chart's manifests without contacting a cluster. Templates that depend on an
// API see only the built-in APIs of Kubernetes.
func Render(ctx context.Context, from fs.FS, namespace string, values map[string]any) (string, error) {
	if err := ValidateValues(from, values); err != nil {
		return "", err
	}
	h := &Helm{cfg: action.NewConfiguration(action.ConfigurationSetLogger(slog.DiscardHandler)), namespace: namespace}
	result, err := h.run(ctx, Request{Chart: from}, &plan{values: values}, action.DryRunClient)
	if err != nil {
		return "", cmdline.Usage(templateError(err), valuesHint)
	}
	return strings.TrimLeft(result.Manifest, "\n"), nil
}
