package verify

import (
	"cmp"
	"fmt"
	"slices"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
)

// The names of the CRDs of PodMounts and MountPolicies.
const (
	crdName       = "podmounts.mounts.datalayer.io"
	policyCRDName = "mountpolicies.mounts.datalayer.io"
)

func checkController(f Facts) []Result {
	if r := f.skipWithoutController(); r != nil {
		return r
	}
	switch err := cmp.Or(f.CRD.Err, f.PolicyCRD.Err, f.MountPolicies.Err, f.AdmissionPolicies.Err); {
	case err != nil:
		return readFailure("the CRDs and the policies", err)
	case f.CRD.Value == nil:
		return single(Fail, "there is no CRD "+crdName)
	case f.PolicyCRD.Value == nil:
		return single(Fail, "there is no CRD "+policyCRDName)
	case f.authorsPolicy() == nil:
		return []Result{{
			Status: Fail, Detail: "no admission policy checks who uses a MountPolicy: anyone who may create PodMounts can use any, in any user's name",
			Hint: "Run `node-mounts install` again to restore the policy and its binding, then review the existing PodMounts.",
		}}
	}
	var all []Result
	for _, d := range f.Controllers.Value {
		all = append(all, f.checkControllerDeployment(d))
	}
	return all
}

func (f Facts) checkControllerDeployment(d appsv1.Deployment) Result {
	r := checkDeploymentReady(d)
	if r.Status != OK {
		return r
	}
	version := d.Labels[agentclient.VersionLabel]
	for _, crd := range []*metav1.PartialObjectMetadata{f.CRD.Value, f.PolicyCRD.Value} {
		if other := crd.Labels[agentclient.VersionLabel]; other != version {
			return Result{Status: Warn, Detail: fmt.Sprintf("the controller's version is %s, but the CRD's is %s", version, cmp.Or(other, "unknown"))}
		}
	}
	createsDefault := slices.ContainsFunc(d.Spec.Template.Spec.Containers, func(c corev1.Container) bool { return slices.Contains(c.Args, "--default-policy=true") })
	if createsDefault && !slices.ContainsFunc(f.MountPolicies.Value, func(p v1alpha1.MountPolicy) bool { return p.Name == v1alpha1.DefaultPolicy }) {
		return Result{
			Status: Warn, Detail: "there is no MountPolicy default, so PodMounts that name no policy are refused",
			Hint: "The controller creates one that allows everything when it next starts. Restart it, create your own, or set controller.defaultPolicy=false.",
		}
	}
	return r
}

// authorsPolicy returns the denying admission policy for PodMounts and MountSnapshots, or nil. That of any release
// covers all namespaces; the checked release's own is preferred.
func (f Facts) authorsPolicy() (found *admissionv1.ValidatingAdmissionPolicy) {
	for i, p := range f.AdmissionPolicies.Value {
		isOwn := slices.Contains(f.agentNamespaces(), p.Annotations[agentclient.ReleaseNamespaceAnnotation])
		if p.Labels[agentclient.ComponentLabel] == AuthorsPolicy && (found == nil || isOwn) {
			found = &f.AdmissionPolicies.Value[i]
		}
	}
	return found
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
