package verify

import (
	"cmp"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
)

// crdName is the name of the PodMounts CRD.
const crdName = "podmounts.mounts.datalayer.io"

func checkController(f Facts) []Result {
	if r := f.skipWithoutController(); r != nil {
		return r
	}
	if f.CRD.Err != nil {
		return readFailure("the CRD of PodMounts", f.CRD.Err)
	}
	if f.CRD.Value == nil {
		return single(Fail, "there is no CRD "+crdName)
	}
	var all []Result
	for _, d := range f.Controllers.Value {
		r := checkDeploymentReady(d)
		crd, controller := f.CRD.Value.Labels[agentclient.VersionLabel], d.Labels[agentclient.VersionLabel]
		if r.Status == OK && crd != controller {
			r.Status, r.Detail = Warn, fmt.Sprintf("the controller's version is %s, but the CRD's is %s", controller, cmp.Or(crd, "unknown"))
		}
		all = append(all, r)
	}
	return all
}

func checkRelay(f Facts) []Result {
	return checkOptionalDeployments(f.Relays, "relay", "relay.deploy is off")
}

// checkOptionalDeployments checks the Deployments of a component, or skips with the detail absent.
func checkOptionalDeployments(found Fetched[[]appsv1.Deployment], component, absent string) []Result {
	switch {
	case found.Err != nil:
		return single(Skip, "could not list the "+component+"'s Deployment: "+oneLine(found.Err))
	case len(found.Value) == 0:
		return single(Skip, absent)
	}
	var all []Result
	for _, d := range found.Value {
		all = append(all, checkDeploymentReady(d))
	}
	return all
}

// checkDeploymentReady checks that a Deployment has a ready Pod.
func checkDeploymentReady(d appsv1.Deployment) Result {
	r := Result{Status: OK, Detail: fmt.Sprintf("%d/%d ready", d.Status.ReadyReplicas, d.Status.Replicas)}
	switch {
	case d.Status.ReadyReplicas == 0 && isStarting(d):
		r.Status, r.Detail, r.Hint = Warn, r.Detail+", starting", "Wait with `kubectl rollout status` on the Deployment. If it does not become ready, check `kubectl logs` on its Pod."
	case d.Status.ReadyReplicas == 0:
		r.Status = Fail
	}
	return r
}

// isStarting reports whether a rollout is within its progress deadline, ten minutes by default.
func isStarting(d appsv1.Deployment) bool {
	return d.Status.ObservedGeneration < d.Generation || slices.ContainsFunc(d.Status.Conditions, func(c appsv1.DeploymentCondition) bool {
		return c.Type == appsv1.DeploymentProgressing && c.Status == corev1.ConditionTrue && c.Reason != "NewReplicaSetAvailable"
	})
}

// skipWithoutController returns a Skip result if there is no controller or it could not be listed,
// and nil otherwise.
func (f Facts) skipWithoutController() []Result {
	switch {
	case f.Controllers.Err != nil:
		return single(Skip, "could not list the controller's Deployment: "+oneLine(f.Controllers.Err))
	case len(f.Controllers.Value) == 0:
		return single(Skip, "controller.enabled is off")
	}
	return nil
}
