package agent_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/secret"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// kubelet allocates ranges among all 32-bit IDs.
const lowRange, highRange = 1 << 16, 3 << 30

// wantOwners checks pairs of a path and its owner as the Pod sees it.
func wantOwners(p *agenttest.Pod, pairs ...string) {
	p.N.T.Helper()
	for i := 0; i < len(pairs); i += 2 {
		info, err := p.Ctr.Stat(in + pairs[i])
		if got := fmt.Sprintf("%d:%d", info.UID, info.GID); err != nil || got != pairs[i+1] {
			p.N.T.Errorf("in %s, %s belongs to %s, %v; want %s", p.UID, pairs[i], got, err, pairs[i+1])
		}
	}
}

func TestPodsWithDifferentUserNamespacesShareAHomeFolder(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	first, second, plain := n.RunningPodInUserNamespace("first", lowRange), n.RunningPodInUserNamespace("second", highRange), n.RunningPod("plain")
	mustMount(first, home("home/ada", "ada"))
	write(first, "ada/user", "user")
	must(t, first.Ctr.WriteFile(in+"ada/root", nil, 0o600))
	nested := filepath.Join(n.SharedVolume, "home/ada/nested")
	mountFS(t, nested)
	n.Restart()
	for _, p := range []*agenttest.Pod{second, plain} {
		mustMount(p, home("home/ada", "ada"))
		write(p, "ada/user", p.UID)
		wantOwners(p, "ada", "1000:100", "ada/user", "1000:100", "ada/root", "0:0", "ada/nested", "0:0")
	}
	if got := ownerOf(t, filepath.Join(n.SharedVolume, "home/ada/user")); got != "1000:100" {
		t.Errorf("on the claim the file belongs to %s", got)
	}
	if facts, _ := n.Agent.Describe(t.Context()); !facts.SharedVolume.IDMappable {
		t.Errorf("the claim is %+v", facts.SharedVolume)
	}
}

func TestWriteAccessIsCheckedWithThePodsOwnIDs(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	p := n.RunningPodInUserNamespace("pod", highRange)
	n.API.Update(p.UID, func(api *plan.Pod) {
		api.SecurityContext = plan.SecurityContext{RunAsUser: id(2000), RunAsGroup: id(2000), SupplementalGroups: []int64{300}}
	})
	must(t, os.Chown(n.MakeSharedDir("other", 0o775), 1000, 100))
	must(t, os.Chown(n.MakeSharedDir("team", 0o770), 1000, 300))
	p.Grant(home("other", "a"), home("team", "b"), home("new", "c"))
	for range 2 {
		st := p.MustReport(grant.StateDegraded, []string{"a", "b", "c"}, codes("a", "NOT_WRITABLE"))
		if !strings.Contains(st.Messages["a"], "user 2000") || !strings.Contains(st.Messages["a"], "owner 1000:100") {
			t.Errorf("the message is %q", st.Messages["a"])
		}
		n.Restart()
	}
	n.API.Update(p.UID, func(api *plan.Pod) { api.SecurityContext = plan.SecurityContext{RunAsUser: id(0)} })
	p.MustReport(grant.StateReady, []string{"a", "b", "c"}, nil)
}

func TestAnOwnerOutsideTheUserNamespaceIsRefused(t *testing.T) {
	t.Parallel()
	p := newCopyNode(t).RunningPodInUserNamespace("pod", lowRange)
	for _, m := range []grant.Mount{home("new", "a"), scratch("b")} {
		m.Owner = "1000:65536"
		mustRefuse(p, m, grant.CodeInvalidGrant, "use IDs below 65536")
	}
	absent(t, filepath.Join(p.N.SharedVolume, "new"))
}

func TestNothingIsMountedWithoutAValidMappingAndRevocationNeedsNone(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	p := n.RunningPodInUserNamespace("pod", lowRange)
	valid, err := os.ReadFile(p.MappingPath())
	must(t, err)
	mustMount(p, home("a", "a"))
	must(t, os.Remove(p.MappingPath()))
	n.Restart()
	for _, content := range []string{"", "{", "{}", strings.ReplaceAll(string(valid), `"hostId":65536`, `"hostId":0`)} {
		if content != "" {
			must(t, os.WriteFile(p.MappingPath(), []byte(content), 0o600))
		}
		p.Grant(home("b", "b"))
		if p.Reconcile() == 0 {
			t.Errorf("the mapping %q is not retried", content)
		}
		if st := p.Status(); st.Failed[grant.WholeSet] != grant.CodeMountFailed || !strings.Contains(st.Messages[grant.WholeSet], "user namespace") || len(seenBy(t, p.Ctr)) > 0 {
			t.Errorf("with the mapping %q the status is %+v", content, st)
		}
	}
	must(t, os.WriteFile(p.MappingPath(), valid, 0o600))
	p.MustReport(grant.StateReady, []string{"b"}, nil)
}

func TestStorageThatCannotBeIDMappedIsRefusedWithAlternatives(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	must(t, unix.Mount("other", n.MakeSharedDir("data", 0o755), "ramfs", 0, "mode=0755"))
	p := enableCopyOnWrite(n).RunningPodInUserNamespace("pod", lowRange)
	mustRefuse(p, dataset("data", "a"), grant.CodePodUnsupported, "in a bucket")
	mustRefuse(p, copyOf(dataset("data", "b")), grant.CodePodUnsupported, "in a bucket")
	mustHaveNoCopies(t, n)
	if facts, _ := n.Agent.Describe(t.Context()); facts.SharedVolume.IDMappable {
		t.Errorf("the claim is %+v", facts.SharedVolume)
	}
}

func TestAnUpdatedSecretKeepsItsOwnerInAUserNamespace(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	p := &secretPod{Pod: n.RunningPodInUserNamespace("pod", highRange), t: t}
	n.Secrets, n.Policy.Credentials, n.Policy.EnabledKinds[grant.KindSecret] = &secret.Reader{Source: p}, true, true
	n.Restart()
	p.put("a", "1")
	m := keysMount("k")
	m.Owner = "4321:7"
	mustMount(p.Pod, m)
	wantOwners(p.Pod, "k", "0:0", "k/..data/a", "4321:7")
	n.Restart()
	p.Reconcile()
	p.put("a", "2")
	p.hasAfterResync("a", "2")
}

const aclName = "system.posix_acl_access"

// wantOwnIDs checks that a snapshot has no ID of the node, and that the ACL of the file "private" names the user 7.
func wantOwnIDs(t *testing.T, snapshot layer.Tree) {
	t.Helper()
	path := t.TempDir()
	dir, err := beneath.OpenRoot(path)
	must(t, err)
	defer dir.Close()
	header, err := layer.ReadHeader(t.Context(), snapshot)
	must(t, err)
	_, err = upperdir.Restore(t.Context(), snapshot, upperdir.Stack{Upper: dir}, upperdir.RestoreOptions{Owner: header.Owner})
	must(t, errors.Join(err, filepath.WalkDir(path, func(name string, d fs.DirEntry, err error) error {
		var st unix.Stat_t
		err, acl := errors.Join(err, unix.Lstat(name, &st)), make([]byte, len(aclFor(7, 8)))
		_, _ = unix.Lgetxattr(name, aclName, acl)
		isWhiteout := d.Type()&fs.ModeCharDevice != 0
		if !isWhiteout && max(st.Uid, st.Gid) > userID || d.Name() == "private" && !bytes.Equal(acl, aclFor(7, 8)) {
			t.Errorf("%s belongs to %d:%d, and has the ACL %x", name, st.Uid, st.Gid, acl)
		}
		return err
	})))
}

func TestASnapshotIsCopiedBetweenPodsWithAndWithoutAUserNamespace(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{})
	enableCopyOnWrite(n.Node)
	app := copyOf(n.repository("app"))
	origin, plain, last := n.RunningPodInUserNamespace("origin", highRange), n.RunningPod("plain"), n.RunningPodInUserNamespace("last", lowRange)
	mustMount(origin, newWorkspace(n.Node, app), n.repository("ro"))
	wantOwners(origin, "app", "1000:100", "app/.git/hooks", "1000:100", "ro/README.md", "1000:100")
	write(origin, "app/README.md", "changed")
	write(origin, "app/private", "private")
	must(t, origin.Ctr.WriteFile(in+"app/root", nil, 0o600))
	must(t, origin.Ctr.AsUser(userID, groupID).Remove(in+"app/run.sh"))
	must(t, unix.Setxattr(filepath.Join(origin.VolumePath(), "app/private"), aclName, aclFor(highRange+7, highRange+8), 0))
	mustSnapshot(origin, "app", "first@1")
	wantOwnIDs(t, openStored(origin.N, "first@1").Changes)

	for i, p := range []*agenttest.Pod{plain, last} {
		mustMount(p, newWorkspace(n.Node, fromSnapshot(app, []string{"first@1", "next@2"}[i])))
		wantOwners(p, "app", "1000:100", "app/README.md", "1000:100", "app/root", "0:0")
		mustRead(p, "app/run.sh", "")
		write(p, "app/private", "copied up")
		if _, err := p.Ctr.AsUser(7, 7).ReadFile(in + "app/private"); err != nil {
			t.Errorf("the user of the ACL cannot read in %s: %v", p.UID, err)
		}
		next := fmt.Sprint("next@", i+2)
		mustSnapshot(p, "app", next)
		wantOwnIDs(t, openStored(p.N, next).Changes)
	}
	mustKeepOnly(last, fromSnapshot(app, "next@3"))
	reset(last, "app")
	write(last, "app/README.md", "after a reset")
	for _, p := range []*agenttest.Pod{origin, plain, last} {
		mustKeepOnly(p)
		awaitNoCopiesOf(p)
	}
	mustHaveNoCopies(t, n.Node)
}

func TestARevokedCopyIsHeldInAUserNamespaceAndReturnsWithItsChanges(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPodInUserNamespace("pod", lowRange)
	mustMount(p, scratch("s"))
	write(p, "s/work", "work")
	must(t, p.Ctr.Stop())
	p.Start(simnode.ContainerOptions{FirstID: lowRange}) // the kernel locks the mounts that a new container inherits
	file, err := p.Ctr.Hold(in + "s/work")
	must(t, err)
	p.Grant()
	p.MustReport(grant.StateDegraded, nil, codes("s", "HELD"))
	must(t, p.Ctr.Drop(file))
	mustMount(p)
	mustRead(p, "s/work", "")
	n.Restart()
	mustMount(p, scratch("s"))
	wantOwners(p, "s/work", "1000:100")
}

// Most kernels cannot idmap the overlay that the container runtime has mounted for an image.
func TestAnImageHasItsOwnersInEachUserNamespace(t *testing.T) {
	t.Parallel()
	for _, layers := range []int{1, 3} {
		t.Run(fmt.Sprint(layers, " layers"), func(t *testing.T) {
			t.Parallel()
			n := newHolderNode(t)
			readOnly, writable := image("tools@"+digestOf("1")), copyOf(image("tools@"+digestOf("1")))
			writable.Target = "copy"
			first, second := n.RunningPodInUserNamespace("first", lowRange), n.RunningPodInUserNamespace("second", highRange)
			h := first.NewHolder("a", readOnly).StartImage(newVolume(t, n), layers)
			for _, p := range []*agenttest.Pod{first, second} {
				if st := mustMount(p, readOnly, writable); st.Messages["tools"] != "image "+digestOf("1") {
					t.Errorf("the status is %+v", st)
				}
				wantOwners(p, "tools/data", "0:0", "tools/data/0", "1000:100", "copy/data", "0:0", "copy/data/0", "1000:100")
				mustRead(p, "tools/data/0", "layer 0")
				wants(t, "writing", p.Ctr.WriteFile(in+"tools/data/0", nil, 0o644), unix.EROFS)
				write(p, "copy/data/0", p.UID)
			}

			file, err := first.Ctr.Hold(in + "copy/data/0")
			must(t, err)
			must(t, first.Ctr.Chdir(in+"tools/data"))
			n.Restart()
			first.Grant()
			first.MustReport(grant.StateDegraded, nil, codes("copy", "HELD", "tools", "HELD"))
			must(t, errors.Join(first.Ctr.Drop(file), first.Ctr.Chdir("/")))
			mustMount(first)
			mustMount(first, readOnly, writable)
			mustRead(first, "copy/data/0", first.UID)
			mustRead(first, "tools/data/0", "layer 0")

			mustMount(first)
			mustMount(second)
			if mustHaveNoAnchors(t, n); !h.Delete() {
				t.Error("the holder is still pinned")
			}
		})
	}
}

func TestAnImageThatCannotBeIDMappedIsMountedWithAWarningAndCannotBeCopied(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, m, files := n.RunningPodInUserNamespace("pod", lowRange), image("tools@"+digestOf("1")), newVolume(t, n)
	must(t, unix.Mount("image", files, "ramfs", 0, "mode=0755")) // no kernel can idmap it
	must(t, os.WriteFile(files+"/tool", nil, 0o644))
	p.NewHolder("a", m).Start(files)

	mustRefuse(p, copyOf(m), grant.CodePodUnsupported, "overlayfs snapshotter")
	if st := mustMount(p, m); !strings.Contains(st.Messages["tools"], "nobody") || !strings.Contains(st.Messages["tools"], "overlayfs snapshotter") {
		t.Errorf("the status is %+v", st)
	}
	wants(t, "writing", p.Ctr.WriteFile(in+"tools/new", nil, 0o644), unix.EROFS)
}
