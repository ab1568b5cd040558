package agent_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
)

// These tests hold the section "Setuid files on your storage" of docs/reference/security.md.

// podsWithRoot start a Pod whose container runs as root, without and with a user namespace.
func podsWithRoot() map[string]func(*agenttest.Node) *agenttest.Pod {
	return map[string]func(*agenttest.Node) *agenttest.Pod{
		"the node's root":         func(n *agenttest.Node) *agenttest.Pod { return n.RunningPod("pod") },
		"a user namespace's root": func(n *agenttest.Node) *agenttest.Pod { return n.RunningPodInUserNamespace("pod", lowRange) },
	}
}

// wantEffectiveUser runs a copy of the test binary as an ordinary user, and checks the user ID that it gets.
func wantEffectiveUser(t *testing.T, c *simnode.Container, program, want string) {
	t.Helper()
	_, out, err := c.AsUser(userID, groupID).Exec(program)
	if err != nil || !strings.Contains(out, " euid="+want+" ") {
		t.Errorf("%s prints %q, %v; want the effective user %s", program, out, err, want)
	}
}

// mountClaimWithNosuid mounts the shared volume once more, as docs/reference/security.md tells operators to, and returns the path.
func mountClaimWithNosuid(t *testing.T, n *agenttest.Node) string {
	t.Helper()
	dir := filepath.Join(n.Dir, "nosuid")
	must(t, os.Mkdir(dir, 0o755))
	clone, err := unix.OpenTree(unix.AT_FDCWD, n.SharedVolume, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	must(t, err)
	defer unix.Close(clone)
	attributes := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID, Propagation: unix.MS_PRIVATE}
	must(t, unix.MountSetattr(clone, "", unix.AT_EMPTY_PATH, &attributes))
	must(t, unix.MoveMount(clone, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH))
	return dir
}

func TestATenantsSetuidProgramWorksOnlyWhereOthersMountTheVolumeWithoutNosuid(t *testing.T) {
	t.Parallel()
	for name, startPod := range podsWithRoot() {
		t.Run(name, func(t *testing.T) {
			n := agenttest.NewNode(t)
			p := startPod(n)
			mustMount(p, home("home/ada", "ada"))
			must(t, p.Ctr.WriteFile(in+"ada/program", nil, 0o755))
			// The content is too large to send through the container. This write keeps the file's owner.
			content, err := os.ReadFile("/proc/self/exe")
			must(t, err)
			must(t, os.WriteFile(filepath.Join(n.SharedVolume, "home/ada/program"), content, 0))
			must(t, p.Ctr.Chmod(in+"ada/program", 0o755|fs.ModeSetuid))
			must(t, p.Ctr.Chmod(in+"ada", 0o755))
			wantEffectiveUser(t, p.Ctr, in+"ada/program", "1000")

			other := n.RunningPod("other")
			mustMount(other, home("home/ada", "ada"))
			wantEffectiveUser(t, other.Ctr, in+"ada/program", "1000")

			// This container stands for a user of the node, or of the file server.
			outsider := other.StartNamed("outsider", simnode.ContainerOptions{
				ExtraBinds: map[string]string{n.SharedVolume: "/plain", mountClaimWithNosuid(t, n): "/nosuid"},
			})
			wantEffectiveUser(t, outsider, "/plain/home/ada/program", "0")
			wantEffectiveUser(t, outsider, "/nosuid/home/ada/program", "1000")
		})
	}
}

func TestEveryMountThatAGrantAddsToTheNodeIsNosuidAndNodev(t *testing.T) {
	t.Parallel()
	for name, startPod := range podsWithRoot() {
		t.Run(name, func(t *testing.T) {
			n := newCopyNode(t)
			n.MakeSharedDir("data", 0o755)
			p := startPod(n)
			before, err := n.Mounts()
			must(t, err)
			mustMount(p, home("home/ada", "ada"), copyOf(dataset("data", "copy")), scratch("scratch"))
			after, err := n.Mounts()
			must(t, err)
			added := slices.DeleteFunc(after, func(m mnt.Mount) bool {
				return slices.ContainsFunc(before, func(old mnt.Mount) bool { return old.ID == m.ID })
			})
			if len(added) < 3 {
				t.Fatalf("three grants have added only %+v", added)
			}
			for _, m := range added {
				if want := mnt.NoSUID | mnt.NoDev; m.Flags&want != want {
					t.Errorf("%s is mounted with %s", m.Point, m.Flags)
				}
			}
		})
	}
}
