package e2e_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/node"
)

// saveOnTerm copies a file to the bucket after SIGTERM, as soon as the test creates "save" in the home folder.
const saveOnTerm = `finish() {
	cd ` + inPod + `/$HOSTNAME
	touch terminating
	until [ -e save ]; do sleep 0.1; done
	echo work >work
	cp work ../bucket/$HOSTNAME >errors 2>&1
	exit
}
trap finish TERM
while :; do sleep 1 & wait; done`

// savingPod is a Pod on the second node that runs saveOnTerm.
type savingPod struct {
	twoNodes
	*corev1.Pod
}

func (c twoNodes) runSavingPod(t *testing.T, name string, gracePeriod time.Duration) savingPod {
	t.Helper()
	w := c.second
	p := w.run(t, w.here(pooled(t, name, func(r *client.Runtime) {
		r.Command, r.TerminationGracePeriod = []string{"sh", "-c", saveOnTerm}, gracePeriod
	})))
	w.session(t, p, c.s3.Key())
	w.mustGrant(t, p, home(name), bucketOf(p, "bucket", grant.ReadWrite))
	return savingPod{c, p}
}

func (p savingPod) awaitSIGTERM(t *testing.T) {
	t.Helper()
	must(t, node.Until(within(t, time.Minute), "SIGTERM", func(context.Context) error {
		_, err := os.Stat(p.first.claim("home/users", p.Name, "terminating"))
		return err
	}))
}

// save lets the Pod save, and checks that its file is stored and that the node keeps nothing of it.
func (p savingPod) save(t *testing.T) {
	t.Helper()
	p.awaitSIGTERM(t)
	must(t, os.WriteFile(p.first.claim("home/users", p.Name, "save"), nil, 0o644))
	must(t, p.second.WaitDeleted(within(t, 3*time.Minute), p.Namespace, p.Name))
	if got, err := os.ReadFile(filepath.Join(p.s3.Dir, bucketName, p.Name)); string(got) != "work\n" {
		printed, _ := os.ReadFile(p.first.claim("home/users", p.Name, "errors"))
		t.Errorf("the bucket has %q, %v; the Pod printed %q", got, err, printed)
	}
	p.second.leftNothing(t, p.Pod)
}

// evict evicts the Pods of this node that match, all at once, and returns those of DaemonSets among them.
func (w *world) evict(t *testing.T, match func(*corev1.Pod) bool) (daemons []corev1.Pod) {
	t.Helper()
	for _, p := range w.pods(t, "", "", "spec.nodeName="+w.Name()) {
		if !match(&p) {
			continue
		}
		must(t, node.Until(within(t, time.Minute), "the eviction of "+p.Name, func(ctx context.Context) error { // a disruption budget may delay it
			err := w.api.PolicyV1().Evictions(p.Namespace).Evict(ctx, &policyv1.Eviction{ObjectMeta: metav1.ObjectMeta{Namespace: p.Namespace, Name: p.Name}})
			if apierrors.IsNotFound(err) { // a holder can end by itself
				return nil
			}
			return err
		}))
		if isDaemon(&p) {
			daemons = append(daemons, p)
		}
	}
	return daemons
}

func isDaemon(p *corev1.Pod) bool {
	owner := metav1.GetControllerOf(p)
	return owner != nil && owner.Kind == "DaemonSet"
}

// autoscalerEvicts sends the evictions of cluster-autoscaler, which does not run here. By default it evicts
// the Pods of DaemonSets too, unless they opt out (utils/daemonset.PodsToEvict).
func autoscalerEvicts(t *testing.T, c twoNodes) {
	// The Pod saves only after the tasks have ended, which includes an outage of the store.
	tasks, p := c.startTasks(t, "scaled-down", c.runHeirs(t), nil), c.runSavingPod(t, "scaled-down", 10*time.Minute)
	endTasks(t, tasks, func() {
		for _, daemon := range c.second.evict(t, func(p *corev1.Pod) bool {
			return !isDaemon(p) || p.Annotations["cluster-autoscaler.kubernetes.io/enable-ds-eviction"] != "false"
		}) {
			t.Errorf("%s is evicted together with the Pods that it serves", daemon.Name)
		}
	}, stayTerminating(t, tasks))
	p.save(t)
}

// everyPodIsEvicted ignores that annotation. The Pod saves after the agent has been replaced.
func everyPodIsEvicted(t *testing.T, c twoNodes) {
	p, w := c.runSavingPod(t, "evicted", 50*time.Second), c.second
	agent := w.agentPod(within(t, time.Minute), t)
	if daemons := w.evict(t, func(*corev1.Pod) bool { return true }); len(daemons) != 2 {
		t.Fatalf("evicted %d Pods of DaemonSets, want the agent and the supervisor", len(daemons))
	}
	must(t, w.WaitDeleted(within(t, time.Minute), system, agent.Name))
	w.agentPod(within(t, time.Minute), t)
	p.save(t)
	c.runSavingPod(t, "after-evictions", 50*time.Second).deleteAndSave(t)
}

func (p savingPod) deleteAndSave(t *testing.T) {
	t.Helper()
	must(t, p.first.api.CoreV1().Pods(p.Namespace).Delete(within(t, time.Minute), p.Name, metav1.DeleteOptions{}))
	p.save(t)
}

func nodeIsDrained(t *testing.T, c twoNodes) {
	p := c.runSavingPod(t, "drained", 50*time.Second)
	defer c.first.mustKubectl(t, "uncordon", c.second.Name())
	drained := make(chan struct{})
	go func() {
		defer close(drained)
		// --force is for the tenant, which has no controller.
		if out, err := c.first.kubectl(t, "", "drain", c.second.Name(), "--ignore-daemonsets", "--delete-emptydir-data", "--force", "--timeout=3m"); err != nil {
			t.Errorf("kubectl drain: %v: %s", err, out)
		}
	}()
	defer func() { <-drained }()
	p.save(t)
	c.first.awaitReplicas(t, "controller", 2)
	c.first.awaitReplicas(t, "workspaces", 2)
}
