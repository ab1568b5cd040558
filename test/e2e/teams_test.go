package e2e_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/test/node"
)

// followTeamsGuide runs all commands of "Several teams", on a node that has a relay, and checks its claims
// between the sections.
func followTeamsGuide(t *testing.T, l *laptop) {
	tag(t, l.Node, agentImage, releasedImage)
	tag(t, l.Node, sandboxImage, "docker.io/library/busybox:1.37")
	r := reader{dir: t.TempDir(), kubeconfig: l.Kubeconfig()}
	follow := func(section string, patterns ...string) {
		t.Helper()
		out := r.follow(t, "docs/operations/several-teams.md", section)
		for _, pattern := range patterns {
			if !regexp.MustCompile("(?m)" + pattern).MatchString(out) {
				t.Errorf("the output of %q does not match %q", section, pattern)
			}
		}
	}
	l.kubeconfig = filepath.Join(r.dir, "ada.kubeconfig")
	asAda := func(script string) string {
		t.Helper()
		out, err := reader{kubeconfig: l.kubeconfig}.run(t, script, "")
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
		return out
	}
	follow("1. Serve the teams' namespaces")
	follow("2. Write the policies")
	follow("3. Say who may use them")
	follow("4. Give each user a Pod")
	follow("5. Mount as a user", `^researchers +use +home +home/users/ada +ro,rw`, `PolicyDenied.*"teams/blue".*\nhint: .*teams/red/\*\*.*\nrefused\nerror: .*\nhint: .*\nrefused$`)
	ada := l.waitReady(t, &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "red", Name: "ada"}})
	l.insideOnce(t, ada, "scratch", "team")
	if note, err := os.ReadFile(l.claim("teams/red/note")); string(note) != "hello\n" {
		t.Errorf("the team's folder has %q, %v", note, err)
	}

	shared := l.share(t, ada, "--writable")
	must(t, shared.Process.Signal(os.Interrupt))
	must(t, shared.Wait())
	l.insideOnce(t, ada, "scratch", "team")

	asAda(`node-mounts grant ada --workspace drafts --temporary --size 64Mi --target drafts --wait
kubectl exec ada -- touch /mnt/datalayer/drafts/draft
node-mounts snapshot ada drafts drafts
node-mounts revoke ada drafts --wait`)
	const grantCopy = "node-mounts grant ada --snapshot drafts --size 64Mi --target copy --wait"
	if out := asAda(grantCopy + "; kubectl exec ada -- touch /mnt/datalayer/copy/more; " +
		grantCopy + " --reset; kubectl exec ada -- ls /mnt/datalayer/copy; node-mounts revoke ada copy --discard"); !strings.Contains(out, "\ndraft\ncopy: its changes are discarded") {
		t.Errorf("the reset copy does not have exactly the snapshot's file:\n%s", out)
	}

	follow("6. Mount as a service")
	follow("7. Narrow a policy")
	must(t, node.Until(within(t, time.Minute), "the unmount", func(context.Context) error {
		if out := asAda("node-mounts status ada"); !strings.Contains(out, " PolicyDenied ") || !strings.Contains(out, "UNMOUNTED COPY") {
			return fmt.Errorf("the status is\n%s", out)
		}
		return nil
	}))
	l.insideOnce(t, ada)
	follow("8. Widen it again", "^hello\ndraft$")
	asAdmin, err := r.run(t, "kubectl wait --for=condition=Ready mountbindings/cy-home -n blue; kubectl delete pod ada -n red; kubectl wait --for=delete mountbindings --all -n red --timeout 1m", "")
	if err != nil {
		t.Errorf("%v: %s", err, asAdmin)
	}
	l.leftNothing(t, ada)
	r.do(t, "kubectl delete pods --all --now -n red; kubectl delete pods --all --now -n blue")
}
