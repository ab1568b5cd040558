package e2e_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/test/node"
)

// sandboxes are the manifests of kubernetes-sigs/agent-sandbox, its definitions first.
func sandboxes(t *testing.T) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(os.Getenv(imagesEnv), "agent-sandbox/*.yaml"))
	must(t, err)
	definition := func(file string) int {
		return map[bool]int{true: 0, false: 1}[strings.Contains(filepath.Base(file), "agents.x-k8s.io_")]
	}
	slices.SortStableFunc(files, func(a, b string) int { return definition(a) - definition(b) })
	return files
}

// agentSandbox runs the controller of that project.
func (w *world) agentSandbox(t *testing.T) {
	t.Helper()
	for _, file := range sandboxes(t) {
		text, err := os.ReadFile(file)
		must(t, err)
		whole := strings.ReplaceAll(string(text), "ko://sigs.k8s.io/agent-sandbox/cmd/agent-sandbox-controller", "docker.io/datalayer/agent-sandbox-controller:test")
		if out, err := w.kubectl(t, whole, "apply", "--server-side", "--force-conflicts", "-f", "-"); err != nil {
			t.Fatalf("%s: %v: %s", file, err, out)
		}
	}
}

// guardClaims is what that page says where people may create Pods.
const guardClaims = `controller.labels.agents\.x-k8s\.io/claim-uid={system:serviceaccount:agent-sandbox-system:agent-sandbox-controller}`

// TestMountsFollowASandboxClaim follows docs/tasks/agent-sandbox.md, with the controller of that project.
func TestMountsFollowASandboxClaim(t *testing.T) {
	w := newWorld(t, setup{set: []string{"controller.enabled=true", guardClaims}})
	tag(t, w.Node, sandboxImage, "docker.io/library/busybox:1.37")
	w.agentSandbox(t)
	must(t, os.MkdirAll(w.claim("home/users/ada"), 0o777))
	must(t, os.WriteFile(w.claim("home/users/ada/name"), []byte("ada\n"), 0o644))
	do := func(input string, args ...string) string {
		t.Helper()
		out, err := w.kubectl(t, input, append([]string{"-n", runtimes}, args...)...)
		if err != nil {
			t.Fatalf("kubectl %q: %v: %s", args, err, out)
		}
		return out
	}
	text, err := os.ReadFile("../../docs/tasks/agent-sandbox.md")
	must(t, err)
	for _, block := range strings.Split(string(text), "\n```yaml\n")[1:] {
		block, _, _ = strings.Cut(block, "\n```")
		do(block, "apply", "-f", "-")
		if strings.Contains(block, "SandboxWarmPool") {
			must(t, node.Until(within(t, 2*time.Minute), "warm Pods", func(ctx context.Context) error {
				pods, err := w.api.CoreV1().Pods(runtimes).List(ctx, metav1.ListOptions{FieldSelector: "status.phase=Running"})
				if err == nil && len(pods.Items) < 2 {
					err = fmt.Errorf("%d run", len(pods.Items))
				}
				return err
			}))
		}
	}
	do("", "wait", "--for=condition=Ready", "--timeout=60s", "podmounts/ada")
	name := strings.TrimSpace(do("", "get", "sandboxclaim", "ada", "-o", "jsonpath={.status.sandbox.name}"))
	reads := func() *corev1.Pod {
		t.Helper()
		var p *corev1.Pod
		must(t, node.Until(within(t, time.Minute), "the folder in the sandbox", func(ctx context.Context) (err error) {
			if p, err = w.api.CoreV1().Pods(runtimes).Get(ctx, name, metav1.GetOptions{}); err != nil {
				return err
			}
			out, problem, _, err := w.Exec(ctx, runtimes, name, "sandbox", []string{"cat", inPod + "/home/name"}, nil)
			if err == nil && out != "ada\n" {
				err = fmt.Errorf("it reads %q, %s", out, problem)
			}
			return err
		}))
		return p
	}
	first := reads()

	mode := func(is string) {
		do("", "patch", "sandboxes.agents.x-k8s.io", name, "--type=merge", "-p", `{"spec":{"operatingMode":"`+is+`"}}`)
	}
	mode("Suspended")
	do("", "wait", "--for=delete", "--timeout=60s", "pod/"+name)
	w.leftNothing(t, first)
	mode("Running")
	if again := reads(); again.UID == first.UID {
		t.Error("it is the same Pod")
	}
	do("", "delete", "sandboxclaim", "ada")
	do("", "wait", "--for=delete", "--timeout=60s", "pod/"+name)
	if _, err := os.Stat(w.claim("home/users/ada/name")); err != nil {
		t.Errorf("the files are gone with the claim: %v", err)
	}
}
