package agent_test

import (
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/await"
)

// shortTimeout is how long an agent waits for storage in these tests.
const shortTimeout = 2 * time.Second

// withStorage is a node with a storage at "remote" on its claim, with two homes
// in it, and a fake clock for the retries.
func withStorage(t testing.TB) (*agenttest.Node, *storage, *clocktesting.FakeClock) {
	t.Helper()
	n := agenttest.NewNode(t)
	clock := clocktesting.NewFakeClock(time.Now())
	n.Clock, n.StorageTimeout = clock, shortTimeout
	n.Restart()
	s := serve(t, filepath.Join(n.SharedVolume, "remote"), rules{})
	must(t, os.Mkdir(filepath.Join(s.dir, "u1"), 0o777))
	must(t, os.Chmod(filepath.Join(s.dir, "u1"), 0o777))
	must(t, os.WriteFile(filepath.Join(s.dir, "u1/f"), []byte("mine"), 0o644))
	n.MakeSharedDir("h/u2", 0o777, "f")
	return n, s, clock
}

// bindCounter counts the grants that were attached.
type bindCounter struct {
	mnt.Table
	n atomic.Int64
}

func (b *bindCounter) Attach(m mnt.Detached, target *beneath.Dir) (mnt.Record, error) {
	b.n.Add(1)
	return b.Table.Attach(m, target)
}

func TestStorageThatHangsUnderOnePodDelaysNoOtherAndNoneOfItsOtherGrants(t *testing.T) {
	t.Parallel()
	// Below the storage's root the source itself hangs; its root is opened without
	// a question to the server.
	for name, source := range map[string]string{"below": "remote/u1", "root": "remote"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, s, clock := withStorage(t)
			binds := &bindCounter{Table: n.Table}
			n.AgentTable = binds
			n.Restart()
			p, q := n.RunningPod("pod"), n.RunningPod("other")
			arrived := s.hang()
			p.Grant(dataset(source, "u1"), home("h/u2", "u2"))
			q.Grant(home("h/u2", "u2"))
			ended := make(chan struct{})
			go func() {
				defer close(ended)
				_, _ = n.Agent.Reconcile(t.Context(), p.UID)
			}()
			<-arrived
			q.MustReport(grant.StateReady, []string{"u2"}, nil)
			await.Until(t, "the Pod's other grant is mounted", func() bool {
				hasEnded := false
				select {
				case <-ended:
					hasEnded = true
				default:
				}
				_, err := p.Ctr.ReadFile(in + "u2/f")
				if err != nil && hasEnded {
					t.Fatalf("the reconcile ended without the Pod's other grant: %v", err)
				}
				return err == nil
			})
			<-ended
			st := p.MustHaveStatus(grant.StateDegraded, []string{"u2"}, codes("u1", "MOUNT_FAILED"))
			if !strings.Contains(st.Messages["u1"], "does not respond") {
				t.Errorf("the message is %q", st.Messages["u1"])
			}
			// Trying again shows the sandbox nothing, and costs no time: a try that waited for the storage would lose a thread.
			writes := n.API.StatusWrites()
			for range 50 {
				clock.Step(30 * time.Second)
				p.MustReport(grant.StateDegraded, []string{"u2"}, codes("u1", "MOUNT_FAILED"))
				if seen := seenBy(t, p.Ctr); len(seen) != 1 {
					t.Fatalf("the sandbox sees %v", seen)
				}
			}
			if lost := n.Budget.Abandoned(); lost != 1 || n.API.StatusWrites() != writes {
				t.Errorf("%d threads lost, %d status writes", lost, n.API.StatusWrites()-writes)
			}
			absent(t, filepath.Join(treeOf(n, p), "u1"))
			if made := binds.n.Load(); made != 2 {
				t.Errorf("%d mounts were made, of which 2 are to be seen", made)
			}
			s.resume()
			await.Until(t, "the lost thread has come back", func() bool { return n.Budget.Abandoned() == 0 })
			clock.Step(30 * time.Second)
			p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
			p.Annotate(nil)
			p.Reconcile()
			absent(t, treeOf(n, p))
		})
	}
}

func TestManySourcesOnOneHungStorageStayWithinItsThreads(t *testing.T) {
	t.Parallel()
	n, s, clock := withStorage(t)
	var mounts []grant.Mount
	var failed []string
	for i := range 30 {
		target := string(rune('a'+i/26)) + string(rune('a'+i%26))
		mounts = append(mounts, dataset("remote/"+target, target))
		failed = append(failed, target, "MOUNT_FAILED")
	}
	p, q := n.RunningPod("pod"), n.RunningPod("other")
	must(t, n.Agent.Resync(t.Context())) // it knows which filesystems there are
	s.hang()
	p.Grant(append(mounts, home("h/u2", "u2"))...)
	for range 5 {
		p.MustReport(grant.StateDegraded, []string{"u2"}, codes(failed...))
		clock.Step(30 * time.Second)
	}
	mustCostFew(t, n, "grants")
	q.Grant(home("h/u2", "u2"))
	q.MustReport(grant.StateReady, []string{"u2"}, nil)
}

func TestAGrantWhoseStorageHangsIsDeadUntilItRespondsAgain(t *testing.T) {
	t.Parallel()
	n, s, _ := withStorage(t)
	p, q := n.RunningPod("pod"), n.RunningPod("other")
	for _, p := range []*agenttest.Pod{p, q} {
		p.Grant(dataset("remote/u1", "u1"), home("h/u2", "u2"))
		p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	}
	before := ids(t, n, p)
	s.hang()
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateDegraded, []string{"u1", "u2"}, codes("u1", "MOUNT_DEAD"))
	// A Pod that goes is released although nothing can be asked.
	must(t, q.Ctr.Stop())
	n.API.Delete(q.UID)
	mustNotHang(t, q)
	absent(t, treeOf(n, q))
	tearDown(t, q)
	// The agent that comes back adopts it, and does not call it ready either.
	n.Restart()
	p.MustReport(grant.StateDegraded, []string{"u1", "u2"}, codes("u1", "MOUNT_DEAD"))
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateDegraded, []string{"u1", "u2"}, codes("u1", "MOUNT_DEAD"))
	undisturbed(t, n, p, before)
	s.resume()
	await.Until(t, "the lost thread has come back", func() bool { return n.Budget.Abandoned() == 0 })
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	undisturbed(t, n, p, before)
}

func TestAHungGrantIsRevokedWithinTheTimeoutAndItsStuckReaderNamed(t *testing.T) {
	t.Parallel()
	n, s, _ := withStorage(t)
	p := n.RunningPod("pod")
	p.Grant(dataset("remote/u1", "u1"), home("h/u2", "u2"))
	p.MustReport(grant.StateReady, []string{"u1", "u2"}, nil)
	read := make(chan error, 1)
	user := p.Ctr.AsUser(userID, groupID)
	must(t, user.Chdir(in+"u1"))
	arrived := s.hang()
	go func() {
		_, err := user.ReadDir(".")
		read <- err
	}()
	<-arrived
	p.Grant(home("h/u2", "u2"))
	mustNotHang(t, p)
	p.MustHaveStatus(grant.StateDegraded, []string{"u2"}, codes("u1", "HELD"))
	s.resume()
	must(t, <-read)
	must(t, user.Chdir("/"))
	p.MustReport(grant.StateReady, []string{"u2"}, nil)
}

func TestADeadMountIsReportedStaysMountedAndCanBeRevoked(t *testing.T) {
	t.Parallel()
	n, s, clock := withStorage(t)
	p := n.RunningPod("pod")
	p.Grant(dataset("remote/u1", "u1"), dataset("remote", "all"), home("h/u2", "u2"))
	p.MustReport(grant.StateReady, []string{"all", "u1", "u2"}, nil)
	before := ids2(t, p)
	s.die(t)
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateDegraded, []string{"all", "u1", "u2"}, codes("all", "MOUNT_DEAD", "u1", "MOUNT_DEAD"))
	// It stays mounted: an error shows that something is wrong, an empty folder does not.
	for _, target := range []string{"u1", "all"} {
		_, err := p.Ctr.ReadDir(in + target)
		wants(t, "reading "+target, err, unix.ENOTCONN)
	}
	if now := ids2(t, p); now["u1"] != before["u1"] || now["all"] != before["all"] {
		t.Errorf("mounted as %v, was %v", now, before)
	}
	must(t, p.Ctr.WriteFile(in+"u2/f", nil, 0o644))
	// kubelet looks at the top of the volume, which is alive, and gets EBUSY.
	how, err := p.TearDownVolume()
	if how != "tmpfs" {
		t.Errorf("kubelet took the branch %q", how)
	}
	wants(t, "kubelet's teardown", err, unix.EBUSY)
	// A new agent adopts the dead, a new container sees them dead.
	n.Restart()
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateDegraded, []string{"all", "u1", "u2"}, codes("all", "MOUNT_DEAD", "u1", "MOUNT_DEAD"))
	late := p.StartNamed("late", simnode.ContainerOptions{})
	p.MustReport(grant.StateDegraded, []string{"all", "u1", "u2"}, codes("all", "MOUNT_DEAD", "u1", "MOUNT_DEAD"))
	_, err = late.ReadDir(in + "u1")
	wants(t, "reading u1 in the new container", err, unix.ENOTCONN)
	// A grant of what is dead fails with the reason.
	p.Grant(dataset("remote/u1", "new"), home("h/u2", "u2"))
	mustNotHang(t, p)
	st := p.MustHaveStatus(grant.StateDegraded, []string{"u2"}, codes("new", "MOUNT_FAILED"))
	if !strings.Contains(st.Messages["new"], "ENOTCONN") {
		t.Errorf("the message is %q", st.Messages["new"])
	}
	if n.Metric("leaked_total")+n.Metric("held") != 0 || n.Metric("revoked_total") != 2 {
		t.Errorf("leaked %v, revoked %v", n.Metric("leaked_total"), n.Metric("revoked_total"))
	}
	// The storage is mounted again, and the grant succeeds.
	s.unmount(t)
	serve(t, s.dir, rules{})
	must(t, os.Mkdir(filepath.Join(s.dir, "u1"), 0o755))
	clock.Step(30 * time.Second)
	p.MustReport(grant.StateReady, []string{"new", "u2"}, nil)
}

// ids2 are the container's ids of its grants, for those whose storage cannot be
// asked.
func ids2(t testing.TB, p *agenttest.Pod) map[string]int {
	t.Helper()
	out := map[string]int{}
	for target, ms := range seenBy(t, p.Ctr) {
		out[target] = ms[0].ID
	}
	return out
}

func TestStorageThatSetsTheOwnerItselfIsAcceptedIfTheUserCanWrite(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	s := serve(t, filepath.Join(n.SharedVolume, "remote"), rules{Chown: syscall.EPERM, Owner: userID, Group: groupID})
	p := n.RunningPod("pod")
	p.Grant(home("remote/users/u1", "u1"))
	p.MustReport(grant.StateReady, []string{"u1"}, nil)
	must(t, p.Ctr.AsUser(userID, groupID).WriteFile(in+"u1/f", nil, 0o644))
	if _, err := os.Stat(filepath.Join(s.dir, "users/u1/f")); err != nil {
		t.Error(err)
	}
}

func TestStorageThatGivesNewDirectoriesAnotherOwnerIsRefusedAndLeftUnchanged(t *testing.T) {
	t.Parallel()
	const overflowID = 65534
	for name, c := range map[string]struct {
		rules   rules
		message []string
	}{
		"the owner stays squashed": {rules{Chown: syscall.EPERM, Owner: overflowID, Group: overflowID}, []string{"unwritable", "EPERM"}},
		"nor can it be opened":     {rules{Chown: syscall.EPERM, Chmod: syscall.EPERM, Owner: overflowID, Group: overflowID}, []string{"unwritable", "EPERM"}},
		"the mark is dropped":      {rules{DropsSticky: true}, []string{"instead of 1000", "drops the sticky bit"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := agenttest.NewNode(t)
			s := serve(t, filepath.Join(n.SharedVolume, "remote"), c.rules)
			p := n.RunningPod("pod")
			p.Grant(home("remote/u1", "u1"), home("h/u2", "u2"))
			st := p.MustReport(grant.StateDegraded, []string{"u2"}, codes("u1", "MOUNT_FAILED"))
			for _, message := range c.message {
				if !strings.Contains(st.Messages["u1"], message) {
					t.Errorf("no %q in %q", message, st.Messages["u1"])
				}
			}
			absent(t, filepath.Join(s.dir, "u1"))
			absent(t, filepath.Join(treeOf(n, p), "u1"))
		})
	}
}

// The agent is root, and root is squashed there: that it may not read a home proves
// nothing about the user.
func TestAPrivateHomeThatTheStorageHidesFromRootIsMounted(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	s := serve(t, filepath.Join(n.SharedVolume, "remote"), rules{SquashesReads: true, Owner: userID, Group: groupID})
	must(t, os.Mkdir(filepath.Join(s.dir, "u1"), 0o700))
	p := n.RunningPod("pod")
	p.Grant(home("remote/u1", "u1"))
	p.MustReport(grant.StateReady, []string{"u1"}, nil)
	user := p.Ctr.AsUser(userID, groupID)
	must(t, user.WriteFile(in+"u1/f", nil, 0o644))
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateReady, []string{"u1"}, nil)
	s.die(t)
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateDegraded, []string{"u1"}, codes("u1", "MOUNT_DEAD"))
}
