package agent_test

import (
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
)

// chdirProcess starts a process of the node, and of no Pod, with its working directory
// in a grant. leave ends it.
func chdirProcess(t testing.TB, dir string) (leave func()) {
	t.Helper()
	cmd := exec.Command("sleep", "600")
	cmd.Dir = dir
	must(t, cmd.Start())
	leave = sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	t.Cleanup(leave)
	return leave
}

// inTree and inVolume are where the node itself has the Pod's grant u1.
func inTree(n *agenttest.Node, p *agenttest.Pod) string {
	return filepath.Join(n.Root, "pods", p.UID, "u1")
}

func inVolume(_ *agenttest.Node, p *agenttest.Pod) string { return filepath.Join(p.VolumePath(), "u1") }

// The kernel calls the grant busy, and the agent looks at the Pod's processes alone.
func TestANodeProcessInAGrantHoldsItUntilThePodsProcessesExit(t *testing.T) {
	t.Parallel()
	for name, where := range map[string]func(*agenttest.Node, *agenttest.Pod) string{"in the tree": inTree, "in the volume": inVolume} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, p := granted(t)
			leave := chdirProcess(t, where(n, p))
			p.Grant(home("h/u2", "u2"))
			st := p.MustReport(grant.StateDegraded, []string{"u2"}, codes("u1", "HELD"))
			if !strings.Contains(st.Messages["u1"], "no process of the Pod was found using it") {
				t.Errorf("the message is %q", st.Messages["u1"])
			}
			n.Restart()
			leave()
			p.MustReport(grant.StateDegraded, []string{"u2"}, codes("u1", "HELD"))
			must(t, p.Ctr.Stop())
			p.MustReport(grant.StateReady, []string{"u2"}, nil)
			p.Annotate(nil)
			p.Reconcile()
			clean(t, n, p)
		})
	}
}
