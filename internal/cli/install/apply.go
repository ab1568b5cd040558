package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/fluxcd/cli-utils/pkg/kstatus/polling/statusreaders"
	"github.com/fluxcd/cli-utils/pkg/kstatus/status"
	"helm.sh/helm/v4/pkg/action"
	"helm.sh/helm/v4/pkg/kube"
	"helm.sh/helm/v4/pkg/release/common"
	release "helm.sh/helm/v4/pkg/release/v1"
	"helm.sh/helm/v4/pkg/storage/driver"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/cli-runtime/pkg/resource"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

const forbiddenHint = "install as a cluster administrator: the chart has cluster-scoped objects and roles; `kubectl auth can-i --list` shows your permissions"

// apply has Helm install or upgrade the release and wait until its objects are ready.
// Meanwhile it prints the events that explain a delay.
func (c Cluster) apply(ctx context.Context, r Request, pl *plan, report *Report) error {
	if pl.unchanged {
		c.progressf("nothing to change: revision %d is up to date", pl.last.Version)
		report.Revision, report.Change = pl.last.Version, Unchanged
	} else {
		c.progressf("applying %s and waiting up to %s for the Pods", cmdline.Plural(len(pl.objects), "object", "objects"), r.Timeout)
	}
	if pl.nodesDown = c.countNodesDown(ctx, pl); pl.nodesDown > 0 {
		c.progressf("not waiting for %s whose status is not Ready", cmdline.Plural(int(pl.nodesDown), "node", "nodes"))
	}
	stopEvents := c.reportEvents(ctx, pl.agent)
	rel, err := c.Helm.applyAndWait(ctx, r, pl)
	problems := stopEvents()
	if rel != nil {
		report.Revision, report.Change = rel.Version, Installed
		if installed(pl.last) {
			report.Change = Upgraded
		}
	}
	if err == nil {
		return nil
	}
	if ctx.Err() != nil && strings.Contains(err.Error(), ctx.Err().Error()) { // Helm does not always wrap it
		return ctx.Err()
	}

	// Helm's error for an object that is not ready has no type.
	notReady := strings.Contains(err.Error(), " not ready. status: ")
	errs := cmdline.ErrorList{applyError(err)}
	if notReady {
		reason := strings.TrimSuffix(err.Error(), "\n"+context.DeadlineExceeded.Error())
		errs = append(problems, fmt.Errorf("%w (--timeout %s): %s", ErrTimeout, r.Timeout, reason))
		// Only the checks show why a running agent is not ready, and a rollback replaces it.
		// Without a running agent, they would only bury the events.
		if len(problems) == 0 || c.anyAgentRuns(ctx, pl) {
			_ = c.verify(ctx, r, pl, report)
		}
	}
	if rel != nil && rel.Info.Status == common.StatusFailed {
		errs = append(errs, c.Helm.rollBack(rel, pl, notReady))
	}
	return errs
}

// anyAgentRuns reports whether a Pod of the agents' DaemonSet is in the phase Running.
func (c Cluster) anyAgentRuns(ctx context.Context, pl *plan) bool {
	pods, err := c.Client.CoreV1().Pods(pl.agent.Namespace).List(ctx, metav1.ListOptions{
		LabelSelector: metav1.FormatLabelSelector(pl.agent.Spec.Selector), FieldSelector: "status.phase=Running",
	})
	return err == nil && len(pods.Items) > 0
}

// applyAndWait returns the new revision, or nil if none was created.
func (h *Helm) applyAndWait(ctx context.Context, r Request, pl *plan) (*release.Release, error) {
	if !pl.unchanged {
		return h.run(ctx, r, pl, action.DryRunNone)
	}
	objects, err := h.cfg.KubeClient.Build(strings.NewReader(pl.last.Manifest), false)
	if err != nil {
		return nil, err
	}
	waiter, err := h.cfg.KubeClient.(kube.InterfaceWaitOptions).GetWaiterWithOptions(kube.StatusWatcherStrategy, waitOptions(ctx, pl)...)
	if err != nil {
		return nil, err
	}
	return nil, waiter.Wait(objects, r.Timeout)
}

// applyError adds a hint to an error from sending the objects to the API server.
func applyError(err error) error {
	hint := ""
	switch {
	case apierrors.IsConflict(err):
		hint = "another field manager owns these fields: put their values into the release with --set, or overwrite them with --force-conflicts"
	case apierrors.IsForbidden(err):
		hint = forbiddenHint
	}
	return cmdline.WithHint(fmt.Errorf("applying the release: %w", err), hint)
}

// countNodesDown counts the nodes that should run an agent and are not Ready. It returns 0 if the
// nodes cannot be listed, so that the wait is then for all of them.
func (c Cluster) countNodesDown(ctx context.Context, pl *plan) (down int64) {
	nodes, err := c.Client.CoreV1().Nodes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return 0
	}
	for _, node := range nodes.Items {
		ready := slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
			return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
		})
		if !ready && agentclient.Covers(pl.agent.Spec.Template.Spec, &node) {
			down++
		}
	}
	return down
}

// waitOptions configures Helm's wait, which ends when ctx is canceled.
func waitOptions(ctx context.Context, pl *plan) []kube.WaitOption {
	// The watcher passes objects to the reader, so the reader needs no RESTMapper.
	reader := statusreaders.NewGenericStatusReader(nil, pl.computeStatus)
	return []kube.WaitOption{kube.WithWaitContext(ctx), kube.WithKStatusReaders(reader)}
}

// computeStatus is Helm's readiness rule, without two waits that would always time out: for a
// DaemonSet's Pods on nodes that are down, and for the Pods of an OnDelete DaemonSet (supervisor,
// claim holder) to be replaced.
func (pl *plan) computeStatus(u *unstructured.Unstructured) (*status.Result, error) {
	if u.GetKind() != "DaemonSet" {
		return status.Compute(u)
	}
	u = u.DeepCopy()
	desired, _, _ := unstructured.NestedInt64(u.Object, "status", "desiredNumberScheduled")
	for _, field := range []string{"numberReady", "numberAvailable", "updatedNumberScheduled"} {
		count, _, _ := unstructured.NestedInt64(u.Object, "status", field)
		setValue(u.Object, "status."+field, count+pl.nodesDown)
	}
	if stringValue(u.Object, "spec.updateStrategy.type") == "OnDelete" {
		setValue(u.Object, "status.updatedNumberScheduled", desired)
	}
	return status.Compute(u)
}

// rollBack handles a failed revision and returns an error that describes the state of the
// release. applied reports whether all objects were applied and only the wait failed.
//
// Helm's RollbackOnFailure is not used because it cannot be made conditional. It would
// also run after Ctrl-C, remove agents that already have mounts, and delete the relay's
// claim.
func (h *Helm) rollBack(failed *release.Release, pl *plan, applied bool) error {
	keep := func(reason string) error {
		return cmdline.WithHint(fmt.Errorf("revision %d stays applied: %s", failed.Version, reason),
			fmt.Sprintf("fix the cause and run this command again, or remove the release: `node-mounts uninstall -n %s`", h.namespace))
	}
	found, err := h.cfg.Releases.Deployed(ReleaseName)
	switch {
	case errors.Is(err, driver.ErrNoDeployedReleases) && (applied || installed(pl.last)):
		// Do not uninstall: the agents on some nodes may have mounts by now.
		return keep("there is no working revision to roll back to")
	case errors.Is(err, driver.ErrNoDeployedReleases):
		return h.deletePartialInstall(failed)
	case err != nil:
		return fmt.Errorf("finding the revision to roll back to: %w", err)
	}
	target, err := asV1Release(found)
	if err != nil {
		return err
	}
	_, targetValues, err := releaseSettings(target)
	if err != nil {
		return err
	}
	if pl.last.Version != target.Version {
		// That revision was interrupted or kept, and may have been in effect for weeks.
		return keep(fmt.Sprintf("a rollback to revision %d would also undo revision %d", target.Version, pl.last.Version))
	}
	if risk := rollbackRisk(pl.allValues, targetValues); applied && risk != "" {
		return keep(risk)
	}
	rollback := action.NewRollback(h.cfg)
	rollback.Version, rollback.MaxHistory, rollback.WaitStrategy = target.Version, maxHistory, kube.HookOnlyStrategy
	if err := rollback.Run(ReleaseName); err != nil {
		return fmt.Errorf("rolling back to revision %d: %w", target.Version, err)
	}
	restored := ""
	if changes := diffValues(pl.allValues, targetValues, ""); len(changes) > 0 { // such as a removed writer
		restored = ", which changes " + strings.Join(changes, ", ")
	}
	return cmdline.WithHint(fmt.Errorf("the release was rolled back to revision %d%s", target.Version, restored),
		"fix the cause and run this command again with the same values")
}

// rollbackRisk returns why the values that were in effect during the wait must not be replaced by
// those of target, or "". A rollback runs neither checkSafeToChange nor checkGrants.
func rollbackRisk(current, target map[string]any) string {
	served, targetServed := servedNamespaces(current), servedNamespaces(target)
	unguardedLabel := func(key string) bool { return !slices.Contains(userLabels(current), key) }
	switch {
	case len(unsafeChanges(current, target)) > 0, len(served.without(targetServed)) > 0:
		return "after a rollback, the agents would not find the mounts created during the wait"
	case replacesExtraClaim(current, target):
		return "after a rollback, home folders created during the wait would be on another claim"
	case len(targetServed.without(served)) > 0, slices.ContainsFunc(userLabels(target), unguardedLabel):
		return "a rollback would trust grants or user labels that no admission policy checked during the wait"
	}
	return ""
}

// deletePartialInstall deletes the objects of a first install that the API server rejected
// in part: its agents could otherwise run without the admission policies. Claims and the
// CRD stay, because they may have existed before and hold data.
func (h *Helm) deletePartialInstall(failed *release.Release) error {
	objects, err := h.cfg.KubeClient.Build(strings.NewReader(failed.Manifest), false)
	if err != nil {
		return fmt.Errorf("reading the release: %w", err)
	}
	objects = objects.Filter(func(o *resource.Info) bool {
		kind := o.Mapping.GroupVersionKind.Kind
		return kind != "PersistentVolumeClaim" && kind != "CustomResourceDefinition" && !apierrors.IsNotFound(o.Get())
	})
	var errs []error
	if len(objects) > 0 {
		_, errs = h.cfg.KubeClient.Delete(objects, metav1.DeletePropagationBackground)
	}
	failed.Info.Status = common.StatusUninstalled
	if err := errors.Join(append(errs, h.cfg.Releases.Update(failed))...); err != nil {
		return fmt.Errorf("deleting the partly installed release: %w", err)
	}
	return errors.New("the partly installed release was deleted")
}
