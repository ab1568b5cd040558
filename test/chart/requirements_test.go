package chart

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestTheRequirementsSayWhatHelmInstalls(t *testing.T) {
	t.Parallel()
	count := map[string]int{}
	for line := range strings.Lines(must(t, "{profile: sandboxes, sharedVolume.claimName: shared}").text) {
		if kind, found := strings.CutPrefix(line, "kind: "); found {
			count[strings.TrimSpace(kind)]++
		}
	}
	if count["DaemonSet"] != 1 || count["Deployment"] != 2 {
		t.Errorf("the page names one DaemonSet and two controllers, but the chart has %v", count)
	}
	rbac := count["Role"] + count["RoleBinding"] + count["ClusterRole"] + count["ClusterRoleBinding"]
	want := fmt.Sprintf("%d CRDs, %d RBAC roles and bindings, and %d admission policies",
		count["CustomResourceDefinition"], rbac, count["ValidatingAdmissionPolicy"])
	page, err := os.ReadFile("../../docs/reference/requirements.md")
	ok(t, err)
	if !strings.Contains(strings.Join(strings.Fields(string(page)), " "), want) {
		t.Errorf("docs/reference/requirements.md does not say %q", want)
	}
}
