package e2e_test

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	helmRelease = "node-mounts"
	chartDir    = "../../charts/node-mounts"
)

// testNodeValues are the flags of Helm that every test node needs.
func testNodeValues() []string { return imageValues(agentImage) }

func imageValues(image string) []string {
	colon := strings.LastIndex(image, ":")
	return []string{
		"--set", "image.repository=" + image[:colon], "--set-string", "image.tag=" + image[colon+1:], "--set", "image.pullPolicy=Never",
		// The node has no DNS, and the API server listens on the port of its Service.
		"--set", "apiServer.port=443",
	}
}

// setFlags returns a --set flag for each NAME=VALUE.
func setFlags(values ...string) (flags []string) {
	for _, v := range values {
		flags = append(flags, "--set", v)
	}
	return flags
}

func helmCommand(t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	return exec.CommandContext(within(t, 5*time.Minute), installed("helm", "bin/helm"), append(args, "-n", system)...)
}

// helm runs Helm against the cluster, and returns both of its streams.
func (w *world) helm(t *testing.T, args ...string) (string, error) {
	t.Helper()
	out, err := helmCommand(t, append(args, "--kubeconfig", w.Kubeconfig())...).CombinedOutput()
	return string(out), err
}

func (w *world) mustHelm(t *testing.T, args ...string) {
	t.Helper()
	if out, err := w.helm(t, args...); err != nil {
		pods, _ := w.kubectl(t, "", "get", "pods", "-n", system)
		t.Fatalf("helm %s: %v\n%s\n%s", strings.Join(args, " "), err, out, pods)
	}
}

// installArgs are the arguments of Helm that install or upgrade the release without waiting. They set
// the claim and these values, and reset all others. To save two Pods on every node, the controller is
// off unless a value enables it or sets a profile; the tests that follow the docs have the default.
func installArgs(values ...string) []string {
	return slices.Concat([]string{"upgrade", "--install", helmRelease, chartDir, "--reset-values"}, testNodeValues(),
		setFlags("profile=datalayer", "sharedVolume.claimName="+claimName), setFlags(values...))
}

// install runs installArgs, and waits for the Pods.
func (w *world) install(t *testing.T, values ...string) {
	t.Helper()
	w.mustHelm(t, append(installArgs(values...), "--wait", "--timeout=3m")...)
}

// upgradeArgs are the arguments of Helm that change these values and keep the others.
func upgradeArgs(values ...string) []string {
	return append([]string{"upgrade", helmRelease, chartDir, "--reset-then-reuse-values"}, setFlags(values...)...)
}

// upgrade runs upgradeArgs, and waits for the Pods.
func (w *world) upgrade(t *testing.T, values ...string) {
	t.Helper()
	w.mustHelm(t, append(upgradeArgs(values...), "--wait", "--timeout=3m")...)
}

// render returns the chart's manifests with the claim and these values, rendered without a cluster.
func render(t *testing.T, values ...string) string {
	t.Helper()
	cmd := helmCommand(t, slices.Concat([]string{"template", helmRelease, chartDir, "--kube-version", "1.30.0"}, testNodeValues(),
		setFlags("sharedVolume.claimName="+claimName), setFlags(values...))...)
	cmd.Stderr = t.Output()
	manifests, err := cmd.Output()
	must(t, err)
	return string(manifests)
}
