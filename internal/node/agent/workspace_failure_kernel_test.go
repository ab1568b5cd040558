package agent_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/gitserver"
	"github.com/datalayer/node-mounts/test/soak"
)

// recoveredFile returns a file of what a superseded writer has stored, or "" if that is nothing.
func recoveredFile(n *agenttest.Node, writer, path string) string {
	n.T.Helper()
	opened, err := checkpoints.Open(n.T.Context(), checkpoints.Ref{Series: inStore(n, workspaceRef).Series(), Recovered: writer})
	if errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	must(n.T, err)
	defer opened.Close()
	var content bytes.Buffer
	must(n.T, view.ExportFile(n.T.Context(), &content, opened.Content, path))
	return content.String()
}

func TestALostNodeCannotReplaceNewerWorkAndItsChangesAreRecovered(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"with its Pod running", "rebooted", "without its Pod", "without changes"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			lost := newCopyNode(t)
			n := copyNodeBeside(t, lost)
			old, p, m := lost.RunningPod("old"), n.RunningPod("new"), workspaceOf(n, scratch("w"))
			lowerBudget(n, m)
			mustMount(old, m)
			write(old, "w/file", "saved")
			write(old, "w/large", string(randomBytes(6*mebibyte))) // a small checkpoint would always have room
			saved, want := mustSave(old, "w"), ""
			lost.StopAgent()
			if how != "without changes" {
				want = "unsaved"
				write(old, "w/file", want)
			}

			m.Takeover = saved.Writer.ID
			mustMount(p, m)
			mustRead(p, "w/file", "saved")
			mustHaveLost(p, "w", grant.Loss{Cause: grant.LossTakeover, SavedAt: saved.Newest().SavedAt})
			must(t, os.Remove(filepath.Join(p.VolumePath(), "w/large")))
			var newest string
			for range 4 { // until the checkpoint of the lost node is dropped
				newest = string(randomBytes(8 * mebibyte))
				write(p, "w/file", newest)
				mustSave(p, "w")
			}
			await.Until(t, "the prune", func() bool { return !slices.Contains(headOf(n).Checkpoints, saved.Newest()) })
			suspend(p)
			newer := headOf(n)
			if len(newer.Takeovers) != 1 || newer.Takeovers[0].Checkpoint != saved.Newest() || newer.Takeovers[0].From.Pod != "old" {
				t.Errorf("the head is %+v", newer)
			}

			switch how {
			case "with its Pod running":
				lost.Restart()
				mustReportOnWorkspace(old, grant.CodeSuperseded, "taken over")
				await.Until(lost.T, "writes fail", func() bool { return errors.Is(old.Ctr.Chmod(in+"w/file", 0o644), unix.EROFS) })
				must(t, lost.Agent.Resync(t.Context()))
				if old.AwaitStatus(fails("w", grant.CodeMountDead)); saveNow(old, "w").Failure.Code != grant.CodeSuperseded {
					t.Error("a save on request succeeds")
				}
				suspend(old)
			case "rebooted":
				reboot(t, lost, old)
				startAgain(old)
				mustRead(old, "w/file", newest)
				suspend(old)
			default:
				must(t, old.Ctr.Stop())
				lost.API.Delete(old.UID)
				lost.Restart()
				awaitForgotten(old)
			}
			if got, head := recoveredFile(n, saved.Writer.ID, "file"), headOf(n); got != want || head.Newest() != newer.Newest() || !head.Released {
				t.Errorf("recovered %q, want %q; the head is %+v", got, want, head)
			}
			mustHaveNoCopies(t, lost)
		})
	}
}

func TestASecondPodWaitsWithAReasonAndAnEndedPodOnlyForAWhile(t *testing.T) {
	t.Parallel()
	n, clock := agenttest.NewNode(t), clocktesting.NewFakeClock(time.Now())
	n.Clock = clock
	enableCopyOnWrite(n)
	first, second, m := n.RunningPod("first"), n.RunningPod("second"), workspaceOf(n, scratch("w"))
	mustMount(first, m)
	write(first, "w/file", "work")
	second.Grant(m)
	await.Until(n.T, "a status", func() bool { clock.Step(time.Second); second.Reconcile(); return second.Status() != nil })
	if st := second.Status(); st.Failed["w"] != grant.CodeWorkspaceInUse || !strings.Contains(st.Messages["w"], "the Pod first on the node node-a") {
		t.Errorf("the status is %+v", st)
	}

	restoreClaim := hideWorkspace(n)
	terminate(n, first)
	must(t, first.Ctr.Stop())
	mustReportOnWorkspace(first, grant.CodeSaveFailed, "")
	clock.Step(first.Reconcile())
	first.Reconcile()
	tearDown(t, first)
	if n.Metric("workspace_unsaved_seconds") < 600 {
		t.Errorf("the oldest change is %v s old", n.Metric("workspace_unsaved_seconds"))
	}
	restoreClaim()
	await.Until(n.T, "the second Pod has it", func() bool { clock.Step(time.Second); second.Reconcile(); return isReady(second.Status()) })
	mustRead(second, "w/file", "work")
}

func TestAFullClaimLosesNothingAndThePodCanTakeItsWorkspaceBack(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	mountStore(t, n, mebibyte)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	write(p, "w/large", string(randomBytes(2*mebibyte)))
	write(p, "w/small", "kept")
	if st := saveNow(p, "w"); st.Failure.Code != grant.CodeNoSpace {
		t.Errorf("the status is %+v", st)
	}
	mustMount(p)
	mustReportOnWorkspace(p, grant.CodeNoSpace, "the shared volume is full")
	mustMount(p, m)
	must(t, p.Ctr.Remove(in+"w/large"))
	suspend(p)
	mustReportOnWorkspace(p, "", "")
	n.Restart()
	mustMount(p, m)
	mustRead(p, "w/small", "kept")
}

func TestAFullNodeRefusesAWorkspaceButSavesThoseThatItHas(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	must(t, n.ResizeDisk(grant.MinSize+4*mebibyte, 1000))
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	tooLarge := m
	tooLarge.Size *= 2
	if mustRefuse(p, tooLarge, grant.CodeNoSpace, "no room"); headOf(n).IsOpen() {
		t.Error("the refused Pod has the workspace")
	}
	mustMount(p, m)
	periodic := string(randomBytes(2 * mebibyte))
	write(p, "w/periodic", periodic)
	empty := fill(t, n.Overlay.Root)
	if head := mustSave(p, "w"); head.Newest().Added < 2*mebibyte {
		t.Errorf("the head is %+v", head)
	}
	write(p, "w/final", "f")
	p.Grant()
	await.Until(n.T, "the release", func() bool { p.Reconcile(); return headOf(n).Released })
	empty()
	next := copyNodeBeside(t, n).RunningPod("next")
	mustMount(next, m)
	mustRead(next, "w/periodic", periodic)
	mustRead(next, "w/final", "f")
}

func TestUnsavedChangesAreDroppedOnlyWithProofOfThePurge(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	write(p, "w/file", "work")
	restoreClaim := hideWorkspace(n)
	mustRefuse(n.RunningPod("late"), m, grant.CodeWorkspaceRefused, "restore it from a backup")
	mustMount(p)
	mustReportOnWorkspace(p, grant.CodeSaveFailed, "does not exist")
	n.Restart()
	mustMount(p, m)
	mustRead(p, "w/file", "work")
	restoreClaim()
	must(t, inStore(n, workspaceRef).Purge(t.Context()))
	suspend(p)
	mustHaveNoCopies(t, n)
}

func TestAHungClaimDelaysOnlyTheSave(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	write(p, "w/file", "work")
	s := serve(t, storeDir(n, workspaceRef), rules{})
	arrived := s.hang()
	mustMount(p)
	<-arrived
	mustMount(p, m)
	write(p, "w/more", "more")
	s.die(t)
	s.unmount(t)
	suspend(p)
	n.Restart()
	mustMount(p, m)
	mustRead(p, "w/file", "work")
	mustRead(p, "w/more", "more")
}

func TestAHungClaimGivesAMountAReasonAndBlocksNoOtherSave(t *testing.T) {
	t.Parallel()
	n, clock := agenttest.NewNode(t), clocktesting.NewFakeClock(time.Now())
	n.Clock = clock
	enableCopyOnWrite(n)
	p, other, m := n.RunningPod("pod"), n.RunningPod("other"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	write(p, "w/file", "work")
	suspend(p)
	s := serve(t, storeDir(n, workspaceRef), rules{})
	arrived := s.hang()
	p.Grant(m)
	p.Reconcile()
	<-arrived

	healthy := scratch("w")
	healthy.Workspace = "grace@w2"
	must(t, inStore(n, healthy.Workspace).Create(t.Context(), records.KindWorkspace))
	mustMount(other, healthy)
	write(other, "w/file", "more")
	suspend(other)
	clock.Step(time.Hour)
	st := p.AwaitStatus(fails("w", grant.CodeMountFailed))
	if !strings.Contains(st.Messages["w"], "read from the store") {
		t.Errorf("the status is %+v", st)
	}
	s.die(t)
	s.unmount(t)
	await.Until(n.T, "the mount", func() bool { clock.Step(time.Second); p.Reconcile(); return isReady(p.Status()) })
	mustRead(p, "w/file", "work")
}

func TestAMountNamesTheStoreThatItWaitsFor(t *testing.T) {
	t.Parallel()
	n, clock := agenttest.NewNode(t), clocktesting.NewFakeClock(time.Now())
	n.Clock = clock
	var isAway atomic.Bool
	n.InterceptStore(func(_ storagetest.Op, _ string, perform func() error) error {
		if isAway.Load() {
			return storagetest.ErrTimeout
		}
		return perform()
	})
	enableCopyOnWrite(n)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	write(p, "w/file", "work")
	suspend(p)
	statusAfter := func(what string, done func(*grant.Status) bool) *grant.Status {
		await.Until(t, what, func() bool { clock.Step(time.Second); p.Reconcile(); return done(p.Status()) })
		return p.Status()
	}

	isAway.Store(true)
	p.Grant(m)
	st := statusAfter("the cause", func(st *grant.Status) bool {
		return st != nil && strings.Contains(st.Messages["w"], storagetest.ErrTimeout.Error())
	})
	if code := st.Failed["w"]; code != "NODE_MOUNT_GATEWAY_STORE_UNAVAILABLE" || !code.Transient() {
		t.Errorf("the status is %+v", st)
	}
	isAway.Store(false)
	statusAfter("the mount", isReady)
	mustRead(p, "w/file", "work")
}

func TestADeniedGitServerNamesTheValueThatAllowsIt(t *testing.T) {
	t.Parallel()
	n, denied := newGitNode(t, &gitserver.HTTPS{}), &gitserver.HTTPS{}
	denied.Start(t, t.TempDir())
	p, m := n.RunningPod("pod"), n.repository("app")
	m.Source = denied.URL(n.repo.Name)
	p.Grant(m)
	if st := n.awaitStatus(p, anyStatus); !strings.Contains(st.Messages["app"], "kinds.git.allow") {
		t.Errorf("the status is %+v", st)
	}
}

func TestAWorkspaceWhoseBaseIsGoneIsRefusedAndReturnsWithIt(t *testing.T) {
	t.Parallel()
	first, second := newCopyNodes(t, &gitserver.HTTPS{})
	a, b := first.RunningPod("a"), second.RunningPod("b")
	mustMount(a, newWorkspace(first.Node, copyOf(first.repository("app"))))
	write(a, "app/deps", "installed")
	mustSnapshot(a, "app", "base@1")
	m := workspaceOn(first.Node, copyOf(first.repository("app")), "base@1")
	linked := packPath(first.Node, workspaceRef, headOf(first.Node).Snapshot.Packs[0])
	away := filepath.Join(first.SharedVolume, "away")
	mustMount(a, m)
	first.copyIn(a).run("rm run.sh; echo work >notes")

	first.server.BeginOutage()
	mustKeepOnly(a)
	must(t, os.Rename(linked, away))
	mustRefuse(b, m, grant.CodeWorkspaceRefused, "damaged")
	suspend(b)
	if head := headOf(first.Node); !head.Released || head.Writer.Pod != "a" {
		t.Errorf("the head is %+v", head)
	}
	must(t, os.Rename(away, linked))
	b.Grant(m)
	second.ready(b)
	if damage := headOf(first.Node).Damage; damage.Exists() {
		t.Errorf("the record still has %+v", damage)
	}
	second.copyIn(b).expect("ls; cat deps notes", "README.md\ndeps\nnotes\ninstalledwork\n")
}

//soak:also workspaces
func TestAPowerCutDuringASaveLosesNoSyncedWriteOfAWorkspace(t *testing.T) {
	t.Parallel()
	cutPowerDuringSaves(t, agenttest.NewNode(t), soak.Rand(t), func() (end func()) { return func() {} })
}

// cutPowerDuringSaves calls disturb before each save that it cuts off, and its result before the node starts again.
func cutPowerDuringSaves(t *testing.T, n *agenttest.Node, random *rand.Rand, disturb func() (end func())) {
	n.StopAgent()
	root, claim := mountExt4(t, n.Root, "256M"), mountExt4(t, n.SharedVolume, "128M")
	m := workspaceOf(enableCopyOnWrite(n), scratch("w"))
	runProgram(t, "sync", "--file-system", n.SharedVolume)
	rounds := soak.Size(2, 40)
	var synced []string
	for round := 0; ; round++ {
		p := n.RunningPod(fmt.Sprint("pod", round))
		mustMount(p, m)
		for _, path := range synced {
			mustRead(p, path, contentOf(path))
		}
		if round == rounds {
			suspend(p)
			return
		}
		endDisturbance := disturb()
		p.RequestSave(mountedCopy(p, "w").ID)
		p.Reconcile()
		synced = append(synced, cutWhileWriting(t, p, []string{"w"}, 1+random.IntN(20), func() {
			if round%2 == 0 {
				root.cutPower()
				claim.cutPower()
			}
		})...)
		if round%2 == 1 { // the cut hits the final save instead
			terminate(n, p)
			must(t, p.Ctr.Stop())
			p.Reconcile()
			for range random.IntN(100) { // at any of its steps
				headOf(n)
			}
			root.cutPower()
			claim.cutPower()
		}
		n.API.Delete(p.UID)
		endDisturbance()
		rebootDisks(t, p, root, claim)
		awaitForgotten(p)
		n.Restart() // without the cached image
	}
}

//soak:also workspaces
func TestAPowerCutDuringAPruneLosesNoCheckpoint(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.StopAgent()
	root, claim := mountExt4(t, n.Root, "256M"), mountExt4(t, n.SharedVolume, "128M")
	m := workspaceOf(enableCopyOnWrite(n), scratch("w"))
	dir := inStore(n, workspaceRef)
	listPacks := func() []string { paths, _ := filepath.Glob(dir.Path() + "/packs/*"); return paths }
	files := map[string]string{}
	for round := range soak.Size(2, 25) {
		p := n.RunningPod(fmt.Sprint("pod", round))
		mustMount(p, m)
		mustReadAll(p, files)
		maps.Copy(files, saveFiles(p, fmt.Sprint(round, "a"), fmt.Sprint(round, "b"), fmt.Sprint(round, "c")))
		suspend(p)
		must(t, dir.MakePruneDue(t.Context()))
		before := headOf(n)
		oldPacks := listPacks()
		runProgram(t, "sync", "--file-system", n.SharedVolume)

		p.Grant(m)
		p.Reconcile()
		// Every other cut comes while the merged pack is written, and the others after the record that lists it.
		await.Within(2*time.Minute).Every(100*time.Microsecond).Until(t, "the prune", func() bool {
			if round%2 == 1 {
				return !slices.Equal(headOf(n).Packs, before.Packs)
			}
			return !slices.Equal(listPacks(), oldPacks)
		})
		claim.cutPower()
		root.cutPower()
		n.API.Delete(p.UID)
		rebootDisks(t, p, root, claim)
		awaitForgotten(p)
		n.Restart() // without the cached image
		report, err := checkpoints.Check(t.Context(), checkpoints.Ref{Series: dir.Series()})
		if must(t, err); !report.IsIntact() || !slices.Equal(report.Record.Checkpoints, before.Checkpoints) {
			t.Fatalf("the check has found %+v, and the head was %+v", report, before)
		}
	}
	last := n.RunningPod("last")
	mustMount(last, m)
	mustReadAll(last, files)
	suspend(last)
}
