package arch

import (
	"os"
	"os/exec"
	"path/filepath"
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

func isStorageSDK(importPath string) bool {
	return under(importPath, "gocloud.dev", "cloud.google.com", "github.com/Azure", "github.com/aws/aws-sdk-go-v2/service/s3")
}

// The SDKs parse what a server sends, and look for credentials on their own. In a cluster only the store proxy, which
// has no privileges, may link them (docs/design/store.md#the-store-proxy). They also take minutes to compile.
func TestOnlyTheStoreProxyAndTheCLILinkAStorageSDK(t *testing.T) {
	root, _ := module(t)
	commands, err := os.ReadDir(filepath.Join(root, "cmd"))
	if err != nil {
		t.Fatal(err)
	}
	patterns := []string{"./client/...", "./internal/dev/..."}
	for _, command := range commands {
		if name := command.Name(); name != "node-mounts-store" && name != "node-mounts" {
			patterns = append(patterns, "./cmd/"+name)
		}
	}
	for _, pattern := range patterns {
		linked := deps(t, pattern)
		if i := slices.IndexFunc(linked, isStorageSDK); i >= 0 {
			t.Errorf("%s links %s", pattern, linked[i])
		}
	}
	if !slices.ContainsFunc(deps(t, "./cmd/node-mounts-store"), isStorageSDK) {
		t.Error("the check does not find an SDK in the store proxy")
	}
}
