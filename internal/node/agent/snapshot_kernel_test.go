package agent_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"k8s.io/utils/ptr"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/records/recordstest"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// inStore returns the directory of the snapshot or workspace "NAME@ID" in the namespace of the tests' Pods.
func inStore(n *agenttest.Node, ref string) recordstest.Dir {
	return recordstest.Dir{Volume: n.SharedVolume, Namespace: "sandboxes", Ref: ref}
}

// storeDir returns the path of that directory.
func storeDir(n *agenttest.Node, ref string) string { return inStore(n, ref).Path() }

// prepareSnapshot acts as the controller, before it requests a snapshot.
func prepareSnapshot(n *agenttest.Node, ref string) {
	n.T.Helper()
	must(n.T, inStore(n, ref).Create(n.T.Context(), records.KindSnapshot))
}

func storedHead(n *agenttest.Node, ref string) records.Record {
	n.T.Helper()
	head, err := inStore(n, ref).Series().Head(n.T.Context())
	must(n.T, err)
	return head
}

// openStored opens the newest checkpoint of a snapshot or a workspace.
func openStored(n *agenttest.Node, ref string) *checkpoints.Opened {
	n.T.Helper()
	opened, err := checkpoints.Open(n.T.Context(), checkpoints.Ref{Series: inStore(n, ref).Series()})
	must(n.T, err)
	n.T.Cleanup(opened.Close)
	return opened
}

func packPath(n *agenttest.Node, ref string, p pack.Pack) string {
	return filepath.Join(storeDir(n, ref), "packs", p.Name)
}

// withDigest returns the reference that pins the content of a stored snapshot.
func withDigest(n *agenttest.Node, ref string) string {
	return ref + "@" + storedHead(n, ref).Newest().Root.String()
}

// requestSnapshot acts as the controller, until the agent has reported the result.
func requestSnapshot(p *agenttest.Pod, target, ref string) grant.SnapshotStatus {
	p.N.T.Helper()
	c, _ := p.AwaitStatus(func(*grant.Status) bool { return true }).MountedCopy(target)
	return snapshotOf(p, grant.SnapshotRequest{Target: target, Copy: c.ID}, ref)
}

func snapshotOf(p *agenttest.Pod, request grant.SnapshotRequest, ref string) (status grant.SnapshotStatus) {
	n := p.N
	n.T.Helper()
	prepareSnapshot(n, ref)
	n.API.Update(p.UID, func(api *plan.Pod) { api.SnapshotRequests = grant.SnapshotRequests{ref: request}.Encode() })
	p.AwaitStatus(func(*grant.Status) bool {
		api, _ := n.API.Pod(p.UID)
		status = grant.DecodeSnapshotStatuses(ptr.Deref(api.SnapshotStatus, ""))[ref]
		return status.Done()
	})
	n.API.Update(p.UID, func(api *plan.Pod) { api.SnapshotRequests = nil })
	p.Reconcile()
	if api, _ := n.API.Pod(p.UID); api.SnapshotStatus != nil {
		n.T.Errorf("the status outlives its request: %s", *api.SnapshotStatus)
	}
	return status
}

// mustSnapshot returns the snapshot's newest record.
func mustSnapshot(p *agenttest.Pod, target, ref string) records.Record {
	p.N.T.Helper()
	status := requestSnapshot(p, target, ref)
	head := storedHead(p.N, ref)
	if status.Digest == "" || status.Digest != head.Newest().Root.String() || status.Total != pack.TotalSize(head.AllPacks()) {
		p.N.T.Fatalf("the status is %+v, and the head %+v", status, head)
	}
	return head
}

func forkOf(m grant.Mount, ref string) grant.Mount {
	m.Snapshot = ref
	return m
}

func unpackedSnapshots(n *agenttest.Node) []string {
	found, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "snapshots/ready/*"))
	return found
}

func TestForksStartFromASnapshotAndAreIndependentOfItAndOfEachOther(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{})
	enableCopyOnWrite(n.Node)
	app := copyOf(n.repository("app"))
	origin, first, second := n.RunningPod("origin"), n.RunningPod("first"), n.RunningPod("second")
	mustMount(origin, app)
	write(origin, "app/deps", "installed")
	must(t, origin.Ctr.Remove(in+"app/run.sh"))
	mustSnapshot(origin, "app", "deps@1")
	write(origin, "app/deps", "later")

	first.Grant(forkOf(app, "deps@1"))
	first.Reconcile()
	mustMount(second, forkOf(app, "deps@1"))
	n.ready(first)
	if found := unpackedSnapshots(n.Node); len(found) != 1 {
		t.Errorf("two forks have unpacked %v", found)
	}
	write(first, "app/deps", "upgraded")
	write(first, "app/more", "more")
	mustRead(second, "app/deps", "installed")
	mustRead(second, "app/run.sh", "")
	if got, want := changes(first, "app"), []string{"A deps", "A more", "D run.sh"}; !slices.Equal(got, want) {
		t.Errorf("the changes since the commit are %q, want %q", got, want)
	}

	mustSnapshot(first, "app", "more@2")
	must(t, os.RemoveAll(storeDir(n.Node, "deps@1")))
	mustMount(origin, forkOf(app, "more@2"))
	if got, want := mountedCopy(origin, "app").Key, forkOf(app, "more@2").CopyKey(); got != want {
		t.Errorf("the copy has the key %q, want %q", got, want)
	}
	for path, want := range map[string]string{"deps": "upgraded", "more": "more", "run.sh": "", "README.md": "read me\n"} {
		mustRead(origin, "app/"+path, want)
	}

	// The deleted snapshot gives no new fork, and its forks survive a reset, a revocation and a reboot.
	mustRefuse(n.RunningPod("late"), forkOf(app, "deps@1"), grant.CodeSnapshotRefused, "has been deleted")
	tooLarge := forkOf(app, "deps@1")
	tooLarge.Size = grant.DefaultSize
	requestDiscards(first, mountedCopy(first, "app"))
	mustRefuse(first, tooLarge, grant.CodeNoSpace, "no room for 4.0 GiB more")
	mustMount(first, forkOf(app, "deps@1"))
	mustRead(first, "app/deps", "installed")
	write(second, "app/work", "kept")
	mustMount(second)
	mustMount(second, forkOf(app, "deps@1"))
	reboot(t, n.Node, origin, first, second)
	startAgain(second)
	mustRead(second, "app/deps", "installed")
	mustRead(second, "app/work", "kept")
}

func TestAnotherNodeForksASnapshotWithoutACheckoutOfItsOwn(t *testing.T) {
	t.Parallel()
	first := newGitNode(t, &gitserver.HTTPS{})
	second := first.neighbor()
	origin, fork := enableCopyOnWrite(first.Node).RunningPod("origin"), enableCopyOnWrite(second.Node).RunningPod("fork")
	app := copyOf(first.repository("app"))
	mustMount(origin, app)
	write(origin, "app/deps", "installed")
	must(t, origin.Ctr.Remove(in+"app/run.sh"))
	mustSnapshot(origin, "app", "deps@1")

	first.server.BeginOutage()
	mustMount(fork, forkOf(app, "deps@1"))
	if here, there, checkouts := unpackedSnapshots(first.Node), unpackedSnapshots(second.Node), len(first.checkouts())+len(second.checkouts()); len(here) != 0 || len(there) != 1 || checkouts != 1 {
		t.Errorf("the nodes have unpacked %v and %v, and have %d checkouts", here, there, checkouts)
	}
	write(fork, "app/more", "more")
	mustSnapshot(fork, "app", "more@2")
	mustMount(origin, forkOf(app, "more@2"))
	for path, want := range map[string]string{"deps": "installed", "more": "more", "run.sh": "", "README.md": "read me\n"} {
		mustRead(fork, "app/"+path, want)
		mustRead(origin, "app/"+path, want)
	}
}

func TestAForkBelongsToItsPodsUser(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, fork := n.RunningPod("origin"), n.RunningPod("fork")
	n.API.Update(fork.UID, func(api *plan.Pod) { api.SecurityContext.RunAsUser = new(int64(2000)) })
	mustMount(origin, scratch("s"))
	write(origin, "s/file", "origin")
	mustSnapshot(origin, "s", "a@1")
	mustMount(origin, scratch("s"), forkOf(scratch("own"), "a@1"))
	mustMount(fork, forkOf(scratch("s"), "a@1"))
	must(t, fork.Ctr.AsUser(2000, groupID).WriteFile(in+"s/file", []byte("fork"), 0o644))
	write(origin, "own/file", "own")
}

func TestASnapshotThatDoesNotFitTheMountIsRefused(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{})
	enableCopyOnWrite(n.Node)
	origin, p, stranger := n.RunningPod("origin"), n.RunningPod("pod"), n.RunningPod("stranger")
	n.API.Update(stranger.UID, func(api *plan.Pod) { api.Namespace = "other" })
	mustMount(origin, scratch("s"))
	write(origin, "s/file", "precious content")
	mustSnapshot(origin, "s", "good@1")
	mustMount(origin, scratch("s"), forkOf(scratch("cached"), "good@1"))

	mustRefuse(stranger, forkOf(scratch("s"), "good@1"), grant.CodeSnapshotRefused, "another namespace")
	mustRefuse(p, forkOf(copyOf(n.repository("s")), "good@1"), grant.CodeSnapshotRefused, "has the base empty")
	prepareSnapshot(n.Node, "pending@2")
	mustRefuse(p, forkOf(scratch("s"), "pending@2"), grant.CodeSnapshotRefused, "is not ready")
	for ref, damage := range map[string]func(string) string{
		"flipped@3":   func(s string) string { return string([]byte{s[0] ^ 1}) + s[1:] },
		"truncated@4": func(s string) string { return s[:len(s)-1] },
		"emptied@5":   func(string) string { return "" },
	} {
		write(origin, "s/name", ref) // or the node would have this content already
		file := packPath(n.Node, ref, mustSnapshot(origin, "s", ref).Packs[0])
		content, err := os.ReadFile(file)
		must(t, err)
		must(t, os.WriteFile(file, []byte(damage(string(content))), 0o600))
		mustRefuse(p, forkOf(scratch("s"), ref), grant.CodeSnapshotRefused, "damaged")
	}
	if found := unpackedSnapshots(n.Node); len(found) != 1 {
		t.Errorf("the node has unpacked %v", found)
	}
}

func TestAFailedSnapshotHasACodeAndLeavesTheMountWritable(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	must(t, n.ResizeDisk(2*grant.MinSize+4*mebibyte, 1000))
	enableCopyOnWrite(n).MakeSharedDir("data", 0o755)
	p := n.RunningPod("pod")
	mustMount(p, scratch("s"), copyOf(dataset("data", "d")), dataset("data", "ro"))
	mustFail := func(target, ref string, code grant.Code, reason string) {
		t.Helper()
		if st := requestSnapshot(p, target, ref); st.Code != code || !strings.Contains(st.Message, reason) {
			t.Errorf("%s: the status is %+v, want %s with %q", ref, st, code, reason)
		}
		if left, _ := filepath.Glob(storeDir(n, ref) + "/packs/*"); len(left) > 0 || storedHead(n, ref).Newest().Exists() {
			t.Errorf("%s: stored %v", ref, left)
		}
		write(p, "s/after", ref)
	}
	mustFail("missing", "a@1", grant.CodeSnapshotFailed, "no copy-on-write mount at missing")
	mustFail("ro", "a@2", grant.CodeSnapshotFailed, "no copy-on-write mount at ro")
	mustFail("d", "a@3", grant.CodeSnapshotFailed, "has no snapshots")

	write(p, "s/file", string(randomBytes(2*mebibyte)))
	limited := grant.SnapshotRequest{Target: "s", Copy: mountedCopy(p, "s").ID, MaxBytes: 2 * mebibyte}
	st := snapshotOf(p, limited, "large@8")
	if left, err := filepath.Glob(storeDir(n, "large@8") + "/packs/*"); st.Code != grant.CodeLimitExceeded || err != nil || len(left) > 0 {
		t.Errorf("above its maximum, the status is %+v, and the claim has %v (%v)", st, left, err)
	}
	must(t, os.MkdirAll(storeDir(n, "full@4"), 0o700))
	must(t, unix.Mount("tmpfs", storeDir(n, "full@4"), "tmpfs", 0, "size=1m"))
	mustFail("s", "full@4", grant.CodeNoSpace, "the shared volume is full")

	mount, err := os.OpenRoot(filepath.Join(p.VolumePath(), "s"))
	must(t, err)
	must(t, errors.Join(mount.MkdirAll("d/"+strings.Repeat(strings.Repeat("d", 255)+"/", 16), 0o755), mount.Close()))
	mustFail("s", "deep@5", grant.CodeSnapshotFailed, "too large")
	must(t, os.RemoveAll(filepath.Join(p.VolumePath(), "s/d")))
	must(t, p.Ctr.Remove(in+"s/file"))
	mustSnapshot(p, "s", "good@6")

	request := grant.SnapshotRequest{Target: "s", Copy: mountedCopy(p, "s").ID}
	reset(p, "s")
	if st := snapshotOf(p, request, "overtaken@7"); st.Code != grant.CodeSnapshotFailed || !strings.Contains(st.Message, "was reset") {
		t.Errorf("after a reset, the status is %+v", st)
	}
}

func TestAStoredSnapshotIsNotReplacedWhenItsRequestIsRepeated(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	mustMount(p, scratch("s"))
	first := mustSnapshot(p, "s", "a@1")
	write(p, "s/file", "later")
	n.Restart()
	if again := mustSnapshot(p, "s", "a@1"); again.Newest() != first.Newest() {
		t.Errorf("the snapshot was %+v, and is now %+v", first, again)
	}
}
