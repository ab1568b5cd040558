package verify

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/contract/cachereport"
)

// cachingControllers returns the Deployments of the MountBinding controller and of the workspace controller.
func (f Facts) cachingControllers() []appsv1.Deployment {
	return slices.DeleteFunc(slices.Clone(f.Deployments.Value), func(d appsv1.Deployment) bool {
		component := d.Labels[agentclient.ComponentLabel]
		return component != "controller" && component != workspacesComponent
	})
}

// checkCaches shows what the leader of each controller reports about its cache of API objects.
func checkCaches(f Facts) []Result {
	switch {
	case f.Deployments.Err != nil:
		return readFailure("the release's workloads", f.Deployments.Err)
	case f.Leases.Err != nil:
		return readFailure("the controllers' Leases", f.Leases.Err)
	case len(f.cachingControllers()) == 0:
		return single(Skip, "there is no controller")
	}
	var all []Result
	for _, d := range f.cachingControllers() {
		r := f.checkCache(d)
		r.Detail = d.Labels[agentclient.ComponentLabel] + ": " + r.Detail
		all = append(all, r)
	}
	return all
}

func (f Facts) checkCache(d appsv1.Deployment) Result {
	if d.Status.ReadyReplicas == 0 {
		return Result{Status: Skip, Detail: "no replica is ready"}
	}
	text, reported := f.cacheReportOf(d)
	if !reported {
		return Result{Status: Warn, Detail: "no replica has become the leader", Hint: "An election takes up to 15 seconds. If it lasts, see the controller's log."}
	}
	var report cachereport.Report
	if err := json.Unmarshal([]byte(text), &report); err != nil {
		return Result{Status: Fail, Detail: "its report cannot be read: " + oneLine(err), Hint: "Use the node-mounts of the installed version."}
	}
	var findings []string
	for _, w := range report.Stale {
		what := w.Resource
		if w.Namespace != "" {
			what += " in " + w.Namespace
		}
		findings = append(findings, fmt.Sprintf("it has not seen changes to %s since %s (%s)", what, w.Since.UTC().Format(time.RFC3339), w.Error))
	}
	if len(findings) > 0 {
		return Result{Status: Fail, Detail: joinFirst(findings, "; ")}
	}
	for _, o := range report.Undecodable {
		findings = append(findings, o.Resource+" "+strings.TrimPrefix(o.Namespace+"/"+o.Name, "/"))
	}
	if len(findings) > 0 {
		return Result{Status: Warn, Detail: "it cannot decode " + joinFirst(findings, ", "), Hint: "For the first one, " + report.Undecodable[0].Error + "."}
	}
	return Result{Status: OK, Detail: "all watches work"}
}

// cacheReportOf returns the report in the Lease that a Pod of a Deployment holds. A holder's identity is the name of its
// Pod; older releases add "_" and a random ID. The Lease of an earlier set of namespaces stays behind, with a holder that no longer exists.
func (f Facts) cacheReportOf(d appsv1.Deployment) (text string, reported bool) {
	for _, lease := range f.Leases.Value {
		holder, _, _ := strings.Cut(ptr.Deref(lease.Spec.HolderIdentity, ""), "_")
		for _, p := range f.ReleasePods {
			isReplica := p.Namespace == d.Namespace && p.Labels[agentclient.ComponentLabel] == d.Labels[agentclient.ComponentLabel]
			if isReplica && p.Namespace == lease.Namespace && p.Name == holder {
				text, reported = lease.Annotations[cachereport.Annotation]
				return text, reported
			}
		}
	}
	return "", false
}
