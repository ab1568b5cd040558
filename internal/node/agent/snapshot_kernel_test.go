package agent_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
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

// prepareSnapshot acts as the controller, before it stores a snapshot.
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

// mustSnapshot saves the workspace at target, acts as the controller, and returns the snapshot's newest record.
func mustSnapshot(p *agenttest.Pod, target, ref string) records.Record {
	p.N.T.Helper()
	mustSave(p, target)
	head, err := inStore(p.N, ref).CreateSnapshot(p.N.T.Context(), inStore(p.N, mountedCopy(p, target).Workspace))
	must(p.N.T, err)
	return head
}

// storeSnapshot stores a snapshot with these files on an empty base, and leaves nothing on the node.
func storeSnapshot(n *agenttest.Node, ref string, files map[string]string) {
	n.T.Helper()
	prepareSnapshot(n, ref)
	_, err := checkpointstest.Save(n.T.Context(), inStore(n, ref).Series(), files)
	must(n.T, err)
}

func fromSnapshot(m grant.Mount, ref string) grant.Mount {
	m.Snapshot = ref
	return m
}

func unpackedSnapshots(n *agenttest.Node) []string {
	found, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "snapshots/ready/*"))
	return found
}

func TestCopiesOfASnapshotAreIndependentOfItAndOfEachOther(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{})
	enableCopyOnWrite(n.Node)
	app := copyOf(n.repository("app"))
	origin, first, second := n.RunningPod("origin"), n.RunningPod("first"), n.RunningPod("second")
	mustMount(origin, newWorkspace(n.Node, app))
	write(origin, "app/deps", "installed")
	must(t, origin.Ctr.Remove(in+"app/run.sh"))
	mustSnapshot(origin, "app", "deps@1")
	write(origin, "app/deps", "later")

	first.Grant(fromSnapshot(app, "deps@1"))
	first.Reconcile()
	mustMount(second, fromSnapshot(app, "deps@1"))
	n.ready(first)
	if found := unpackedSnapshots(n.Node); len(found) != 1 {
		t.Errorf("two copies have unpacked %v", found)
	}
	write(first, "app/deps", "upgraded")
	mustRead(second, "app/deps", "installed")
	mustRead(second, "app/run.sh", "")
	mustMount(origin, newWorkspace(n.Node, fromSnapshot(app, "deps@1")))
	write(origin, "app/deps", "upgraded")
	write(origin, "app/more", "more")
	if got, want := changes(origin, "app"), []string{"A deps", "A more", "D run.sh"}; !slices.Equal(got, want) {
		t.Errorf("the changes since the commit are %q, want %q", got, want)
	}

	mustSnapshot(origin, "app", "more@2")
	must(t, os.RemoveAll(storeDir(n.Node, "deps@1")))
	mustKeepOnly(origin, fromSnapshot(app, "more@2"))
	if got, want := mountedCopy(origin, "app").Key, fromSnapshot(app, "more@2").CopyKey(); got != want {
		t.Errorf("the copy has the key %q, want %q", got, want)
	}
	for path, want := range map[string]string{"deps": "upgraded", "more": "more", "run.sh": "", "README.md": "read me\n"} {
		mustRead(origin, "app/"+path, want)
	}

	// The deleted snapshot gives no new copy, and its copies survive a reset, a revocation and a reboot.
	mustRefuse(n.RunningPod("late"), fromSnapshot(app, "deps@1"), grant.CodeSnapshotRefused, "has been deleted")
	tooLarge := fromSnapshot(app, "deps@1")
	tooLarge.Size = grant.DefaultSize
	requestDiscards(first, mountedCopy(first, "app"))
	mustRefuse(first, tooLarge, grant.CodeNoSpace, "no room for 4.0 GiB more")
	mustMount(first, fromSnapshot(app, "deps@1"))
	mustRead(first, "app/deps", "installed")
	write(second, "app/work", "kept")
	mustMount(second)
	mustMount(second, fromSnapshot(app, "deps@1"))
	reboot(t, n.Node, origin, first, second)
	startAgain(second)
	mustRead(second, "app/deps", "installed")
	mustRead(second, "app/work", "kept")
}

func TestAnotherNodeCopiesASnapshotWithoutACheckoutOfItsOwn(t *testing.T) {
	t.Parallel()
	first := newGitNode(t, &gitserver.HTTPS{})
	second := first.neighbor()
	origin, copied := enableCopyOnWrite(first.Node).RunningPod("origin"), enableCopyOnWrite(second.Node).RunningPod("copied")
	app := copyOf(first.repository("app"))
	mustMount(origin, newWorkspace(first.Node, app))
	write(origin, "app/deps", "installed")
	must(t, origin.Ctr.Remove(in+"app/run.sh"))
	mustSnapshot(origin, "app", "deps@1")

	first.server.BeginOutage()
	mustMount(copied, fromSnapshot(app, "deps@1"))
	if here, there, checkouts := unpackedSnapshots(first.Node), unpackedSnapshots(second.Node), len(first.checkouts())+len(second.checkouts()); len(here) != 0 || len(there) != 1 || checkouts != 1 {
		t.Errorf("the nodes have unpacked %v and %v, and have %d checkouts", here, there, checkouts)
	}
	mustMount(copied, newWorkspace(second.Node, fromSnapshot(app, "deps@1")))
	write(copied, "app/more", "more")
	mustSnapshot(copied, "app", "more@2")
	mustMount(origin, fromSnapshot(app, "more@2"))
	for path, want := range map[string]string{"deps": "installed", "more": "more", "run.sh": "", "README.md": "read me\n"} {
		mustRead(copied, "app/"+path, want)
		mustRead(origin, "app/"+path, want)
	}
}

func TestACopyOfASnapshotBelongsToItsPodsUser(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	origin, copied := n.RunningPod("origin"), n.RunningPod("copied")
	n.API.Update(copied.UID, func(api *plan.Pod) { api.SecurityContext.RunAsUser = new(int64(2000)) })
	mustMount(origin, newWorkspace(n, scratch("s")))
	write(origin, "s/file", "origin")
	mustSnapshot(origin, "s", "a@1")
	mustMount(origin, fromSnapshot(scratch("own"), "a@1"))
	mustMount(copied, fromSnapshot(scratch("s"), "a@1"))
	must(t, copied.Ctr.AsUser(2000, groupID).WriteFile(in+"s/file", []byte("copied"), 0o644))
	write(origin, "own/file", "own")
}

func TestASnapshotThatDoesNotFitTheMountIsRefused(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{})
	enableCopyOnWrite(n.Node)
	origin, p, stranger := n.RunningPod("origin"), n.RunningPod("pod"), n.RunningPod("stranger")
	n.API.Update(stranger.UID, func(api *plan.Pod) { api.Namespace = "other" })
	m := newWorkspace(n.Node, scratch("s"))
	mustMount(origin, m)
	write(origin, "s/file", "precious content")
	mustSnapshot(origin, "s", "good@1")
	mustMount(origin, m, fromSnapshot(scratch("cached"), "good@1"))

	mustRefuse(stranger, fromSnapshot(scratch("s"), "good@1"), grant.CodeSnapshotRefused, "another namespace")
	mustRefuse(p, fromSnapshot(copyOf(n.repository("s")), "good@1"), grant.CodeSnapshotRefused, "has the base empty")
	prepareSnapshot(n.Node, "pending@2")
	mustRefuse(p, fromSnapshot(scratch("s"), "pending@2"), grant.CodeSnapshotRefused, "is not ready")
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
		mustRefuse(p, fromSnapshot(scratch("s"), ref), grant.CodeSnapshotRefused, "damaged")
	}
	if found := unpackedSnapshots(n.Node); len(found) != 1 {
		t.Errorf("the node has unpacked %v", found)
	}
}
