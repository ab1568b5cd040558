package verify

import (
	"cmp"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/internal/cli/agentclient"
)

// crdName is that of the CRD of PodMounts.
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
			r.Status, r.Detail = Warn, fmt.Sprintf("the controller is of version %s, and the CRD of %s", controller, cmp.Or(crd, "an unknown one"))
		}
		all = append(all, r)
	}
	return all
}

func checkRelay(f Facts) []Result {
	switch {
	case f.Relays.Err != nil:
		return single(Skip, "it is not known whether there is a relay: "+oneLine(f.Relays.Err))
	case len(f.Relays.Value) == 0:
		return single(Skip, "relay.deploy is off")
	}
	var all []Result
	for _, d := range f.Relays.Value {
		all = append(all, checkDeploymentReady(d))
	}
	return all
}

// checkDeploymentReady tells whether a Deployment has a Pod that works.
func checkDeploymentReady(d appsv1.Deployment) Result {
	r := Result{Status: OK, Detail: fmt.Sprintf("%d/%d ready", d.Status.ReadyReplicas, d.Status.Replicas)}
	switch {
	case d.Status.ReadyReplicas == 0 && isStarting(d):
		r.Status, r.Detail, r.Hint = Warn, r.Detail+", it is starting", "`kubectl rollout status` on the Deployment tells when it is there. If it does not come, `kubectl logs` on its Pod says why."
	case d.Status.ReadyReplicas == 0:
		r.Status = Fail
	}
	return r
}

// isStarting tells whether Kubernetes still waits for the first Pod of a change. It does so for ten minutes.
func isStarting(d appsv1.Deployment) bool {
	return d.Status.ObservedGeneration < d.Generation || slices.ContainsFunc(d.Status.Conditions, func(c appsv1.DeploymentCondition) bool {
		return c.Type == appsv1.DeploymentProgressing && c.Status == corev1.ConditionTrue && c.Reason != "NewReplicaSetAvailable"
	})
}

// skipWithoutController is the verdict where there is none. Who may not look for one is told nothing new.
func (f Facts) skipWithoutController() []Result {
	switch {
	case f.Controllers.Err != nil:
		return single(Skip, "it is not known whether there is a controller: "+oneLine(f.Controllers.Err))
	case len(f.Controllers.Value) == 0:
		return single(Skip, "controller.enabled is off")
	}
	return nil
}
