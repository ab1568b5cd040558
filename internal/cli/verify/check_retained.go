package verify

import (
	"fmt"
	"maps"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

const noWorkspaceController = "the workspace controller is off"

func (f Facts) hasWorkspaceController() bool {
	return slices.ContainsFunc(f.Deployments.Value, func(d appsv1.Deployment) bool { return d.Labels[agentclient.ComponentLabel] == workspacesComponent })
}

func checkDeletedNamespaces(f Facts) []Result {
	switch {
	case !f.hasWorkspaceController():
		return single(Skip, noWorkspaceController)
	case f.RetainedData.Err != nil:
		return readFailure("the retained data", f.RetainedData.Err)
	}
	counts := map[string]int{}
	for _, r := range f.RetainedData.Value {
		if r.Data.IsOfDeletedNamespace() {
			counts[r.Data.Namespace]++
		}
	}
	if len(counts) == 0 {
		return single(OK, "none is retained")
	}
	var found []string
	for _, namespace := range slices.Sorted(maps.Keys(counts)) {
		found = append(found, fmt.Sprintf("%s (%s)", namespace, cmdline.Plural(counts[namespace], "directory", "directories")))
	}
	return single(Warn, "the store keeps the data of "+joinFirst(found, ", "))
}

func checkDuplicates(f Facts) []Result {
	switch {
	case !f.hasWorkspaceController():
		return single(Skip, noWorkspaceController)
	case f.Workspaces.Err != nil:
		return readFailure("the Workspaces", f.Workspaces.Err)
	}
	var found []string
	for _, w := range f.Workspaces.Value {
		i := slices.IndexFunc(w.Status.Conditions, func(c metav1.Condition) bool { return c.Reason == v1alpha1.ReasonDuplicateData })
		if i >= 0 {
			found = append(found, w.Namespace+"/"+w.Name+": "+w.Status.Conditions[i].Message)
		}
	}
	if len(found) == 0 {
		return single(OK, "no workspace reports a second directory")
	}
	return single(Warn, joinFirst(found, "; "))
}
