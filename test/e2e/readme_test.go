package e2e_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/client"
)

// readmeSessionIsReal runs the commands of the README's console block, and compares their output with it.
// There, "…" matches any text.
func readmeSessionIsReal(t *testing.T, w *holderWorld) {
	page, err := os.ReadFile("../../README.md")
	must(t, err)
	_, session, found := strings.Cut(string(page), "\n```console\n$ ")
	if !found {
		t.Fatal("the README has no console block")
	}
	session, _, _ = strings.Cut(session, "\n```")

	// The session's context has the namespace, so that its commands fit on a line.
	r := reader{dir: t.TempDir()}
	r.kubeconfig = r.dir + "/kubeconfig"
	if out, err := r.run(t, "cp "+w.Kubeconfig()+" $KUBECONFIG; kubectl config set-context --current --namespace="+runtimes, ""); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	w.createClaims(t, testClaim{name: "ada-files"})
	must(t, os.Chown(w.backing("ada-files"), client.DefaultUser, client.DefaultGroup))
	pods := []*corev1.Pod{w.create(t, pooled(t, "sandbox-1", nil)), w.create(t, pooled(t, "sandbox-2", nil))}
	for _, p := range pods {
		w.waitReady(t, p)
	}

	for step := range strings.SplitSeq(session, "\n$ ") {
		command, shown, _ := strings.Cut(step, "\n")
		out, err := r.run(t, strings.ReplaceAll(command, "example.org", publicRegistryHost), "")
		t.Logf("$ %s\n%s", command, out)
		must(t, err)
		pattern := regexp.MustCompile(`\s*…\s*`).ReplaceAllString(regexp.QuoteMeta(shown), ".*")
		// On a slow node, lines of progress come first.
		if !regexp.MustCompile(`(?s)(^|\n)` + pattern + `$`).MatchString(strings.TrimSpace(out)) {
			t.Errorf("the README shows instead:\n%s", shown)
		}
	}
	w.removeAll(t, pods...)
	w.mustKubectl(t, "delete", "mountsnapshots", "--all")
	w.noHolderLeft(t)
}
