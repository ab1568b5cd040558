package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/node"
)

// leadFromSecondNode gives each controller a replica on each node, and makes the second node's the leader.
func (c twoNodes) leadFromSecondNode(t *testing.T) {
	t.Helper()
	for _, component := range []string{"controller", "workspaces"} {
		for _, p := range c.first.pods(t, system, "app.kubernetes.io/component="+component, "spec.nodeName="+c.first.Name()) {
			must(t, c.first.api.CoreV1().Pods(system).Delete(within(t, time.Minute), p.Name, metav1.DeleteOptions{}))
		}
		must(t, node.Until(within(t, 2*time.Minute), "the leader of the "+component, func(ctx context.Context) error {
			standby, leader := c.first.awaitReplicas(t, component, 1)[0], c.second.awaitReplicas(t, component, 1)[0]
			leases, err := c.first.api.CoordinationV1().Leases(system).List(ctx, metav1.ListOptions{})
			if err != nil {
				return err
			}
			for _, lease := range leases.Items {
				switch pod, _, _ := strings.Cut(*lease.Spec.HolderIdentity, "_"); pod {
				case leader.Name:
					return nil
				case standby.Name:
					err = c.first.api.CoreV1().Pods(system).Delete(ctx, standby.Name, metav1.DeleteOptions{})
				}
			}
			return errors.Join(errors.New("it is not on the second node"), err)
		}))
	}
}

// declareHome mounts a Pod's home folder with a MountBinding of the Pod's name.
func (w *cowWorld) declareHome(t *testing.T, p *corev1.Pod) {
	t.Helper()
	w.applyBinding(t, p.Name, fmt.Sprintf("pods: {name: %[1]s}, mounts: [{target: home, home: {path: home/users/%[1]s}}]", p.Name))
	w.awaitBindingReady(t, p.Name)
}

// awaitUnmounted waits until a Pod has no mounts.
func (w *world) awaitUnmounted(t *testing.T, p *corev1.Pod) {
	t.Helper()
	must(t, node.Until(within(t, 3*time.Minute), "the revocation in "+p.Name, func(context.Context) error {
		info, err := w.MountInfo()
		if err == nil && strings.Contains(info, string(p.UID)+"/home") {
			err = errors.New("the home folder is mounted")
		}
		return err
	}))
	w.insideOnce(t, p)
}

func partitionDuringRevocation(t *testing.T, c twoNodes) {
	c.leadFromSecondNode(t)
	near, far := c.first.run(t, c.first.here(pooled(t, "near", nil))), c.second.run(t, c.second.here(pooled(t, "far", nil)))
	c.first.declareHome(t, near)
	c.first.declareHome(t, far)
	writer := c.second.begin(t, far, "append-loop", "-record", "/tmp/outcome", inPod+"/home/log")

	must(t, c.second.Disconnect())
	c.first.mustKubectl(t, "delete", "mountbindings", near.Name, far.Name)
	c.first.awaitUnmounted(t, near) // by the standby
	c.second.awaitNotReady(t)
	// The node cannot know of the revocation, so nothing may claim that it has taken effect.
	if out, err := c.first.command(within(t, time.Minute), "wait", far.Name, "-n", runtimes, "--timeout", "2s"); err == nil {
		t.Errorf("node-mounts wait succeeded during the partition: %s", out)
	}
	work := c.first.asWorkspace(t, scratch("work")) // by the workspace controller's standby
	c.first.mustGrant(t, near, work)
	c.first.takeSnapshot(t, c.first.save(t, work))

	must(t, c.second.Reconnect())
	c.second.awaitUnmounted(t, far)
	log, err := os.ReadFile(c.first.claim("home/users", far.Name, "log"))
	must(t, err)
	if got := writer.endLoop(t); got.Error == "" || got.Done != strings.Count(string(log), "\n") {
		t.Errorf("the writer ended with %+v, and the home folder had %d of its lines", got, strings.Count(string(log), "\n"))
	}
	must(t, c.second.WaitReady(within(t, 2*time.Minute)))
}

// lostWork is what was on the second node when it lost power.
type lostWork struct {
	pod   *corev1.Pod
	saved client.Checkpoint
}

func (c twoNodes) loseSecondNode(t *testing.T) lostWork {
	w := c.second
	c.leadFromSecondNode(t)
	p := w.run(t, w.here(pooled(t, "lost", nil)))
	work := w.asWorkspace(t, scratch("work"))
	w.mustGrant(t, p, work)
	w.declareHome(t, p)
	w.in(t, p, "sh", "-c", "echo stored >"+inPod+"/work/file")
	saved := w.save(t, work)
	must(t, w.Stop())
	w.awaitNotReady(t)
	return lostWork{p, saved}
}

func upgradeWithANodeDown(t *testing.T, c twoNodes) {
	w := c.first
	p := w.run(t, pooled(t, "upgraded", nil))
	w.mustGrant(t, p, home("ada"))
	mounts := w.insideOnce(t, p, "ada")
	before := w.pods(t, system, "app.kubernetes.io/component in (agent, controller, workspaces)", "spec.nodeName="+w.Name())

	tag(t, w.Node, agentImage, "example.org/node-mounts:next")
	w.mustHelm(t, upgradeArgs("image.repository=example.org/node-mounts,image.tag=next")...) // --wait would wait for the lost node
	for _, old := range before {
		must(t, w.WaitDeleted(within(t, time.Minute), system, old.Name))
	}
	w.agentPod(within(t, time.Minute), t)
	if out, err := w.command(within(t, 2*time.Minute), "verify"); err == nil || !strings.Contains(out, c.second.Name()) {
		t.Errorf("verify does not name the lost node: %v\n%s", err, out)
	}
	if now := w.insideOnce(t, p, "ada"); now[0] != mounts[0] {
		t.Errorf("the mount was %q and is %q", mounts, now)
	}
	w.declareHome(t, p)
}

func nodeIsDeleted(t *testing.T, c twoNodes, lost lostWork) {
	w := c.first
	must(t, w.api.CoreV1().Nodes().Delete(within(t, time.Minute), c.second.Name(), metav1.DeleteOptions{}))
	must(t, node.Until(within(t, 3*time.Minute), "the node's Pods to be collected", func(context.Context) error {
		if left := w.pods(t, "", "", "spec.nodeName="+c.second.Name()); len(left) > 0 {
			return fmt.Errorf("%s is left", left[0].Name)
		}
		return nil
	}))

	// The MountBinding follows the Pod's name to the other node.
	w.declareHome(t, w.run(t, pooled(t, lost.pod.Name, nil)))
	p := w.run(t, pooled(t, "restored", nil))
	// Neither a fork nor a snapshot needs the lock, which the lost node still holds.
	fork := w.fork(t, lost.saved, "fork")
	w.mustGrant(t, p, fork, w.snapshotCopy(t, lost.saved, "copy"))
	w.wantOutput(t, p, "cd "+inPod+"; cat fork/file copy/file", "stored\nstored\n")
	w.discardAll(t, p)
	w.ok(t, 0, "delete", "workspace", workspaceName(fork), "-n", runtimes)
	w.mustKubectl(t, "delete", "workspaces", "--all", "--timeout=2m") // the remaining ones are temporary
	w.purgeAll(t)
	w.wantStored(t, 0)
	w.verify(t, 0)
}
