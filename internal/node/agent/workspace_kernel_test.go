package agent_test

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	clocktesting "k8s.io/utils/clock/testing"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/gitserver"
)

const workspaceRef = "ada@w1"

// workspaceOf acts as the controller: it creates the workspace's directory, and returns its entry.
func workspaceOf(n *agenttest.Node, m grant.Mount) grant.Mount {
	must(n.T, inStore(n, workspaceRef).Create(n.T.Context(), records.KindWorkspace))
	m.Workspace = workspaceRef
	m.SaveInterval = cmp.Or(m.SaveInterval, time.Hour) // so that no slow test meets a periodic save
	return m
}

// workspaceOn creates a workspace whose base is the snapshot "NAME@ID", and returns its grant entry.
func workspaceOn(n *agenttest.Node, m grant.Mount, snapshot string) grant.Mount {
	return linkSnapshot(n, workspaceOf(n, m), snapshot)
}

// newWorkspace creates another workspace at each call, and returns its entry. m may name a snapshot as "NAME@ID".
func newWorkspace(n *agenttest.Node, m grant.Mount) grant.Mount {
	m.Workspace = "other@" + strings.ToLower(rand.Text())
	must(n.T, inStore(n, m.Workspace).Create(n.T.Context(), records.KindWorkspace))
	if m.Snapshot == "" {
		return m
	}
	return linkSnapshot(n, m, m.Snapshot)
}

func linkSnapshot(n *agenttest.Node, m grant.Mount, snapshot string) grant.Mount {
	_, err := checkpoints.LinkBases(n.T.Context(), inStore(n, m.Workspace).Series(), inStore(n, snapshot).Series(), storedHead(n, snapshot))
	must(n.T, err)
	m.Snapshot = withDigest(n, snapshot)
	return m
}

func headOf(n *agenttest.Node) records.Record {
	n.T.Helper()
	return storedHead(n, workspaceRef)
}

// copyNodeBeside returns another node with the claim of n.
func copyNodeBeside(t *testing.T, n *agenttest.Node) *agenttest.Node {
	t.Helper()
	other := agenttest.NewNode(t)
	other.SharedVolume = n.SharedVolume
	return enableCopyOnWrite(other)
}

// suspend revokes the Pod's mounts, and waits for the final save.
func suspend(p *agenttest.Pod) {
	p.N.T.Helper()
	p.Grant()
	p.AwaitStatus(func(st *grant.Status) bool { return len(st.Copies) == 0 })
	awaitNoCopiesOf(p)
}

// awaitNoCopiesOf waits for the savers' cleanup, which continues after the agent has stopped listing the workspaces.
func awaitNoCopiesOf(p *agenttest.Pod) {
	p.N.T.Helper()
	await.Until(p.N.T, "the Pod's copies are removed", func() bool {
		left, _ := filepath.Glob(filepath.Join(p.N.Overlay.Root, "copies", p.UID+".*"))
		return len(left) == 0
	})
}

// awaitForgotten waits until the agent has nothing left of an ended Pod.
func awaitForgotten(p *agenttest.Pod) {
	p.N.T.Helper()
	await.Until(p.N.T, "the Pod is forgotten", func() bool {
		p.Reconcile()
		return !slices.ContainsFunc(p.N.Agent.Views(), func(v nodeview.Pod) bool { return v.UID == p.UID })
	})
	awaitNoCopiesOf(p)
}

func saveNow(p *agenttest.Pod, target string) grant.SaveResult {
	p.N.T.Helper()
	return p.Save(mountedCopy(p, target).ID)
}

func mustSave(p *agenttest.Pod, target string) records.Record {
	p.N.T.Helper()
	result, head := saveNow(p, target), storedHead(p.N, mountedCopy(p, target).Workspace)
	if digest := result.Checkpoint.Digest; digest == "" || digest != head.Newest().Root.String() {
		p.N.T.Fatalf("the result is %+v, and the head %+v", result, head)
	}
	return head
}

// awaitReport waits until the report on the Pod's only workspace, or the zero value, is as expected.
func awaitReport(p *agenttest.Pod, expected func(grant.WorkspaceReport) bool) (report grant.WorkspaceReport) {
	p.N.T.Helper()
	p.AwaitStatus(func(*grant.Status) bool {
		report = grant.WorkspaceReport{}
		for _, only := range p.WorkspaceReports() {
			report = only
		}
		return expected(report)
	})
	return report
}

// mustReportOnWorkspace waits until the agent reports the code for the Pod's workspace; "" means no failure.
func mustReportOnWorkspace(p *agenttest.Pod, code grant.Code, reason string) grant.WorkspaceReport {
	p.N.T.Helper()
	return awaitReport(p, func(r grant.WorkspaceReport) bool {
		return r.Failure.Code == code && strings.Contains(r.Failure.Message, reason)
	})
}

// operations returns the number of successful operations of the node's agent.
func operations(n *agenttest.Node, operation string) float64 {
	return operationsWith(n, operation, "success")
}

func operationsWith(n *agenttest.Node, operation, result string) (count float64) {
	families, err := n.Metrics.Gatherer().Gather()
	must(n.T, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if l := m.GetLabel(); len(l) == 2 && l[0].GetValue() == operation && l[1].GetValue() == result {
				count += m.GetCounter().GetValue()
			}
		}
	}
	return count
}

// describeTree lists what a resume must preserve in a target, with each file's first name in place of its inode.
func describeTree(p *agenttest.Pod, target string) (lines []string) {
	p.N.T.Helper()
	root, firstNames := filepath.Join(p.VolumePath(), target), map[uint64]string{}
	must(p.N.T, filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err := errors.Join(err, unix.Lstat(path, &st)); err != nil {
			return err
		}
		name, content := strings.TrimPrefix(path, root), []byte(nil)
		if _, seen := firstNames[st.Ino]; !seen {
			firstNames[st.Ino] = name
			if d.Type().IsRegular() && st.Size < 64*mebibyte {
				content, err = os.ReadFile(path)
			}
		}
		if d.IsDir() {
			st.Size = 0
		}
		link, _ := os.Readlink(path)
		lines = append(lines, fmt.Sprint(name, firstNames[st.Ino], link, st.Mode, st.Uid, st.Gid, st.Size, st.Mtim, sha256.Sum256(content)))
		return err
	}))
	return lines
}

func mustHaveTree(p *agenttest.Pod, target string, want []string) {
	p.N.T.Helper()
	got := describeTree(p, target)
	for i := range max(len(got), len(want)) {
		if i >= min(len(got), len(want)) || got[i] != want[i] {
			p.N.T.Fatalf("of %d entries, %q; want of %d, %q", len(got), got[i:min(i+1, len(got))], len(want), want[i:min(i+1, len(want))])
		}
	}
}

func TestAWorkspaceContinuesInTheNextPodOnAnyNode(t *testing.T) {
	t.Parallel()
	first, second := newCopyNodes(t, &gitserver.HTTPS{})
	a, b, c := first.RunningPod("a"), second.RunningPod("b"), first.RunningPod("c")
	app := workspaceOf(first.Node, copyOf(first.repository("app")))
	app.Branch, app.AllowExec = "work", true
	mustMount(a, app)
	first.copyIn(a).run("git rm -q run.sh; echo more >>README.md; git commit -qam one; echo draft >notes; chmod 750 .")

	b.Grant(app)
	await.Until(second.T, "the second Pod waits", func() bool { b.Reconcile(); return len(second.Agent.Views()[0].Mounts) == 0 })
	suspend(a)
	second.ready(b)
	const state = "git status --short --branch; git log -1 --format=%s; stat -c %a .; ls"
	second.copyIn(b).expect(state, "## work...origin/work [ahead 1]\n?? notes\none\n750\nREADME.md\nnotes\n")
	second.copyIn(b).run("rm notes")
	suspend(b)

	// The first node's image is outdated.
	mustMount(c, app)
	first.copyIn(c).expect(state, "## work...origin/work [ahead 1]\none\n750\nREADME.md\n")
	if head := headOf(first.Node); len(head.Takeovers) > 0 || head.Writer.Pod != "c" || head.Newest().Used == 0 || operations(first.Node, "resume") != 0 {
		t.Errorf("the head is %+v", head)
	}
}

func TestAResumeOnTheSameNodeNeedsNoRestoreUnlessTheOwnerOrSizeDiffers(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, m := n.RunningPod("first"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	write(p, "w/file", "0")
	otherUser := n.RunningPod("other-user")
	n.API.Update(otherUser.UID, func(api *plan.Pod) { api.SecurityContext.RunAsUser = new(int64(2000)) })
	for i, step := range []struct {
		pod     *agenttest.Pod
		target  string
		size    int64
		uid     int
		resumes float64
	}{
		{p, "w", grant.MinSize, userID, 1},
		{p, "elsewhere", grant.MinSize, userID, 2},
		{n.RunningPodInUserNamespace("mapped", 1<<20), "w", grant.MinSize, userID, 3},
		{otherUser, "w", grant.MinSize, 2000, 3},
		{otherUser, "w", 2 * grant.MinSize, 2000, 3},
	} {
		suspend(p)
		before := headOf(n)
		p, m.Target, m.Size = step.pod, step.target, step.size
		mustMount(p, m)
		mustRead(p, m.Target+"/file", fmt.Sprint(i))
		if head := mustSave(p, m.Target); head.Number != before.Number+1 || !head.IsOpen() || operations(n, "resume") != step.resumes {
			t.Fatalf("step %d: after %v resumes, the head is %+v, and was %+v", i, operations(n, "resume"), head, before)
		}
		must(t, p.Ctr.AsUser(step.uid, groupID).WriteFile(in+m.Target+"/file", fmt.Append(nil, i+1), 0o644))
	}

	// The image is deleted when another copy needs its space.
	suspend(p)
	must(t, n.ResizeDisk(grant.MinSize+mebibyte/8, 1000))
	if mustKeepOnly(p, scratch("other")); len(keptImages(n)) > 0 {
		t.Errorf("the node keeps %v", keptImages(n))
	}
}

func keptImages(n *agenttest.Node) []string {
	found, _ := filepath.Glob(n.Overlay.Root + "/saved/*")
	return slices.DeleteFunc(found, func(dir string) bool { return dir == n.Overlay.PacksDir() })
}

func TestKeptImageIsDeletedFromTheDiskAfterAPurge(t *testing.T) {
	t.Parallel()
	n, clock := agenttest.NewNode(t), clocktesting.NewFakeClock(time.Now())
	n.Clock = clock
	enableCopyOnWrite(n)
	p := n.RunningPod("pod")
	mustMount(p, workspaceOf(n, scratch("w")))
	suspend(p)
	if len(keptImages(n)) != 1 {
		t.Errorf("the node keeps %v", keptImages(n))
	}
	must(t, inStore(n, workspaceRef).Purge(t.Context()))
	await.Until(t, "the image is deleted", func() bool {
		clock.Step(time.Hour)
		return len(keptImages(n)) == 0
	})
	mustHaveNoCopies(t, n)
}

// The reader is outside the Pod, like a backup or a virus scanner, so the release does not wait for it.
func TestAReaderOfAnEvictedImageGetsErrorsAndKeepsNoSpace(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	must(t, n.ResizeDisk(grant.MinSize+4*mebibyte, 1000))
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	write(p, "w/file", "content")
	write(p, "w/large", incompressible(5*mebibyte))
	paths, err := filepath.Glob(n.Overlay.Root + "/copies/*/disk/upper/file")
	must(t, err)
	reader, err := os.Open(paths[0])
	must(t, err)
	defer reader.Close()
	suspend(p)

	mustMount(p, scratch("other"))
	must(t, unix.Fadvise(int(reader.Fd()), 0, 0, unix.FADV_DONTNEED))
	data := make([]byte, len("content"))
	if _, err := reader.Read(data); !errors.Is(err, unix.EIO) {
		t.Errorf("read %q from the evicted image: %v, want EIO", data, err)
	}
	mustKeepOnly(p)
	mustMount(p, m)
	mustRead(p, "w/file", "content")
	if !n.Overlay.Disk.HasRoom(2 * mebibyte) {
		t.Error("the restore's cached packs have left too little for the journal")
	}
}

// A process of the previous Pod can keep the image mounted in the same way, until that Pod has exited.
func TestAWorkspaceIsRestoredIfItsKeptImageIsStillInUse(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	write(p, "w/file", "content")
	paths, err := filepath.Glob(n.Overlay.Root + "/copies/*/disk/upper/file")
	must(t, err)
	reader, err := os.Open(paths[0])
	must(t, err)
	defer reader.Close()
	suspend(p)

	mustMount(p, m)
	mustRead(p, "w/file", "content")
}

func TestAWorkspaceIsSavedPeriodicallyAndOnRequestOnlyIfItHasChanged(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	m.SaveInterval = time.Second
	mustMount(p, m, scratch("plain"))
	write(p, "w/large", string(randomBytes(2*mebibyte)))
	await.Until(n.T, "a periodic save", func() bool { return headOf(n).Newest().Added > 2*mebibyte })

	// Neither another interval nor a discard touches the mount.
	held, err := p.Ctr.Hold(in + "w/large")
	must(t, err)
	mount := mountsAt(t, filepath.Join(treeOf(n, p), "w"))[0].ID
	m.SaveInterval = time.Hour
	requestDiscards(p, mountedCopy(p, "w"))
	if mustMount(p, m, scratch("plain")); mountsAt(t, filepath.Join(treeOf(n, p), "w"))[0].ID != mount {
		t.Error("the workspace was remounted")
	}
	must(t, p.Ctr.Drop(held))
	write(p, "w/small", "x")
	head := mustSave(p, "w")
	n.Restart()
	if idle := mustSave(p, "w"); head.Newest().Added > 1000 || idle.Newest() != head.Newest() {
		t.Errorf("after a small change the head is %+v, and then %+v", head, idle)
	}
	p.RequestSave(mountedCopy(p, "plain").ID)
	if mustSave(p, "w"); len(p.WorkspaceReports()) != 1 {
		t.Errorf("another copy has a report: %+v", p.WorkspaceReports())
	}

	if saved := head.Newest(); saved.UsedInodes < 2 || saved.UsedInodes >= saved.Inodes {
		t.Errorf("the checkpoint is %+v", saved)
	}
	want, next := describeTree(p, "w"), copyNodeBeside(t, n).RunningPod("next")
	mustMount(p, scratch("plain"))
	next.Grant(m)
	next.AwaitStatus(isReady)
	mustHaveTree(next, "w", want)
}

func TestAnEndedPodKeepsItsVolumeUntilItsWorkspaceIsSaved(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"deleted", "finished", "revoked and deleted", "deleted by force", "deleted during a reboot", "deleted before a reboot"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			n := newCopyNode(t)
			p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
			mustMount(p, m)
			write(p, "w/file", "last words")
			restoreClaim := hideWorkspace(n)
			switch how {
			case "deleted by force":
				n.API.Delete(p.UID)
				p.Reconcile()
				must(t, p.Ctr.Stop())
				p.Reconcile()
				tearDown(t, p)
			case "deleted during a reboot":
				n.API.Delete(p.UID)
				reboot(t, n, p)
			default:
				if how == "revoked and deleted" {
					mustMount(p)
				}
				terminate(n, p)
				if how == "finished" {
					n.API.Update(p.UID, func(api *plan.Pod) { api.Terminating, api.Finished = false, true })
				}
				must(t, p.Ctr.Stop())
				if st := mustReportOnWorkspace(p, grant.CodeSaveFailed, "does not exist in this node's store"); st.UnsavedSince.IsZero() {
					t.Errorf("the status is %+v", st)
				}
				for range 2 {
					if _, err := p.TearDownVolume(); !errors.Is(err, unix.EBUSY) || n.Metric("leaked") != 0 || n.Metric("workspace_final_saves") != 1 {
						t.Fatalf("kubelet's teardown: %v", err)
					}
				}
			}
			if how == "deleted before a reboot" {
				reboot(t, n, p)
			}
			restoreClaim()
			awaitForgotten(p)
			if head := headOf(n); !head.Released || len(n.RemainingMounts()) > 0 {
				t.Errorf("the head is %+v, and the node has %v", head, n.RemainingMounts())
			}
			mustHaveNoCopies(t, n)
			next := copyNodeBeside(t, n).RunningPod("next")
			mustMount(next, m)
			mustRead(next, "w/file", "last words")
		})
	}
}

func TestTheReportsOnAFinalSaveEndWithItAlsoIfTheAgentHasForgottenThePod(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	mustMount(p, workspaceOf(n, scratch("w")))
	write(p, "w/file", "work")
	restoreClaim := hideWorkspace(n)
	p.Annotate(nil)
	mustReportOnWorkspace(p, grant.CodeSaveFailed, "")
	failing, _ := n.API.Pod(p.UID)
	restoreClaim()
	await.Until(n.T, "the final save", func() bool { return len(overlay.List(n.Overlay.Root)) == 0 })
	n.Restart()
	for _, left := range []plan.Pod{{Ready: failing.Ready}, {WorkspaceReports: failing.WorkspaceReports}} {
		n.API.Update(p.UID, func(api *plan.Pod) { api.Ready, api.WorkspaceReports = left.Ready, left.WorkspaceReports })
		p.Reconcile()
		if api, _ := n.API.Pod(p.UID); api.Ready != nil || api.WorkspaceReports != nil || len(n.Agent.Views()) > 0 {
			t.Errorf("the Pod has %q and %q", ptr.Deref(api.Ready, ""), ptr.Deref(api.WorkspaceReports, ""))
		}
	}
}

// hideWorkspace makes the claim look like another one.
func hideWorkspace(n *agenttest.Node) (restore func()) {
	dir := storeDir(n, workspaceRef)
	must(n.T, os.Rename(dir, dir+"-away"))
	return func() { must(n.T, os.Rename(dir+"-away", dir)) }
}

func TestARevokedWorkspaceIsNotReleasedWhileItCanBeWritten(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	m.SaveInterval = time.Second
	mustMount(p, m)
	// No search finds the test's own file.
	merged, _ := filepath.Glob(n.Overlay.Root + "/copies/*/merged")
	outside, err := os.Create(merged[0] + "/outside")
	must(t, err)
	defer outside.Close()
	must(t, p.Ctr.Chdir(in+"w"))
	p.Grant()
	p.AwaitStatus(fails("w", grant.CodeHeld))
	held := randomBytes(mebibyte)
	must(t, p.Ctr.WriteFile("held", held, 0o644))
	await.Until(n.T, "a periodic save", func() bool { return headOf(n).Newest().Added > mebibyte })

	must(t, p.Ctr.Chdir("/"))
	mustReportOnWorkspace(p, grant.CodeSaveFailed, "open for writing")
	_, err = outside.WriteString("late")
	if must(t, err); !headOf(n).IsOpen() {
		t.Fatal("the workspace was released")
	}
	must(t, outside.Close())
	suspend(p)
	next := copyNodeBeside(t, n).RunningPod("next")
	mustMount(next, m)
	mustRead(next, "w/outside", "late")
	mustRead(next, "w/held", string(held))
}

func TestAWorkspaceOfASnapshotAndItsOwnSnapshotsOutliveIt(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	storeSnapshot(n, "base@1", map[string]string{"kept": "base", "deleted": "base"})
	m := workspaceOn(n, scratch("w"), "base@1")
	must(t, os.RemoveAll(storeDir(n, "base@1")))
	mustMount(p, m)
	write(p, "w/new", "work")
	must(t, p.Ctr.Remove(in+"w/deleted"))

	mustSnapshot(p, "w", "w@2")
	must(t, p.Ctr.Stop())
	terminate(n, p)
	awaitForgotten(p)

	next := copyNodeBeside(t, n).RunningPod("next")
	mustMount(next, m, fromSnapshot(scratch("copied"), "w@2"))
	for _, target := range []string{"w", "copied"} {
		if names, err := next.Ctr.ReadDir(in + target); !slices.Equal(slices.Sorted(slices.Values(names)), []string{"kept", "new"}) {
			t.Errorf("%s has %v, %v", target, names, err)
		}
	}
}

func TestAWorkspaceOfAnImageKeepsItsDeletionsIfTheImageIsGone(t *testing.T) {
	t.Parallel()
	n := enableCopyOnWrite(newHolderNode(t))
	p, m := n.RunningPod("pod"), workspaceOf(n, copyOf(image("registry.example/tools:1")))
	old := startImageHolder(t, p, "a", m, "1")
	must(t, os.WriteFile(old.point+"/only", nil, 0o644)) // it vanishes with the holder
	mustMount(p, m)
	must(t, errors.Join(p.Ctr.Remove(in+"tools/only"), p.Ctr.Remove(in+"tools/bin/tool")))
	old.destroy()
	suspend(p)

	moved := startImageHolder(t, p, "b", m, "2")
	mustRefuse(p, m, grant.CodeWorkspaceRefused, digestOf("1"))
	suspend(p)
	moved.destroy()
	n.Restart()
	must(t, os.WriteFile(startImageHolder(t, p, "c", m, "1").point+"/only", []byte("back"), 0o644))
	mustMount(p, m)
	mustRead(p, "tools/only", "")
	mustRead(p, "tools/bin/tool", "")
	suspend(p)
	p.Reconcile()
	mustHaveNoAnchors(t, n)
}
