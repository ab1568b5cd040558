package e2e_test

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/test/await"
)

// mountBindingsWork runs its subtests in order. The last one uninstalls the release.
func mountBindingsWork(t *testing.T, w *cowWorld) {
	for _, step := range []struct {
		name string
		run  func(*testing.T, *cowWorld)
	}{
		{"the API server names the field of a bad mount", badMountsAreRefused},
		{"only a discard deletes the changes in a copy", mistakesKeepCopies},
		{"an application starts on its whole request", applicationWaitsForItsRequest},
		{"ssh accepts a key from the user's Secret as root", sshAcceptsAMountedKey},
		{"the guide works", followBindingsGuide},
	} {
		t.Run(step.name, func(t *testing.T) { step.run(t, w) })
	}
}

// bindingManifest returns a MountBinding whose spec has these fields, in YAML's flow style.
func bindingManifest(name, spec string) string {
	return fmt.Sprintf("---\n{apiVersion: mounts.datalayer.io/v1alpha1, kind: MountBinding, metadata: {name: %s, namespace: %s}, spec: {%s}}", name, runtimes, spec)
}

func (w *world) applyBinding(t *testing.T, name, spec string) {
	t.Helper()
	if out, err := w.kubectl(t, bindingManifest(name, spec), "apply", "-f", "-"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

func (w *world) awaitBindingReady(t *testing.T, name string) {
	t.Helper()
	if out, err := w.kubectl(t, "", "wait", "-n", runtimes, "--for=condition=Ready", "--timeout=90s", "mountbinding/"+name); err != nil {
		object, _ := w.kubectl(t, "", "get", "-n", runtimes, "-o", "yaml", "mountbinding/"+name)
		t.Fatalf("%v: %s%s", err, out, object)
	}
}

func followBindingsGuide(t *testing.T, w *cowWorld) {
	for _, dir := range []string{"home/users/ada", "datasets/penguins"} {
		must(t, os.MkdirAll(w.claim(dir), 0o777))
		must(t, os.Chown(w.claim(dir), 1000, 100))
		must(t, os.WriteFile(w.claim(dir, "name"), []byte(dir+"\n"), 0o644))
	}
	text, err := os.ReadFile("../../docs/guides/mount-bindings.md")
	must(t, err)
	_, shown, _ := strings.Cut(string(text), "\n```yaml\n")
	object, _, _ := strings.Cut(shown, "\n```")
	do := func(input string, args ...string) {
		t.Helper()
		if out, err := w.kubectl(t, input, args...); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}

	apply := func() {
		t.Helper()
		do(object, "apply", "-f", "-")
		w.awaitBindingReady(t, "ada")
	}

	p := w.run(t, pooled(t, "sandbox", nil))
	apply()
	if got := w.in(t, p, "cat", inPod+"/home/name", inPod+"/penguins/name"); got != "home/users/ada\ndatasets/penguins\n" {
		t.Errorf("the Pod reads %q", got)
	}
	// The chart's Role lets the controller report a refusal on the Pod.
	do("", "patch", "-n", runtimes, "mountbindings/ada", "--type=json", "-p", `[{"op": "add", "path": "/spec/mounts/-", "value": {"target": "keys", "secret": {"name": "absent"}}}]`)
	await.Until(t, "an Event for the refused mount", func() bool {
		events, err := w.api.CoreV1().Events(runtimes).List(within(t, time.Minute), metav1.ListOptions{FieldSelector: "reason=NodeMountRefused,involvedObject.name=sandbox"})
		must(t, err)
		return len(events.Items) > 0
	})
	do(object, "delete", "-f", "-")
	w.awaitUnmounted(t, p)

	// Without a controller no namespace hangs because of objects that are left.
	apply()
	w.remove(t, p)
	w.deleteTemporaryWorkspaces(t)
	w.mustHelm(t, "uninstall", helmRelease)
	must(t, w.api.CoreV1().Namespaces().Delete(within(t, time.Minute), runtimes, metav1.DeleteOptions{}))
	if out, err := w.kubectl(t, "", "wait", "--for=delete", "--timeout=120s", "namespace/"+runtimes); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

// deleteTemporaryWorkspaces deletes those that earlier subtests have left, for which Helm would refuse to uninstall.
func (w *world) deleteTemporaryWorkspaces(t *testing.T) {
	t.Helper()
	const names = `{{range .items}}{{if or .spec.temporary .spec.fork}}{{.metadata.namespace}} {{.metadata.name}}{{"\n"}}{{end}}{{end}}`
	reader{dir: t.TempDir(), kubeconfig: w.Kubeconfig()}.do(t, "kubectl get workspaces -A -o go-template='"+names+"' | xargs -r -L1 kubectl delete workspace --timeout 2m -n")
}

// kubectl runs it with an input, against the cluster.
func (w *world) kubectl(t *testing.T, input string, args ...string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(within(t, 5*time.Minute), installed("kubernetes", "kubectl"), args...)
	cmd.Env, cmd.Stdin = append(os.Environ(), "KUBECONFIG="+w.Kubeconfig()), strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	return string(out), err
}
