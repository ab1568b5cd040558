package agent_test

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/gitserver"
)

const mebibyte = 1 << 20

func enableCopyOnWrite(n *agenttest.Node) *agenttest.Node {
	n.Policy.EnabledKinds[grant.KindEmpty] = true
	n.Restart()
	return n
}

func newCopyNode(t *testing.T) *agenttest.Node {
	t.Helper()
	return enableCopyOnWrite(agenttest.NewNode(t))
}

func copyOf(m grant.Mount) grant.Mount {
	m.Mode, m.Size = grant.CopyOnWrite, grant.MinSize
	return m
}

func scratch(target string) grant.Mount {
	return copyOf(grant.Mount{Kind: grant.KindEmpty, Target: target})
}

// settle grants the mounts and returns their status, whatever it is.
func settle(p *agenttest.Pod, mounts ...grant.Mount) *grant.Status {
	p.N.T.Helper()
	p.Grant(mounts...)
	return p.AwaitStatus(func(*grant.Status) bool { return true })
}

func mustMount(p *agenttest.Pod, mounts ...grant.Mount) *grant.Status {
	p.N.T.Helper()
	st := settle(p, mounts...)
	if st.State != grant.StateReady {
		p.N.T.Fatalf("the status is %+v", st)
	}
	return st
}

// discard discards copies, and returns the first status without them.
func discard(p *agenttest.Pod, copies ...grant.Copy) *grant.Status {
	p.N.T.Helper()
	discards := requestDiscards(p, copies...)
	return p.AwaitStatus(func(st *grant.Status) bool { return len(discards.Pending(st.Copies)) == 0 })
}

func requestDiscards(p *agenttest.Pod, copies ...grant.Copy) (discards grant.Discards) {
	for _, c := range copies {
		discards = append(discards, c.Discard())
	}
	p.N.API.Update(p.UID, func(api *plan.Pod) { api.Discards = discards.Encode() })
	return discards
}

func mountedCopy(p *agenttest.Pod, target string) grant.Copy {
	p.N.T.Helper()
	c, found := p.Status().MountedCopy(target)
	if !found {
		p.N.T.Fatalf("the status has no mounted copy at %s: %+v", target, p.Status())
	}
	return c
}

func reset(p *agenttest.Pod, target string) *grant.Status {
	p.N.T.Helper()
	return discard(p, mountedCopy(p, target))
}

// mustKeepOnly grants the mounts, and discards every other copy.
func mustKeepOnly(p *agenttest.Pod, mounts ...grant.Mount) {
	p.N.T.Helper()
	discard(p, slices.DeleteFunc(mustMount(p, mounts...).Copies, func(c grant.Copy) bool { return c.Mounted })...)
}

func mustRefuse(p *agenttest.Pod, m grant.Mount, code grant.Code, reason string) {
	p.N.T.Helper()
	if st := settle(p, m); st.Failed[m.Target] != code || !strings.Contains(st.Messages[m.Target], reason) || len(st.Mounted) > 0 {
		p.N.T.Fatalf("the status is %+v, want %s with %q", st, code, reason)
	}
}

func write(p *agenttest.Pod, path, content string) {
	p.N.T.Helper()
	must(p.N.T, p.Ctr.AsUser(userID, groupID).WriteFile(in+path, []byte(content), 0o644))
}

// mustRead checks a file's content; "" means that it does not exist.
func mustRead(p *agenttest.Pod, path, want string) {
	p.N.T.Helper()
	got, err := p.Ctr.ReadFile(in + path)
	if string(got) != want || err != nil && (want != "" || !errors.Is(err, fs.ErrNotExist)) {
		p.N.T.Fatalf("%s has %q, %v; want %q", path, got, err, want)
	}
}

// changes saves a workspace, and returns what `node-mounts diff` lists of it since its base.
func changes(p *agenttest.Pod, target string) (lines []string) {
	p.N.T.Helper()
	mustSave(p, target)
	files, err := view.Open(p.N.T.Context(), openStored(p.N, mountedCopy(p, target).Workspace).Content)
	must(p.N.T, err)
	_, err = diff.Changes(p.N.T.Context(), files.Base(), files, diff.WithoutIgnored, func(c view.Change) error {
		lines = append(lines, fmt.Sprintf("%s %s", c.Type, c.Path))
		return nil
	})
	must(p.N.T, err)
	return lines
}

// mustHaveNoCopies checks that no directory, mount or loop device of a copy is left.
func mustHaveNoCopies(t *testing.T, n *agenttest.Node) {
	t.Helper()
	if left, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "copies", "*")); len(left) > 0 {
		t.Errorf("copies are left: %v", left)
	}
	awaitNoLoopDevices(t, n)
}

func awaitNoLoopDevices(t *testing.T, n *agenttest.Node) {
	t.Helper()
	isOurs := func(path string) bool {
		backing, _ := os.ReadFile(path)
		return strings.Contains(string(backing), n.Overlay.Root)
	}
	await.Until(n.T, "the loop devices are detached", func() bool {
		attached, _ := filepath.Glob("/sys/block/loop*/loop/backing_file")
		return !slices.ContainsFunc(attached, isOurs)
	})
}

// powerOff stops the agent and the Pods' containers, and removes every mount of the agent.
func powerOff(t *testing.T, n *agenttest.Node, pods ...*agenttest.Pod) {
	t.Helper()
	n.StopAgent()
	for _, p := range pods {
		must(t, p.Ctr.Stop())
	}
	for _, point := range slices.Backward(n.RemainingMounts()) {
		must(t, unix.Unmount(point, unix.MNT_DETACH))
	}
	for _, p := range pods {
		must(t, unix.Unmount(p.VolumePath(), unix.MNT_DETACH))
		tearDown(t, p)
	}
	awaitNoLoopDevices(t, n)
}

func reboot(t *testing.T, n *agenttest.Node, pods ...*agenttest.Pod) {
	t.Helper()
	powerOff(t, n, pods...)
	must(t, os.RemoveAll(filepath.Join(n.Root, "journal"))) // it is not synced
	n.BootID += "+"
	n.Restart()
}

func startAgain(p *agenttest.Pod) {
	p.N.T.Helper()
	must(p.N.T, p.SetUpVolume(false))
	p.Start(simnode.ContainerOptions{})
	p.N.API.Update(p.UID, func(api *plan.Pod) { api.Ready = nil })
	p.AwaitStatus(func(st *grant.Status) bool { return st.State == grant.StateReady })
}

// gitAs runs git in a target of the Pod, from the node.
func gitAs(p *agenttest.Pod, uid uint32, target string, args ...string) string {
	p.N.T.Helper()
	dir, err := os.Open(filepath.Join(p.VolumePath(), target))
	must(p.N.T, err)
	defer dir.Close()
	cmd := exec.CommandContext(p.N.T.Context(), "git", append([]string{"-c", "user.name=a", "-c", "user.email=a@example.org"}, args...)...)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = dir.Name(), []string{}, &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: groupID}}
	out, err := cmd.CombinedOutput()
	if err != nil {
		p.N.T.Fatalf("git %v: %v: %s", args, err, out)
	}
	return string(out)
}

func TestEachPodGetsItsOwnWritableCopyOfARepositoryWhateverItsUser(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{})
	enableCopyOnWrite(n.Node)
	first, second, reader := n.RunningPod("first"), n.RunningPod("second"), n.RunningPod("reader")
	n.API.Update(second.UID, func(api *plan.Pod) { api.SecurityContext.RunAsUser = new(int64(2000)) })
	mustMount(first, copyOf(n.repository("app")))
	mustMount(second, copyOf(n.repository("app")))
	mustMount(reader, n.repository("app"))

	write(first, "app/README.md", "first")
	write(first, "app/new", "new")
	must(t, first.Ctr.AsUser(userID, groupID).Remove(in+"app/run.sh"))
	must(t, second.Ctr.AsUser(2000, groupID).WriteFile(in+"app/README.md", []byte("second!\n"), 0o644)) // the same size
	mustRead(first, "app/README.md", "first")
	mustRead(second, "app/README.md", "second!\n")
	mustRead(reader, "app/README.md", "read me\n")
	if out := gitAs(first, userID, "app", "status", "--short"); out != " M README.md\n D run.sh\n?? new\n" {
		t.Errorf("git status: %q", out)
	}
	if out := gitAs(second, 2000, "app", "status", "--short"); out != " M README.md\n" {
		t.Errorf("git status: %q", out)
	}
	gitAs(second, 2000, "app", "commit", "-am", "mine")
	for _, p := range []*agenttest.Pod{first, second} {
		mustKeepOnly(p)
	}
	mustHaveNoCopies(t, n.Node)
}

func TestAFullCopyFailsOnlyItsOwnWrites(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	mustMount(p, scratch("full"), scratch("other"))
	wants(t, "writing more than the size", p.Ctr.WriteFile(in+"full/big", make([]byte, grant.MinSize), 0o644), unix.ENOSPC)
	var disk unix.Statfs_t
	must(t, unix.Statfs(filepath.Join(p.VolumePath(), "full"), &disk))
	if size := int64(disk.Blocks) * disk.Bsize; size > grant.MinSize || disk.Bavail > disk.Blocks/4 {
		t.Errorf("df shows %d of %d blocks free", disk.Bavail, disk.Blocks)
	}
	write(p, "other/file", "fits")
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateReady, []string{"full", "other"}, nil)

	// It must be mountable again without any free block or inode.
	for _, size := range []int{4096, 0} {
		for i := 0; os.WriteFile(filepath.Join(p.VolumePath(), "full", fmt.Sprint(size, "-", i)), make([]byte, size), 0o644) == nil; i++ {
		}
	}
	reboot(t, n, p)
	startAgain(p)
	must(t, p.Ctr.Remove(in+"full/big"))
	write(p, "full/file", "fits again")
}

func TestNoEditOfTheSetDiscardsChanges(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	n.MakeSharedDir("data/a", 0o777, "base")
	n.MakeSharedDir("data/b", 0o777)
	p, original := n.RunningPod("pod"), copyOf(dataset("data/a", "d"))
	mustMount(p, original)
	write(p, "d/work", "kept")
	for name, c := range map[string]struct {
		entry   string
		code    grant.Code
		message string
	}{
		"noexec":         {entry: `"target":"d","kind":"shared-folder","source":"data/a","mode":"cow","size":"16Mi","allow_exec":false`},
		"read-only":      {entry: `"target":"d","kind":"shared-folder","source":"data/a","mode":"ro"`},
		"a larger size":  {entry: `"target":"d","kind":"shared-folder","source":"data/a","mode":"cow","size":"2Gi"`, message: "the size stays 16Mi"},
		"another source": {entry: `"target":"d","kind":"shared-folder","source":"data/b","mode":"cow","size":"16Mi"`},
		"another kind":   {entry: `"target":"d","kind":"empty","mode":"cow","size":"16Mi"`},
		"another target": {entry: `"target":"typo","kind":"shared-folder","source":"data/a","mode":"cow","size":"16Mi"`},
		"another owner":  {entry: `"target":"d","kind":"shared-folder","source":"data/a","mode":"cow","size":"16Mi","owner":"5:5"`, message: "the owner 5:5 applies at the next reset"},
		"no entry":       {entry: `"target":"other","source":"data/a","mode":"ro"`},
		"a bad size":     {`"target":"d","kind":"shared-folder","source":"data/a","mode":"cow","size":"big"`, grant.CodeInvalidGrant, "size"},
		"a bad target":   {entry: `"target":"../d","kind":"empty","mode":"cow"`},
		"not JSON":       {entry: `"target":`},
	} {
		p.Annotate(new("[{" + c.entry + "}]"))
		if st := p.AwaitStatus(func(*grant.Status) bool { return true }); st.Failed["d"] != c.code || !strings.Contains(st.Messages["d"], c.message) {
			t.Errorf("%s: the status is %+v", name, st)
		}
		mustMount(p, original)
		mustRead(p, "d/work", "kept")
	}

	old := mountedCopy(p, "d")
	discard(p, old)
	mustRead(p, "d/work", "")
	mustRead(p, "d/base", "base\n")
	write(p, "d/work", "again")
	discard(p, old) // a stale writer
	mustRead(p, "d/work", "again")
	mustRefuse(p, copyOf(dataset("data/typo", "d")), grant.CodeMountFailed, "does not exist")
	mustMount(p, original)
	mustRead(p, "d/work", "again")
	mustMount(p, copyOf(dataset("data/b", "d")))
	mustRead(p, "d/base", "")
	mustRead(p, "d/work", "")
	write(p, "d/work", "third")
	mustKeepOnly(p)
	mustHaveNoCopies(t, n)
	mustMount(p, copyOf(dataset("data/b", "d")))
	mustRead(p, "d/work", "")
	absent(t, filepath.Join(n.SharedVolume, "data/a/work"))
}

func TestAProcessInADiscardedCopyGetsErrorsAndKeepsNoSpace(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	must(t, n.ResizeDisk(grant.MinSize+mebibyte, 1000))
	p := enableCopyOnWrite(n).RunningPod("pod")
	mustMount(p, scratch("s"))
	write(p, "s/open", "old")
	h, err := p.Ctr.Hold(in + "s/open")
	must(t, err)

	remounted := scratch("s")
	remounted.AllowExec = true
	mustMount(p, remounted)
	must(t, p.Ctr.HeldWrite(h, []byte("new")))
	mustRead(p, "s/open", "new")

	if st := reset(p, "s"); st.Failed["s"] != grant.CodeHeld || !slices.Contains(st.Mounted, "s") {
		t.Errorf("the status is %+v", st)
	}
	wants(t, "writing to the discarded copy", p.Ctr.HeldWrite(h, []byte("lost")), unix.EIO)
	mustRead(p, "s/open", "")
	must(t, p.Ctr.Drop(h))
	mustKeepOnly(p)
	mustHaveNoCopies(t, n)
}

// Each copy has a device of its own, and under gVisor one process has the files of all of them open.
func TestTwoCopiesThatOneProcessHoldsAreBothReleasedWithItsFiles(t *testing.T) {
	t.Parallel()
	p := newCopyNode(t).RunningPod("pod")
	mustMount(p, scratch("a"), scratch("b"))
	write(p, "a/open", "a")
	write(p, "b/open", "b")
	a, errA := p.Ctr.Hold(in + "a/open")
	b, errB := p.Ctr.Hold(in + "b/open")
	must(t, errors.Join(errA, errB))
	if st := settle(p); !strings.Contains(st.Messages["a"], "open file") || !strings.Contains(st.Messages["b"], "open file") {
		t.Errorf("the status is %+v", st)
	}
	must(t, errors.Join(p.Ctr.Drop(a), p.Ctr.Drop(b)))
	mustMount(p)
}

func TestChangesSurviveARestartAndARebootWithoutTheGitServerButNotThePod(t *testing.T) {
	t.Parallel()
	var down atomic.Bool
	n := newGitNode(t, &gitserver.HTTPS{BeforeUploadPack: func(*http.Request) {
		if down.Load() {
			panic(http.ErrAbortHandler)
		}
	}})
	n.limits.IdleBytes = 0
	enableCopyOnWrite(n.Node)
	p, deleted := n.RunningPod("pod"), n.RunningPod("deleted")
	mustMount(p, copyOf(n.repository("app")))
	mustMount(deleted, scratch("s"))
	write(p, "app/work", "kept")
	down.Store(true)

	n.Restart()
	p.MustReport(grant.StateReady, []string{"app"}, nil)
	mustRead(p, "app/work", "kept")

	n.API.Delete(deleted.UID)
	reboot(t, n.Node, p, deleted)
	if !n.API.TakeQueued(deleted.UID) {
		t.Error("a Pod that is known only by its copy is not reconciled")
	}
	deleted.Reconcile()
	must(t, n.Agent.Resync(t.Context()))
	startAgain(p)
	mustRead(p, "app/work", "kept")
	mustRead(p, "app/README.md", "read me\n")

	must(t, p.Ctr.Stop())
	n.API.Delete(p.UID)
	p.Reconcile()
	clean(t, n.Node, p)
	mustHaveNoCopies(t, n.Node)
}

func TestACopyThatDoesNotFitIsRefusedAndAFullDiskDoesNotAffectTheOthers(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	must(t, os.Mkdir(n.Overlay.Root, 0o700))
	must(t, unix.Mount("tmpfs", n.Overlay.Root, "tmpfs", 0, "size=64m"))
	n.Overlay.Disk = &diskspace.Disk{Dir: n.Overlay.Root}
	enableCopyOnWrite(n)
	p, other, large := n.RunningPod("pod"), n.RunningPod("other"), scratch("s")
	mustMount(p, scratch("s"))
	large.Size = 50 * mebibyte
	mustRefuse(other, large, grant.CodeNoSpace, "no room for 50 MiB more")

	empty := fill(t, n.Overlay.Root)
	mustRefuse(other, scratch("s"), grant.CodeNoSpace, "node's disk")
	content := strings.Repeat("x", 8*mebibyte)
	write(p, "s/file", content)
	file, err := os.Open(filepath.Join(p.VolumePath(), "s/file"))
	must(t, err)
	must(t, errors.Join(file.Sync(), unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED), file.Close()))
	mustRead(p, "s/file", content)
	mustKeepOnly(p) // discarding needs no space
	empty()
	mustMount(other, large)
	mustKeepOnly(other)
	mustHaveNoCopies(t, n)
}

func TestABaseThatAnOverlayCannotShowIsRefused(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	mountFS(t, n.MakeSharedDir("data/with/submount", 0o755))
	n.MakeSharedDir(".node-mounts/store", 0o755)
	p := n.RunningPod("pod")
	mustRefuse(p, copyOf(dataset("data/with", "d")), grant.CodeInvalidSource, "contains other mounts")
	mustRefuse(p, copyOf(dataset("data/missing", "d")), grant.CodeMountFailed, "does not exist")
	for _, m := range []grant.Mount{copyOf(dataset(".node-mounts", "d")), dataset(".node-mounts/store", "d"), home(".Node-Mounts./new", "d")} {
		mustRefuse(p, m, grant.CodeInvalidSource, "reserved")
	}
	mustKeepOnly(p)
	mustHaveNoCopies(t, n)
}

func TestACopyDoesNotOpenAFolderThatThePodsUserMayNotEnter(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	must(t, os.Chown(n.MakeSharedDir("data/private", 0o750, "file"), 4242, 4242))
	p := n.RunningPod("pod")
	mustMount(p, copyOf(dataset("data/private", "d")))
	_, err := p.Ctr.AsUser(userID, groupID).ReadFile(in + "d/file")
	wants(t, "reading as another user", err, unix.EACCES)
	_, err = p.Ctr.AsUser(userID, 4242).ReadFile(in + "d/file")
	must(t, err)
}

func TestACopyWhoseBaseWasDeletedIsReportedDead(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	base := n.MakeSharedDir("data/a", 0o755, "file")
	p := n.RunningPod("pod")
	mustMount(p, copyOf(dataset("data/a", "d")))
	must(t, os.RemoveAll(base))
	must(t, n.Agent.Resync(t.Context()))
	p.MustReport(grant.StateDegraded, []string{"d"}, codes("d", "MOUNT_DEAD"))
}
