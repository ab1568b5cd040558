package chart

import (
	"slices"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// slowestAgentUpdate is the longest time that replacing one agent took on the test node.
const slowestAgentUpdate = 9 * time.Second

// The DaemonSet controller counts a node that is down against maxUnavailable. TestTwoNodes runs the real one.
func upgradeWithNodesDown(t *testing.T, j *judge) {
	offline := agents(t, must(t, least))
	sets := j.admin.AppsV1().DaemonSets(namespace)
	live, err := sets.Create(t.Context(), offline, metav1.CreateOptions{})
	ok(t, err)
	for _, nodes := range []int{2, 3, 10, 11, 20, 21, 100, 1000} {
		live.Status.DesiredNumberScheduled = int32(nodes)
		live, err = sets.UpdateStatus(t.Context(), live, metav1.UpdateOptions{})
		ok(t, err)
		online, err := j.renderAgents(t, least)
		ok(t, err)
		down := (nodes + 19) / 20 // 5%, rounded up
		for name, set := range map[string]*appsv1.DaemonSet{"without a cluster": offline, "in the cluster": online} {
			limit, err := intstr.GetScaledValueFromIntOrPercent(set.Spec.UpdateStrategy.RollingUpdate.MaxUnavailable, nodes, true)
			ok(t, err)
			switch atOnce := limit - down; {
			case atOnce < 1:
				t.Errorf("%s: %d of %d nodes are down, and block the upgrade", name, down, nodes)
			case time.Duration(nodes/atOnce)*slowestAgentUpdate > 15*time.Minute:
				t.Errorf("%s: %d nodes are upgraded %d at a time", name, nodes, atOnce)
			case set != offline && nodes >= 100 && limit > nodes/10:
				t.Errorf("%s: a broken upgrade would stop %d of %d agents", name, limit, nodes)
			}
		}
	}
	ok(t, sets.Delete(t.Context(), live.Name, metav1.DeleteOptions{}))
}

func TestTheAutoscalerEvictsNoDaemonSet(t *testing.T) {
	t.Parallel()
	sets := all[*appsv1.DaemonSet](withBuckets(t, "sharedVolume.keepMounted: true").objects)
	if len(sets) != 3 {
		t.Fatalf("%d DaemonSets, want the agents, the supervisors and those that keep the claim mounted", len(sets))
	}
	for _, set := range sets {
		if set.Spec.Template.Annotations["cluster-autoscaler.kubernetes.io/enable-ds-eviction"] != "false" {
			t.Errorf("%s has the annotations %v", set.Name, set.Spec.Template.Annotations)
		}
	}
}

func TestBothControllersAreHighlyAvailable(t *testing.T) {
	t.Parallel()
	r := must(t, least, "{controller: {enabled: true}, copyOnWrite.enabled: true}")
	for _, name := range []string{fullname + "-controller", fullname + "-workspaces"} {
		d, budget := named[*appsv1.Deployment](t, r.objects, name), named[*policyv1.PodDisruptionBudget](t, r.objects, name)
		spec := d.Spec.Template.Spec
		if *d.Spec.Replicas != 2 || !slices.Contains(spec.Containers[0].Args, "--leader-elect") || spec.PriorityClassName != "system-cluster-critical" {
			t.Errorf("%s has %d replicas, the priority class %q and the flags %q", name, *d.Spec.Replicas, spec.PriorityClassName, spec.Containers[0].Args)
		}
		c := spec.Containers[0]
		if c.StartupProbe == nil || c.LivenessProbe.TimeoutSeconds < 10 || c.Resources.Requests.Cpu().MilliValue() < 100 {
			t.Errorf("an overloaded node would restart %s: %+v", name, c)
		}
		if budget.Spec.Selector.String() != d.Spec.Selector.String() || budget.Spec.MaxUnavailable.IntValue() != 1 {
			t.Errorf("%s has the disruption budget %+v", name, budget.Spec)
		}
		if !slices.ContainsFunc(spec.Tolerations, func(toleration corev1.Toleration) bool {
			return toleration.Key == corev1.TaintNodeUnreachable && *toleration.TolerationSeconds <= 60
		}) {
			t.Errorf("%s stays on a lost node: %+v", name, spec.Tolerations)
		}
	}
}
