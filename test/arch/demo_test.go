package arch

import (
	"os/exec"
	"strings"
	"testing"
)

// Who tries the demo first waits until it is compiled. Helm alone costs minutes.
func TestTheDemoIsCompiledWithoutHelm(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps", "../../internal/dev/demo/alone").CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for name := range strings.Lines(string(out)) {
		if strings.HasPrefix(name, "helm.sh/") {
			t.Errorf("it needs %s", name)
		}
	}
}
