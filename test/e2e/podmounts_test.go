package e2e_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
)

// TestPodMountsObjectGrantsMounts follows docs/tasks/pod-mounts.md.
func TestPodMountsObjectGrantsMounts(t *testing.T) {
	w := newWorld(t, setup{set: []string{"controller.enabled=true"}})
	for _, dir := range []string{"home/users/ada", "datasets/penguins"} {
		must(t, os.MkdirAll(w.claim(dir), 0o777))
		must(t, os.Chown(w.claim(dir), 1000, 100))
		must(t, os.WriteFile(w.claim(dir, "name"), []byte(dir+"\n"), 0o644))
	}
	text, err := os.ReadFile("../../docs/tasks/pod-mounts.md")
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
		do("", "wait", "-n", runtimes, "--for=condition=Ready", "--timeout=60s", "podmounts/ada")
	}

	p := w.run(t, pooled(t, "sandbox", nil))
	apply()
	if got := w.in(t, p, "cat", inPod+"/home/name", inPod+"/penguins/name"); got != "home/users/ada\ndatasets/penguins\n" {
		t.Errorf("the Pod reads %q", got)
	}
	// The chart's Role lets the controller report a refusal on the Pod.
	do("", "patch", "-n", runtimes, "podmounts/ada", "--type=json", "-p", `[{"op": "add", "path": "/spec/mounts/-", "value": {"source": "../etc", "target": "etc"}}]`)
	err = wait.PollUntilContextCancel(within(t, time.Minute), 100*time.Millisecond, true, func(ctx context.Context) (bool, error) {
		events, err := w.api.CoreV1().Events(runtimes).List(ctx, metav1.ListOptions{FieldSelector: "reason=NodeMountRefused,involvedObject.name=sandbox"})
		return err == nil && len(events.Items) > 0, err
	})
	if err != nil {
		t.Errorf("no Event for the refused mount: %v", err)
	}
	do(object, "delete", "-f", "-")
	w.insideOnce(t, p)

	// Without a controller no namespace hangs because of objects that are left.
	apply()
	w.remove(t, p)
	w.mustHelm(t, "uninstall", helmRelease)
	must(t, w.api.CoreV1().Namespaces().Delete(within(t, time.Minute), runtimes, metav1.DeleteOptions{}))
	if out, err := w.kubectl(t, "", "wait", "--for=delete", "--timeout=120s", "namespace/"+runtimes); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

// kubectl runs it with an input, against the cluster.
func (w *world) kubectl(t *testing.T, input string, args ...string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(within(t, 5*time.Minute), filepath.Join(os.Getenv(assetsEnv), "kubectl"), args...)
	cmd.Env, cmd.Stdin = append(os.Environ(), "KUBECONFIG="+w.Kubeconfig()), strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	return string(out), err
}
