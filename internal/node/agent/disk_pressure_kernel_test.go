package agent_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/gitserver"
)

// On a disk of smallDiskSize, kubelet evicts below 24 MiB. New mounts and caches leave admissionFloor, and
// snapshots writesFloor.
const smallDiskSize, admissionFloor, writesFloor = 160 * mebibyte, 64 * mebibyte, 44 * mebibyte

// newSmallNode returns a node with copies, repositories and the default threshold.
func newSmallNode(t *testing.T) *gitNode {
	t.Helper()
	n := newGitNode(t, &gitserver.HTTPS{})
	must(t, n.ResizeDisk(smallDiskSize, 2000))
	n.Overlay.Disk = &diskspace.Disk{Dir: n.Root, Threshold: diskspace.Threshold(15)}
	enableCopyOnWrite(n.Node)
	return n
}

func freeBytes(n *agenttest.Node) int64 {
	var disk unix.Statfs_t
	must(n.T, unix.Statfs(n.Root, &disk))
	return int64(disk.Bavail) * disk.Bsize
}

// leaveFree acts as the node's Pods and images, which use all of the disk but bytes.
func leaveFree(n *agenttest.Node, bytes int64) {
	n.T.Helper()
	file, err := os.Create(filepath.Join(n.Kubelet, "others"))
	must(n.T, err)
	defer file.Close()
	must(n.T, unix.Fallocate(int(file.Fd()), 0, 0, freeBytes(n)-bytes))
}

func incompressible(size int) string {
	content := make([]byte, size)
	_, _ = rand.Read(content)
	return string(content)
}

func TestConcurrentCopiesLeaveAMarginAboveKubeletsThreshold(t *testing.T) {
	t.Parallel()
	n := newSmallNode(t)
	p := n.RunningPod("pod")
	var copies []grant.Mount
	for i := range 10 {
		copies = append(copies, scratch(fmt.Sprint("s", i)))
	}
	st := settle(p, copies...)
	if free := freeBytes(n.Node); len(st.Mounted) != 5 || free < admissionFloor {
		t.Errorf("%d MiB are free, and the status is %+v", free/mebibyte, st)
	}
	for target, code := range st.Failed {
		for _, part := range []string{"16 MiB more", "of 160 MiB is free", "64 MiB must stay free", "evictionThreshold", "discard"} {
			if code != grant.CodeNoSpace || !strings.Contains(st.Messages[target], part) {
				t.Errorf("%s: %q lacks %q", code, st.Messages[target], part)
			}
		}
	}
}

func TestACopyKeepsWorkingOnANodeThatAdmitsNothing(t *testing.T) {
	t.Parallel()
	n := newSmallNode(t)
	p, other := n.RunningPod("pod"), n.RunningPod("other")
	mustMount(p, scratch("s"))
	write(p, "s/file", strings.Repeat("x", 6*mebibyte))
	leaveFree(n.Node, admissionFloor-mebibyte)
	storeSnapshot(n.Node, "fits@1", map[string]string{"file": strings.Repeat("x", 6*mebibyte)})
	mustRefuse(other, fromSnapshot(scratch("s"), "fits@1"), grant.CodeNoSpace, "no room for 7 MiB more")
	if found := unpackedSnapshots(n.Node); len(found) > 0 {
		t.Errorf("the node has unpacked %v", found)
	}

	leaveFree(n.Node, writesFloor-mebibyte)
	write(p, "s/file", incompressible(6*mebibyte))
	leaveFree(n.Node, mebibyte)
	reset(p, "s")
	p.MustReport(grant.StateReady, []string{"s"}, nil)
	mustRead(p, "s/file", "")
}

func TestACheckoutLeavesAMarginAboveKubeletsThreshold(t *testing.T) {
	t.Parallel()
	n := newSmallNode(t)
	many := map[string]string{}
	for i := range 1700 {
		many[fmt.Sprint(i)] = ""
	}
	p := n.RunningPod("pod")
	leaveFree(n.Node, admissionFloor+5*mebibyte)
	for reason, files := range map[string]map[string]string{
		"no room for 31 MiB more": {"zeros": strings.Repeat("\x00", 30*mebibyte)}, // before it is written
		"64 MiB must stay free":   {"large": incompressible(6 * mebibyte)},
		"too few inodes":          many,
	} {
		n.commit = n.repo.CommitFiles(strings.ReplaceAll(reason, " ", "-"), files)
		mustRefuse(p, n.repository("app"), grant.CodeNoSpace, reason)
	}
	n.commit = n.repo.CommitFiles("small", map[string]string{"file": incompressible(mebibyte)})
	mustMount(p, n.repository("app"))
}

// cacheUnused leaves an unused checkout and an unused snapshot of 4 MiB each on the node.
func cacheUnused(n *gitNode, p *agenttest.Pod, name string) {
	n.T.Helper()
	n.commit = n.repo.CommitFiles(name, map[string]string{"file": incompressible(2 * mebibyte)})
	mustMount(p, n.repository("app"))
	storeSnapshot(n.Node, name+"@"+name, map[string]string{"file": incompressible(4 * mebibyte)})
	mustKeepOnly(p, fromSnapshot(scratch("copied"), name+"@"+name))
	mustKeepOnly(p)
}

func TestUnusedCachesGiveWayToCopiesAndToPods(t *testing.T) {
	t.Parallel()
	n := newSmallNode(t)
	p, reader := n.RunningPod("pod"), n.RunningPod("reader")
	mustMount(reader, n.repository("app"))
	cached := func() int { return len(n.checkouts()) - 1 + len(unpackedSnapshots(n.Node)) }

	cacheUnused(n, p, "1")
	leaveFree(n.Node, admissionFloor+grant.MinSize-10*mebibyte) // the checkout, the snapshot and its pack
	hopeless := scratch("s")
	hopeless.Size *= 2
	mustRefuse(p, hopeless, grant.CodeNoSpace, "no room for 32 MiB more")
	if cached() != 2 {
		t.Errorf("a copy that cannot fit left %d cache entries", cached())
	}
	mustMount(p, scratch("s"))
	mustKeepOnly(p)

	leaveFree(n.Node, smallDiskSize-mebibyte)
	cacheUnused(n, p, "2")
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { n.Overlay.Disk.Run(ctx) })
	defer running.Wait()
	defer stop()
	leaveFree(n.Node, writesFloor)
	await.Until(n.T, "the caches are evicted", func() bool { return cached() == 0 })
	mustRead(reader, "app/README.md", "read me\n")
}
