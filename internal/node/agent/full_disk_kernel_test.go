package agent_test

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
)

// smallDisk is a node whose journal is on a disk of its own, and whose trees are mounted on
// another.
func smallDisk(t *testing.T) (n *agenttest.Node, dir string) {
	t.Helper()
	n = agenttest.NewNode(t)
	n.MakeSharedDir("h/u1", 0o777, "f")
	n.MakeSharedDir("h/u2", 0o777, "f")
	dir = filepath.Join(n.Root, "journal")
	n.StopAgent()
	for _, dir := range []string{dir, filepath.Join(n.Root, "pods")} {
		must(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "size=512k"))
		t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	}
	n.Restart()
	return n, dir
}

// zeros never ends.
type zeros struct{}

func (zeros) Read(p []byte) (int, error) { return len(p), nil }

// fill leaves no byte on the disk, and returns what gives all back.
func fill(t *testing.T, dir string) (empty func()) {
	t.Helper()
	f, err := os.Create(filepath.Join(dir, "fill"))
	must(t, err)
	defer f.Close()
	if _, err := io.Copy(f, zeros{}); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("filling the disk: %v", err)
	}
	return func() { must(t, os.Remove(f.Name())) }
}

// checkDiskFullMessage checks that the message about a full disk has what a reader needs.
func checkDiskFullMessage(t *testing.T, message, dir string) {
	t.Helper()
	for _, part := range []string{dir, "no space left on device", "free space on the node"} {
		if !strings.Contains(message, part) {
			t.Errorf("%q lacks %q", message, part)
		}
	}
}

func TestAFullDiskKeepsNoMountInASandbox(t *testing.T) {
	t.Parallel()
	n, dir := smallDisk(t)
	p, q := n.RunningPod("pod"), n.RunningPod("evicted")
	for _, p := range []*agenttest.Pod{p, q} {
		p.Grant(home("h/u1", "u1"), home("h/u2", "u2"))
		p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	}
	empty := fill(t, dir)

	p.Grant(home("h/u1", "u1"))
	p.MustReport(grant.StateReady, []string{"u1"}, nil)
	if seen := seenBy(t, p.Ctr); len(seen) != 1 || len(seen["u1"]) == 0 {
		t.Errorf("the sandbox sees %v", seen)
	}
	if err := p.Ctr.WriteFile(in+"u2/f", []byte("x"), 0o644); err == nil {
		t.Error("the sandbox writes into what was revoked")
	}
	checkDiskFullMessage(t, n.Agent.Fault(), dir)

	// What is asked for now is refused in the first pass, and stays so without a word more.
	p.Grant(home("h/u1", "u1"), home("h/u2", "u2"))
	st := p.MustReport(grant.StateFailed, []string{"u1"}, codes(grant.WholeSet, "MOUNT_FAILED"))
	checkDiskFullMessage(t, st.Messages[grant.WholeSet], dir)
	fresh := n.RunningPod("fresh")
	fresh.Grant(home("h/u2", "u2"))
	fresh.MustReport(grant.StateFailed, []string{}, codes(grant.WholeSet, "MOUNT_FAILED"))
	writes := n.API.StatusWrites()
	for range 3 {
		must(t, n.Agent.Resync(t.Context()))
		p.MustReport(grant.StateFailed, []string{"u1"}, codes(grant.WholeSet, "MOUNT_FAILED"))
		fresh.Reconcile()
	}
	if n.API.StatusWrites() != writes {
		t.Errorf("%d status writes more", n.API.StatusWrites()-writes)
	}

	// kubelet evicts a Pod, perhaps to free this disk.
	must(t, q.Ctr.Stop())
	n.API.Update(q.UID, func(p *plan.Pod) { p.Finished = true })
	q.Reconcile()
	tearDown(t, q)
	absent(t, treeOf(n, q))
	absent(t, recordOf(n, q))

	empty()
	must(t, n.Agent.Resync(t.Context()))
	if fault := n.Agent.Fault(); fault != "" {
		t.Errorf("with space again: %s", fault)
	}
	p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	fresh.MustReport(grant.StateReady, []string{"u2"}, nil)
}

func TestAnAgentThatStartsOnAFullDiskUnmountsRevokedGrants(t *testing.T) {
	t.Parallel()
	n, dir := smallDisk(t)
	p, q := n.RunningPod("pod"), n.RunningPod("gone")
	for _, p := range []*agenttest.Pod{p, q} {
		p.Grant(home("h/u1", "u1"), home("h/u2", "u2"))
		p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	}
	n.StopAgent()
	// As it is when no agent has signed, for lack of space.
	signature := filepath.Join(dir, "lock")
	must(t, os.Truncate(signature, 0))
	empty := fill(t, dir)
	p.Grant(home("h/u1", "u1"))
	must(t, q.Ctr.Stop())
	n.API.Delete(q.UID)
	before := mountsAt(t, filepath.Join(treeOf(n, p), "u1"))
	n.Restart()
	checkDiskFullMessage(t, n.Agent.Fault(), dir)
	p.MustReport(grant.StateReady, []string{"u1"}, nil)
	if now := mountsAt(t, filepath.Join(treeOf(n, p), "u1")); len(now) != 1 || now[0].ID != before[0].ID {
		t.Errorf("what is asked for was made again: %+v, before %+v", now, before)
	}
	q.Reconcile()
	tearDown(t, q)
	absent(t, recordOf(n, q))
	empty()
	must(t, n.Agent.Resync(t.Context()))
	if word, err := os.ReadFile(signature); err != nil || len(word) == 0 {
		t.Errorf("the agent has not signed: %q, %v", word, err)
	}
}

func TestADeadMountThatCannotBeReplacedStaysMounted(t *testing.T) {
	t.Parallel()
	n, dir := smallDisk(t)
	n.StorageTimeout = shortTimeout
	n.Restart()
	s := serve(t, filepath.Join(n.SharedVolume, "remote"), rules{})
	must(t, os.Mkdir(filepath.Join(s.dir, "u1"), 0o777))
	p := n.RunningPod("pod")
	p.Grant(dataset("remote/u1", "u1"), home("h/u2", "u2"))
	p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	s.die(t)
	must(t, n.Agent.Resync(t.Context()))
	dead := codes("u1", "MOUNT_DEAD")
	p.MustReport(grant.StateDegraded, []string{"u1", "u2"}, dead)
	restoreStorage(t, s)
	must(t, n.Agent.Resync(t.Context()))
	empty := fill(t, dir)
	p.MustReport(grant.StateDegraded, []string{"u1", "u2"}, dead)
	_, err := p.Ctr.ReadDir(in + "u1")
	wants(t, "reading it, rather than an empty folder", err, unix.ENOTCONN)
	empty()
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
}

func TestRecoveringAStuckPodNeedsNoSpaceOnTheDisk(t *testing.T) {
	t.Parallel()
	readOnly := func(t *testing.T, dir string) (repair func()) {
		must(t, unix.Mount("", dir, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
		return func() { must(t, unix.Mount("", dir, "", unix.MS_REMOUNT, "")) }
	}
	for name, spoil := range map[string]func(t *testing.T, n *agenttest.Node, dir string) (repair func()){
		"full":      func(t *testing.T, _ *agenttest.Node, dir string) func() { return fill(t, dir) },
		"read-only": func(t *testing.T, _ *agenttest.Node, dir string) func() { return readOnly(t, dir) },
		"read-only everywhere": func(t *testing.T, n *agenttest.Node, dir string) func() {
			repair := readOnly(t, dir)
			also := readOnly(t, filepath.Join(n.Root, "pods"))
			return func() { also(); repair() }
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, dir := smallDisk(t)
			n.MakeSharedDir("home/users/u1", 0o777, "f")
			p := stuck(t, n)
			repair := spoil(t, n, dir)
			o, done := offline(t, n)
			rec, err := o.Recover(t.Context(), p.UID, false)
			if err != nil || len(rec.Held) != 0 || len(rec.Remaining) != 0 {
				t.Errorf("%+v, %v", rec, err)
			}
			if got := targets(rec.Unmounted); len(got) != 2 {
				t.Errorf("taken: %v", got)
			}
			done()
			tearDown(t, p)
			// What is left is an empty folder and a record at most, and the next agent's.
			repair()
			n.Restart()
			if n.API.TakeQueued(p.UID) {
				p.Reconcile()
			}
			absent(t, treeOf(n, p))
			absent(t, recordOf(n, p))
		})
	}
}
