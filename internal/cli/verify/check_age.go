package verify

import (
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
)

// checkUncheckedObjects finds objects that admission may never have seen, because it checks only
// requests. It compares creation times, which a tenant cannot forge, unlike those in managedFields.
func checkUncheckedObjects(f Facts) []Result {
	if err := firstError(f.AdmissionPolicies.Err, f.Pods.Err, f.MountBindings.Err, f.Bindings.Err, f.Deployments.Err); err != nil {
		return readFailure("the Pods, the MountBindings and the policies", err)
	}
	var found []string
	for _, p := range f.Pods.Value {
		if what := f.uncheckedField(p); what != "" {
			found = append(found, "the "+what+" of the Pod "+p.Namespace+"/"+p.Name)
		}
	}
	// This policy covers all namespaces, also those that are served only later.
	authors := f.authorsPolicy()
	for _, o := range f.MountBindings.Value {
		if authors != nil && mayPredate(o.ObjectMeta, authors.ObjectMeta) {
			found = append(found, "the MountBinding "+o.Namespace+"/"+o.Name)
		}
	}
	if len(found) > 0 {
		return single(Warn, "any tenant may have written "+joinFirst(found, ", "))
	}
	return single(OK, "none")
}

// mayPredate reports whether an object may be older than its guard. Creation times are whole seconds, so equal ones
// do not show which came first.
func mayPredate(object, guard metav1.ObjectMeta) bool {
	return !object.CreationTimestamp.After(guard.CreationTimestamp.Time)
}

// uncheckedField names the grant or user label of a Pod that is older than its policy, or returns "".
// checkNamedWriters reports a missing policy.
func (f Facts) uncheckedField(p corev1.Pod) string {
	predates := func(component, key string) bool {
		guard := f.guardingPolicy(component, key, p.Namespace)
		if guard == nil {
			return false
		}
		// The policy for grants covers all namespaces, but that for labels only the served ones.
		wasUnserved := component == LabelsPolicy && f.predatesServing(p)
		return wasUnserved || mayPredate(p.ObjectMeta, guard.ObjectMeta)
	}
	grantKey := f.Settings.Names.Mounts
	hasGrant := len(grant.Decode(p.Annotations[grantKey]).Mounts) > 0
	if hasGrant && predates(GrantsPolicy, grantKey) {
		return "grant"
	}
	for _, key := range f.userLabels() {
		if metav1.HasLabel(p.ObjectMeta, key) && predates(LabelsPolicy, key) {
			return "label " + key
		}
	}
	return ""
}

// predatesServing reports whether a Pod existed before its namespace was served. The upgrade that adds a
// namespace to the labels' policy also creates the agents' binding, which has their DaemonSet's name.
func (f Facts) predatesServing(p corev1.Pod) bool {
	return slices.ContainsFunc(f.Bindings.Value, func(b Binding) bool {
		isAgents := slices.ContainsFunc(f.DaemonSets.Value, func(ds appsv1.DaemonSet) bool { return ds.Name == b.Name })
		return isAgents && b.appliesIn(p.Namespace) && mayPredate(p.ObjectMeta, b.ObjectMeta)
	})
}
