package agent_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/agent"
)

// uninspectable cannot look into processes while it is on.
type uninspectable struct {
	agent.Processes
	on atomic.Bool
}

func (b *uninspectable) FindUses(ctx context.Context, ps []procs.Process, devs map[mnt.Dev]bool, shown map[int]bool) ([]procs.Use, error) {
	if b.on.Load() {
		return nil, procs.ErrIncomplete
	}
	return b.Processes.FindUses(ctx, ps, devs, shown)
}

func TestAMountIsHeldWhileTheProcessesCannotBeInspected(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	b := &uninspectable{Processes: n.Processes}
	n.Processes = b
	n.Restart()
	p.Reconcile()
	_, err := p.Ctr.Hold(in + "u1/f")
	must(t, err)
	b.on.Store(true)
	p.Grant(home("h/u2", "u2"))
	p.MustReport(grant.StateDegraded, []string{"u2"}, codes("u1", "HELD"))
	b.on.Store(false)
	p.MustReport(grant.StateDegraded, []string{"u2"}, codes("u1", "HELD"))
	must(t, p.Ctr.Stop())
	p.MustReport(grant.StateReady, []string{"u2"}, nil)
}

// A process on the node mounted something in the published copy of a grant. It is
// not the agent's to take, and keeps that copy; once it has gone, so does the rest.
func TestAGrantThatTheNodeHasMountedIntoIsRevokedOnceThatHasGone(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	foreign := filepath.Join(p.VolumePath(), "u1", "foreign")
	must(t, os.Mkdir(foreign, 0o755))
	must(t, unix.Mount("other", foreign, "tmpfs", 0, ""))
	p.Grant(home("h/u2", "u2"))
	p.Reconcile()
	before := n.Table.ListCount()
	for range 2 {
		p.MustReport(grant.StateDegraded, []string{"u2"}, codes("u1", "HELD"))
		if n.Metric("held") != 1 {
			t.Errorf("held %v", n.Metric("held"))
		}
	}
	if lists := n.Table.ListCount() - before; lists != 0 {
		t.Errorf("passes over a held mount read the mount table %d times", lists)
	}
	must(t, unmount(foreign))
	p.MustReport(grant.StateReady, []string{"u2"}, nil)
	if seen := seenBy(t, p.Ctr); len(seen) != 1 {
		t.Errorf("the container sees %v", seen)
	}
	must(t, p.Ctr.Stop())
	n.API.Delete(p.UID)
	p.Reconcile()
	clean(t, n, p)
}

// The same when the Pod goes: the volume is busy while the node's own mount
// is mounted, which only the node may unmount, and is released once it has gone.
func TestAPodWithAVolumeThatTheNodeHasMountedIntoIsReleasedOnceThatHasGone(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	foreign := filepath.Join(p.VolumePath(), "u1", "foreign")
	must(t, os.Mkdir(foreign, 0o755))
	must(t, unix.Mount("other", foreign, "tmpfs", 0, ""))
	must(t, p.Ctr.Stop())
	n.API.Delete(p.UID)
	if _, err := n.Agent.Reconcile(t.Context(), p.UID); !errors.Is(err, unix.EBUSY) {
		t.Errorf("released with a mount in the volume: %v", err)
	}
	must(t, unmount(foreign))
	p.Reconcile()
	tearDown(t, p)
	clean(t, n, p)
}

// docs/reference/security.md states this limit.
func TestAHeldDirectoryGivesAccessToTheWholeMountAndItsLaterFiles(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	n.MakeSharedDir("h/u1/dir", 0o777)
	user := p.Ctr.AsUser(userID, groupID)
	must(t, user.Chdir(in+"u1/dir"))
	mustHold(t, n, p, func() {
		n.MakeSharedDir("h/u1", 0o777, "later")
		if got, err := user.ReadFile("../later"); err != nil || string(got) != "later\n" {
			t.Errorf("the process reads %q, %v", got, err)
		}
		must(t, user.WriteFile("../written", nil, 0o644))
		if _, err := user.ReadFile("../../u2/f"); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("reading outside the mount: %v", err)
		}
		must(t, user.Chdir("/"))
	})
}
