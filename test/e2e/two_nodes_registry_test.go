package e2e_test

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
)

// imageMovesToAnotherRegistry moves an image from the private registry to the public one. Only the first Pod can pull from
// the private one. Both run on one node, which therefore has the image in its cache.
func imageMovesToAnotherRegistry(t *testing.T, c twoNodes) {
	w := c.first
	startRegistries(t)
	image := pushTools(t, "moving", "1.0")
	moved := publicRegistryHost + "/moving@" + image.digest
	w.mustKubectl(t, "create", "secret", "docker-registry", pullSecret,
		"--docker-server="+registryHost, "--docker-username="+registryUser, "--docker-password="+registryPassword)
	asTenant := func(r *client.Runtime) { r.User, r.Group = tenantUID, tenantGID }
	before := w.run(t, w.here(pooled(t, "before-move", func(r *client.Runtime) { asTenant(r); withPullSecret(r) })))
	after := w.run(t, w.here(pooled(t, "after-move", asTenant)))
	cli := func(args ...string) string { return w.ok(t, 0, append(args, "-n", runtimes)...) }
	mount := func(p *corev1.Pod, target string, flags ...string) {
		cli(append([]string{"grant", p.Name, "--target", target}, flags...)...)
	}
	move := func(object, reference string) (string, error) {
		return w.kubectl(t, "", "patch", object, "-n", runtimes, "--type=merge", "-p", fmt.Sprintf(`{"spec": {"image": {"reference": %q}}}`, reference))
	}
	for _, name := range []string{"running", "stranded", "retained", "templated"} {
		mount(before, name, "--workspace", name, "--kind=image", "--source", image.reference, "--size=16Mi", "--wait")
		w.in(t, before, "sh", "-ec", "echo kept >"+inPod+"/"+name+"/work/settings")
	}
	cli("snapshot", "--workspace=running", "unmoved")
	mount(before, "derived", "--workspace=derived", "--snapshot=unmoved", "--wait")
	cli("revoke", before.Name, "stranded", "retained", "templated", "derived", "--wait")
	w.mustKubectl(t, "delete", "workspace/retained", "--timeout=1m")

	mount(after, "stranded", "--workspace=stranded", "--kind=image", "--source", image.reference)
	w.awaitWorkspace(t, "stranded", func(o *v1alpha1.Workspace) bool {
		ready := o.ReadyCondition()
		namesRemedy := strings.Contains(ready.Message, "spec.image.reference")
		return ready.Reason == v1alpha1.ReasonPullFailed && namesRemedy && hasFailedMount(o)
	})
	wantMatch(t, cli("cat", "--workspace=stranded", "work/settings"), "kept")

	writer := w.awaitWorkspace(t, "running", isMountedWorkspace).Status.Writer
	for _, object := range []string{"workspace/running", "workspace/stranded", "workspace/derived", "mountsnapshot/unmoved"} {
		for _, other := range []string{"/moving:v1", "/moving@" + blobDigest(nil)} {
			if out, err := move(object, publicRegistryHost+other); err == nil || !strings.Contains(out, "the base cannot change") {
				t.Fatalf("moving %s to %s: %v: %s", object, other, err, out)
			}
		}
		if out, err := move(object, moved); err != nil {
			t.Fatalf("moving %s: %v: %s", object, err, out)
		}
	}
	w.awaitWorkspace(t, "stranded", func(o *v1alpha1.Workspace) bool {
		return isMountedWorkspace(o) && !hasFailedMount(o) && o.Status.Base.Image.Reference == moved
	})
	for _, name := range []string{"retained", "templated"} {
		mount(after, name, "--workspace", name, "--kind=image", "--source", moved, "--wait")
	}
	mount(after, "derived", "--workspace=derived", "--wait")
	mount(after, "copy", "--snapshot=unmoved", "--wait")
	cli("snapshot", "--workspace=running", "moved")
	mount(after, "later", "--workspace=later", "--snapshot=moved", "--wait")
	cli("fork", "running", after.Name, "--target=fork")
	for _, target := range []string{"stranded", "retained", "templated", "derived", "copy", "later", "fork"} {
		w.wantOutput(t, after, "cd "+inPod+"/"+target+"; cat VERSION work/settings", "1.0\nkept\n")
	}
	running := w.awaitWorkspace(t, "running", func(o *v1alpha1.Workspace) bool { return len(o.Status.Forks) == 1 })
	if running.Status.Writer != writer || strings.Contains(cli("status", before.Name, "-o", "json"), moved) {
		t.Errorf("the move has remounted the running workspace: %+v", running.Status)
	}

	w.removeAll(t, before, after)
	for _, name := range []string{running.Status.Forks[0], "running", "stranded", "retained", "templated", "derived", "later"} {
		cli("delete", "workspace", name)
	}
	cli("delete", "snapshot", "unmoved")
	cli("delete", "snapshot", "moved")
}

func isMountedWorkspace(w *v1alpha1.Workspace) bool {
	return w.ReadyCondition().Reason == v1alpha1.ReasonMounted
}

func hasFailedMount(w *v1alpha1.Workspace) bool {
	return meta.IsStatusConditionTrue(w.Status.Conditions, v1alpha1.ConditionMountFailed)
}
