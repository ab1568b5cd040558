package e2e_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/test/node"
)

// secondClaim is a claim in the release's namespace, on a directory of the node.
const secondClaim = `
{apiVersion: v1, kind: PersistentVolume, metadata: {name: homes-2}, spec: {
  capacity: {storage: 1Gi}, accessModes: [ReadWriteMany], hostPath: {path: /srv/homes-2}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: homes-2, namespace: node-mounts-system}, spec: {
  volumeName: homes-2, storageClassName: "", accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}}
`

// addsAClaim adds a claim under a running Pod, writes to a home folder on it, and measures the first one.
func addsAClaim(t *testing.T, n *node.Node, r reader) {
	do := func(script, input string) string {
		t.Helper()
		out, err := r.run(t, script, input)
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
		return out
	}
	must(t, os.MkdirAll(n.Path("/srv/homes-2"), 0o755))
	do("kubectl apply -f -", secondClaim)
	do(upgradeCommand+"sharedVolume.extra.shard-2=homes-2", "")
	do("node-mounts grant sandbox -n "+runtimes+" --source shard-2/users/ada --target second --wait", "")
	do("kubectl exec sandbox -n "+runtimes+" -- sh -c 'echo kept >/mnt/datalayer/second/note'", "")
	if note, err := os.ReadFile(n.Path("/srv/homes-2/users/ada/note")); err != nil || string(note) != "kept\n" {
		t.Errorf("on the second claim: %q, %v", note, err)
	}
	must(t, os.MkdirAll(n.Path("/srv/homes/home/users/ada"), 0o755)) // the first claim is that of movesAClaim
	if out := r.follow(t, "docs/operations/capacity.md", "Watch the free space"); !regexp.MustCompile(`(?m)^\d+\s+\S+/home/users/ada$`).MatchString(out) {
		t.Errorf("the page's command does not list the home folder:\n%s", out)
	}
	if out, err := r.run(t, upgradeCommand+"sharedVolume.extra.shard-2=null", ""); err == nil || !strings.Contains(out, "moving shard-2/users/ada off the claim homes-2") {
		t.Errorf("Helm removes a claim that is in use: %v\n%s", err, out)
	}
}
