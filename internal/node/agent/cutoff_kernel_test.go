package agent_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze/fsfreezetest"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/await"
)

// withGVisor makes all Pods of the node count as gVisor's. A file that such a Pod holds stands for one in gVisor's cache.
func withGVisor(n *agenttest.Node) *agenttest.Node {
	n.Processes = inGVisor{n.Processes}
	return enableCopyOnWrite(n)
}

// holdFile writes a file, and keeps it open for writing in the Pod.
func holdFile(p *agenttest.Pod, path, content string) simnode.Handle {
	p.N.T.Helper()
	write(p, path, content)
	file, err := p.Ctr.Hold(in + path)
	must(p.N.T, err)
	return file
}

func mustBeCutOff(p *agenttest.Pod, file simnode.Handle) {
	p.N.T.Helper()
	wants(p.N.T, "writing to the old file", p.Ctr.HeldWrite(file, []byte("late")), unix.EIO)
	_, err := p.Ctr.HeldRead(file)
	wants(p.N.T, "reading the old file", err, unix.EIO)
}

// writeUntilItFails replaces the file "last" by one with the round's number, and appends a byte to log. It counts the
// complete rounds.
func writeUntilItFails(log *os.File, dir *os.Root, rounds *atomic.Int64) error {
	for {
		if err := dir.WriteFile("next", fmt.Append(nil, rounds.Load()), 0o644); err != nil {
			return err
		}
		if err := dir.Rename("next", "last"); err != nil {
			return err
		}
		if _, err := log.WriteString("x"); err != nil {
			return err
		}
		rounds.Add(1)
	}
}

func TestAWorkspaceThatGVisorWritesToIsReleasedWithEveryWriteThatSucceeded(t *testing.T) {
	t.Parallel()
	n := withGVisor(agenttest.NewNode(t))
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	cached := holdFile(p, "w/mapped", "before")
	dir, err := os.OpenRoot(filepath.Join(p.VolumePath(), "w"))
	must(t, err)
	log, err := dir.Create("log")
	must(t, err)
	mapped, err := dir.OpenFile("mapped", os.O_RDWR, 0)
	must(t, err)
	memory, err := unix.Mmap(int(mapped.Fd()), 0, len("before"), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	copy(memory, "mapped")
	var rounds atomic.Int64
	failed := make(chan error, 1)
	go func() { failed <- writeUntilItFails(log, dir, &rounds) }()
	await.Until(t, "the writer is at work", func() bool { return rounds.Load() > 10 })

	suspend(p)
	p.MustReport(grant.StateReady, nil, nil)
	t.Log("the writer ends with:", <-failed) // it is ENOMEM if ext4 needs a block of the fenced device
	wants(t, "msync", unix.Msync(memory, unix.MS_SYNC), unix.EIO)
	mustBeCutOff(p, cached)
	if held := n.Metric("held"); held != 0 {
		t.Errorf("%v mounts count as held", held)
	}
	next := copyNodeBeside(t, n).RunningPod("next")
	mustMount(next, m)
	mustRead(next, "w/log", strings.Repeat("x", int(rounds.Load())))
	mustRead(next, "w/mapped", "mapped")
	last, err := next.Ctr.ReadFile(in + "w/last")
	must(t, err)
	if got := string(last); got != fmt.Sprint(rounds.Load()-1) && got != fmt.Sprint(rounds.Load()) {
		t.Errorf("after %d rounds, the last file is that of round %q", rounds.Load(), got)
	}
	suspend(next)

	// The first node uses its image again, although the old filesystem is still alive, and ends only afterwards.
	mustMount(p, m)
	if resumes := operations(n, "resume"); resumes != 1 {
		t.Errorf("the image was used again %v times", resumes)
	}
	write(p, "w/mapped", "again")
	must(t, errors.Join(unix.Munmap(memory), mapped.Close(), log.Close(), dir.Close(), p.Ctr.Drop(cached)))
	suspend(p)
	awaitNoLoopDevices(t, n)
	images, _ := filepath.Glob(n.Overlay.Root + "/saved/*/disk.img")
	runProgram(t, "e2fsck", "-fn", images[0])
	mustMount(p, m)
	mustRead(p, "w/mapped", "again")
}

func TestACutOffNeedsNoStoreAndThePodCanTakeItsWorkspaceBack(t *testing.T) {
	t.Parallel()
	n := withGVisor(agenttest.NewNode(t))
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	file := holdFile(p, "w/file", "work")
	restoreStore := hideWorkspace(n)
	mustMount(p)
	mustBeCutOff(p, file)
	mustReportOnWorkspace(p, grant.CodeSaveFailed, "does not exist")
	n.Restart()
	p.Grant(m)
	p.Reconcile()
	restoreStore()
	p.AwaitStatus(isReady)
	mustRead(p, "w/file", "work")
	mustBeCutOff(p, file)
}

func TestTheNextAgentCompletesACutOffAfterAnyStep(t *testing.T) {
	t.Parallel()
	const fiFreeze, fiThaw = 0xc0045877, 0xc0045878
	type disk struct {
		dir   string
		fd    int
		minor uint32
	}
	steps := []struct {
		name string
		run  func(d disk) error
	}{
		{"prepared", func(d disk) error { return loop.PrepareFence(d.minor) }},
		{"frozen", func(d disk) error { return unix.IoctlSetInt(d.fd, fiFreeze, 0) }},
		{"shut down", func(d disk) error { return fsfreeze.ShutDown(d.fd) }},
		{"thawed", func(d disk) error { return unix.IoctlSetInt(d.fd, fiThaw, 0) }},
		{"fenced", func(d disk) error { return loop.Fence(d.minor) }},
		{"without its overlay", func(d disk) error { return unix.Unmount(d.dir+"/merged", unix.MNT_DETACH) }},
		{"without its disk", func(d disk) error { return unix.Unmount(d.dir+"/disk", unix.MNT_DETACH) }},
	}
	for last, step := range steps {
		t.Run(step.name, func(t *testing.T) {
			t.Parallel()
			n := newCopyNode(t) // this agent only finds the mount held
			p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
			mustMount(p, m)
			file := holdFile(p, "w/file", "work")
			mustRevokeAsHeld(p, "w")
			n.StopAgent()
			dirs, _ := filepath.Glob(n.Overlay.Root + "/copies/*")
			root, err := os.Open(dirs[0] + "/disk")
			must(t, err)
			var st unix.Stat_t
			must(t, unix.Fstat(int(root.Fd()), &st))
			for _, step := range steps[:last+1] {
				must(t, step.run(disk{dir: dirs[0], fd: int(root.Fd()), minor: unix.Minor(st.Dev)}))
			}
			must(t, root.Close())

			withGVisor(n)
			suspend(p)
			p.MustReport(grant.StateReady, nil, nil)
			mustBeCutOff(p, file)
			next := copyNodeBeside(t, n).RunningPod("next")
			mustMount(next, m)
			mustRead(next, "w/file", "work")
		})
	}
}

func mustRevokeAsHeld(p *agenttest.Pod, target string) {
	p.N.T.Helper()
	p.Grant()
	p.AwaitStatus(fails(target, grant.CodeHeld))
}

func TestACutOffWaitsForAWriteAndForASave(t *testing.T) {
	t.Parallel()
	for reason, block := range map[string]func(*agenttest.Pod) (end func()){
		"have not reached the disk": func(p *agenttest.Pod) func() {
			return fsfreezetest.BlockWrite(p.N.T, filepath.Join(p.VolumePath(), "s/log"))
		},
		"is still running": blockSave,
	} {
		t.Run(reason, func(t *testing.T) {
			t.Parallel()
			n, clock := agenttest.NewNode(t), clocktesting.NewFakeClock(time.Now())
			n.Overlay.MaxPause, n.Clock = time.Hour, clock
			p := withGVisor(n).RunningPod("pod")
			m := workspaceOf(n, scratch("s"))
			mustMount(p, m)
			file := holdFile(p, "s/file", "1")
			unblock := block(p)
			p.Grant()
			if p.Reconcile(); p.Status() != nil {
				t.Errorf("the first status is %+v", p.Status())
			}
			clock.Step(time.Minute)
			if st := p.AwaitStatus(fails("s", grant.CodeHeld)); !strings.Contains(st.Messages["s"], reason) {
				t.Errorf("the status is %+v", st)
			}
			unblock()
			must(t, p.Ctr.HeldWrite(file, []byte("2")))
			p.AwaitStatus(isReady)
			mustBeCutOff(p, file)
			mustMount(p, m)
			mustRead(p, "s/file", "2")
		})
	}
}

func TestUnderGVisorASupersededCopyIsCutOffToMakeWayForTheWorkspace(t *testing.T) {
	t.Parallel()
	n := withGVisor(agenttest.NewNode(t))
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	file := holdFile(p, "w/file", "lost")
	other, takeover := copyNodeBeside(t, n).RunningPod("other"), m
	takeover.Takeover = headOf(n).Writer.ID
	mustMount(other, takeover)
	write(other, "w/file", "newer")
	suspend(other)
	saveNow(p, "w")
	mustReportOnWorkspace(p, grant.CodeSuperseded, "taken over")

	m.Size *= 2
	mustMount(p, m)
	mustBeCutOff(p, file)
	mustRead(p, "w/file", "newer")
	if got := recoveredFile(n, takeover.Takeover, "file"); got != "lost" {
		t.Errorf("%q was recovered", got)
	}
}

func TestUnderGVisorACopyIsCutOffUnlessItReturnsAsItWas(t *testing.T) {
	t.Parallel()
	n := withGVisor(agenttest.NewNode(t))
	must(t, n.ResizeDisk(2*grant.MinSize+8*mebibyte, 1000))
	p, m := n.RunningPod("pod"), scratch("s")
	mustMount(p, m)
	file := holdFile(p, "s/file", "1")
	m.Size *= 2
	mustMount(p, m)
	must(t, p.Ctr.HeldWrite(file, []byte("2")))

	m.AllowExec = !m.AllowExec
	mustMount(p, m)
	mustBeCutOff(p, file)
	mustRead(p, "s/file", "2")

	file = holdFile(p, "s/file", "3")
	reset(p, "s")
	mustMount(p, m)
	mustBeCutOff(p, file)
	mustRead(p, "s/file", "")

	// The disk has no room for two of these copies.
	file = holdFile(p, "s/file", "4")
	mustKeepOnly(p)
	m.Target = "next"
	mustMount(p, m)
	mustBeCutOff(p, file)
	must(t, p.Ctr.Stop())
	n.API.Delete(p.UID)
	awaitForgotten(p)
	mustHaveNoCopies(t, n)
}

// A directory of the base stays readable through a cut-off.
func TestWhatACutOffLeavesReadableReachesNoOtherUserAndIsNeverASharedFolder(t *testing.T) {
	t.Parallel()
	n := withGVisor(agenttest.NewNode(t))
	n.MakeSharedDir("data", 0o755, "file")
	p, m := n.RunningPod("pod"), scratch("s")
	mustMount(p, copyOf(dataset("data", "d")))
	file := holdFile(p, "d/new", "1")
	mustRevokeAsHeld(p, "d")
	must(t, p.Ctr.Drop(file))

	m.User = "ada"
	mustMount(p, m)
	file = holdFile(p, "s/file", "1")
	m.User = "eve"
	mustRefuse(p, m, grant.CodeHeld, "the copy of another user")
	mustBeCutOff(p, file)
	must(t, p.Ctr.Drop(file))
	p.AwaitStatus(isReady)
}

func TestUnderGVisorACopyOfAnImageMovesToItsNextHolderDespiteItsOpenFiles(t *testing.T) {
	t.Parallel()
	n := withGVisor(newHolderNode(t))
	p, m := n.RunningPod("pod"), copyOf(image("tools:1"))
	old := startImageHolder(t, p, "a", m, "1")
	mustMount(p, m)
	file := holdFile(p, "tools/log", "1")
	old.destroy()
	p.AwaitStatus(fails("tools", grant.CodeMountDead))
	next := startImageHolder(t, p, "b", m, "1")
	p.AwaitStatus(isReady)
	mustBeCutOff(p, file)
	mustRead(p, "tools/log", "1")
	mustRead(p, "tools/bin/tool", "layer/bin/tool")

	// The old overlay still has the image mounted.
	file = holdFile(p, "tools/log", "2")
	if mustMount(p); next.Delete() {
		t.Error("the holder is not pinned")
	}
	mustBeCutOff(p, file)
}
