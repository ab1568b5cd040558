package e2e_test

import (
	"os"
	"regexp"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
)

// followHolderGuides runs all commands of both guides. manifest replaces docs/first-mount.yaml.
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
	for _, guide := range []struct{ page, output string }{
		{"docs/tasks/mount-a-volume.md", `^42$`},
		{"docs/tasks/mount-an-image.md", `^hello$.*^installed$.*^A\tplugins/lint$.*^installed$`},
	} {
		if out := r.follow(t, guide.page, ""); !regexp.MustCompile("(?ms)" + guide.output).MatchString(out) {
			t.Errorf("the output of %s does not match %q", guide.page, guide.output)
		}
	}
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
