package agent_test

import (
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/test/await"
)

// hangingClaim is a mount table whose look at the claim's root does not come back.
type hangingClaim struct {
	mnt.Table
	claim string
	hangs atomic.Bool
	end   chan struct{}
}

func (h *hangingClaim) Stat(d *beneath.Dir) (mnt.DirInfo, error) {
	if h.hangs.Load() && filepath.Clean(d.Path()) == filepath.Clean(h.claim) {
		<-h.end
	}
	return h.Table.Stat(d)
}

func TestAClaimThatHangsKeepsNoOtherKindFromBeingServed(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	h := &hangingClaim{Table: n.Table, claim: n.SharedVolume, end: make(chan struct{})}
	n.AgentTable, n.StorageTimeout = h, time.Second
	n.Restart()
	n.MakeSharedDir("h/u1", 0o755)
	h.hangs.Store(true)
	must(t, n.Agent.Resync(t.Context()))
	if n.Agent.Fault() == "" {
		t.Error("the node calls itself well")
	}
	p := n.RunningPod("other")
	p.Grant(bucketGrant("bucket", "data", grant.ReadOnly), home("h/u1", "u1"))
	st := p.AwaitStatus(func(st *grant.Status) bool { return st.State == grant.StateDegraded && len(st.Mounted) == 1 })
	if len(st.Failed) != 1 || st.Failed["u1"] != grant.CodeMountFailed {
		t.Errorf("the status is %+v", st)
	}
	close(h.end)
	await.Until(t, "the claim is found again", func() bool {
		must(t, n.Agent.Resync(t.Context()))
		return n.Agent.Fault() == ""
	})
	p.AwaitStatus(isReady)
}
