package agent_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/mnt/mnttest"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/supervisor"
	"github.com/datalayer/node-mounts/test/await"
)

func isReady(st *grant.Status) bool { return st.State == grant.StateReady }

func isDead(target string) func(st *grant.Status) bool {
	return func(st *grant.Status) bool { return st.Failed[target] == grant.CodeMountDead }
}

// running is a Pod whose container runs, with one bucket granted and ready.
func (n *processNode) running(source string, mode grant.Mode) (*agenttest.Pod, *simnode.Container) {
	n.T.Helper()
	p := n.RunningPod(source)
	c := p.Start(simnode.ContainerOptions{})
	p.Grant(bucketGrant(source, "data", mode))
	p.AwaitStatus(isReady)
	return p, c
}

func TestAFUSEMountIsGrantedAndRevoked(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	for _, mode := range []grant.Mode{grant.ReadWrite, grant.ReadOnly} {
		p := n.RunningPod("sandbox-" + string(mode))
		c := p.Start(simnode.ContainerOptions{})
		p.Grant(bucketGrant("bucket", "data", mode))
		p.AwaitStatus(isReady)
		user := c.AsUser(userID, groupID)
		if got, err := user.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a.txt\n" {
			t.Errorf("%s: read %q, %v", mode, got, err)
		}
		seen := seenBy(t, c)["data"]
		if len(seen) != 1 || seen[0].FSType != "fuse.test" {
			t.Errorf("%s: the container sees %+v", mode, seen)
		}
		if mode == grant.ReadOnly {
			wants(t, "writing", c.WriteFile(in+"data/b.txt", nil, 0o644), unix.EROFS)
		} else {
			must(t, c.WriteFile(in+"data/b.txt", []byte("b"), 0o644))
		}
		if got := n.supervisor.Children(); len(got) != 1 || got[0].UID < 2_000_000_000 {
			t.Errorf("%s: running: %v", mode, got)
		}
		p.Grant()
		p.AwaitStatus(isReady)
		absent(t, filepath.Join(treeOf(n.Node, p), "data"))
		await.Until(t, "the process has ended", func() bool { return len(n.supervisor.Children()) == 0 })
		must(t, c.Stop())
		n.API.Delete(p.UID)
		p.Reconcile()
		clean(t, n.Node, p)
	}
	if ends := n.folders.ended(); ends != 2 {
		t.Errorf("%d ends for 2 processes", ends)
	}
}

func TestAProcessThatFailsToStartIsAFailureAndLeavesNothing(t *testing.T) {
	n := newProcessNode(t)
	for source, want := range map[string]struct{ code, message string }{
		"wrong":      {"INVALID_SOURCE", "there is no such bucket"},
		"refused":    {"SECRET_REFUSED", "the key was refused"},
		"unprepared": {"SECRET_REFUSED", "has no key"},
		"missing":    {"MOUNT_FAILED", "no such file"},
	} {
		p := n.RunningPod(source)
		p.Start(simnode.ContainerOptions{})
		p.Grant(bucketGrant(source, "data", grant.ReadWrite))
		st := p.AwaitStatus(failedWith("data", want.code))
		if !strings.Contains(st.Messages["data"], want.message) || len(st.Mounted) != 0 {
			t.Errorf("%s: %+v", source, st)
		}
		absent(t, filepath.Join(treeOf(n.Node, p), "data"))
		await.Until(t, "no process is left", func() bool { return len(n.supervisor.Children()) == 0 })
	}
}

func TestAProcessOutlivesTheAgent(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	p, c := n.running("bucket", grant.ReadWrite)
	before, child := mountsAt(t, filepath.Join(treeOf(n.Node, p), "data")), n.supervisor.Children()[0]
	held, err := c.Hold(in + "data/a.txt")
	must(t, err)
	for range 3 {
		n.Restart()
		st := p.AwaitStatus(isReady)
		if len(st.Mounted) != 1 {
			t.Fatalf("the status is %+v", st)
		}
	}
	if got, err := c.HeldRead(held); err != nil || string(got) != "a.txt\n" {
		t.Errorf("reading on: %q, %v", got, err)
	}
	must(t, c.Drop(held))
	after := mountsAt(t, filepath.Join(treeOf(n.Node, p), "data"))
	if len(after) != 1 || len(before) != 1 || after[0].ID != before[0].ID || n.supervisor.Children()[0].ID != child.ID {
		t.Errorf("it was made again: %+v, %+v", before, after)
	}
	// And it is watched again.
	must(t, unix.Kill(n.supervisor.PID(p.UID+"/data"), unix.SIGKILL))
	p.AwaitStatus(agenttest.Remounted("data", 1))
}

// sumBackoffs makes passes until the Pod is ready, and lets pass between two of them the
// time that the first has asked for. It returns how much that was.
func sumBackoffs(t *testing.T, clock *clocktesting.FakeClock, p *agenttest.Pod) (all time.Duration) {
	t.Helper()
	for range 100 {
		after := p.Reconcile()
		if isReady(p.Status()) {
			return all
		}
		clock.Step(after)
		all += after
	}
	t.Fatalf("the status is %+v", p.Status())
	return all
}

func TestADeadProcessIsReplacedWithoutAnEmptyDirectory(t *testing.T) {
	n := newProcessNode(t)
	clock := clocktesting.NewFakeClock(time.Now())
	n.Clock = clock
	n.Restart()
	n.folder("bucket", "a.txt")
	p, c := n.running("bucket", grant.ReadWrite)
	mounts := len(seenBy(t, c)["data"])
	if mnttest.SupportsMountBeneath() {
		point := filepath.Join(treeOf(n.Node, p), "data")
		defer neverEmpty(t, "on the node", func() ([]string, error) { return namesIn(point) })()
	}
	for i := range 10 {
		end := func() {}
		if mnttest.SupportsMountBeneath() {
			end = neverEmpty(t, "in the container", func() ([]string, error) { return c.ReadDir(in + "data") })
		}
		must(t, unix.Kill(n.supervisor.PID(p.UID+"/data"), unix.SIGKILL))
		// What tenants are promised: the exit itself is reported, and what the agent lets
		// pass before it starts another process is seconds. How quick the machine is has no
		// part in it: the agent's clock is stopped.
		p.AwaitEnqueuedStatus(func(st *grant.Status) bool { return isDead("data")(st) || agenttest.Remounted("data", i+1)(st) })
		if paused := sumBackoffs(t, clock, p); paused > 5*time.Second {
			t.Errorf("kill %d: restored after %v", i, paused)
		}
		if got, err := c.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a.txt\n" {
			t.Fatalf("kill %d: %q, %v", i, got, err)
		}
		end()
		if got := seenBy(t, c)["data"]; len(got) != mounts {
			t.Fatalf("kill %d: %+v", i, got)
		}
		if i == 4 {
			// Another container of the Pod, between two kills.
			must(t, c.Stop())
			c = p.Start(simnode.ContainerOptions{})
		}
	}
	if n := len(n.RemainingMounts()); n == 0 {
		t.Error("nothing is mounted")
	}
}

func TestADeadProcessIsNotReplacedByAnUnresponsiveOne(t *testing.T) {
	t.Parallel()
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	p, c := n.running("bucket", grant.ReadWrite)
	point := filepath.Join(treeOf(n.Node, p), "data")
	before := mountsAt(t, point)
	silent := filepath.Join(n.folders.root, "bucket", silentName)
	must(t, os.WriteFile(silent, nil, 0o644))
	must(t, unix.Kill(n.supervisor.PID(p.UID+"/data"), unix.SIGKILL))
	p.AwaitStatus(isDead("data"))
	st := p.AwaitStatus(func(st *grant.Status) bool {
		return isReady(st) || strings.Contains(st.Messages["data"], "did not respond")
	})
	if !isDead("data")(st) {
		t.Fatalf("the status is %+v", st)
	}
	if after := mountsAt(t, point); len(after) != 1 || len(before) != 1 || after[0].ID != before[0].ID {
		t.Errorf("one that does not respond has replaced it: %+v, was %+v", after, before)
	}
	if names, err := c.ReadDir(in + "data"); err == nil {
		t.Errorf("a dead mount lists %q", names)
	}
	await.Until(t, "the one that does not respond has ended", func() bool { return len(n.supervisor.Children()) == 0 })
	must(t, os.Remove(silent))
	p.AwaitStatus(isReady)
	if got, err := c.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a.txt\n" {
		t.Errorf("%q, %v", got, err)
	}
}

func TestASupervisorThatIsReplacedCostsItsMountsASecond(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	p, c := n.running("bucket", grant.ReadWrite)
	n.supervisor.Kill()
	st := p.AwaitStatus(isDead("data"))
	if st.State != grant.StateDegraded || len(st.Mounted) != 1 {
		t.Errorf("the status is %+v", st)
	}
	if _, err := c.ReadDir(in + "data"); err == nil {
		t.Error("a dead mount can be read")
	}
	for range 5 {
		var again time.Duration
		await.Until(t, "it was tried", func() bool { again = p.Reconcile(); return again > 100*time.Millisecond })
		if again > time.Second {
			t.Errorf("the next attempt is in %v, although replacing a supervisor takes only a second or two", again)
		}
	}
	n.supervisor.Start()
	p.AwaitStatus(isReady)
	if got, err := c.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a.txt\n" {
		t.Errorf("%q, %v", got, err)
	}
	// Both at once.
	n.supervisor.Kill()
	n.StopAgent()
	n.supervisor.Start()
	n.Restart()
	p.AwaitStatus(isReady)
	if got, err := c.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a.txt\n" {
		t.Errorf("%q, %v", got, err)
	}
}

func TestAnAgentThatCannotReachTheSupervisorReportsNothingAboutUnknownProcesses(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	p, c := n.running("bucket", grant.ReadWrite)
	writes := n.API.StatusWrites()
	// It runs, and this agent does not find it.
	socket := n.supervisor.Socket()
	must(t, os.Rename(socket, socket+".away"))
	n.Restart()
	for range 3 {
		p.Reconcile()
	}
	if got := n.API.StatusWrites(); got != writes {
		t.Errorf("%d status writes, want %d: %+v", got, writes, p.Status())
	}
	must(t, os.Rename(socket+".away", socket))
	await.Until(t, "the agent has heard from the supervisor", func() bool { p.Reconcile(); return n.API.TakeQueued(p.UID) || isReady(p.Status()) })
	p.AwaitStatus(isReady)
	if got, err := c.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a.txt\n" || len(n.supervisor.Children()) != 1 {
		t.Errorf("%q, %v, %v", got, err, n.supervisor.Children())
	}
}

func TestAHungProcessIsFoundAndItsRevocationAbortsIt(t *testing.T) {
	n := newProcessNode(t)
	n.StorageTimeout = shortTimeout
	n.Restart()
	n.folder("bucket", "a.txt")
	p, c := n.running("bucket", grant.ReadWrite)
	n.folder("other", "other.txt")
	_, oc := n.running("other", grant.ReadWrite)
	hung := n.supervisor.PID(p.UID + "/data")
	pause(t, hung)
	// A sweep leaves out a Pod whose pass is under way.
	var st *grant.Status
	await.Until(t, "a sweep has found it", func() bool {
		must(t, n.Agent.Resync(t.Context()))
		p.Reconcile()
		st = p.Status()
		return st != nil && isDead("data")(st)
	})
	if !strings.Contains(st.Messages["data"], "does not respond") {
		t.Errorf("the status is %+v", st)
	}
	if got, err := oc.ReadFile(in + "data/other.txt"); err != nil || string(got) != "other.txt\n" {
		t.Errorf("another Pod: %q, %v", got, err)
	}
	// Others are granted to, and revoked, meanwhile.
	n.folder("third", "third.txt")
	third, tc := n.running("third", grant.ReadWrite)
	if got, err := tc.ReadFile(in + "data/third.txt"); err != nil || string(got) != "third.txt\n" {
		t.Errorf("a Pod that came later: %q, %v", got, err)
	}
	third.Grant()
	third.AwaitStatus(isReady)
	await.Until(t, "its process has ended", func() bool { return len(n.supervisor.Children()) == 2 })
	stuck := waits(t, filepath.Join(treeOf(n.Node, p), "data"), func() error {
		_, err := c.ReadDir(in + "data")
		return err
	})
	p.Grant()
	p.AwaitStatus(isReady)
	select {
	case err := <-stuck:
		if err == nil {
			t.Error("a read of a hung filesystem succeeded")
		}
	case <-time.After(30 * time.Second):
		t.Error("a call into the revoked mount still waits")
	}
	must(t, unix.Kill(hung, unix.SIGKILL)) // as the supervisor does in the end
	await.Until(t, "the process has ended", func() bool { return len(n.supervisor.Children()) == 1 })
}

func TestARevocationUnblocksCallersOfAProcessWhoseHangIsUndetected(t *testing.T) {
	t.Parallel()
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	p, c := n.running("bucket", grant.ReadWrite)
	pid := n.supervisor.PID(p.UID + "/data")
	pause(t, pid)
	stuck := waits(t, filepath.Join(treeOf(n.Node, p), "data"), func() error {
		_, err := c.ReadDir(in + "data")
		return err
	})
	p.Grant()
	p.AwaitStatus(isReady)
	select {
	case err := <-stuck:
		if err == nil {
			t.Error("a read of a stopped filesystem succeeded")
		}
	case <-time.After(hangTimeout):
		t.Error("a call into the revoked mount still waits")
	}
	// It was freed by the agent, and not by the end of the process.
	if left := n.supervisor.Children(); len(left) != 1 {
		t.Errorf("the process was not given its time to store what was written: %v", left)
	}
	must(t, unix.Kill(pid, unix.SIGCONT))
	await.Until(t, "the process has ended", func() bool { return len(n.supervisor.Children()) == 0 })
}

func TestOpenFilesOfARevokedFUSEMountFail(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	p, c := n.running("bucket", grant.ReadWrite)
	held, err := c.Hold(in + "data/a.txt")
	must(t, err)
	p.Grant()
	st := p.AwaitStatus(func(*grant.Status) bool { return true })
	if st.State != grant.StateReady || len(st.Failed) != 0 {
		t.Errorf("the status is %+v", st)
	}
	if _, err := c.HeldRead(held); err == nil {
		t.Error("what was revoked can be read on")
	}
	await.Until(t, "the process has ended", func() bool { return len(n.supervisor.Children()) == 0 })
}

func TestDataLossInARevokedMountIsReported(t *testing.T) {
	n := newProcessNode(t)
	n.folder("good", "a.txt")
	n.folder("bad", "a.txt", unstorableName)
	n.folder("killed", "a.txt")
	events := n.recordEvents()
	reported := func(words ...string) bool {
		return slices.ContainsFunc(strings.Split(events.String(), "\n"), func(line string) bool {
			for _, w := range words {
				if !strings.Contains(line, w) {
					return false
				}
			}
			return true
		})
	}
	p := n.RunningPod("writes")
	p.Start(simnode.ContainerOptions{})
	in := []grant.Mount{
		bucketGrant("good", "good", grant.ReadWrite), bucketGrant("bad", "bad", grant.ReadWrite),
		bucketGrant("bad", "taken", grant.ReadWrite), bucketGrant("killed", "killed", grant.ReadWrite),
	}
	p.Grant(in...)
	p.AwaitStatus(isReady)

	stopped := n.supervisor.PID(p.UID + "/killed") // ignores the request to stop
	pause(t, stopped)
	// Unmounted by another process.
	must(t, unmount(filepath.Join(treeOf(n.Node, p), "taken")))
	p.Grant(in[0])
	p.AwaitStatus(func(st *grant.Status) bool { return isReady(st) && len(st.Mounted) == 1 })
	must(t, unix.Kill(stopped, unix.SIGKILL)) // as the supervisor does in the end
	await.Until(t, "the other losses are reported", func() bool {
		return reported(agent.ReasonContentLost, "bad ", "2 files could not be stored") &&
			reported(agent.ReasonContentLost, "taken ", "2 files could not be stored") &&
			reported(agent.ReasonContentLost, "killed ", "killed by signal 9 (killed)")
	})
	p.Grant()
	p.AwaitStatus(func(st *grant.Status) bool { return isReady(st) && len(st.Mounted) == 0 })
	await.Until(t, "every process has ended", func() bool { return len(n.supervisor.Children()) == 0 })
	if reported(agent.ReasonContentLost, "good ") {
		t.Errorf("Events report a loss of what was stored:\n%s", events)
	}
}

func TestAnOrphanedProcessIsStopped(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	p, _ := n.running("bucket", grant.ReadWrite)
	n.StopAgent()
	// Unmounted by another process while no agent runs.
	must(t, unmount(filepath.Join(treeOf(n.Node, p), "data")))
	n.Restart()
	p.AwaitStatus(isReady)
	await.Until(t, "one process is left", func() bool { return len(n.supervisor.Children()) == 1 })
}

func TestAProcessThatNeverHadAMountIsStopped(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	n.folder("orphan", silentName)
	p, c := n.running("bucket", grant.ReadWrite)
	served := n.supervisor.PID(p.UID + "/data")
	begin := func(target string) string {
		t.Helper()
		program, err := os.Open("/proc/self/exe")
		must(t, err)
		defer program.Close()
		_, child, pidfd, err := n.supervisor.Client().Start(t.Context(), supervisor.Start{
			Use: p.UID + "/" + target, Args: []string{"folder"}, Env: []string{folderEnv + "=" + filepath.Join(n.folders.root, "orphan")},
			UID: 12345, GID: 12345, Program: program,
		})
		must(t, err)
		pidfd.Close()
		return child.ID
	}
	ended := func(id string) {
		t.Helper()
		await.Until(t, "it has ended", func() bool {
			child, err := n.supervisor.Client().Child(t.Context(), id)
			must(t, err)
			if child.Exit != nil && child.Exit.Signal != unix.SIGTERM {
				t.Fatalf("it has ended by itself: %+v", child.Exit)
			}
			return child.Exit != nil
		})
	}
	// Of a start whose end the agent did not live to see: no such mount, and one that
	// another process serves.
	n.StopAgent()
	first, second := begin("other"), begin("data")
	n.Restart()
	ended(first)
	ended(second)
	p.AwaitStatus(isReady)
	// Of a revocation that did not reach the supervisor.
	third := begin("other")
	must(t, n.Agent.Resync(t.Context()))
	ended(third)
	if got := n.supervisor.PID(p.UID + "/data"); got != served {
		t.Errorf("the process of a mount was replaced: %d, was %d", got, served)
	}
	if got, err := c.ReadFile(in + "data/a.txt"); err != nil || string(got) != "a.txt\n" {
		t.Errorf("%q, %v", got, err)
	}
}

func TestTheProcessesOfAPodAreDifferentUsers(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	n.folder("other", "b.txt")
	p := n.RunningPod("pod")
	p.Start(simnode.ContainerOptions{})
	p.Grant(bucketGrant("bucket", "one", grant.ReadWrite), bucketGrant("other", "two", grant.ReadWrite))
	p.AwaitStatus(isReady)
	got := n.supervisor.Children()
	if len(got) != 2 || got[0].UID == got[1].UID {
		t.Errorf("running: %v", got)
	}
	// A later agent reuses no UID that is taken.
	n.Restart()
	p.Grant(bucketGrant("bucket", "one", grant.ReadWrite), bucketGrant("other", "two", grant.ReadWrite), bucketGrant("bucket", "three", grant.ReadOnly))
	p.AwaitStatus(isReady)
	users := map[int]bool{}
	for _, c := range n.supervisor.Children() {
		users[c.UID] = true
	}
	if len(users) != 3 {
		t.Errorf("running: %v", n.supervisor.Children())
	}
}

func TestAnUnusableCredentialIsReported(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	p, _ := n.running("bucket", grant.ReadWrite)
	n.folders.reports["data"](&secret.RefusedError{Reason: "the Secret does not belong to this Pod"})
	if !n.API.TakeQueued(p.UID) {
		t.Error("no pass was asked for")
	}
	st := p.AwaitStatus(isDead("data"))
	if !strings.Contains(st.Messages["data"], "does not belong to this Pod") {
		t.Errorf("the status is %+v", st)
	}
	if len(n.supervisor.Children()) != 1 {
		t.Error("its process was ended")
	}
	n.folders.reports["data"](nil)
	p.AwaitStatus(isReady)
}

func TestADeletedPodLeavesNoProcessAndItsLostWritesAreReported(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt", unstorableName)
	events := n.recordEvents()
	p, c := n.running("bucket", grant.ReadWrite)
	must(t, c.WriteFile(in+"data/b.txt", []byte("b"), 0o644))
	must(t, c.Stop())
	n.API.Delete(p.UID)
	p.Reconcile()
	await.Until(t, "the process has ended", func() bool { return len(n.supervisor.Children()) == 0 })
	await.Until(t, "the loss is reported", func() bool { return strings.Contains(events.String(), agent.ReasonContentLost+" data ") })
	clean(t, n.Node, p)
	if _, err := os.Stat(filepath.Join(n.folders.root, "bucket/b.txt")); err != nil {
		t.Error(err)
	}
}

func TestAnExternalUnmountStopsTheMountsProcess(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	p, _ := n.running("bucket", grant.ReadWrite)
	must(t, unmount(filepath.Join(treeOf(n.Node, p), "data")))
	p.Annotate(nil)
	must(t, n.Agent.Resync(t.Context()))
	p.Reconcile()
	await.Until(t, "the process has ended", func() bool { return len(n.supervisor.Children()) == 0 })
}

func TestAPodDeletedWhileTheSupervisorIsUnreachableLeavesNoProcess(t *testing.T) {
	t.Parallel() // its grace passes
	n := newProcessNode(t)
	n.folder("bucket", "a.txt")
	p, c := n.running("bucket", grant.ReadWrite)
	// One that runs notices the end of its mount by itself.
	must(t, unix.Kill(n.supervisor.PID(p.UID+"/data"), unix.SIGSTOP))
	socket := n.supervisor.Socket()
	must(t, os.Rename(socket, socket+".away"))
	n.Restart()
	must(t, c.Stop())
	n.API.Delete(p.UID)
	p.Reconcile()
	must(t, os.Rename(socket+".away", socket))
	await.Until(t, "the process has ended", func() bool {
		_, children, err := n.supervisor.Client().List(t.Context())
		return err == nil && !slices.ContainsFunc(children, func(c supervisor.Child) bool { return c.Exit == nil })
	})
	clean(t, n.Node, p)
}
