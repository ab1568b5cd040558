package agent_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
)

// withoutImmutable is the mount table of a kernel before Linux 6.0, whose tmpfs has no immutable flag.
type withoutImmutable struct{ mnt.Table }

func (withoutImmutable) SetImmutable(*beneath.Dir, string, bool) error { return nil }

// podWithReadWriteVolume returns a Pod whose container has started after the tree was published, and the path of
// the container's read-write mount of the tree.
func podWithReadWriteVolume(t *testing.T, n *agenttest.Node) (p *agenttest.Pod, tree string) {
	t.Helper()
	n.MakeSharedDir("physics", 0o777, "private")
	p = n.RunningPod("pod")
	p.Grant(home("physics", "teams/physics"), home("h/ada", "ada"))
	p.Reconcile()
	must(t, p.Ctr.Stop())
	p.Start(simnode.ContainerOptions{ReadWrite: true})
	p.MustReport(grant.StateReady, []string{"ada", "teams/physics"}, nil)
	return p, fmt.Sprintf("/proc/%d/root%s", p.Ctr.PID(), in)
}

func wantInStatusFile(t *testing.T, p *agenttest.Pod, mounted ...string) {
	t.Helper()
	content, err := p.Ctr.ReadFile(in + statusfile.Name)
	if want := (statusfile.Status{Mounted: mounted}).Encode(); err != nil || string(content) != string(want) {
		t.Errorf("the status file has %q, %v; want %q", content, err, want)
	}
}

func deletePod(t *testing.T, n *agenttest.Node, p *agenttest.Pod) {
	t.Helper()
	must(t, p.Ctr.Stop())
	n.API.Delete(p.UID)
	p.Reconcile()
	clean(t, n, p)
}

func TestRootInAContainerCannotModifyTheTreeThroughAReadWriteMount(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	p, tree := podWithReadWriteVolume(t, n)
	tryAll := func() {
		t.Helper()
		status := tree + statusfile.Name
		wants(t, "overwrite the status file", os.WriteFile(status, nil, 0o644), unix.EPERM)
		wants(t, "remove the status file", os.Remove(status), unix.EPERM)
		wants(t, "chmod the status file", os.Chmod(status, 0o666), unix.EPERM)
		wants(t, "rename a parent", os.Rename(tree+"teams", tree+"kept"), unix.EPERM)
		for _, dir := range []string{tree, tree + "teams/"} {
			wants(t, "mkfifo in "+dir, unix.Mkfifo(dir+statusfile.Name+".new", 0o644), unix.EPERM)
			wants(t, "symlink in "+dir, os.Symlink("/etc", dir+"next"), unix.EPERM)
			wants(t, "mkdir in "+dir, os.Mkdir(dir+"next", 0o755), unix.EPERM)
			wants(t, "chmod "+dir, os.Chmod(dir, 0o777), unix.EPERM)
			wants(t, "chown "+dir, os.Chown(dir, userID, groupID), unix.EPERM)
		}
		must(t, p.Ctr.WriteFile(in+"teams/physics/file", nil, 0o644))
	}
	tryAll()

	p.Grant(home("physics", "teams/physics"), home("h/maths", "teams/maths"), home("h/deep", "a/b/c"))
	p.MustReport(grant.StateReady, []string{"a/b/c", "teams/maths", "teams/physics"}, nil)
	tryAll()

	n.Restart()
	p.Grant(home("physics", "teams/physics"))
	p.MustReport(grant.StateReady, []string{"teams/physics"}, nil)
	wantInStatusFile(t, p, "teams/physics")
	tryAll()
	absent(t, tree+"a")
	absent(t, tree+"teams/maths")
	deletePod(t, n, p)
}

func TestTheTreeIsImmutableBeforeItsFirstGrant(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	p := n.RunningPod("pod")
	p.Grant(dataset("missing", "data"))
	p.Reconcile()
	must(t, p.Ctr.Stop())
	p.Start(simnode.ContainerOptions{ReadWrite: true})
	wants(t, "mkdir", p.Ctr.Mkdir(in+"data", 0o755), unix.EPERM)
}

// moveDeep moves the directory name of tree to a path whose line in mountinfo has more than 1 MiB.
func moveDeep(tree, name string) error {
	long := strings.Repeat(`\`, 255) // mountinfo has four bytes for each
	for range 1100 {
		err := errors.Join(os.Mkdir(tree+"outer", 0o755), os.Rename(tree+name, tree+"outer/"+long), os.Rename(tree+"outer", tree+"deep"))
		if err != nil {
			return err
		}
		name = "deep"
	}
	return nil
}

// Root in a container can do all this before Linux 6.0, and some of it by racing with the agent.
func TestAModifiedTreeDoesNotHarmTheAgent(t *testing.T) {
	t.Parallel()
	const temp = statusfile.Name + ".new"
	for name, c := range map[string]struct {
		modify func(tree string) error
		moved  bool // the mount is no longer at its target
	}{
		"a FIFO at the temporary file":      {modify: func(tree string) error { return unix.Mkfifo(tree+temp, 0o644) }},
		"a directory at the temporary file": {modify: func(tree string) error { return os.MkdirAll(tree+temp+"/full", 0o755) }},
		"a FIFO at the status file": {modify: func(tree string) error {
			return errors.Join(os.Remove(tree+statusfile.Name), unix.Mkfifo(tree+statusfile.Name, 0o644))
		}},
		"a file in a parent": {modify: func(tree string) error { return os.WriteFile(tree+"teams/file", nil, 0o644) }},
		"a renamed parent":   {moved: true, modify: func(tree string) error { return os.Rename(tree+"teams", tree+"kept") }},
		"a symlink for a parent": {moved: true, modify: func(tree string) error {
			return errors.Join(os.Rename(tree+"teams", tree+"kept"), os.Symlink("kept", tree+"teams"))
		}},
		"a FIFO for a parent": {moved: true, modify: func(tree string) error {
			return errors.Join(os.Rename(tree+"teams", tree+"kept"), unix.Mkfifo(tree+"teams", 0o644))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := agenttest.NewNode(t)
			n.AgentTable = withoutImmutable{n.Table}
			n.Restart()
			p, tree := podWithReadWriteVolume(t, n)
			must(t, c.modify(tree))
			p.Grant(home("h/ada", "ada"))
			if c.moved {
				p.MustReport(grant.StateDegraded, []string{"ada"}, codes("teams/physics", "HELD"))
				must(t, n.Agent.Resync(t.Context()))
				repair(t, n, p)
			}
			p.MustReport(grant.StateReady, []string{"ada"}, nil)
			if seen := slices.Collect(maps.Keys(seenBy(t, p.Ctr))); !slices.Equal(seen, []string{"ada"}) {
				t.Errorf("the container has the mounts %v", seen)
			}
			if blocked := n.Budget.Abandoned(); blocked > 0 {
				t.Fatalf("%d of the agent's threads are blocked", blocked)
			}
			wantInStatusFile(t, p, "ada")
			deletePod(t, n, p)
		})
	}
}

func TestAFullTreeDoesNotPreventARevocation(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.AgentTable = withoutImmutable{n.Table}
	n.Restart()
	p, tree := podWithReadWriteVolume(t, n)
	wants(t, "using all blocks", os.WriteFile(tree+"large", make([]byte, 2<<20), 0o644), unix.ENOSPC)
	var err error
	for i := 0; err == nil; i++ {
		err = os.Mkdir(tree+fmt.Sprint(i), 0o755)
	}
	wants(t, "using all inodes", err, unix.ENOSPC)
	p.Grant()
	p.MustReport(grant.StateReady, nil, nil)
	deletePod(t, n, p)
}

// It is not parallel, because all tests of this process share the mount table.
func TestAMountThatWasMovedBeyondPathMaxIsHeldUntilItsPodEnds(t *testing.T) {
	n := agenttest.NewNode(t)
	n.AgentTable = withoutImmutable{n.Table}
	n.Restart()
	p, tree := podWithReadWriteVolume(t, n)
	must(t, moveDeep(tree, "teams"))
	n.Restart()
	p.Grant(home("h/ada", "ada"))
	p.MustReport(grant.StateDegraded, []string{"ada"}, codes("teams/physics", "HELD"))
	deletePod(t, n, p)
	if _, err := os.Stat(filepath.Join(n.SharedVolume, "physics/private")); err != nil {
		t.Error(err)
	}
}
