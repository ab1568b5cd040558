package agent_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	clocktesting "k8s.io/utils/clock/testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/test/await"
)

func newHolderNode(t *testing.T) *agenttest.Node {
	t.Helper()
	n := agenttest.NewNode(t)
	n.Policy.EnabledKinds[grant.KindVolume], n.Policy.EnabledKinds[grant.KindImage] = true, true
	return enableCopyOnWrite(n)
}

func volume(source string) grant.Mount {
	return grant.Mount{Kind: grant.KindVolume, Source: source, Target: "data", Mode: grant.ReadWrite}
}

func image(source string) grant.Mount {
	return grant.Mount{Kind: grant.KindImage, Source: source, Target: "tools", Mode: grant.ReadOnly}
}

// newVolume returns a new filesystem that belongs to root, with files that contain their names.
func newVolume(t *testing.T, n *agenttest.Node, files ...string) string {
	t.Helper()
	dir, err := os.MkdirTemp(n.Dir, "volume")
	must(t, err)
	mountFS(t, dir)
	for _, name := range files {
		must(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(name), 0o644))
	}
	return dir
}

// imageHolder is a holder whose volume is mounted and removed as containerd does it.
type imageHolder struct {
	*agenttest.Holder
	t            *testing.T
	point, upper string
}

func digestOf(digit string) string { return "sha256:" + strings.Repeat(digit, 64) }

func startImageHolder(t *testing.T, p *agenttest.Pod, name string, m grant.Mount, digit string) imageHolder {
	t.Helper()
	dir := newVolume(t, p.N, "layer/bin/tool")
	h := imageHolder{t: t, point: filepath.Join(p.N.Dir, "image-volumes", name, strings.Repeat(digit, 64)), upper: dir + "/upper"}
	must(t, errors.Join(os.MkdirAll(h.point, 0o755), os.Mkdir(h.upper, 0o755), os.Mkdir(dir+"/work", 0o755)))
	must(t, unix.Mount("overlay", h.point, "overlay", 0, "lowerdir="+dir+"/layer,upperdir="+h.upper+",workdir="+dir+"/work"))
	h.Holder = p.NewHolder(name, m).Start(h.point)
	return h
}

func (h imageHolder) destroy() {
	h.Kill()
	h.Delete()
	must(h.t, errors.Join(unix.Unmount(h.point, unix.MNT_DETACH), os.RemoveAll(h.upper)))
}

func fails(target string, code grant.Code) func(*grant.Status) bool {
	return func(st *grant.Status) bool { return st.Failed[target] == code }
}

func mustHaveNoAnchors(t *testing.T, n *agenttest.Node) {
	t.Helper()
	if left, _ := filepath.Glob(filepath.Join(n.HolderSettings().Root, "*")); len(left) > 0 {
		t.Errorf("anchors are left: %v", left)
	}
}

func TestAVolumeIsPendingUntilItsHolderRunsAndAnEmptyOneBelongsToThePodsUser(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, dir := n.RunningPod("pod"), newVolume(t, n)
	must(t, os.Mkdir(dir+"/lost+found", 0o700))
	h := p.NewHolder("a", volume("ada"))
	p.Grant(volume("ada"))
	if p.Reconcile(); p.Status() != nil {
		t.Fatalf("the status is %+v while the holder starts", p.Status())
	}
	h.Start(dir)
	p.AwaitEnqueuedStatus(isReady)
	write(p, "data/notes", "kept")
	if got, err := os.ReadFile(dir + "/notes"); string(got) != "kept" {
		t.Errorf("the volume has %q, %v", got, err)
	}
	if view := n.Agent.Views()[0].Mounts[0]; view.Holder != h.Name {
		t.Errorf("the node's view is %+v", view)
	}
}

func TestAVolumeWithFilesKeepsItsOwnerAndOnlyTheGrantedDirectoryIsMounted(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, dir := n.RunningPod("pod"), newVolume(t, n, "papers/draft", "private")
	must(t, os.Symlink("/etc", dir+"/link"))
	h := p.NewHolder("a", volume("ada")).Start(dir)
	mustRefuse(p, volume("ada/link"), grant.CodeInvalidSource, "symbolic link")
	mustRefuse(p, volume("ada/typo"), grant.CodeMountFailed, "does not exist")
	mustHaveNoAnchors(t, n)
	papers := volume("ada/papers")
	papers.Mode = grant.ReadOnly
	mustMount(p, papers)
	mustRead(p, "data/draft", "papers/draft")
	wants(t, "writing", p.Ctr.WriteFile(in+"data/new", nil, 0o644), unix.EROFS)
	settle(p, volume("ada"))
	wants(t, "writing as the user", p.Ctr.AsUser(userID, groupID).WriteFile(in+"data/new", nil, 0o644), fs.ErrPermission)
	if settle(p); !h.Delete() {
		t.Error("the holder is still pinned")
	}
}

// containerd unpacks no layer of an OCI artifact, and mounts an empty snapshot without an error.
func TestAnImageWithoutFilesIsRefusedInEveryMode(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, m := n.RunningPod("pod"), image("model@"+digestOf("a"))
	h := p.NewHolder("a", m).Start(newVolume(t, n))
	for _, m.Mode = range []grant.Mode{grant.ReadOnly, grant.CopyOnWrite} {
		mustRefuse(p, m, grant.CodeInvalidSource, "OCI artifact")
	}
	if mustHaveNoAnchors(t, n); !h.Delete() {
		t.Error("the holder is still pinned")
	}
}

func TestAHolderStaysPinnedUntilItsLastMountIsNoLongerHeld(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	first, second := n.RunningPod("first"), n.RunningPod("second")
	h := first.NewHolder("a", volume("ada")).Start(newVolume(t, n))
	mustMount(first, volume("ada"))
	mustMount(second, volume("ada"))
	write(second, "data/open", "1")
	file, err := second.Ctr.Hold(in + "data/open")
	must(t, err)
	for _, step := range []func(){
		func() {},
		n.Restart,
		func() { settle(first) },
		func() { second.Grant(); second.AwaitStatus(fails("data", grant.CodeHeld)) },
		func() { n.Restart(); first.Reconcile(); must(t, n.Agent.Resync(t.Context())); second.Reconcile() },
	} {
		if step(); h.Delete() {
			t.Fatal("the holder exits while its volume is in use")
		}
	}
	must(t, second.Ctr.Drop(file))
	if second.AwaitStatus(isReady); !h.Delete() {
		t.Error("the holder is still pinned")
	}
	mustHaveNoAnchors(t, n)
}

func TestRecoverReleasesAHolderOnlyWithItsLastPod(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	first, second := n.RunningPod("first"), n.RunningPod("second")
	h := first.NewHolder("a", volume("ada")).Start(newVolume(t, n))
	mustMount(first, volume("ada"))
	mustMount(second, volume("ada"))
	n.StopAgent()
	for _, p := range []*agenttest.Pod{first, second} {
		must(t, p.Ctr.Stop())
		o, done := offline(t, n)
		_, err := o.Recover(t.Context(), p.UID, false)
		must(t, err)
		if done(); h.Delete() != (p == second) {
			t.Errorf("after %s, the holder exits: %v", p.UID, h.Delete())
		}
	}
}

func TestAHolderThatTheLastAgentPinnedForNothingIsReleased(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p := n.RunningPod("pod")
	h := p.NewHolder("a", volume("ada")).Start(newVolume(t, n))
	mustMount(p, volume("ada"))
	n.StopAgent()
	must(t, unmount(treeOf(n, p)+"/data"))
	must(t, os.RemoveAll(filepath.Join(n.Root, "journal")))
	n.Restart()
	await.Until(n.T, "the holder is released", h.Delete)
}

func TestAPodGetsNothingFromAHolderThatIsNotItsOwn(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]func(h *agenttest.Holder){
		"deleted":             func(h *agenttest.Holder) { h.Ending = true },
		"of another key":      func(h *agenttest.Holder) { h.KeyID = holder.Key{PullSecrets: "other"}.ID() },
		"with another claim":  func(h *agenttest.Holder) { h.Source = "volume/bob" },
		"of another tenant":   func(h *agenttest.Holder) { h.Tenant = "other" },
		"of an unbound claim": func(h *agenttest.Holder) { h.Tenant = holder.NoTenant },
		"that is exiting":     func(h *agenttest.Holder) { h.Delete(); h.Ending = false },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, clock := newHolderNode(t), clocktesting.NewFakeClock(time.Now())
			n.Clock = clock
			n.Restart()
			p := n.RunningPod("pod")
			h := p.NewHolder("a", volume("ada")).Start(newVolume(t, n))
			edit(h)
			h.Update()
			p.Grant(volume("ada"))
			p.Reconcile()
			await.Until(n.T, "the job waits, beside the check of kept images", func() bool { return clock.Waiters() >= 2 })
			clock.Step(time.Minute)
			p.AwaitEnqueuedStatus(fails("data", grant.CodeHolderFailed))
			mustHaveNoAnchors(t, n)
		})
	}
}

func TestAHolderThatSkippedTheRegistryServesOnlyIfCachedImagesAreAllowed(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, m := n.RunningPod("pod"), image("example.org/tools")
	h := startImageHolder(t, p, "a", m, "a")
	h.MayBeCached = true
	h.Update()
	// The agent reports the controller's problem only if it has no usable holder.
	problems := holder.Problems{h.Source: {Code: grant.CodePullFailed, Message: "unauthorized"}}
	n.API.Update(p.UID, func(api *plan.Pod) { api.HolderProblems = problems.Encode() })
	mustRefuse(p, m, grant.CodePullFailed, "unauthorized")
	n.AllowCachedImages = true
	n.Restart()
	p.AwaitStatus(isReady)
	mustRead(p, "tools/bin/tool", "layer/bin/tool")
}

func TestTheControllersProblemIsReportedAndRetriedAsSoonAsItIsGone(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	n.Clock = clocktesting.NewFakeClock(time.Now()) // no backoff ever ends
	n.Restart()
	p := n.RunningPod("pod")
	report := func(problems holder.Problems) {
		n.API.Update(p.UID, func(api *plan.Pod) { api.HolderProblems = problems.Encode() })
	}
	p.Grant(volume("ada/papers"))
	p.Reconcile()
	report(holder.Problems{"volume/ada": {Code: grant.CodeVolumeRefused, Message: "it is on node-b"}})
	if st := p.AwaitEnqueuedStatus(fails("data", grant.CodeVolumeRefused)); st.Messages["data"] != "it is on node-b" {
		t.Errorf("the status is %+v", st)
	}
	report(nil)
	p.NewHolder("a", volume("ada")).Start(newVolume(t, n, "papers/draft"))
	p.AwaitStatus(func(st *grant.Status) bool { return len(st.Mounted) == 1 })
}

func TestAVolumeWhoseHolderIsKilledKeepsItsOpenFilesIfTheNextOneHasTheSameFilesystem(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, dir := n.RunningPod("pod"), newVolume(t, n)
	old := p.NewHolder("a", volume("ada")).Start(dir)
	mustMount(p, volume("ada"))
	write(p, "data/open", "1")
	file, err := p.Ctr.Hold(in + "data/open")
	must(t, err)
	old.Kill()
	p.AwaitEnqueuedStatus(fails("data", grant.CodeMountDead))
	next := p.NewHolder("b", volume("ada")).Start(dir)
	p.AwaitStatus(isReady)
	must(t, p.Ctr.HeldWrite(file, []byte("2")))
	mustRead(p, "data/open", "2")
	if n.Restart(); next.Delete() {
		t.Error("the new holder is not pinned")
	}
	must(t, p.Ctr.Drop(file))
	settle(p)
	mustHaveNoAnchors(t, n)
}

func TestAnImageWhoseHolderIsKilledIsReportedDeadAndMountedAgain(t *testing.T) {
	t.Parallel()
	for name, agentIsDown := range map[string]bool{"beside the agent": false, "while the agent is down": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newHolderNode(t)
			p, m := n.RunningPod("pod"), image("registry.example:5000/tools:1")
			old := startImageHolder(t, p, "a", m, "1")
			if st := mustMount(p, m); st.Messages["tools"] != "image "+digestOf("1") {
				t.Errorf("the status is %+v", st)
			}
			if agentIsDown {
				n.StopAgent()
			}
			if old.destroy(); agentIsDown {
				n.Restart()
				p.Reconcile()
				p.MustHaveStatus(grant.StateDegraded, []string{"tools"}, codes("tools", "MOUNT_DEAD"))
			} else {
				p.AwaitEnqueuedStatus(fails("tools", grant.CodeMountDead))
			}
			startImageHolder(t, p, "b", m, "1")
			p.AwaitStatus(isReady)
			if names, err := p.Ctr.ReadDir(in + "tools"); len(names) != 1 {
				t.Errorf("the image lists %v, %v", names, err)
			}
			settle(p)
			mustHaveNoAnchors(t, n)
		})
	}
}

// journalAtSwap is a mount table that copies the journal right after a swap.
type journalAtSwap struct {
	mnt.Table
	journal, saved string
}

func (j journalAtSwap) Swap(m mnt.Detached, dir *beneath.Dir, name string) (mnt.Record, error) {
	rec, err := j.Table.Swap(m, dir, name)
	return rec, errors.Join(err, os.CopyFS(j.saved, os.DirFS(j.journal)))
}

func TestTheNextHolderStaysPinnedIfTheAgentIsKilledRightAfterASwap(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	table := journalAtSwap{n.Table, filepath.Join(n.Root, "journal"), t.TempDir()}
	n.AgentTable = table
	n.Restart()
	p := n.RunningPod("pod")
	old := p.NewHolder("a", volume("ada")).Start(newVolume(t, n))
	mustMount(p, volume("ada"))
	old.Kill()
	p.AwaitEnqueuedStatus(fails("data", grant.CodeMountDead))
	next := p.NewHolder("b", volume("ada")).Start(newVolume(t, n))
	p.AwaitStatus(isReady)
	write(p, "data/open", "1")
	file, err := p.Ctr.Hold(in + "data/open")
	must(t, err)
	n.StopAgent()
	must(t, errors.Join(os.RemoveAll(table.journal), os.CopyFS(table.journal, os.DirFS(table.saved))))
	n.Restart()
	p.Grant()
	p.AwaitStatus(fails("data", grant.CodeHeld))
	if must(t, n.Agent.Resync(t.Context())); next.Delete() {
		t.Error("the holder exits while a file of its volume is open")
	}
	must(t, p.Ctr.Drop(file))
	p.AwaitStatus(isReady)
	mustHaveNoAnchors(t, n)
}

func TestAnImageWhoseHolderIsKilledIsReportedDeadWhileItsPodTerminates(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, m := n.RunningPod("pod"), image("tools:1")
	old := startImageHolder(t, p, "a", m, "1")
	mustMount(p, m)
	n.API.Update(p.UID, func(api *plan.Pod) { api.Terminating, api.GracePeriod = true, time.Hour })
	p.Reconcile()
	old.destroy()
	p.AwaitEnqueuedStatus(fails("tools", grant.CodeMountDead))
}

func TestACopyOfAnImageMovesToItsNextHolderOnceNothingCanWriteThroughTheOldMount(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, m := n.RunningPod("pod"), copyOf(image("tools:1"))
	old := startImageHolder(t, p, "a", m, "1")
	mustMount(p, m)
	write(p, "tools/log", "1")
	file, err := p.Ctr.Hold(in + "tools/log")
	must(t, err)
	must(t, p.Ctr.Chdir(in+"tools"))
	old.destroy()
	next := startImageHolder(t, p, "b", m, "1")
	p.AwaitStatus(func(st *grant.Status) bool { return strings.Contains(st.Messages["tools"], "open for writing") })
	must(t, p.Ctr.HeldWrite(file, []byte("2")))
	must(t, p.Ctr.Drop(file))
	p.AwaitStatus(fails("tools", grant.CodeHeld))
	wants(t, "writing in the old working directory", p.Ctr.WriteFile("unseen", nil, 0o644), unix.EROFS)
	must(t, p.Ctr.Chdir("/"))
	p.AwaitStatus(isReady)
	mustRead(p, "tools/log", "2")
	write(p, "tools/log", "3")
	if names, err := p.Ctr.ReadDir(in + "tools"); strings.Join(names, " ") != "bin log" {
		t.Errorf("the copy lists %v, %v", names, err)
	}
	if settle(p); !next.Delete() {
		t.Error("the holder is still pinned")
	}
	mustHaveNoAnchors(t, n)
	next.destroy()
	startImageHolder(t, p, "c", m, "1")
	mustMount(p, m)
	mustRead(p, "tools/log", "3")
	mustRead(p, "tools/bin/tool", "layer/bin/tool")
	mustKeepOnly(p)
	mustHaveNoCopies(t, n)
}

func TestACopyOfAnImageStaysWritableUntilItIsReportedDead(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, m := n.RunningPod("pod"), copyOf(image("tools:1"))
	old := startImageHolder(t, p, "a", m, "1")
	mustMount(p, m)
	must(t, p.Ctr.Chdir(in+"tools"))
	old.destroy()
	startImageHolder(t, p, "b", m, "1")
	n.API.SetError(errors.New("the API server is slow"))
	for range 50 {
		_, _ = n.Agent.Reconcile(t.Context(), p.UID) // it cannot write the status
		must(t, p.Ctr.WriteFile("log", []byte("1"), 0o644))
	}
	must(t, p.Ctr.Chdir("/"))
	n.API.SetError(nil)
	p.AwaitStatus(fails("tools", grant.CodeMountDead))
	p.AwaitStatus(isReady)
	mustRead(p, "tools/log", "1")
}

func TestACopyOfAMovedTagIsReplacedOnlyByDiscardingIt(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, m := n.RunningPod("pod"), copyOf(image("tools:1"))
	old := startImageHolder(t, p, "a", m, "1")
	mustMount(p, m)
	write(p, "tools/log", "1")
	mustMount(p)
	old.destroy()
	startImageHolder(t, p, "b", m, "2")
	mustRefuse(p, m, grant.CodeMountFailed, "tag has moved")
	if st := discard(p, p.Status().Copies...); st.State != grant.StateReady || len(st.Copies) != 1 {
		t.Errorf("the status is %+v", st)
	}
	mustRead(p, "tools/log", "")
	if copies, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "copies", "*")); len(copies) != 1 {
		t.Errorf("the copies are %v", copies)
	}
}

func TestTheChangesToAnImageAreNeverAppliedToAnotherDigestOfItsTag(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, m := n.RunningPod("pod"), copyOf(image("tools:1"))
	pinned := copyOf(image("tools@" + digestOf("1")))
	old := startImageHolder(t, p, "a", m, "1")
	mustMount(p, m)
	write(p, "tools/log", "1")
	origin := n.RunningPod("origin")
	mustMount(origin, newWorkspace(n, m))
	write(origin, "tools/log", "1")
	if head := mustSnapshot(origin, "tools", "deps@1"); head.Base != pinned.Base() {
		t.Errorf("the snapshot is %+v", head)
	}
	suspend(origin)
	old.destroy()
	startImageHolder(t, p, "b", m, "2")
	p.AwaitStatus(func(st *grant.Status) bool { return strings.Contains(st.Messages["tools"], pinned.Source) })
	copied := n.RunningPod("copied")
	mustRefuse(copied, fromSnapshot(m, "deps@1"), grant.CodeSnapshotRefused, pinned.Source)
	startImageHolder(t, p, "c", pinned, "1")
	mustMount(p, pinned)
	mustRead(p, "tools/log", "1")
	mustMount(copied, fromSnapshot(pinned, "deps@1"))
	mustRead(copied, "tools/log", "1")
	mustRead(copied, "tools/bin/tool", "layer/bin/tool")
}
