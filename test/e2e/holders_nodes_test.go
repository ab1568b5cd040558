package e2e_test

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
)

// claimsMoveBetweenNodes needs a linger that is longer than the test. It adds a node, and removes it again.
func claimsMoveBetweenNodes(t *testing.T, w *holderWorld) {
	second := w.join(t)
	w.deployDriver(t, allowedDriver, true)
	w.awaitDriver(t, allowedDriver)
	w.createClaims(t, testClaim{name: "one-node", driver: allowedDriver}, testClaim{name: "one-pod", driver: fuseDriver, access: "ReadWriteOncePod"})
	useOn := func(n *world, name string) *corev1.Pod {
		p := n.run(t, n.here(pooled(t, name, nil)))
		w.request(t, p, claimMount("one-node"))
		w.attachTo(t, n.Name())
		w.awaitStatus(t, p, isMounted)
		n.in(t, p, "sh", "-c", "echo "+name+" >>"+inPod+"/one-node/log")
		return p
	}
	w.removeAll(t, useOn(second, "first"))
	w.removeAll(t, useOn(w.world, "next"))
	ordinary := second.create(t, second.here(coldPod(t, "ordinary", claimSource("one-node"))))
	w.attachTo(t, second.Name())
	w.wantOutput(t, second.waitReady(t, ordinary), "cat "+inPod+"/log", "first\nnext\n")
	w.removeAll(t, ordinary)

	lost := second.run(t, second.here(pooled(t, "lost", nil)))
	second.mustGrant(t, lost, claimMount("one-pod"))
	second.in(t, lost, "sh", "-c", "echo kept >"+inPod+"/one-pod/note")
	blocker := w.awaitHolders(t, 1, isServing)[0]
	must(t, second.Stop())
	heir := w.run(t, w.here(pooled(t, "heir", nil)))
	w.request(t, heir, claimMount("one-pod"))
	second.awaitNotReady(t)
	w.awaitFailure(t, heir, "one-pod", grant.CodeVolumeRefused, blocker.Name+".*"+second.Name()+".*out-of-service")
	w.mustKubectl(t, "taint", "node", second.Name(), corev1.TaintNodeOutOfService+":NoExecute")
	w.awaitStatus(t, heir, isMounted)
	w.wantOutput(t, heir, "cat "+inPod+"/one-pod/note", "kept\n")
	must(t, w.api.CoreV1().Nodes().Delete(within(t, time.Minute), second.Name(), metav1.DeleteOptions{}))
	w.removeAll(t, heir)
	w.noHolderLeft(t)
}
