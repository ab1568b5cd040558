package e2e_test

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/test/node"
)

// TestTheReleaseChangesUnderMounts runs its subtests in order, and each continues with the release of the previous one.
//
//soak:only operations
func TestTheReleaseChangesUnderMounts(t *testing.T) {
	w := newWorld(t, setup{set: []string{"profile=sandboxes", "controller.replicas=1", "agent.root=" + firstRoot}})
	w.upgrade(t, "agent.root="+agentRoot) // allowed while nothing is mounted
	for _, step := range []struct {
		name string
		run  func(*testing.T, *world)
	}{
		{"helm", managedByHelm},
		{"helm template and kubectl apply", managedByKubectl},
		{"the script for Datalayer", installedByScript},
	} {
		if !t.Run(step.name, func(t *testing.T) { step.run(t, w) }) {
			return
		}
	}
}

// firstRoot is agent.root in the release's first revision.
const firstRoot = "/var/lib/first-root"

// workingPod is a Pod with a home folder and a writable copy that holds the only copy of a file.
type workingPod struct {
	*corev1.Pod
	w      *world
	mounts []string
}

func newWorkingPod(t *testing.T, w *world, name string) workingPod {
	t.Helper()
	p := w.run(t, pooled(t, name, nil))
	w.mustGrant(t, p, home("ada"), scratch("work"))
	w.in(t, p, "sh", "-c", "echo unsaved >"+inPod+"/work/draft")
	return workingPod{p, w, w.insideOnce(t, p, "ada", "work")}
}

// wantUntouched fails unless the Pod has the mounts that it began with, and its file.
func (p workingPod) wantUntouched(t *testing.T) {
	t.Helper()
	if now := p.w.insideOnce(t, p.Pod, "ada", "work"); !slices.Equal(now, p.mounts) {
		t.Errorf("the mounts were %q and are %q", p.mounts, now)
	}
	if got := p.w.in(t, p.Pod, "cat", inPod+"/work/draft"); got != "unsaved\n" {
		t.Errorf("the file has %q", got)
	}
}

// wantServed makes the agent reconcile the Pod, and fails unless the Pod keeps its original mounts and its file.
func (p workingPod) wantServed(t *testing.T) {
	t.Helper()
	p.w.mustGrant(t, p.Pod, home("ada"), scratch("work"), home("probe"))
	p.w.mustGrant(t, p.Pod, home("ada"), scratch("work"))
	p.wantUntouched(t)
}

func (w *world) wantHelmToRefuse(t *testing.T, reason string, args ...string) {
	t.Helper()
	if out, err := w.helm(t, args...); err == nil || !strings.Contains(out, reason) {
		t.Errorf("helm %s: %v, want %q:\n%s", strings.Join(args, " "), err, reason, out)
	}
}

// awaitDiagnosis waits until verify fails and prints text.
func (w *world) awaitDiagnosis(t *testing.T, text string) {
	t.Helper()
	must(t, node.Until(within(t, 2*time.Minute), "verify to print "+text, func(ctx context.Context) error {
		if out, err := w.command(ctx, "verify", "--agent-only"); err == nil || !strings.Contains(strings.Join(strings.Fields(out), " "), text) {
			return fmt.Errorf("exit status %d:\n%s", exitCode(err), out)
		}
		return nil
	}))
}

func managedByHelm(t *testing.T, w *world) {
	p := newWorkingPod(t, w, "by-helm")
	origin := workspaceName(w.asWorkspace(t, scratch("origin")))
	w.ok(t, 0, "snapshot", "--workspace", origin, "kept", "-n", runtimes)
	w.ok(t, 0, "delete", "workspace", origin, "-n", runtimes)

	w.wantHelmToRefuse(t, "changing agent.root from "+agentRoot+" would strand the mounts of 1 Pod(s), such as "+runtimes+"/by-helm", upgradeArgs("agent.root="+firstRoot)...)
	w.wantHelmToRefuse(t, "removing "+runtimes+" from namespaces would strand", upgradeArgs("namespaces={default}")...)
	w.wantHelmToRefuse(t, "already use agent.root", "install", "second", chartDir, "--set", "sharedVolume.claimName="+claimName+",fullnameOverride=second")

	w.mustHelm(t, "rollback", helmRelease, "1")
	w.awaitDiagnosis(t, "agent.root was "+agentRoot)
	p.wantUntouched(t)
	w.mustHelm(t, "rollback", helmRelease, "2", "--wait")
	p.wantServed(t)

	w.upgrade(t, "copyOnWrite.enabled=false")
	must(t, node.Until(within(t, time.Minute), "an Event for the copy", func(context.Context) error {
		if out, _ := w.kubectl(t, "", "events", "-n", runtimes, "--for", "pod/"+p.Name, "--types", "Warning"); !strings.Contains(out, "NodeMountUnmounted") {
			return fmt.Errorf("got %s", out)
		}
		return nil
	}))
	w.mustHelm(t, "rollback", helmRelease, "--wait")
	w.awaitMounted(t, p.Pod)
	p.mounts = w.insideOnce(t, p.Pod, "ada", "work")
	p.wantServed(t)

	w.wantHelmToRefuse(t, "still have mounts or copies, such as "+runtimes+"/by-helm", "uninstall", helmRelease)
	w.mustHelm(t, "rollback", helmRelease, "6")
	w.upgrade(t, "agent.logLevel=debug")
	p.wantServed(t)

	w.mustHelm(t, "uninstall", helmRelease, "--no-hooks", "--wait")
	p.wantUntouched(t)
	w.install(t, "profile=sandboxes", "controller.replicas=1")
	p.wantServed(t)
	w.remove(t, p.Pod)
	w.leftNothing(t, p.Pod)

	w.mustHelm(t, "uninstall", helmRelease, "--wait")
	w.wantNothingOfTheRelease(t)
	w.mustKubectl(t, "delete", "mountsnapshot/kept", "--timeout=30s")
	w.wantStored(t, 1)
}

func (w *world) wantNothingOfTheRelease(t *testing.T) {
	t.Helper()
	const kinds = "daemonsets,deployments,serviceaccounts,roles,rolebindings,clusterroles,clusterrolebindings,validatingadmissionpolicies"
	if out, err := w.kubectl(t, "", "get", kinds, "-A", "-o", "name", "-l", "app.kubernetes.io/instance="+helmRelease); err != nil || out != "" {
		t.Errorf("left after uninstalling: %v\n%s", err, out)
	}
}

func managedByKubectl(t *testing.T, w *world) {
	values := []string{"profile=sandboxes", "controller.replicas=1"}
	apply := func(more ...string) {
		t.Helper()
		if out, err := w.kubectl(t, render(t, append(values, more...)...), "apply", "-f", "-"); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		if out, err := w.kubectl(t, "", "rollout", "status", "-n", system, "ds/"+agentSet, "--timeout=2m"); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	apply()
	p := newWorkingPod(t, w, "by-kubectl")
	apply("agent.logLevel=debug")
	p.wantServed(t)
	if out, err := w.kubectl(t, render(t, "fullnameOverride=second"), "apply", "--dry-run=server", "-f", "-"); err == nil || !strings.Contains(out, "already use this agent.root") {
		t.Errorf("a second release: %v\n%s", err, out)
	}
	if out, err := w.kubectl(t, "", "delete", "ds/"+agentSet, "-n", system, "--cascade=foreground"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	apply()
	p.wantServed(t)
	w.ok(t, 0, "verify", "--agent-only")
	w.remove(t, p.Pod)
	w.leftNothing(t, p.Pod)
	if out, err := w.kubectl(t, render(t, values...), "delete", "-f", "-"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

func installedByScript(t *testing.T, w *world) {
	w.operatorDeployment(t, "false")
	r := reader{dir: t.TempDir(), kubeconfig: w.Kubeconfig(), env: []string{
		"DATALAYER_NODE_MOUNTS_ENABLED=true", "DATALAYER_NODE_MOUNT_GATEWAY_ENABLED=true", "DATALAYER_NODE_MOUNT_GATEWAY_REPOSITORIES=true",
	}}
	script := "charts/datalayer-up.sh " + system + " operator " + strings.Join(testNodeValues(), " ")
	if out, err := r.run(t, script, ""); err == nil || !strings.Contains(out, "the gateway needs a claim") {
		t.Errorf("without a claim: %v\n%s", err, out)
	}
	r.do(t, "DATALAYER_SHARED_FS_VOLUME_CLAIM_NAME="+claimName+" "+script)
	w.ok(t, 0, "verify") // which now expects the gateway in the Operator too
	if _, err := os.Stat(w.Path(agentRoot, "checkouts")); err != nil {
		t.Errorf("repositories are not enabled: %v", err)
	}
}
