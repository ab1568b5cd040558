package e2e_test

import (
	"os"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
)

// pinAndSnapshotImage continues the guide on images. The copy keeps its changes when it is granted by digest, and a
// snapshot passes them on to another copy.
const pinAndSnapshotImage = `
DIGEST=$(node-mounts status sandbox -n datalayer-runtimes | grep '^env ' | grep -o 'sha256:[0-9a-f]*' | head -n 1)
node-mounts grant sandbox -n datalayer-runtimes --kind image --source "$TOOLS@$DIGEST" --mode cow --target env --wait
kubectl exec sandbox -n datalayer-runtimes -- cat /mnt/datalayer/env/plugins/lint
node-mounts grant sandbox -n datalayer-runtimes --kind image --source "$TOOLS" \
  --workspace build --temporary --size 256Mi --target build --wait
kubectl exec sandbox -n datalayer-runtimes -- cp -r /mnt/datalayer/env/plugins /mnt/datalayer/build
node-mounts diff sandbox build -n datalayer-runtimes   # A plugins/, A plugins/lint
node-mounts snapshot sandbox build with-lint -n datalayer-runtimes
node-mounts grant sandbox -n datalayer-runtimes --snapshot with-lint --target copy --wait
kubectl exec sandbox -n datalayer-runtimes -- cat /mnt/datalayer/copy/plugins/lint
node-mounts revoke sandbox tools env copy -n datalayer-runtimes --discard
node-mounts revoke sandbox build -n datalayer-runtimes --wait
node-mounts delete workspace build -n datalayer-runtimes
node-mounts delete snapshot with-lint -n datalayer-runtimes
`

// followHolderGuides runs the guides on claims and images. manifest replaces docs/first-mount.yaml.
func followHolderGuides(t *testing.T, w *holderWorld, manifest []byte) {
	r := reader{dir: t.TempDir(), kubeconfig: w.Kubeconfig(), env: []string{
		"TOOLS=" + publicRegistryHost + "/tools:v1", "PRIVATE_IMAGE=" + w.tools.reference,
		"REGISTRY=" + registryHost, "REGISTRY_USER=" + registryUser, "REGISTRY_PASSWORD=" + registryPassword,
	}}
	must(t, os.Mkdir(r.dir+"/docs", 0o755))
	must(t, os.WriteFile(r.dir+"/docs/first-mount.yaml", manifest, 0o644))
	w.apply(t, string(manifest))
	named := func(name string) *corev1.Pod {
		return w.waitReady(t, &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: runtimes, Name: name}})
	}
	sandbox := named("sandbox")
	wantMatch(t, r.follow(t, "docs/guides/mount-a-volume.md", "Mount a PersistentVolumeClaim"), `^42$`)
	const imagePage = "docs/guides/mount-an-image.md"
	wantMatch(t, r.follow(t, imagePage, "Mount an image"), `^hello$`)
	r.follow(t, imagePage, "Make the files writable")
	wantMatch(t, r.do(t, pinAndSnapshotImage), `(?s)^installed$.*^A\tplugins/lint$.*^installed$`)
	r.follow(t, imagePage, "Private registries")
	private := named("private")
	w.wantOutput(t, private, "cat "+inPod+"/model/VERSION", "1.0\n")
	w.request(t, sandbox, imageMount(w.tools.reference, "model", grant.ReadOnly)) // its service account got the Secret later
	w.awaitFailure(t, sandbox, "model", grant.CodePullFailed, "")

	w.removeAll(t, sandbox, private)
	w.mustKubectl(t, "delete", "secret/registry")
	w.mustKubectl(t, "patch", "serviceaccount/default", "-p", `{"imagePullSecrets": null}`)
	w.noHolderLeft(t)
	must(t, os.RemoveAll(w.Path("/srv/ada-data"))) // provision does not reclaim volumes
}
