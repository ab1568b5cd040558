package agent_test

import (
	"errors"
	"os"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
)

func mustHaveLost(p *agenttest.Pod, target string, want grant.Loss) {
	p.N.T.Helper()
	want.SavedAt = want.SavedAt.Truncate(time.Second)
	if got := mountedCopy(p, target).Loss; got != want {
		p.N.T.Errorf("the ready annotation has the loss %#v, want %#v", got, want)
	}
}

func TestOnlyTheFirstPodThatMountsAWorkspaceAfterATakeoverIsToldOfTheLoss(t *testing.T) {
	t.Parallel()
	lost := newCopyNode(t)
	n := copyNodeBeside(t, lost)
	old, p, m := lost.RunningPod("old"), n.RunningPod("new"), workspaceOf(n, scratch("w"))
	mustMount(old, m)
	mustHaveLost(old, "w", grant.Loss{})
	write(old, "w/file", "saved")
	saved := mustSave(old, "w")
	lost.StopAgent()

	// The Pod that takes the workspace over cannot restore it.
	m.Takeover = saved.Writer.ID
	checkpoint := snapshotDir(n, workspaceRef) + "/" + saved.LastSave().Name
	must(t, os.Rename(checkpoint, n.Claim+"/away"))
	unlucky := n.RunningPod("unlucky")
	mustRefuse(unlucky, m, grant.CodeWorkspaceRefused, "damaged or missing")
	suspend(unlucky)
	must(t, os.Rename(n.Claim+"/away", checkpoint))

	want := grant.Loss{Cause: grant.LossTakeover, SavedAt: saved.LastSave().SavedAt}
	mustMount(p, m)
	mustHaveLost(p, "w", want)
	n.Restart()
	mustMount(p, m)
	mustHaveLost(p, "w", want)

	suspend(p)
	mustMount(p, m)
	mustHaveLost(p, "w", grant.Loss{})
}

func TestAPodIsToldThatTheStoreWasReplacedByABackup(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	dir, backup := snapshotDir(n, workspaceRef), t.TempDir()
	mustMount(p, m)
	write(p, "w/file", "early")
	suspend(p)
	early := headOf(n)
	must(t, os.CopyFS(backup, os.DirFS(dir)))

	m.MinRecord = early.Number
	mustMount(p, m)
	mustHaveLost(p, "w", grant.Loss{})
	write(p, "w/file", "late")
	suspend(p)
	m.MinRecord = headOf(n).Number
	must(t, errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(backup))))

	mustMount(p, m)
	mustRead(p, "w/file", "early")
	mustHaveLost(p, "w", grant.Loss{Cause: grant.LossRollback, SavedAt: early.LastSave().SavedAt})
}
