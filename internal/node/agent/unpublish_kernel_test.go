package agent_test

import (
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
)

// fasterKubelet is a table on which the agent's first unmount of a volume finds
// it busy, and kubelet takes the publication off before the second.
type fasterKubelet struct {
	mnt.Table
	volume string
	came   bool
}

func (k *fasterKubelet) Unmount(dir *beneath.Dir, name string, lazy bool) error {
	if name != grant.DefaultVolumeName || k.came {
		return k.Table.Unmount(dir, name, lazy)
	}
	k.came = true
	if err := unmount(k.volume); err != nil {
		return err
	}
	return mnt.ErrBusy
}

func TestARetriedUnmountNeverHitsKubeletsOwnVolume(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.MakeSharedDir("h", 0o755)
	p := n.RunningPod("pod")
	p.Grant(home("h", "u"))
	p.MustReport(grant.StateReady, []string{"u"}, nil)
	kubelet := &fasterKubelet{Table: n.Table, volume: p.VolumePath()}
	n.AgentTable = kubelet
	n.Restart()
	p.Annotate(nil)
	p.Reconcile()
	host, err := n.Mounts()
	must(t, err)
	left := 0
	for _, m := range host {
		if m.Point == p.VolumePath() {
			left++
		}
	}
	if !kubelet.came || left != 1 {
		t.Errorf("kubelet came: %v; %d mounts are on the volume, and its own is one", kubelet.came, left)
	}
}
