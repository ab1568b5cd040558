package agent_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/procs"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/soak"
)

// requestRewind acts as the controller, and returns the record in which the rewind is pending.
func requestRewind(p *agenttest.Pod, target int64) records.Record {
	p.N.T.Helper()
	head, err := inStore(p.N, workspaceRef).RequestRewind(p.N.T.Context(), target)
	must(p.N.T, err)
	p.NameRecord(head.Writer.ID, head.Number)
	return head
}

// awaitRewind waits until the agent reports that the Pod has the result of the last rewind, and returns that.
func awaitRewind(p *agenttest.Pod) records.Rewind {
	p.N.T.Helper()
	request := headOf(p.N).Rewind.Request
	awaitReport(p, func(r grant.WorkspaceReport) bool { return r.Rewind == request })
	return headOf(p.N).Rewind
}

func mustRewind(p *agenttest.Pod, target int64) records.Rewind {
	p.N.T.Helper()
	requestRewind(p, target)
	rewind := awaitRewind(p)
	if !rewind.HasSucceeded() {
		p.N.T.Fatalf("the rewind is %+v", rewind)
	}
	return rewind
}

// mustFailToRewind also checks that the Pod of prepareRewind still has its state, and can write.
func mustFailToRewind(p *agenttest.Pod, reason, text string) {
	p.N.T.Helper()
	if got := awaitRewind(p); got.Reason != reason || !strings.Contains(got.Message, text) {
		p.N.T.Fatalf("the rewind is %+v, want %s with %q", got, reason, text)
	}
	p.AwaitStatus(func(st *grant.Status) bool { return slices.Contains(st.Mounted, "w") })
	mustRead(p, "w/file", "present")
	write(p, "w/file", "present")
}

// prepareRewind mounts the workspace at "w", whose file has "present". It returns a checkpoint in which that has "target".
func prepareRewind(p *agenttest.Pod) (target int64) {
	p.N.T.Helper()
	mustMount(p, workspaceOf(p.N, scratch("w")))
	write(p, "w/file", "target")
	target = mustSave(p, "w").Newest().Number
	write(p, "w/file", "present")
	return target
}

// searchHook runs a function once, when the agent has searched a process for its open files.
type searchHook struct {
	agent.Processes
	next atomic.Pointer[func()]
}

func hookSearches(n *agenttest.Node) *searchHook {
	h := &searchHook{Processes: n.Processes}
	n.Processes = h
	n.Restart()
	return h
}

func (h *searchHook) FindUses(ctx context.Context, ps []procs.Process, devs map[mnt.Dev]bool, shown map[int]bool) ([]procs.Use, error) {
	uses, err := h.Processes.FindUses(ctx, ps, devs, shown)
	if run := h.next.Swap(nil); run != nil {
		(*run)()
	}
	return uses, err
}

func (h *searchHook) afterNext(run func()) { h.next.Store(&run) }

func TestAMountedWorkspaceIsRewoundAndTheRewindUndone(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPodInUserNamespace("pod", 1<<20)
	target := prepareRewind(p)
	id := mountedCopy(p, "w").ID
	rewind := mustRewind(p, target)
	mustRead(p, "w/file", "target")
	file, err := statusfile.Read(p.VolumePath())
	if want := (statusfile.Rewind{Checkpoint: rewind.Checkpoint.Number, To: target}); err != nil || file.Rewound["w"] != want {
		t.Errorf("the status file is %+v, %v; want %+v", file, err, want)
	}
	if result := p.SaveWithNote(id, "turn 2"); result.Checkpoint.Digest != rewind.Checkpoint.Root.String() || headOf(n).Newest().Note != "turn 2" {
		t.Errorf("the result is %+v, and the head %+v", result, headOf(n))
	}

	n.StopAgent()
	requestRewind(p, rewind.Previous.Number)
	n.Restart()
	awaitRewind(p)
	mustRead(p, "w/file", "present")
	write(p, "w/file", "later")
	if head := mustSave(p, "w"); !head.IsLockedBy(id) || operations(n, "restore") != 0 || n.Metric("leaked") != 0 {
		t.Errorf("after %v restores, the head is %+v", operations(n, "restore"), head)
	}
}

func TestARewindLeavesAMountThatIsInUseAndNamesTheProcess(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	hook := hookSearches(n)
	p := n.RunningPod("pod")
	target := prepareRewind(p)
	mountID := func() int { return mountsAt(t, filepath.Join(treeOf(n, p), "w"))[0].ID }
	before := mountID()
	mustBeBusy := func(how string) {
		t.Helper()
		requestRewind(p, target)
		mustFailToRewind(p, records.ReasonBusy, how)
		if message := headOf(n).Rewind.Message; !strings.Contains(message, `("`) || mountID() != before {
			t.Fatalf("the mount was replaced, or %q names no command", message)
		}
		p.MustReport(grant.StateReady, []string{"w"}, nil)
	}

	held, err := p.Ctr.Hold(in + "w/file")
	must(t, err)
	mustBeBusy("open file")
	must(t, p.Ctr.Drop(held))
	held, err = p.Ctr.Mmap(in + "w/file")
	must(t, err)
	mustBeBusy("mapped file")
	must(t, p.Ctr.Drop(held))
	must(t, p.Ctr.PinPrivate(in+"w/file"))
	mustBeBusy("has a copy of the mount")
	if got, err := p.Ctr.PinRead(in + "w/file"); string(got) != "present" {
		t.Errorf("the other namespace has %q, %v", got, err)
	}
	must(t, p.Ctr.Unpin())
	// Only the kernel notices this one.
	hook.afterNext(func() { must(t, p.Ctr.Chdir(in+"w")) })
	mustBeBusy("working directory")
	if file, err := statusfile.Read(p.VolumePath()); err != nil || !slices.Contains(file.Mounted, "w") {
		t.Errorf("the status file is %+v, %v", file, err)
	}

	p.Annotate(nil)
	p.AwaitStatus(fails("w", grant.CodeHeld))
	requestRewind(p, target)
	await.Until(t, "the refusal", func() bool { p.Reconcile(); return headOf(n).Rewind.Reason == records.ReasonBusy })
	must(t, p.Ctr.Chdir("/"))
	mustMount(p, workspaceOf(n, scratch("w")))
	mustRewind(p, target)
	mustRead(p, "w/file", "target")
}

func TestUnderGVisorARewindCutsOffWhatIsOpen(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	n.Processes = inGVisor{n.Processes}
	n.Restart()
	p := n.RunningPod("pod")
	target := prepareRewind(p)
	cached, err := p.Ctr.Hold(in + "w/file")
	must(t, err)
	rewind := mustRewind(p, target)
	if p.Ctr.HeldWrite(cached, []byte("late")) == nil {
		t.Error("a file of the old mount can still be written")
	}
	mustRead(p, "w/file", "target")
	mustRewind(p, rewind.Previous.Number)
	mustRead(p, "w/file", "present")
	if st := p.Status(); st.State != grant.StateReady || operations(n, "restore") != 1 {
		t.Errorf("after %v restores, the status is %+v", operations(n, "restore"), st)
	}
	must(t, p.Ctr.Drop(cached))
}

func TestWhileARewindHangsThePodHasNoMountPointAndIsToldSo(t *testing.T) {
	t.Parallel()
	for _, end := range []string{"the store fails", "the Pod is deleted"} {
		t.Run(end, func(t *testing.T) {
			t.Parallel()
			n := newCopyNode(t)
			hook := hookSearches(n)
			p := n.RunningPod("pod")
			target := prepareRewind(p)
			var endHang func()
			hook.afterNext(func() {
				s := serve(t, storeDir(n, workspaceRef), rules{})
				arrived := s.hang()
				endHang = func() { <-arrived; s.die(t); s.unmount(t) }
			})
			id := requestRewind(p, target).Writer.ID
			await.Until(t, "the status is withdrawn", func() bool { p.Reconcile(); return p.Status() == nil })
			_, statErr := p.Ctr.Stat(in + "w")
			file, err := statusfile.Read(p.VolumePath())
			if must(t, err); !errors.Is(statErr, fs.ErrNotExist) || p.Ctr.Mkdir(in+"w", 0o755) == nil || len(file.Mounted) > 0 {
				t.Errorf("the target gives %v, and the status file is %+v", statErr, file)
			}
			if report := p.WorkspaceReports()[id]; report.Rewind != 0 {
				t.Errorf("the report is %+v", report)
			}

			if end == "the Pod is deleted" {
				terminate(n, p)
				must(t, p.Ctr.Stop())
				p.Reconcile()
				endHang()
				awaitForgotten(p)
				p = copyNodeBeside(t, n).RunningPod("next")
				must(t, inStore(n, workspaceRef).CancelRewind(t.Context()))
				mustMount(p, workspaceOf(n, scratch("w")))
				mustRead(p, "w/file", "present")
				return
			}
			endHang()
			p.NameRecord(id, 0) // the first commit of the failure may have failed too
			mustFailToRewind(p, records.ReasonRewindFailed, "")
		})
	}
}

func TestARewindThatCannotBeDoneGivesThePodItsStateBack(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	must(t, n.ResizeDisk(grant.MinSize+4*mebibyte, 1000))
	volume := mountStore(t, n, 4*mebibyte)
	p := n.RunningPod("pod")
	target := prepareRewind(p)
	targetsPack := packPath(n, workspaceRef, headOf(n).Packs[0])

	write(p, "w/large", string(randomBytes(6*mebibyte)))
	requestRewind(p, target)
	mustFailToRewind(p, records.ReasonRewindFailed, "the shared volume is full")
	must(t, p.Ctr.Remove(in+"w/large"))
	mustSave(p, "w")

	must(t, os.Rename(targetsPack, volume.dir+"/away"))
	requestRewind(p, target)
	mustFailToRewind(p, records.ReasonDamaged, "damaged files")

	// Without its journal, the agent could not mount the workspace again.
	fill(t, n.Overlay.Root)
	requestRewind(p, target)
	mustFailToRewind(p, records.ReasonRewindFailed, "free space on the node")
}

func TestARewindIsRefusedIfALoweredLimitWouldKeepTheMountAway(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	target := prepareRewind(p)
	mustMount(p, workspaceOf(n, scratch("w")), scratch("other"))
	n.Policy.MaxPerPod = 1
	n.Restart()
	requestRewind(p, target)
	mustFailToRewind(p, records.ReasonRewindFailed, "a Pod may have 1")
}

func TestARewindSurvivesAResize(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	target := prepareRewind(p)
	rewind := mustRewind(p, target)

	// The edit of the entry cancels the job that rewinds, or precedes it.
	requestRewind(p, rewind.Previous.Number)
	await.Until(t, "the unmount", func() bool { p.Reconcile(); return p.Status() == nil || !headOf(n).Rewind.Pending })
	larger := workspaceOf(n, scratch("w"))
	larger.Size *= 2
	mustMount(p, larger)
	awaitRewind(p)
	mustRead(p, "w/file", "present")
}

func TestARewindRestoresWhatItCannotChangeInPlaceWithoutRoomForASecondImage(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	must(t, n.ResizeDisk(grant.MinSize+4*mebibyte, 1000))
	p := n.RunningPod("pod")
	mustMount(p, workspaceOf(n, scratch("w")))
	untilFull(t, filepath.Join(p.VolumePath(), "w"), 0, writeBytes(mebibyte/2))
	want, target := describeTree(p, "w"), mustSave(p, "w").Newest().Number
	must(t, os.Remove(filepath.Join(p.VolumePath(), "w/0-0")))
	write(p, "w/immutable", "")
	uppers, _ := filepath.Glob(n.Overlay.Root + "/copies/*/disk/upper")
	runProgram(t, "chattr", "+i", uppers[0]+"/immutable")
	mustRewind(p, target)
	if mustHaveTree(p, "w", want); operations(n, "restore") != 2 {
		t.Errorf("the node has made %v restores", operations(n, "restore"))
	}
}

//soak:also workspaces
func TestAPowerCutDuringARewindLosesNeitherState(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.StopAgent()
	root, claim := mountExt4(t, n.Root, "256M"), mountExt4(t, n.SharedVolume, "128M")
	p := enableCopyOnWrite(n).RunningPod("pod")
	mustMount(p, workspaceOf(n, scratch("w")))
	writeState := func(name string) []string {
		for i := range 10 {
			must(t, writeSynced(filepath.Join(p.VolumePath(), "w", fmt.Sprint(i)), contentOf(name)))
		}
		return describeTree(p, "w")
	}
	want, target := writeState("target"), mustSave(p, "w").Newest().Number
	isRewinding := func() bool { found, _ := filepath.Glob(n.Overlay.Root + "/copies/*/rewinding"); return len(found) > 0 }
	random := soak.Rand(t)
	for round := range soak.Size(2, 40) {
		present := writeState(fmt.Sprint("present", round))
		requestRewind(p, target)
		await.Until(t, "the unmount", func() bool { p.Reconcile(); return p.Status() == nil || !headOf(n).Rewind.Pending })
		// Every other cut comes from the save on, and the others once the content changes.
		await.Within(2*time.Minute).Every(100*time.Microsecond).Until(t, "the rewind", func() bool { return round%2 == 0 || isRewinding() || !headOf(n).Rewind.Pending })
		for range random.IntN(30) {
			headOf(n)
		}
		// The store goes first. The agent outlives the cut, and would otherwise commit its disk's EIO as the rewind's result.
		claim.cutPower()
		root.cutPower()
		rebootDisks(t, p, root, claim)
		startAgain(p)
		rewind := awaitRewind(p)
		if !rewind.HasSucceeded() {
			t.Fatalf("in round %d, the rewind is %+v", round, rewind)
		}
		mustHaveTree(p, "w", want)
		mustRewind(p, rewind.Previous.Number)
		mustHaveTree(p, "w", present)
		target = rewind.Checkpoint.Number // it has the same content, and the first one is not kept for so many rounds
	}
	suspend(p)
}

func TestARewindRemovesNoFileThatOnlyTheCopyHasIntact(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	target := prepareRewind(p)
	files := saveFiles(p, "victim")
	flipByte(n, files["victim"])
	requestRewind(p, target)
	mustFailToRewind(p, records.ReasonDamaged, "victim")
	mustReadAll(p, files)

	rewind := mustRewind(p, target) // its save stores the file again
	mustRewind(p, rewind.Previous.Number)
	mustReadAll(p, files)
}
