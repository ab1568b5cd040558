package agent_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
)

// These tests are of the node agent's part in a root. Package sandbox has the launcher's, and test/e2e both together.

const imageSettings = `{"Env": ["FLAVOR=test"], "WorkingDir": "/testbed", "User": "ada"}`

// rootOf returns the grant of a root that belongs to the user root.
func rootOf(digest string) grant.Mount {
	m := copyOf(image("system@" + digest))
	m.Target = rootfs.Target
	m.Owner = "0:0"
	return m
}

// holdSystem gives the Pod's node the image of a small system, and a holder for it. It returns the grant of a root.
func holdSystem(t *testing.T, p *agenttest.Pod) grant.Mount {
	t.Helper()
	m := rootOf(p.N.PutImage(imageSettings))
	dir := newVolume(t, p.N, "etc/passwd", "etc/hosts", "usr/bin/tool", "var/log/boot", "dev/console")
	must(t, errors.Join(os.Symlink("usr/bin", dir+"/bin"), os.Symlink("../run", dir+"/var/run"), os.Chown(dir+"/etc", 0, 42)))
	p.NewHolder("holder", m).Start(dir)
	return m
}

func inRoot(p *agenttest.Pod, name string) string {
	return filepath.Join(p.VolumePath(), rootfs.Target, name)
}

func mustHaveInitLayer(t *testing.T, p *agenttest.Pod) {
	t.Helper()
	if config, err := os.ReadFile(inRoot(p, rootfs.ConfigFile)); string(config) != strings.ReplaceAll(imageSettings, " ", "") {
		t.Errorf("the configuration is %q, %v", config, err)
	}
	wantOwners(p, "rootfs/etc", "0:42", "rootfs/etc/resolv.conf", "0:0", "rootfs/proc", "0:0")
	mustRead(p, "rootfs/etc/passwd", "etc/passwd")
}

func TestARootHasItsInitLayerInEveryPodAndNeverSavesIt(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p := n.RunningPodInUserNamespace("pod", highRange)
	root := workspaceOf(n, holdSystem(t, p))
	mustMount(p, root)
	mustHaveInitLayer(t, p)
	if got := changes(p, rootfs.Target); len(got) > 0 {
		t.Errorf("a new root has the changes %q", got)
	}

	must(t, p.Ctr.WriteFile(in+"rootfs/file", []byte("first"), 0o644))
	first := mustSave(p, rootfs.Target).Newest().Number
	must(t, p.Ctr.WriteFile(in+"rootfs/file", []byte("second"), 0o644))
	must(t, p.Ctr.Remove(in+"rootfs"+rootfs.ConfigFile))
	mustRewind(p, first)
	mustHaveInitLayer(t, p)
	mustRead(p, "rootfs/file", "first")

	// A directory that only the init layer had keeps its files under another name.
	must(t, p.Ctr.WriteFile(in+"rootfs/sys/file", []byte("moved"), 0o644))
	must(t, os.Rename(inRoot(p, "sys"), inRoot(p, "usr/app")))
	suspend(p)
	mustHaveNoCopies(t, n)

	other := newHolderNode(t)
	other.SharedVolume = n.SharedVolume
	other.Restart()
	next := other.RunningPod("next")
	holdSystem(t, next)
	mustMount(next, root)
	mustHaveInitLayer(t, next)
	mustRead(next, "rootfs/file", "first")
	mustRead(next, "rootfs/usr/app/file", "moved")
}

func TestOnlyARootGetsAnInitLayer(t *testing.T) {
	t.Parallel()
	p := newHolderNode(t).RunningPod("pod")
	m := holdSystem(t, p)
	m.Target = "tools"
	mustMount(p, m)
	absent(t, filepath.Join(p.VolumePath(), "tools", rootfs.LauncherDir))
	mustRead(p, "tools/etc/hosts", "etc/hosts")
}

func TestASnapshotOfAnImageGivesRootsFilesToNoOtherUser(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	origin, copied := n.RunningPod("origin"), n.RunningPod("copied")
	n.API.Update(origin.UID, func(api *plan.Pod) { api.SecurityContext.RunAsUser = new(int64(0)) })
	root := holdSystem(t, origin)
	mustMount(origin, newWorkspace(n, root))
	must(t, origin.Ctr.WriteFile(in+"rootfs/etc/sudoers", nil, 0o440))
	mustSnapshot(origin, rootfs.Target, "installed@1")

	forUser := fromSnapshot(root, "installed@1")
	forUser.Owner = ""
	mustMount(copied, newWorkspace(n, forUser))
	wantOwners(copied, "rootfs", "1000:100", "rootfs/etc", "0:42", "rootfs/etc/sudoers", "0:0")
	write(copied, "rootfs/file", "the user's")
	mustSnapshot(copied, rootfs.Target, "worked@2")

	mustMount(origin, fromSnapshot(root, "worked@2"))
	wantOwners(origin, "rootfs", "0:0", "rootfs/etc/sudoers", "0:0", "rootfs/file", "1000:100")
}

func TestAnImageThatCannotBeARootIsRefusedAndLeavesNothing(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p := n.RunningPod("pod")
	unknown := rootOf(digestOf("1"))
	p.NewHolder("unknown", unknown).Start(newVolume(t, n, "etc/passwd"))
	mustRefuse(p, unknown, grant.CodePodUnsupported, "kinds.image.containerdDirs")

	hostile, dir, outside := rootOf(n.PutImage("{}")), newVolume(t, n), t.TempDir()
	must(t, os.Symlink(outside, dir+"/etc"))
	p.NewHolder("hostile", hostile).Start(dir)
	mustRefuse(p, hostile, grant.CodeInvalidSource, "its /etc is no directory")
	if entries, _ := os.ReadDir(outside); len(entries) > 0 {
		t.Errorf("the agent has created %v", entries)
	}
	mustKeepOnly(p)
	mustHaveNoCopies(t, n)
}
