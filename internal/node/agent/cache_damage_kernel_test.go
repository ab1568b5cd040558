package agent_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/datalayer/node-mounts/grant"
)

func TestAMountThatIsRefusedForSpaceLeavesTheKeptImage(t *testing.T) {
	t.Parallel()
	n := newSmallNode(t).Node
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	m.Size = 64 * mebibyte
	mustMount(p, m)
	files := saveFiles(p, "victim", "second")
	suspend(p)
	flipByte(n, files["victim"])
	checkWorkspace(n)
	leaveFree(n, admissionFloor+20*mebibyte)
	mustRefuse(p, m, grant.CodeNoSpace, "")
	suspend(p)
	must(t, os.Remove(filepath.Join(n.Kubelet, "others")))
	mustMount(p, m)
	mustReadAll(p, files)
}

func TestAcceptedDamageCostsNoFileThatTheNodeHasIntact(t *testing.T) {
	t.Parallel()
	for _, evicted := range []string{"packs", "*/disk.img"} {
		n := newCopyNode(t)
		p, other, m := n.RunningPod("pod"), copyNodeBeside(t, n).RunningPod("other"), workspaceOf(n, scratch("w"))
		mustMount(p, m)
		files := saveFiles(p, "victim", "second")
		suspend(p)
		mustMount(other, m)
		write(other, "w/more", "1")
		flipByte(n, saveFiles(other, "third")["third"])
		suspend(other)
		flipByte(n, files["victim"])
		found, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "saved", evicted))
		must(t, os.RemoveAll(found[0]))
		// The restore meets the damage of the file that the node has never had.
		mustRefuse(p, m, grant.CodeWorkspaceRefused, `"victim"`)
		suspend(p)
		m.Takeover = headOf(n).Damage.Name()
		mustMount(p, m)
		mustReadAll(p, files)
		mustRead(p, "w/more", "1")
	}
}
