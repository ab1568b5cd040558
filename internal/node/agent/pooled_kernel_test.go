package agent_test

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
)

// inGVisor has every process be one that serves a container of gVisor.
type inGVisor struct{ agent.Processes }

func (g inGVisor) ListCached(uid string) []procs.Process {
	ps := g.Processes.ListCached(uid)
	for i := range ps {
		ps[i].Gofer = true
	}
	return ps
}

// gVisor knows files by device and inode: it would go on with the rights of the old mount.
func TestADirectoryThatGVisorStillCachesIsNotMountedWithOtherPermissions(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ old, next grant.Mount }{
		"weaker, in its place":      {home("h/u1", "u"), dataset("h/u1", "u")},
		"stronger, in its place":    {dataset("h/u1", "u"), home("h/u1", "u")},
		"weaker, in another place":  {home("h/u1", "u"), dataset("h/u1", "v")},
		"weaker, with its siblings": {home("h/u1", "u"), dataset("h", "v")},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, p := granted(t)
			n.Processes = inGVisor{n.Processes}
			n.Restart()
			p.Grant(c.old)
			p.MustReport(grant.StateReady, []string{"u"}, nil)
			h, err := p.Ctr.Hold(in + "u")
			must(t, err)
			p.Grant(c.next, home("h/u2", "other"))
			p.Reconcile()
			if st := p.Status(); !slices.Equal(st.Mounted, []string{"other"}) || !strings.Contains(st.Messages[c.next.Target], "gVisor") {
				t.Errorf("the status is %+v", st)
			}
			must(t, p.Ctr.Drop(h))
			p.MustReport(grant.StateReady, []string{"other", c.next.Target}, nil)
		})
	}
}

func TestACopyThatGVisorStillCachesDoesNotBlockAnotherOfItsBase(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.MakeSharedDir("data", 0o755, "file")
	n.Processes = inGVisor{n.Processes}
	p := enableCopyOnWrite(n).RunningPod("pod")
	mustMount(p, copyOf(dataset("data", "old")))
	h, err := p.Ctr.Hold(in + "old")
	must(t, err)
	next := copyOf(dataset("data", "next"))
	next.AllowExec = !next.AllowExec
	if st := settle(p, next, dataset("data", "plain")); !slices.Equal(st.Mounted, []string{"next", "plain"}) {
		t.Errorf("the status is %+v", st)
	}
	must(t, p.Ctr.Drop(h))
}

// gVisor opens the volume when the container starts, and everything in it from there.
func TestAProcessThatOpensAPooledPodsVolumeEarlySeesTheFirstGrant(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.MakeSharedDir("h", 0o755, "file")
	p := n.NewPod("pod")
	n.API.Update(p.UID, func(api *plan.Pod) { api.Pooled = true })
	must(t, p.SetUpVolume(false))
	if p.Reconcile() == 0 || len(n.RemainingMounts()) != 0 {
		t.Fatalf("before the Pod has a process: %v", n.RemainingMounts())
	}
	_, err := p.StartContainer(simnode.ContainerOptions{Sandbox: true})
	must(t, err)
	p.Reconcile()
	volume, err := os.OpenRoot(p.VolumePath())
	must(t, err)
	p.Start(simnode.ContainerOptions{})

	p.Grant(home("h", "u"))
	p.MustReport(grant.StateReady, []string{"u"}, nil)
	if text, err := volume.ReadFile("u/file"); err != nil || string(text) != "file\n" {
		t.Errorf("the folder has %q, %v", text, err)
	}
	p.Annotate(nil)
	p.Reconcile()
	if names, err := p.Ctr.ReadDir(in); err != nil || len(names) != 0 || p.Status() != nil {
		t.Errorf("after the revocation: %v, %v, %v", names, err, p.Status())
	}
	p.Grant(home("h", "again"))
	p.MustReport(grant.StateReady, []string{"again"}, nil)
	if _, err := volume.Stat("again/file"); err != nil {
		t.Error(err)
	}
	must(t, volume.Close())
	n.API.Delete(p.UID)
	p.Reconcile()
	if left := n.RemainingMounts(); len(left) != 0 {
		t.Errorf("left: %v", left)
	}
}
