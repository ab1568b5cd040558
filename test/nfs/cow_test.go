package nfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/linux/loop"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/await"
)

const (
	mkfs = "/sbin/mkfs.ext4"
	// loopModule is loaded halfway through the test of the bare machine.
	loopModule = "/loop.ko"
	anonID     = 65534 // anonuid and anongid of exports(5)
)

func cowNode(t *testing.T) *agenttest.Node {
	t.Helper()
	n := node(t)
	n.Policy.EnabledKinds[grant.KindEmpty] = true
	n.Restart()
	return n
}

// nodeWithClaim returns a node whose claim is a hard mount of an export, as kubelet's are, and the
// directory of that export on the server.
func nodeWithClaim(t *testing.T, export string) (n *agenttest.Node, onServer string) {
	t.Helper()
	n = cowNode(t)
	must(t, onNode(func() error {
		return unix.Mount(address+":"+export, n.SharedVolume, "nfs4", 0, "vers=4.2,hard,nosharecache,addr="+address)
	}))
	n.Restart()
	return n, filepath.Join("/srv", export)
}

func copyOf(source, target string) grant.Mount {
	return grant.Mount{Kind: grant.KindSharedFolder, Source: source, Target: target, Mode: grant.CopyOnWrite, Size: grant.MinSize}
}

func scratch(target string) grant.Mount {
	return grant.Mount{Kind: grant.KindEmpty, Target: target, Mode: grant.CopyOnWrite, Size: grant.MinSize}
}

// settle grants the mounts and returns their status, whatever it is.
func settle(p *agenttest.Pod, mounts ...grant.Mount) *grant.Status {
	p.N.T.Helper()
	p.Grant(mounts...)
	return p.AwaitStatus(func(*grant.Status) bool { return true })
}

// mustMount also fails on a warning.
func mustMount(p *agenttest.Pod, mounts ...grant.Mount) {
	p.N.T.Helper()
	if st := settle(p, mounts...); st.State != grant.StateReady || len(st.Messages) > 0 {
		p.N.T.Fatalf("the status is %+v", st)
	}
}

// discardAll revokes the Pod's mounts and discards its copies.
func discardAll(p *agenttest.Pod) {
	p.N.T.Helper()
	mustMount(p)
	var discards grant.Discards
	for _, c := range p.Status().Copies {
		discards = append(discards, c.Discard())
	}
	p.N.API.Update(p.UID, func(api *plan.Pod) { api.Discards = discards.Encode() })
	p.AwaitStatus(func(st *grant.Status) bool { return st.Copies == nil })
}

// makeBase creates a directory of the Pods' user. Each file contains its path.
func makeBase(t *testing.T, dir string, files ...string) {
	t.Helper()
	for _, name := range files {
		path := filepath.Join(dir, name)
		must(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(name), 0o644)))
	}
	must(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error { return errors.Join(err, os.Chown(path, 1000, 100)) }))
}

// describe lists a tree with the ctimes, which any change would advance.
func describe(t *testing.T, dir string) (lines []string) {
	t.Helper()
	must(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		var st unix.Stat_t
		err = errors.Join(err, unix.Lstat(path, &st))
		lines = append(lines, fmt.Sprint(path, st.Size, st.Ctim))
		return err
	}))
	return lines
}

func copiedFromNFS(t *testing.T) {
	n, onServer := nodeWithClaim(t, "/squash")
	base := filepath.Join(onServer, "base")
	makeBase(t, base, "changed", "deleted", "old/deep/file", "touched")
	before := describe(t, base)
	p := n.RunningPod("copy")
	mustMount(p, copyOf("base", "d"))

	ada := p.Ctr.AsUser(1000, 100)
	must(t, os.Rename(filepath.Join(p.VolumePath(), "d/old"), filepath.Join(p.VolumePath(), "d/new")))
	must(t, ada.WriteFile(in+"d/changed", []byte("mine"), 0o644))
	must(t, errors.Join(ada.Remove(in+"d/deleted"), ada.Chmod(in+"d/touched", 0o644)))
	reads(t, ada, "d/new/deep/file", "old/deep/file")
	reads(t, ada, "d/changed", "mine")
	reads(t, ada, "d/touched", "touched")

	// An overlay reads its base with the agent's credentials, which the server squashes.
	if st := settle(p, copyOf("private", "private")); st.Failed["private"] != grant.CodeInvalidSource || !strings.Contains(st.Messages["private"], "root_squash") {
		t.Errorf("for a base that only its owner can read, the status is %+v", st)
	}
	if after := describe(t, base); !slices.Equal(before, after) {
		t.Errorf("the base was %q, and is now %q", before, after)
	}
}

// squashStore gives the store to anonID, which owns the controller's files on an export that squashes root.
func squashStore(t *testing.T, onServer string) {
	t.Helper()
	must(t, filepath.WalkDir(filepath.Join(onServer, storedir.Reserved), func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, os.Chown(path, anonID, anonID))
	}))
}

// newWorkspace acts as the controller, and returns a mount at the target "s".
func newWorkspace(t *testing.T, onServer, id string) grant.Mount {
	t.Helper()
	m := scratch("s")
	m.Workspace = "origin@" + id
	must(t, inStore(onServer, m.Workspace).Create(t.Context(), records.KindWorkspace))
	squashStore(t, onServer)
	return m
}

// forkAndCopy acts as the controller. It returns a fork of a workspace's newest checkpoint, and a copy of its snapshot.
func forkAndCopy(t *testing.T, onServer string, origin grant.Mount) []grant.Mount {
	t.Helper()
	fork, copied := scratch("fork"), scratch("copy")
	fork.Workspace, copied.Snapshot = origin.Workspace+"-fork", origin.Workspace+"-snapshot"
	parent, snapshot := inStore(onServer, origin.Workspace), inStore(onServer, copied.Snapshot)
	must(t, inStore(onServer, fork.Workspace).CreateFork(t.Context(), parent))
	_, err := snapshot.CreateSnapshot(t.Context(), parent)
	must(t, err)
	squashStore(t, onServer)
	return []grant.Mount{fork, copied}
}

func forkedThroughNFS(t *testing.T) {
	n, onServer := nodeWithClaim(t, "/squash")
	p, origin := n.RunningPod("origin"), newWorkspace(t, onServer, "forked")
	mustMount(p, origin)
	makeBase(t, filepath.Join(p.VolumePath(), "s"), "deps/file")
	suspend(p)

	second, _ := nodeWithClaim(t, "/squash")
	q, mounts := second.RunningPod("fork"), forkAndCopy(t, onServer, origin)
	mustMount(q, mounts...)
	for _, m := range mounts {
		dir := filepath.Join(q.VolumePath(), m.Target)
		must(t, os.Rename(dir+"/deps", dir+"/moved"))
		reads(t, q.Ctr, m.Target+"/moved/file", "deps/file")
	}
	discardAll(q)
	mustMount(p, origin)
	reads(t, p.Ctr, "s/deps/file", "deps/file")
	suspend(p)
}

func copiedWhileGone(t *testing.T) {
	n, onServer := nodeWithClaim(t, "/other")
	makeBase(t, filepath.Join(onServer, "base"), "dir/file")
	p, other := n.RunningPod("outage"), n.RunningPod("other")
	saving := n.RunningPod("saving")
	mustMount(p, copyOf("base", "d"), scratch("s"))
	mustMount(saving, newWorkspace(t, onServer, "outage"))
	must(t, saving.Ctr.WriteFile(in+"s/before", nil, 0o644))
	must(t, p.Ctr.WriteFile(in+"d/dir/file", []byte("mine"), 0o644))

	must(t, stopServer())
	defer func() {
		must(t, resumeServer())
		await.Within(timeout).Every(pollInterval).Until(t, "the blocked threads return", func() bool { return n.Budget.Abandoned() == 0 })
		suspend(saving)
	}()
	writer, _ := saving.Status().MountedCopy("s")
	n.API.Update(saving.UID, func(api *plan.Pod) { api.SaveRequests = grant.SaveRequests{writer.ID: {Number: 1}}.Encode() })
	saving.Reconcile()
	if st := awaitState(t, p, grant.StateDegraded); st.Failed["d"] != grant.CodeMountDead || len(st.Failed) != 1 {
		t.Errorf("the status is %+v", st)
	}
	must(t, saving.Ctr.WriteFile(in+"s/file", nil, 0o644)) // a save that waits for the claim blocks no writer
	mustMount(other, scratch("s"))
	discardAll(other)
	discardAll(p)
	if left, err := os.ReadDir(filepath.Join(n.Overlay.Root, "copies")); len(left) != 1 || err != nil {
		t.Errorf("after the discard, the node has the copies %v, %v; want only the workspace", left, err)
	}
}

// mountSparseDisk mounts an ext4 filesystem that is larger than the machine's memory.
func mountSparseDisk(t *testing.T, point string) {
	t.Helper()
	image := filepath.Join(t.TempDir(), "disk")
	must(t, errors.Join(os.MkdirAll(point, 0o700), command(mkfs, "-q", "-b", "4096", "-N", "1024", "-O", "extent,64bit,flex_bg,metadata_csum,^has_journal,^resize_inode", image, "16G")))
	device, err := loop.Attach(image)
	must(t, err)
	defer device.Close()
	must(t, unix.Mount(device.Name(), point, "ext4", 0, "noinit_itable"))
	t.Cleanup(func() { _ = unix.Unmount(point, unix.MNT_DETACH) })
}

// grown runs here because the host of the tests may lack CAP_SYS_RESOURCE.
func grown(t *testing.T) {
	n := cowNode(t)
	mountSparseDisk(t, n.Overlay.Root)
	n.Overlay.Disk.Dir = n.Overlay.Root
	p, m := n.RunningPod("grown"), scratch("s")
	mustMount(p, m)
	must(t, p.Ctr.WriteFile(in+"s/file", []byte("kept"), 0o644))
	copies, err := filepath.Glob(filepath.Join(n.Overlay.Root, "copies/*"))
	must(t, err)
	image, record := filepath.Join(copies[0], "disk.img"), filepath.Join(copies[0], "copy.json")
	mustGrow := func(size int64) {
		t.Helper()
		m.Size = size
		mustMount(p, m)
		reads(t, p.Ctr, "s/file", "kept")
		var usage unix.Statfs_t
		var st unix.Stat_t
		must(t, errors.Join(unix.Statfs(filepath.Join(p.VolumePath(), "s"), &usage), unix.Stat(image, &st)))
		if free := int64(usage.Bavail) * usage.Bsize; free < size*3/4 || free > size || st.Size != size || st.Blocks*512 < size {
			t.Fatalf("at the size %d, %d bytes are free, and the image has %d of %d allocated", size, free, st.Blocks*512, st.Size)
		}
	}
	mustGrow(64 << 20)
	must(t, p.Ctr.WriteFile(in+"s/large", make([]byte, 1<<20), 0o644))

	// An agent was killed after it had extended the image. Beyond 8 GiB, ext4 needs another block of group descriptors.
	n.StopAgent()
	before, err := os.ReadFile(record)
	must(t, errors.Join(err, os.Truncate(image, 9<<30)))
	n.Restart()
	mustGrow(9 << 30)

	// An agent was killed before it saved the record, and the grown filesystem has to be mounted again.
	n.StopAgent()
	must(t, errors.Join(os.WriteFile(record, before, 0o600), unix.Unmount(filepath.Join(copies[0], "merged"), 0)))
	n.Restart()
	m.AllowExec = true
	mustGrow(9 << 30)
	discardAll(p)
}

// withoutOverlay runs in the machine without modules.
func withoutOverlay(t *testing.T) {
	n := cowNode(t)
	n.MakeSharedDir("data", 0o755, "file")
	readOnly := grant.Mount{Kind: grant.KindSharedFolder, Source: "data", Target: "ro", Mode: grant.ReadOnly}
	mustLack := func(module string) {
		t.Helper()
		p := n.RunningPod("without-" + module)
		st := settle(p, copyOf("data", "copy"), readOnly)
		if st.Failed["copy"] != grant.CodePodUnsupported || !strings.Contains(st.Messages["copy"], "load the module "+module) {
			t.Errorf("without the module %s, the status is %+v", module, st)
		}
		reads(t, p.Ctr, "ro/file", "file\n")
	}
	mustLack("loop")
	must(t, loadModule(loopModule))
	mustLack("overlay")
}
