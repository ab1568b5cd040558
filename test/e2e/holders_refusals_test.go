package e2e_test

import (
	"fmt"
	"os"
	"testing"

	"github.com/datalayer/node-mounts/grant"
)

// sharedAgain is a claim of the served namespace whose volume is the directory of the release's shared volume.
const sharedAgain = `
{apiVersion: v1, kind: PersistentVolume, metadata: {name: shared-again}, spec: {
  capacity: {storage: 1Gi}, accessModes: [ReadWriteMany], hostPath: {path: ` + claimPath + `}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: shared-again, namespace: ` + runtimes + `}, spec: {
  volumeName: shared-again, storageClassName: "", accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}}`

func refusalsAreExplained(t *testing.T, w *holderWorld) {
	w.apply(t, sharedAgain, fmt.Sprintf(csiDriverObject, diskDriver, true))
	w.createClaims(t, testClaim{name: "elsewhere", node: "node-2"}, testClaim{name: "disk", driver: diskDriver},
		testClaim{name: "broken", driver: fuseDriver}, testClaim{name: "no-quota"})
	w.awaitBound(t, "shared-again")
	must(t, os.Remove(w.backing("broken")))
	p := w.run(t, pooled(t, "refused", withPullSecret))
	artifact := pushArtifact(t, "artifact").reference

	cases := []struct {
		mount  grant.Mount
		code   grant.Code
		reason string
	}{
		{claimMount("missing"), grant.CodeVolumeRefused, "does not exist|not found"},
		{claimMount("elsewhere"), grant.CodeVolumeRefused, "node-2"},
		{claimMount("disk"), grant.CodeVolumeRefused, "attach"},
		{claimMount("shared-again"), grant.CodeVolumeRefused, "shared volume of Node Mounts"},
		{claimMount("broken"), grant.CodeHolderFailed, "no such volume"},
		{imageMount(registryHost+"/tools:absent", "absent", grant.ReadOnly), grant.CodePullFailed, "not found"},
		{imageMount(artifact, "artifact", grant.ReadOnly), grant.CodeInvalidSource, "OCI artifact"},
		{imageMount(artifact, "copy", grant.CopyOnWrite), grant.CodeInvalidSource, "OCI artifact"},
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
	w.removeAll(t, p)
	w.noHolderLeft(t)
}
