package agent_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// cachedFile is a file that the node keeps once, for all Pods that have the grant.
type cachedFile struct {
	grant grant.Mount
	name  string // relative to the Pod's volume
	// other is a grant of other content, at the same target.
	other grant.Mount
}

func twoImages() cachedFile {
	file := cachedFile{grant: image("tools@" + digestOf("1")), name: "tools/data/0", other: image("tools@" + digestOf("2"))}
	file.grant.AllowExec, file.other.AllowExec = true, true
	return file
}

// forEachCachedFile runs test for a repository and for images, with Pods with and without user namespaces.
func forEachCachedFile(t *testing.T, test func(t *testing.T, file cachedFile, first, second *agenttest.Pod)) {
	sources := map[string]func(t *testing.T) (*agenttest.Node, func(tenant *agenttest.Pod) cachedFile){
		"repository": func(t *testing.T) (*agenttest.Node, func(*agenttest.Pod) cachedFile) {
			n := newGitNode(t, &gitserver.HTTPS{})
			file := cachedFile{grant: n.repository("code"), name: "code/README.md", other: n.repository("code")}
			file.other.Revision = n.repo.CommitFiles("main", map[string]string{"README.md": "another commit\n"})
			return n.Node, func(*agenttest.Pod) cachedFile { return file }
		},
		"image": func(t *testing.T) (*agenttest.Node, func(*agenttest.Pod) cachedFile) {
			n := newHolderNode(t)
			return n, func(tenant *agenttest.Pod) cachedFile {
				file := twoImages()
				tenant.NewHolder("a", file.grant).StartImage(newVolume(t, n), 2)
				tenant.NewHolder("b", file.other).StartImage(newVolume(t, n), 2)
				return file
			}
		},
		"image that is no overlay": func(t *testing.T) (*agenttest.Node, func(*agenttest.Pod) cachedFile) {
			n := newHolderNode(t)
			return n, func(tenant *agenttest.Pod) cachedFile {
				file := twoImages()
				tenant.NewHolder("a", file.grant).Start(newVolume(t, n, "data/0"))
				tenant.NewHolder("b", file.other).Start(newVolume(t, n, "data/0"))
				return file
			}
		},
	}
	for name, newSource := range sources {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, addFile := newSource(t)
			first, second := n.RunningPod("first"), n.RunningPod("second")
			test(t, addFile(first), first, second)
		})
		t.Run(name+" in user namespaces", func(t *testing.T) {
			t.Parallel()
			n, addFile := newSource(t)
			first, second := n.RunningPodInUserNamespace("first", lowRange), n.RunningPodInUserNamespace("second", highRange)
			test(t, addFile(first), first, second)
		})
	}
}

// openInPod opens a file through the mount that the Pod has. It does not wait for a lease to be broken.
func openInPod(p *agenttest.Pod, name string) (*os.File, error) {
	return os.OpenFile(filepath.Join(p.VolumePath(), name), os.O_RDONLY|unix.O_NONBLOCK, 0)
}

// Locks, leases and watches belong to an inode, and work through a read-only mount.
func TestAPodCannotLockLeaseOrWatchTheCachedFilesOfAnother(t *testing.T) {
	t.Parallel()
	forEachCachedFile(t, func(t *testing.T, file cachedFile, attacker, victim *agenttest.Pod) {
		mustMount(attacker, file.grant)
		mustMount(victim, file.grant)
		locked, err := openInPod(attacker, file.name)
		must(t, err)
		defer locked.Close()
		must(t, unix.Flock(int(locked.Fd()), unix.LOCK_EX))
		// A write lease would block each open(2) by others for 45 seconds.
		_, err = unix.FcntlInt(locked.Fd(), unix.F_SETLEASE, unix.F_WRLCK)
		must(t, err)
		events, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
		must(t, err)
		defer unix.Close(events)
		_, err = unix.InotifyAddWatch(events, fmt.Sprint("/proc/self/fd/", locked.Fd()), unix.IN_ALL_EVENTS)
		must(t, err)

		opened, err := openInPod(victim, file.name)
		if err != nil {
			t.Fatalf("the lease of another Pod blocks the file: %v", err)
		}
		defer opened.Close()
		if err := unix.Flock(int(opened.Fd()), unix.LOCK_SH|unix.LOCK_NB); err != nil {
			t.Errorf("the lock of another Pod applies: %v", err)
		}
		_, err = opened.Read(make([]byte, 1))
		must(t, err)
		_, err = unix.Read(events, make([]byte, 4096))
		wants(t, "reading the events of another Pod", err, unix.EAGAIN)
	})
}

// Each mount of cached files is a new filesystem, so its device does not show that it has the same files.
func TestCachedFilesAreHeldUntilTheyAreGrantedAgain(t *testing.T) {
	t.Parallel()
	forEachCachedFile(t, func(t *testing.T, file cachedFile, p, _ *agenttest.Pod) {
		noExec := file.grant
		noExec.AllowExec = false
		wantHeld := func(mounts ...grant.Mount) {
			t.Helper()
			if st := settle(p, mounts...); st.Failed[file.grant.Target] != grant.CodeHeld {
				t.Errorf("with the grant %v, the status is %+v", mounts, st)
			}
		}
		mustMount(p, file.grant)
		mapping, err := p.Ctr.Mmap(in + file.name)
		must(t, err)
		wantHeld()
		wantHeld(file.other)
		wantHeld(noExec)
		p.N.Restart()
		mustMount(p, file.grant)
		wantHeld() // by the mapping of the first mount
		must(t, p.Ctr.Drop(mapping))
		mustMount(p)
	})
}

// The kernel stacks at most two overlays.
func TestAnImageIsNotMountedWithoutItsOverlay(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, m := n.RunningPod("pod"), image("tools@"+digestOf("1"))
	dir := newVolume(t, n, "0/tool", "1/.keep", "2/.keep", "empty/.keep")
	for i := range 2 {
		must(t, unix.Mount("overlay", fmt.Sprint(dir, "/", i+1), "overlay", 0, fmt.Sprintf("lowerdir=%s/%d:%[1]s/empty", dir, i)))
	}
	must(t, os.Rename(dir+"/empty", dir+"/moved")) // so that the agent cannot stack the layers itself
	h := p.NewHolder("a", m).Start(dir + "/2")
	mustRefuse(p, m, grant.CodeMountFailed, "cannot mount an overlay")
	mustMount(p)
	if mustHaveNoAnchors(t, n); !h.Delete() {
		t.Error("the holder is still pinned")
	}
}
