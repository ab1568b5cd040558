package e2e_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// TestDisabledKindReportsHowToEnableIt begins without a shared claim, is refused a home
// folder, and runs the command that the refusal names.
func TestDisabledKindReportsHowToEnableIt(t *testing.T) {
	w := newWorld(t, setup{bare: true})
	first := append([]string{"install", "-n", system, "--timeout", "3m", "--set", "nodeMountGateway.repositories=true"}, testNodeValues()...)
	if out, err := w.command(within(t, 5*time.Minute), first...); err != nil {
		t.Fatalf("without a claim: %v\n%s", err, out)
	}
	p := w.run(t, pooled(t, "early", nil))
	refusal := w.grant(t, p, home("ada")).Messages["ada"]
	_, command, _ := strings.Cut(refusal, "`node-mounts ")
	command, _, named := strings.Cut(command, "`")
	if !named {
		t.Fatalf("no command in %q", refusal)
	}
	out, err := w.command(within(t, 5*time.Minute), strings.Fields(strings.Replace(command, "CLAIM", claimName, 1))...)
	if err != nil || strings.Count(out, " -> ") != 1 || !strings.Contains(out, `change: nodeMountGateway.sharedFilesystemClaim: "" -> "`+claimName+`"`) {
		t.Fatalf("node-mounts %s: %v\n%s", command, err, out)
	}
	w.mustGrant(t, p, home("ada"))
	if env := w.agentPod(within(t, time.Minute), t).Spec.Containers[0].Env; !slices.Contains(env, corev1.EnvVar{Name: "DATALAYER_NODE_MOUNT_GATEWAY_REPOSITORIES", Value: "true"}) {
		t.Error("repositories are off again")
	}
	w.remove(t, p)
	w.leftNothing(t, p)
}
