package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/soak"
)

const (
	cowTarget = "cow"
	// faultHolders is the number of holders of a faultRun: two claims and one image.
	faultHolders = 3
)

// faultRun has a Pod under each runtime with every type of mount, so that one fault tests all of them.
type faultRun struct {
	*holderWorld
	pods      *tenants
	mounts    []grant.Mount
	workloads []*workload
	// owner is the test that the Pods end with.
	owner *testing.T
}

func faultsLoseNothing(t *testing.T, w *holderWorld) {
	w.createClaims(t, testClaim{name: "on-disk"}, testClaim{name: "on-fuse", driver: fuseDriver})
	w.seed(t, "on-disk")
	w.seed(t, "on-fuse")
	pods := w.runTenants(t, "faults", withPullSecret)
	run := func(name string, fault func(*testing.T, *faultRun)) {
		r := &faultRun{holderWorld: w, pods: &pods, owner: t, mounts: []grant.Mount{
			claimMount("on-disk"), claimMount("on-fuse"),
			imageMount(w.tools.reference, "ro", grant.ReadOnly), imageMount(w.tools.reference, cowTarget, grant.CopyOnWrite),
		}}
		if !t.Run(name, func(t *testing.T) { r.start(t); fault(t, r); r.finish(t) }) {
			t.FailNow() // the next fault would start from an unknown state
		}
	}
	run("holders are killed, and the next ones evicted", holdersAreKilledAndEvicted)
	components := []string{node.Kubelet, "agent", node.Containerd, "controller"}
	for i, component := range components {
		run("holders are deleted, and then "+component+" is killed", func(t *testing.T, r *faultRun) { holdersAreDeleted(t, r, component) })
		order := slices.Concat(components[i:], components[:i]) // over all rotations, each component is killed at each step
		run(fmt.Sprint("kill ", order), func(t *testing.T, r *faultRun) { killAtEachStep(t, r, order) })
	}
	for _, component := range components {
		run("holders are killed without "+component, func(t *testing.T, r *faultRun) { holdersAreKilledWithout(t, r, component) })
	}
	run("the node reboots", nodeReboots)
	t.Run("a held mount keeps its holder", func(t *testing.T) { heldMountKeepsItsHolder(t, w, pods) })
	w.removeAll(t, pods[:]...)
	w.configureGVisor(t, `dcache = "-1"`) // the default
	pods = w.runTenants(t, "cached", withPullSecret)
	run("holders are killed under gVisor's dentry cache", holdersAreKilledUnderCache)
	w.removeAll(t, pods[:]...)
	w.noHolderLeft(t)
}

func (r *faultRun) start(t *testing.T) {
	r.workloads = nil
	for _, p := range r.pods {
		r.workloads = append(r.workloads, r.startWorkload(t, p, r.mounts))
	}
}

func (r *faultRun) grantAll(t *testing.T) {
	for _, p := range r.pods {
		r.request(t, p, r.mounts...)
	}
}

// awaitWorking waits until all mounts are reported ready, and each has served count more operations.
func (r *faultRun) awaitWorking(t *testing.T, count int) {
	t.Helper()
	r.awaitHolders(t, faultHolders, isServing)
	for _, p := range r.pods {
		r.awaitStatus(t, p, func(s grant.Status) bool { return len(s.Mounted) == len(r.mounts) && isFinal(s) })
	}
	for _, l := range r.workloads {
		l.awaitProgress(t, count)
	}
}

// isFinal reports whether a status has no failure that ends by itself. If a write was in progress during an unmount
// and has ended before the agent looks for it, the mount stays HELD, and keeps its holder, until the Pod ends.
func isFinal(s grant.Status) bool {
	for target, code := range s.Failed {
		if code != grant.CodeHeld || !strings.Contains(s.Messages[target], "no process of the Pod was found using it") {
			return false
		}
	}
	return true
}

// undisturbed checks that the workloads notice nothing of an event.
func (r *faultRun) undisturbed(t *testing.T, event func()) {
	t.Helper()
	since := time.Now()
	event()
	r.awaitWorking(t, 10)
	for _, l := range r.workloads {
		l.wantNoErrorSince(t, since)
	}
}

// revoke checks the records first, because those of the cow mount can be read only in the Pod.
func (r *faultRun) revoke(t *testing.T) {
	t.Helper()
	for _, l := range r.workloads {
		l.wantRecordsInPod(t)
	}
	for _, l := range r.workloads {
		l.expectRevocation()
		r.request(t, l.pod)
	}
}

// finish follows revoke.
func (r *faultRun) finish(t *testing.T) {
	held := false
	for _, l := range r.workloads {
		l.stop(t)
		status := r.awaitStatus(t, l.pod, func(s grant.Status) bool {
			for target := range s.Failed { // gVisor's dentry cache holds a mount until its path is accessed
				r.accessPath(t, l.pod, target)
			}
			return len(s.Mounted) == 0 && isFinal(s)
		})
		held = held || len(status.Failed) > 0
		// The same cache keeps the holder of a copy that was cut off, although the status has no failure.
		r.accessPath(t, l.pod, cowTarget)
	}
	if held {
		t.Log("a mount is held until its Pod ends: replacing the Pods")
		r.removeAll(t, r.pods[:]...)
		*r.pods = r.runTenants(r.owner, "faults", withPullSecret)
	}
	r.noHolderLeft(t)
	for _, l := range r.workloads {
		l.wantHonestStatus(t)
		l.wantRecordsInVolumes(t, r.holderWorld)
	}
}

// accessPath looks up a target that may be gone.
func (r *faultRun) accessPath(t *testing.T, p *corev1.Pod, target string) {
	t.Helper()
	r.in(t, p, "sh", "-c", "ls "+inPod+"/"+target+" || true")
}

// deleteHolders deletes every holder, ending ones included, and returns them.
func (w *holderWorld) deleteHolders(t *testing.T, options metav1.DeleteOptions) []corev1.Pod {
	t.Helper()
	all, err := w.api.CoreV1().Pods(runtimes).List(t.Context(), metav1.ListOptions{LabelSelector: holder.Label})
	must(t, err)
	for _, p := range all.Items {
		if err := w.api.CoreV1().Pods(runtimes).Delete(t.Context(), p.Name, options); !apierrors.IsNotFound(err) {
			must(t, err)
		}
	}
	return all.Items
}

// awaitTeardown waits until kubelet has stopped Pods, unmounted their volumes, and removed their sandboxes, which it
// does once a minute.
func (w *holderWorld) awaitTeardown(t *testing.T, pods []corev1.Pod) {
	t.Helper()
	for _, p := range pods {
		must(t, node.Until(within(t, 3*time.Minute), "the teardown of "+p.Name, func(ctx context.Context) error {
			if _, err := os.Stat(w.Path(w.KubeletDir(), "pods", string(p.UID))); err == nil {
				return errors.New("kubelet has its directory")
			}
			ids, err := w.Run(ctx, "ctr", "-n", "k8s.io", "containers", "list", "-q", `labels."io.kubernetes.pod.uid"==`+string(p.UID))
			if err == nil && len(ids) > 0 {
				err = errors.New("it has containers")
			}
			return err
		}))
	}
}

// holdersAreKilledAndEvicted starts with the forced deletion, which does not shorten a graceful one in progress.
func holdersAreKilledAndEvicted(t *testing.T, r *faultRun) {
	r.grantAll(t)
	r.awaitWorking(t, 1)
	r.awaitTeardown(t, r.deleteHolders(t, *metav1.NewDeleteOptions(0)))
	r.awaitWorking(t, 1)
	r.undisturbed(t, func() {
		for _, p := range r.awaitHolders(t, faultHolders, isServing) {
			must(t, r.api.CoreV1().Pods(runtimes).EvictV1(t.Context(), &policyv1.Eviction{ObjectMeta: metav1.ObjectMeta{Namespace: runtimes, Name: p.Name}}))
		}
	})
	r.revoke(t)
}

// holdersAreKilledUnderCache expects all mounts to recover. gVisor keeps the copy's written file open, so the agent has
// to cut that copy off.
func holdersAreKilledUnderCache(t *testing.T, r *faultRun) {
	r.grantAll(t)
	r.awaitWorking(t, 1)
	r.awaitTeardown(t, r.deleteHolders(t, *metav1.NewDeleteOptions(0)))
	for _, p := range r.pods {
		r.awaitStatus(t, p, func(s grant.Status) bool { return len(s.Mounted) == len(r.mounts) && isFinal(s) })
	}
	r.revoke(t)
}

// holdersAreDeleted kills a component while the deleted holders wait for their tenants.
func holdersAreDeleted(t *testing.T, r *faultRun, component string) {
	r.grantAll(t)
	r.awaitWorking(t, 1)
	r.undisturbed(t, func() {
		r.deleteHolders(t, metav1.DeleteOptions{})
		r.awaitHolders(t, faultHolders, isServing)
		r.kill(t, component)()
	})
	r.revoke(t)
}

// killAtEachStep kills a component before the holders exist, while they start, when mounted, and during the revocation.
func killAtEachStep(t *testing.T, r *faultRun, components []string) {
	restart := r.kill(t, components[0])
	r.grantAll(t)
	restart()
	r.awaitWorking(t, 1)
	r.undisturbed(t, func() { r.kill(t, components[2])() })
	r.revoke(t)
	r.kill(t, components[3])()
	r.finish(t)

	// The holders may have started during the first restart, so that step needs another grant.
	r.start(t)
	r.grantAll(t)
	r.awaitHolders(t, faultHolders, anyHolder)
	r.kill(t, components[1])()
	r.awaitWorking(t, 1)
	r.revoke(t)
}

// holdersAreKilledWithout force-deletes the holders while a component is down.
func holdersAreKilledWithout(t *testing.T, r *faultRun, component string) {
	r.grantAll(t)
	r.awaitWorking(t, 1)
	restart := r.kill(t, component)
	down := time.Now()
	killed := r.deleteHolders(t, *metav1.NewDeleteOptions(0))
	restart()
	if up := time.Now(); component == "agent" {
		// Only the agent writes a status, and containerd does not wait for it. Claims have their anchors, and must work.
		for _, l := range r.workloads {
			l.mu.Lock()
			l.unreportable = func(op operation) bool {
				return (op.target() == "ro" || op.target() == cowTarget) && op.End.After(down) && op.Start.Before(up)
			}
			l.mu.Unlock()
		}
	}
	r.awaitTeardown(t, killed)
	r.awaitWorking(t, 10)
	r.revoke(t)
}

func nodeReboots(t *testing.T, r *faultRun) {
	r.grantAll(t)
	r.awaitWorking(t, 10)
	before := r.workloads
	for _, l := range before {
		l.expectRevocation() // the FUSE server may be killed before the workload
	}
	r.reboot(t, *r.pods)
	r.start(t)
	r.awaitWorking(t, 10)
	for _, l := range before {
		l.wantHonestStatus(t)
		l.wantRecordsInPod(t)
	}
	r.revoke(t)
}

// reboot returns when the containers of pods have been restarted.
func (w *cowWorld) reboot(t *testing.T, pods tenants) {
	t.Helper()
	ctx := within(t, 10*time.Minute)
	must(t, w.Reboot(ctx))
	for _, p := range pods {
		_, err := w.WaitPod(ctx, p.Namespace, p.Name, node.Restarted(p))
		must(t, err)
	}
}

// kill sends SIGKILL to kubelet, containerd, the agent or the controller, and returns a function that waits for the next one.
func (w *holderWorld) kill(t *testing.T, component string) (restart func()) {
	t.Helper()
	ctx := within(t, 5*time.Minute)
	if component == node.Kubelet || component == node.Containerd {
		must(t, w.KillComponent(ctx, component))
		return func() {
			must(t, w.StartComponent(ctx, component))
			must(t, w.WaitReady(ctx))
			agent := w.componentPod(t, "agent")
			must(t, node.Until(ctx, "kubelet to reach containerd", func(ctx context.Context) error {
				_, _, _, err := w.Exec(ctx, system, agent.Name, agent.Spec.Containers[0].Name, []string{"true"}, nil)
				return err
			}))
		}
	}
	victim := w.componentPod(t, component)
	w.signalContainer(t, victim, "--signal=KILL", "--all")
	// A new Pod avoids kubelet's restart backoff.
	must(t, w.api.CoreV1().Pods(system).Delete(ctx, victim.Name, metav1.DeleteOptions{}))
	return func() {
		must(t, w.WaitDeleted(ctx, system, victim.Name))
		w.componentPod(t, component)
	}
}

// componentPod waits for a Pod of the release that is Ready.
func (w *holderWorld) componentPod(t *testing.T, component string) (found *corev1.Pod) {
	t.Helper()
	must(t, node.Until(within(t, 2*time.Minute), "the "+component, func(ctx context.Context) error {
		pods, err := w.api.CoreV1().Pods(system).List(ctx, metav1.ListOptions{LabelSelector: "app.kubernetes.io/component=" + component})
		if err != nil {
			return err
		}
		for _, p := range pods.Items {
			if found = &p; isServing(found) {
				return nil
			}
		}
		return errors.New("no Pod is Ready")
	}))
	return found
}

func heldMountKeepsItsHolder(t *testing.T, w *holderWorld, pods tenants) {
	for _, p := range pods[:soak.Size(1, 2)] {
		w.mustGrant(t, p, claimMount("on-fuse"))
		writer := w.begin(t, p, "append-through", "-record", "/tmp/record", inPod+"/on-fuse/held-"+p.Name)
		w.request(t, p)
		w.awaitFailure(t, p, "on-fuse", grant.CodeHeld, "")
		w.awaitHolders(t, 1, func(p *corev1.Pod) bool { return p.DeletionTimestamp != nil })
		for range 60 { // 3 s of writes: longer than kubelet takes to unstage the volume of a Pod that has exited
			awaitAppends(t, w.backing("on-fuse", "held-"+p.Name))
		}
		w.awaitHolders(t, 1, func(p *corev1.Pod) bool { return p.Status.Phase == corev1.PodRunning })
		if seen := writer.endLoop(t); seen.Error != "" {
			t.Errorf("the writer in %s saw %+v", p.Name, seen)
		}
		w.awaitStatus(t, p, isMounted)
		w.noHolderLeft(t)
	}
}
