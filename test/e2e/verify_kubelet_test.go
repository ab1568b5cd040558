package e2e_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/node"
)

// TestWrongKubeletDirIsReported is told the usual one first, as happens where
// nobody knows better, and then the right one.
func TestWrongKubeletDirIsReported(t *testing.T) {
	const elsewhere = "/data/kubelet"
	w := newWorld(t, setup{bare: true, node: func(o *node.Options) { o.KubeletDir = elsewhere }})
	args := func(more ...string) []string {
		return append([]string{"install", "--claim", claimName, "-n", system}, append(testNodeValues(), more...)...)
	}

	// kubelet has made that folder all the same, for the sockets of device plugins, so the
	// agent's Pod starts, and says what is wrong.
	out, err := w.command(within(t, 2*time.Minute), args("--timeout", "45s")...)
	if exitCode(err) != 4 || !strings.Contains(out, node.DefaultKubeletDir+` has no directory "pods"`) || !strings.Contains(out, "kubeletDir") {
		t.Errorf("the installation ends with %d: %s", exitCode(err), out)
	}
	w.wantRed(t, "kubelet root found", w.Name(), []string{node.DefaultKubeletDir + " is not kubelet's root directory"},
		"Node Mount Gateway enabled on the node", "Node driver DaemonSet")

	w.install(t, "kubeletDir="+elsewhere)
	p := w.run(t, pooled(t, "there", nil))
	w.wantGreen(t)
	w.mustGrant(t, p, home("ada"))
	w.in(t, p, "touch", "/mnt/datalayer/ada/note")
	if _, err := os.Stat(w.claim("home/users/ada/note")); err != nil {
		t.Error(err)
	}
	w.remove(t, p)
	w.leftNothing(t, p)
	if _, err := os.Stat(w.Path(node.DefaultKubeletDir, "pods")); !os.IsNotExist(err) {
		t.Errorf("something was made where the agent was told at first: %v", err)
	}
}

// TestPrivateMountsAreReportedWithAHint: the agent's Pod does not start there.
func TestPrivateMountsAreReportedWithAHint(t *testing.T) {
	w := newWorld(t, setup{bare: true, node: func(o *node.Options) { o.PrivateMounts = true }})
	out, err := w.command(within(t, 3*time.Minute), append([]string{"install", "--claim", claimName, "-n", system, "--timeout", "30s"}, testNodeValues()...)...)
	if exitCode(err) != 4 || !strings.Contains(out, "the node's mounts are private") || !strings.Contains(out, "mount --make-rshared /") || !strings.Contains(out, w.Name()) {
		t.Errorf("it ends with %d:\n%s", exitCode(err), out)
	}
}
