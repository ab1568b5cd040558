package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cli/install"
)

func TestUninstallReportsLeftovers(t *testing.T) {
	for want, done := range map[string]install.UninstallReport{
		"1 Pod keeps its mounts: n/a.":                                                 {PodsWithMounts: []string{"n/a"}},
		"2 Pods keep their mounts: n/a, n/b.":                                          {PodsWithMounts: []string{"n/a", "n/b"}},
		"may remain on nodes where no agent responded: one (it is dead)":               {UnreachableNodes: []string{"one (it is dead)"}},
		"/r stays on the nodes: it holds the agents' journals, and a tmpfs in /r/pods": {StateDir: "/r"},
	} {
		var out strings.Builder
		cmd := &cobra.Command{}
		cmd.SetOut(&out)
		r := releaseOptions{format: formatText}
		if err := r.writeUninstallReport(cmd, done); err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("%v, no %q in\n%s", err, want, out.String())
		}
	}
}
