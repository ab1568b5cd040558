package controllercmd

import (
	"fmt"
	"os"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	ctrl "sigs.k8s.io/controller-runtime"
)

// A leader that cannot renew its Lease within renewDeadline exits. The default of ten seconds is too short on an overloaded
// node, and each further second delays the standby after the loss of a node.
const leaseDuration, renewDeadline = 30 * time.Second, 25 * time.Second

// electLeader makes a manager take part in an election. Its identity is the host name, which is its Pod's name: kubelet
// restarts a container only after it has exited, so the new process continues at once with the Lease of the old one.
func electLeader(options *ctrl.Options, restConfig *rest.Config, namespace, lease string) error {
	pod, err := os.Hostname()
	if err != nil {
		return fmt.Errorf("reading the host name: %w", err)
	}
	lock, err := resourcelock.NewFromKubeconfig(
		resourcelock.LeasesResourceLock, namespace, lease, resourcelock.ResourceLockConfig{Identity: pod}, restConfig, renewDeadline)
	if err != nil {
		return fmt.Errorf("creating the client of the Lease %s: %w", lease, err)
	}
	options.LeaderElection, options.LeaderElectionID, options.LeaderElectionResourceLockInterface = true, lease, lock
	options.LeaseDuration, options.RenewDeadline, options.LeaderElectionReleaseOnCancel = new(leaseDuration), new(renewDeadline), true
	return nil
}
