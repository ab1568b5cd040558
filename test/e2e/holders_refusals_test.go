package e2e_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
)

// sharedAgain is a claim of the served namespace whose volume is the directory of the release's shared claim.
const sharedAgain = `
{apiVersion: v1, kind: PersistentVolume, metadata: {name: shared-again}, spec: {
  capacity: {storage: 1Gi}, accessModes: [ReadWriteMany], hostPath: {path: ` + claimPath + `}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: shared-again, namespace: ` + runtimes + `}, spec: {
  volumeName: shared-again, storageClassName: "", accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}}`

func refusalsAreExplained(t *testing.T, w *holderWorld) {
	w.apply(t, sharedAgain, fmt.Sprintf(csiDriverObject, diskDriver, true))
	w.createClaims(t, testClaim{name: "elsewhere", node: "node-2"}, testClaim{name: "disk", driver: diskDriver},
		testClaim{name: "broken", driver: fuseDriver}, testClaim{name: "no-quota"}, testClaim{name: "no-room"})
	w.awaitBound(t, "shared-again")
	must(t, os.Remove(w.backing("broken")))
	p := w.run(t, pooled(t, "refused", withPullSecret))

	cases := []struct {
		mount  grant.Mount
		code   grant.Code
		reason string
	}{
		{claimMount("missing"), grant.CodeVolumeRefused, "does not exist|not found"},
		{claimMount("elsewhere"), grant.CodeVolumeRefused, "node-2"},
		{claimMount("disk"), grant.CodeVolumeRefused, "attach"},
		{claimMount("shared-again"), grant.CodeVolumeRefused, "shared filesystem of Node Mounts"},
		{claimMount("broken"), grant.CodeHolderFailed, "no such volume"},
		{imageMount(registryHost+"/tools:absent", "absent", grant.ReadOnly), grant.CodePullFailed, "not found"},
	}
	var mounts []grant.Mount
	for _, c := range cases {
		mounts = append(mounts, c.mount)
	}
	w.request(t, p, mounts...)
	for _, c := range cases {
		w.awaitFailure(t, p, c.mount.Target, c.code, c.reason)
	}
	w.insideOnce(t, p)
	w.createClaims(t, testClaim{name: "missing"})
	w.awaitStatus(t, p, func(s grant.Status) bool { return len(s.Mounted) == 1 })
	w.insideOnce(t, p, "missing")

	w.mustKubectl(t, "create", "quota", "pods", "--hard=pods=1")
	w.mustKubectl(t, "wait", "--for=jsonpath={.status.hard.pods}=1", "quota/pods")
	w.request(t, p, claimMount("no-quota"))
	w.awaitFailure(t, p, "no-quota", grant.CodeHolderFailed, "exceeded quota")
	w.mustKubectl(t, "delete", "quota/pods")
	w.awaitStatus(t, p, isMounted)
	w.revokeAll(t, p)
	w.noHolderLeft(t)

	filler := w.fillNode(t)
	w.request(t, p, claimMount("no-room"))
	w.awaitFailure(t, p, "no-room", grant.CodeHolderFailed, "Insufficient cpu")
	w.removeAll(t, filler)
	w.awaitStatus(t, p, isMounted)
	w.removeAll(t, p)
	w.noHolderLeft(t)
}

// fillNode runs a Pod that requests all of the node's remaining CPU.
func (w *holderWorld) fillNode(t *testing.T) *corev1.Pod {
	t.Helper()
	ctx := within(t, time.Minute)
	n, err := w.api.CoreV1().Nodes().Get(ctx, w.Name(), metav1.GetOptions{})
	must(t, err)
	pods, err := w.api.CoreV1().Pods("").List(ctx, metav1.ListOptions{FieldSelector: "status.phase!=Succeeded,status.phase!=Failed"})
	must(t, err)
	free := n.Status.Allocatable.Cpu()
	for _, p := range pods.Items {
		for _, c := range p.Spec.Containers {
			free.Sub(*c.Resources.Requests.Cpu())
		}
	}
	return w.run(t, pooled(t, "filler", func(r *client.Runtime) { r.Resources.Requests = corev1.ResourceList{corev1.ResourceCPU: *free} }))
}
