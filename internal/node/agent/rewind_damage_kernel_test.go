package agent_test

import (
	"bytes"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/await"
)

func TestARewindThatReplacesAnotherIsVerifiedToo(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	var isArmed, isVerifying atomic.Bool
	proceed := make(chan struct{})
	n.InterceptStore(func(op storagetest.Op, name string, perform func() error) error {
		if op == storagetest.Read && strings.Contains(name, "/packs/") && isArmed.Load() {
			isVerifying.Store(true)
			<-proceed
		}
		return perform()
	})
	p := enableCopyOnWrite(n).RunningPod("pod")
	early := prepareRewind(p)
	files := saveFiles(p, "victim")
	late := headOf(n).Newest().Number
	write(p, "w/other", "")
	mustSave(p, "w")
	flipByte(n, files["victim"])

	isArmed.Store(true)
	requestRewind(p, late)
	await.Until(t, "the verification", func() bool { p.Reconcile(); return isVerifying.Load() })
	must(t, inStore(n, workspaceRef).CancelRewind(t.Context()))
	requestRewind(p, early)
	p.Reconcile()
	close(proceed)
	mustFailToRewind(p, records.ReasonDamaged, "victim")
	mustReadAll(p, files)
}

func TestARewindVerifiesTheListingsThatItsUndoNeeds(t *testing.T) {
	t.Parallel()
	const name = "Zq3xK9vLm2Tw" // it does not compress
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	prepareRewind(p)
	createFiles(p, map[string]string{"d/" + name: "kept", "d/more": "deleted"}, nil)
	target := mustSave(p, "w").Newest().Number
	must(t, os.Remove(pathIn(p, "w/d/more")))
	packs := mustSave(p, "w").Packs
	path := packPath(n, workspaceRef, packs[len(packs)-1])
	content, err := os.ReadFile(path)
	must(t, err)
	content[bytes.Index(content, []byte(name))] ^= 1
	must(t, os.WriteFile(path, content, 0o600))

	requestRewind(p, target)
	mustFailToRewind(p, records.ReasonDamaged, "d/")
	mustRewind(p, mustRewind(p, target).Previous.Number) // its save stores the listing again
	mustRead(p, "w/d/more", "")
}
