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

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// forkFrom acts as the controller: it forks the newest checkpoint of an entry's workspace, and returns the fork's entry.
func forkFrom(n *agenttest.Node, origin grant.Mount, ref string) grant.Mount {
	n.T.Helper()
	must(n.T, inStore(n, ref).CreateFork(n.T.Context(), inStore(n, origin.Workspace)))
	fork := origin
	fork.Workspace, fork.Branch, fork.Depth, fork.Secret = ref, "", 0, ""
	return fork
}

func unpackedPins(n *agenttest.Node) []string {
	found, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "pinned/ready/*"))
	return found
}

func TestAForkHasAllAttributesOfItsCheckpointAndStoresOnlyItsChanges(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, parent := n.RunningPod("origin"), workspaceOf(n, scratch("w"))
	mustMount(origin, parent)
	createFilesOfEveryKind(t, pathIn(origin, "w/"))
	createSparseFiles(t, pathIn(origin, "w/"))
	write(origin, "w/program", string(randomBytes(40_000)))
	must(t, os.Chmod(pathIn(origin, "w/program"), 0o755|fs.ModeSetuid|fs.ModeSetgid))
	want := describeFiles(t, pathIn(origin, "w/"), userID, groupID)
	mustSave(origin, "w")
	write(origin, "w/later", "not in the checkpoint")

	for _, id := range []int{userID, 2000} {
		p := podOfUser(n, fmt.Sprint("fork", id), int64(id), int64(id))
		mustMount(p, forkFrom(n, parent, fmt.Sprint("fork@", id)))
		wantSameFiles(t, want, describeFiles(t, pathIn(p, "w/"), id, id))
		must(t, p.Ctr.AsUser(id, id).WriteFile(in+"w/own", []byte("changed"), 0))
		if stored := pack.TotalSize(mustSave(p, "w").AllPacks()); stored > 4096 {
			t.Errorf("the fork stores %d bytes", stored)
		}
	}
	mustRead(origin, "w/own", "content")
}

func TestAForkUpdatesTheLayerOfAnEarlierTurnUnlessAProcessCanReadIt(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, parent, _ := savedParent(n, "package")
	var previous fs.FileInfo
	// turn forks the next checkpoint, and reports whether its layer has the file of the turn before.
	turn := func(name string) (_ *agenttest.Pod, isUpdate bool) {
		write(origin, "w/turn", name)
		mustSave(origin, "w")
		p := n.RunningPod(name)
		mustMount(p, forkFrom(n, parent, "fork@"+name))
		mustHaveTree(p, "w", describeTree(origin, "w"))
		for _, dir := range unpackedPins(n) {
			if content, _ := os.ReadFile(dir + "/tree/turn"); string(content) == name {
				info, err := os.Stat(dir + "/tree/package")
				must(t, err)
				isUpdate, previous = os.SameFile(info, previous), info
			}
		}
		return p, isUpdate
	}
	first, _ := turn("first")
	terminate(n, first) // an ended Pod keeps its mount until after the release
	must(t, first.Ctr.Stop())
	awaitForgotten(first)
	awaitNoReaders(n, 1)
	second, isUpdate := turn("second")
	if !isUpdate || len(unpackedPins(n)) != 1 {
		t.Errorf("the second turn has left the layers %q", unpackedPins(n))
	}
	third, isUpdate := turn("third")
	if isUpdate {
		t.Error("a layer in use was updated")
	}
	mustRead(second, "w/turn", "second")

	leaked, err := os.OpenRoot(copyDir(third) + "/merged")
	must(t, err)
	defer leaked.Close()
	suspend(third)
	if _, isUpdate := turn("fourth"); isUpdate {
		t.Error("the layer of a leaked mount was updated")
	}
	must(t, leaked.Close())
	awaitNoReaders(n, 1)
	if turn("fifth"); len(unpackedPins(n)) != 3 {
		t.Errorf("after the leak has ended, a turn has left the layers %q", unpackedPins(n))
	}
}

func TestTheUpdateOfALayerNeedsNoRoomForASecondOne(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, p, parent := n.RunningPod("origin"), n.RunningPod("fork"), workspaceOf(n, scratch("w"))
	parent.Size = 64 * mebibyte
	mustMount(origin, parent)
	write(origin, "w/large", strings.Repeat("x", 40*mebibyte))
	mustSave(origin, "w")
	mustMount(p, forkFrom(n, parent, "fork@f1"))
	suspend(p)
	awaitNoReaders(n, 1)
	write(origin, "w/turn", "second")
	mustSave(origin, "w")
	var disk unix.Statfs_t
	must(t, unix.Statfs(n.Root, &disk))
	must(t, n.ResizeDisk(int64(disk.Blocks-disk.Bfree)*disk.Bsize+grant.MinSize+8*mebibyte, 1000))
	fork := forkFrom(n, parent, "fork@f2")
	fork.Size = grant.MinSize
	mustMount(p, fork)
	mustRead(p, "w/turn", "second")
}

// awaitNoReaders waits until the kernel has ended all overlays of that many layers.
func awaitNoReaders(n *agenttest.Node, layers int) {
	n.T.Helper()
	await.Until(n.T, "the overlays are gone", func() bool {
		unread := slices.DeleteFunc(unpackedPins(n), func(dir string) bool { return !overlay.HasNoReaders(dir + "/tree") })
		return len(unread) == layers
	})
}

func TestAnUpdatedLayerHasTheCopyUpsOfANewOne(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, parent, _ := savedParent(n, "package")
	p, outside := n.RunningPod("fork"), t.TempDir()
	must(t, os.WriteFile(outside+"/b.db", []byte("of the node"), 0o644))
	for i, turn := range []struct{ script, want string }{
		{"mkdir d node_modules; echo >a.db; echo >d/b.db; echo >plain", "a.db d/b.db"},
		{"echo >c.db; echo >node_modules/e.db; rm a.db", "c.db d/b.db"},
		{"ln plain second", "c.db d/b.db plain second"},
		{"echo >d/CACHEDIR.TAG", "c.db plain second"},
		{"rm d/CACHEDIR.TAG", "c.db d/b.db plain second"},
		{"rm -r d; ln -s " + outside + " d", "c.db plain second"},
		{"ln plain node_modules/third", "c.db"},
		{"rm node_modules/third", "c.db plain second"},
	} {
		runProgram(t, "sh", "-ec", "cd "+origin.VolumePath()+"/w; "+turn.script)
		mustSave(origin, "w")
		mustMount(p, forkFrom(n, parent, fmt.Sprint("fork@f", i)))
		var copied []string
		must(t, fs.WalkDir(os.DirFS(copyDir(p)+"/disk/upper"), ".", func(name string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() {
				copied = append(copied, name)
			}
			return err
		}))
		if got := strings.Join(copied, " "); got != turn.want || len(unpackedPins(n)) != 1 {
			t.Errorf("after %q, the copy-ups are %q, want %q; the layers are %q", turn.script, got, turn.want, unpackedPins(n))
		}
		suspend(p)
		awaitNoReaders(n, 1)
	}
}

func TestOnlyAForkKeepsSetUIDBitsAndOnlyRootReachesThemOnTheNode(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, parent := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, parent)
	write(p, "w/program", "code")
	must(t, os.Chmod(pathIn(p, "w/program"), 0o755|fs.ModeSetuid))
	if mustSnapshot(p, "w", "a@1").Newest().Root != headOf(n).Newest().Root {
		t.Fatal("the snapshot and the checkpoint differ, so no cache could confuse them")
	}
	mustMount(p, forkFrom(n, parent, "fork@f1"), fromSnapshot(scratch("s"), "a@1"))
	for path, want := range map[string]uint32{pathIn(p, "w/program"): 0o4755, pathIn(p, "s/program"): 0o755} {
		var st unix.Stat_t
		if err := unix.Stat(path, &st); err != nil || st.Mode&0o7777 != want {
			t.Errorf("%s has the mode %o (%v), want %o", path, st.Mode, err, want)
		}
	}
	var entry unix.Stat_t
	if err := unix.Stat(unpackedPins(n)[0], &entry); err != nil || entry.Uid != 0 || entry.Mode&0o077 != 0 {
		t.Errorf("the directory around the checkpoint has the owner %d and the mode %o (%v)", entry.Uid, entry.Mode, err)
	}
}

func TestAForkOfARepositoryNeedsNoServerAndStoresNoBase(t *testing.T) {
	t.Parallel()
	first, second, token := newPrivateNodes(t)
	first.addHistory()
	parent := workspaceOf(first.Node, withSecret(copyOf(first.repository("app")), "token"))
	parent.Branch, parent.Depth = "main", 2
	origin, p := first.RunningPod("origin"), second.RunningPod("fork")
	mustMount(origin, parent)
	const describe = "git fsck --no-dangling 2>&1; git --no-optional-locks status -sb; git show-ref -d; git log --all --stat; cat .git/config"
	want := first.copyIn(origin).run("echo work >work; " + describe)
	base := mustSave(origin, "app").Base
	fork := forkFrom(first.Node, parent, "fork@f1")
	first.server.BeginOutage()
	token.isDeleted.Store(true)
	changeRecord(first.Node, workspaceRef, func(head *records.Record) { head.Base.Source += "-moved" })

	if st := mustMount(p, fork); len(st.Messages) > 0 {
		t.Errorf("the status is %+v", st)
	}
	// diff-index fails unless the index has the files' present attributes, without which git status reads them all.
	second.copyIn(p).expect("git diff-index --quiet HEAD; "+describe, want)
	if head := mustSave(p, "app"); head.Git.Exists() || head.Base != base {
		t.Errorf("the fork's head is %+v", head)
	}
	if asked := first.server.Count("unavailable"); asked > 0 {
		t.Errorf("the server got %d requests", asked)
	}
}

// Each layer renames a directory and deletes a file of those beneath it, which a save must find there.
func TestAForkOfAForkOverASnapshotResumesRewindsAndSurvivesAReboot(t *testing.T) {
	t.Parallel()
	first, second := newCopyNodes(t, &gitserver.HTTPS{})
	first.commit = first.repo.CommitFiles("main", map[string]string{"a/1": "1", "a/2": "2", "a/3": "3", "a/4": "4", "a/kept": "kept"})
	app, a, b := copyOf(first.repository("app")), first.RunningPod("a"), second.RunningPod("b")
	mustMount(a, newWorkspace(first.Node, app))
	first.copyIn(a).run("mv a b; rm b/1; touch b/snapshot")
	mustSnapshot(a, "app", "base@1")
	parent := workspaceOn(first.Node, app, "base@1")
	mustMount(a, parent)
	first.copyIn(a).run("mkdir in; mv b in/c; rm in/c/2; touch in/c/parent")
	mustSave(a, "app")
	must(t, inStore(first.Node, "base@1").Purge(t.Context()))

	fork := forkFrom(first.Node, parent, "fork@f1")
	incomplete := fork
	incomplete.Snapshot = ""
	mustRefuse(b, incomplete, grant.CodeWorkspaceRefused, "starts from a snapshot")
	mustMount(b, fork)
	second.copyIn(b).run("mv in/c d; rm d/3 d/snapshot d/parent; touch d/fork")
	suspend(b)
	further := forkFrom(first.Node, fork, "further@f2")
	must(t, inStore(first.Node, fork.Workspace).Purge(t.Context()))
	mustMount(a, further)
	first.copyIn(a).expect("ls d; mv d e; rm e/4", "4\nfork\nkept\n")
	suspend(a)

	for range 2 { // the second time from the kept image
		suspend(b)
		mustMount(b, further)
		second.copyIn(b).expect("echo */*", "e/fork e/kept\n")
	}
	head, err := inStore(b.N, further.Workspace).RequestRewind(t.Context(), storedHead(b.N, further.Workspace).Checkpoints[0].Number)
	must(t, err)
	b.NameRecord(head.Writer.ID, head.Number)
	awaitReport(b, func(r grant.WorkspaceReport) bool { return r.Rewind == head.Rewind.Request })
	reboot(t, second.Node, b)
	startAgain(b)
	second.copyIn(b).expect("echo */*", "d/4 d/fork d/kept\n")
}

func TestAForkOfARootWorksInAnotherUserNamespace(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	origin, p := n.RunningPodInUserNamespace("origin", highRange), n.RunningPodInUserNamespace("fork", lowRange)
	parent := workspaceOf(n, holdSystem(t, origin))
	mustMount(origin, parent)
	must(t, origin.Ctr.WriteFile(in+"rootfs/usr/bin/sudo", []byte("code"), 0o755))
	must(t, origin.Ctr.Chmod(in+"rootfs/usr/bin/sudo", 0o755|fs.ModeSetuid))
	must(t, origin.Ctr.Remove(in+"rootfs/var/log/boot"))
	mustSave(origin, rootfs.Target)

	mustMount(p, forkFrom(n, parent, "fork@f1"))
	mustHaveInitLayer(t, p)
	wantOwners(p, "rootfs", "0:0", "rootfs/usr/bin/sudo", "0:0")
	if info, err := os.Stat(inRoot(p, "usr/bin/sudo")); err != nil || info.Mode()&fs.ModeSetuid == 0 {
		t.Errorf("sudo is %+v, %v", info, err)
	}
	mustRead(p, "rootfs/var/log/boot", "")
	must(t, p.Ctr.WriteFile(in+"rootfs/usr/bin/sudo", []byte("copied up"), 0))
	suspend(p)
	suspend(origin)
	mustHaveNoCopies(t, n)
}

// parentReads counts a node's reads of the workspace workspaceRef, and blocks those of packs until proceed is called.
type parentReads struct {
	ofRecords, ofPacks atomic.Int64
	proceed            func()
}

// nodeWithBlockedParent returns another node with the store of n.
func nodeWithBlockedParent(t *testing.T, n *agenttest.Node) (*agenttest.Node, *parentReads) {
	t.Helper()
	ctx, proceed := context.WithCancel(t.Context())
	other, reads, dir := copyNodeBeside(t, n), &parentReads{proceed: proceed}, inStore(n, workspaceRef).Series().Dir
	other.InterceptStore(func(op storagetest.Op, name string, perform func() error) error {
		switch {
		case op != storagetest.Read:
		case strings.HasPrefix(name, dir+"/records/"):
			reads.ofRecords.Add(1)
		case strings.HasPrefix(name, dir+"/packs/"):
			reads.ofPacks.Add(1)
			<-ctx.Done()
		}
		return perform()
	})
	other.Restart()
	return other, reads
}

// startUnpack grants a fork, and returns once the node has read the parent's record for it and waits for a pack.
func (r *parentReads) startUnpack(p *agenttest.Pod, fork grant.Mount) {
	before := r.ofRecords.Load()
	p.Grant(fork)
	p.Reconcile()
	await.Until(p.N.T, "the unpacking has started", func() bool { return r.ofRecords.Load() > before && r.ofPacks.Load() > 0 })
}

// savedParent returns a Pod whose workspace at "w" has saved these files, one after the other.
func savedParent(n *agenttest.Node, names ...string) (_ *agenttest.Pod, parent grant.Mount, contents map[string]string) {
	p, parent := n.RunningPod("origin"), workspaceOf(n, scratch("w"))
	mustMount(p, parent)
	return p, parent, saveFiles(p, names...)
}

func TestTheForksOfACheckpointShareOneDownloadWhichDelaysNoOtherFork(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, parent, files := savedParent(n, "file")
	alone, readsOfOne := nodeWithBlockedParent(t, n)
	readsOfOne.proceed()
	mustMount(alone.RunningPod("alone"), forkFrom(n, parent, "fork@f0"))

	other, reads := nodeWithBlockedParent(t, n)
	a, b, c := other.RunningPod("a"), other.RunningPod("b"), other.RunningPod("c")
	reads.startUnpack(a, forkFrom(n, parent, "fork@f1"))
	reads.startUnpack(b, forkFrom(n, parent, "fork@f2"))
	unrelated := newWorkspace(n, scratch("u"))
	mustMount(origin, parent, unrelated)
	mustSave(origin, "u")
	mustMount(c, forkFrom(n, unrelated, "fork@u1"))

	reads.proceed()
	a.AwaitStatus(isReady)
	b.AwaitStatus(isReady)
	mustMount(c, forkFrom(n, parent, "fork@f3"))
	for _, p := range []*agenttest.Pod{a, b, c} {
		mustReadAll(p, files)
	}
	if packs, heads := reads.ofPacks.Load(), reads.ofRecords.Load(); packs != readsOfOne.ofPacks.Load() || heads != 3 {
		t.Errorf("three forks have read %d records, and packs %d times; one reads packs %d times", heads, packs, readsOfOne.ofPacks.Load())
	}
}

func TestUnpackingAForkSurvivesARestartAndTheParentsRepackingAndRevealsNoDeletedFile(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, parent, _ := savedParent(n)
	write(origin, "w/secret", "deleted before the checkpoint")
	files := saveFiles(origin, "kept")
	shared := packPath(n, workspaceRef, headOf(n).Packs[0])
	must(t, origin.Ctr.Remove(in+"w/secret"))
	mustSave(origin, "w")
	mustMount(n.RunningPod("early"), forkFrom(n, parent, "fork@f0"))
	if unpacked, _ := filepath.Glob(unpackedPins(n)[0] + "/tree/*"); len(unpacked) != 1 {
		t.Errorf("from a pack with a deleted file, the node has unpacked %v", unpacked)
	}

	other, reads := nodeWithBlockedParent(t, n)
	p, fork := other.RunningPod("fork"), forkFrom(n, parent, "fork@f1")
	reads.startUnpack(p, fork)
	other.Restart()
	reads.startUnpack(p, fork)
	head, err := inStore(n, workspaceRef).RequestDrop(t.Context())
	must(t, err)
	origin.NameRecord(head.Writer.ID, head.Number)
	origin.Reconcile()
	await.Until(t, "the parent has replaced the pack", func() bool { return unix.Access(shared, unix.F_OK) != nil })
	reads.proceed()
	p.AwaitStatus(isReady)
	mustReadAll(p, files)
	mustRead(p, "w/secret", "")
}

func TestAForkWithoutItsParentKeepsItsChangesAndGetsNoNewCopy(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, parent, files := savedParent(n, "file")
	suspend(p)
	fork, unpinned := forkFrom(n, parent, "fork@f1"), forkFrom(n, parent, "unpinned@f2")
	mustMount(p, fork)
	write(p, "w/work", "unsaved")
	changeRecord(n, workspaceRef, func(head *records.Record) { head.RemoveFork("f2") })
	mustRefuse(n.RunningPod("unpinned"), unpinned, grant.CodeWorkspaceRefused, "no longer kept")

	dir, backup := storeDir(n, workspaceRef), filepath.Join(n.SharedVolume, "backup")
	must(t, os.CopyFS(backup, os.DirFS(dir)))
	must(t, inStore(n, workspaceRef).Purge(t.Context()))
	reboot(t, n, p)
	startAgain(p)
	mustReadAll(p, files)
	must(t, p.Ctr.Remove(in+"w/file"))

	// The node now loses the checkpoint too, so the final save sees no lower layer.
	must(t, os.RemoveAll(unpackedPins(n)[0]))
	suspend(p)
	next := copyNodeBeside(t, n).RunningPod("next")
	mustRefuse(next, fork, grant.CodeWorkspaceRefused, "parent ada")
	suspend(next)
	must(t, errors.Join(os.RemoveAll(dir), os.Rename(backup, dir)))
	mustMount(next, fork)
	mustReadAll(next, map[string]string{"work": "unsaved", "file": ""})
}

func TestAForkOfADamagedCheckpointIsRefusedUntilTheParentHasHealedIt(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, parent, files := savedParent(n, "victim")
	p, fork := n.RunningPod("fork"), forkFrom(n, parent, "fork@f1")
	flipByte(n, files["victim"])
	must(t, os.RemoveAll(n.Overlay.PacksDir()))
	mustRefuse(p, fork, grant.CodeWorkspaceRefused, "the parent ada of the fork fork is damaged")
	suspend(p)
	mustSave(origin, "w")
	mustMount(p, fork)
	mustReadAll(p, files)
}

func TestTheCheckpointOfAForkCountsAgainstTheNodesDisk(t *testing.T) {
	t.Parallel()
	n := newSmallNode(t)
	p, parent := n.RunningPod("pod"), workspaceOf(n.Node, scratch("w"))
	_, err := checkpointstest.Save(t.Context(), inStore(n.Node, workspaceRef).Series(), map[string]string{"file": strings.Repeat("x", 6*mebibyte)})
	must(t, err)
	leaveFree(n.Node, admissionFloor+2*mebibyte)
	mustRefuse(p, forkFrom(n.Node, parent, "fork@f1"), grant.CodeNoSpace, "no room for 7 MiB more")
}

func TestAForkOfAForkIsRefusedBeforeItHasItsOriginsChanges(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	_, parent, _ := savedParent(n, "file")
	fork := forkFrom(n, parent, "fork@f1")
	changeRecord(n, fork.Workspace, func(head *records.Record) { head.Object.Origin.Fork.ID = "f0" })
	mustRefuse(n.RunningPod("early"), fork, grant.CodeWorkspaceRefused, "still being prepared")
}
