package controllercmd

import (
	coordinationv1 "k8s.io/api/coordination/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

// A process with another identity would wait until the Lease expires, and then count a transition.
func restartedLeaderKeepsItsLease(c cluster) {
	c.createNamespace("restarted")
	served := settings{namespace: "restarted"}
	for _, name := range []string{"before", "after"} {
		kill := c.runBehind(c.handler(), "--namespace="+served.namespace, "--leader-elect", "--release-namespace="+namespace)
		p, _ := c.mountHomeIn(served.namespace, name)
		c.waitForGrants(p, map[string]string{"home": "home"})
		kill()
	}
	var lease coordinationv1.Lease
	c.must(c.Get(c.Context(), client.ObjectKey{Namespace: namespace, Name: served.leaseName()}, &lease))
	if *lease.Spec.LeaseTransitions != 0 || *lease.Spec.LeaseDurationSeconds != 30 {
		c.Errorf("the Lease is %v", lease.Spec.String())
	}
}
