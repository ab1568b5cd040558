package arch

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// deps returns the packages that the packages matching pattern link, directly or transitively.
func deps(t *testing.T, pattern string) []string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", pattern)
	cmd.Dir, _ = module(t)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil || len(out) == 0 {
		t.Fatalf("go list -deps %s: %v: %s", pattern, err, stderr.String())
	}
	return strings.Fields(string(out))
}

func isDevelopmentCode(importPath string) bool {
	return under(importPath, modulePath+"/internal/dev", modulePath+"/test")
}

// The demo, the simulated node and the test helpers create namespaces, mount without the
// agent's checks and fake the Kubernetes API. None of that belongs in a binary that users run.
func TestReleasedBinariesLinkNoDevelopmentCode(t *testing.T) {
	for _, p := range deps(t, "./cmd/...") {
		if isDevelopmentCode(p) {
			t.Errorf("a command in cmd/ links %s", p)
		}
	}
	// The demo reaches simnode only transitively, so this shows that the check can fail.
	const simnode = modulePath + "/internal/dev/simnode"
	if !slices.Contains(deps(t, "./internal/dev/demo/cmd"), simnode) || !isDevelopmentCode(simnode) {
		t.Errorf("the check does not find %s in the demo", simnode)
	}
}

// A first `make demo` waits for the compiler, and Helm alone takes minutes to compile.
func TestTheDemoIsCompiledWithoutHelm(t *testing.T) {
	for _, p := range deps(t, "./internal/dev/demo/cmd") {
		if under(p, "helm.sh") {
			t.Errorf("the demo links %s", p)
		}
	}
}
