package hostinfo

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/linux/mnt/mnttest"
	"github.com/datalayer/node-mounts/test/await"
)

func TestBackingIsInferredFromTypeAndSource(t *testing.T) {
	for _, c := range []struct {
		fstype, source string
		want           nodeview.Backing
	}{
		{"ext4", "/dev/nvme1n1", nodeview.BackedByKernel},
		{"xfs", "/dev/sdb", nodeview.BackedByKernel},
		{"tmpfs", "tmpfs", nodeview.BackedByKernel},
		{"ceph", "10.0.0.1:6789:/", nodeview.BackedByKernel},
		{"lustre", "10.0.0.1@tcp:/fs", nodeview.BackedByKernel},
		{"virtiofs", "hostshare", nodeview.BackedByKernel},
		{"fusectl", "fusectl", nodeview.BackedByKernel},
		{"fuse", "s3fs", nodeview.BackedByProcess},
		{"fuseblk", "/dev/sdc1", nodeview.BackedByProcess},
		{"fuse.juicefs", "JuiceFS:home", nodeview.BackedByProcess},
		{"fuse.glusterfs", "server:/volume", nodeview.BackedByProcess},
		{"nfs4", "fs-1.efs.example.org:/", nodeview.BackedByKernel},
		{"nfs", "10.1.2.3:/export", nodeview.BackedByKernel},
		{"nfs4", "[2001:db8::1]:/export", nodeview.BackedByKernel},
		{"nfs4", "localhost.example.org:/export", nodeview.BackedByKernel},
		{"nfs4", "127.0.0.1:/", nodeview.BackedByProcess},
		{"nfs4", "127.4.5.6:/a:/b", nodeview.BackedByProcess},
		{"nfs4", "[::1]:/export", nodeview.BackedByProcess},
		{"nfs4", "::1:/export", nodeview.BackedByProcess},
		{"nfs", "localhost:/export", nodeview.BackedByProcess},
		{"cifs", "//127.0.0.1/share", nodeview.BackedByProcess},
		{"cifs", "//server/share", nodeview.BackedByKernel},
		{"9p", "hostshare", nodeview.BackingUnknown},
		{"9p", "127.0.0.1", nodeview.BackedByProcess},
		{"9p", "/run/server.sock", nodeview.BackedByProcess},
		{"ext4", "/dev/nbd0", nodeview.BackedByProcess},
		{"overlay", "overlay", nodeview.BackingUnknown},
		{"autofs", "systemd-1", nodeview.BackingUnknown},
	} {
		if got := Backing(mnt.Mount{FSType: c.fstype, Source: c.source}); got != c.want {
			t.Errorf("%s of %s: %s, want %s", c.fstype, c.source, got, c.want)
		}
	}
}

func table(t *testing.T, lines string) []mnt.Mount {
	t.Helper()
	mounts, err := mnt.ParseMountinfo(strings.NewReader(lines))
	if err != nil {
		t.Fatal(err)
	}
	return mounts
}

func TestPropagationIsThatOfTheCoveringMount(t *testing.T) {
	mounts := table(t, `1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw
2 1 8:2 / /var rw - ext4 /dev/sda2 rw
3 2 8:1 /k /var/lib/kubelet rw shared:1 - ext4 /dev/sda1 rw
4 1 8:3 / /slave rw master:1 - ext4 /dev/sda3 rw
5 1 8:4 / /both rw shared:7 master:1 - ext4 /dev/sda4 rw
`)
	for p, want := range map[string]nodeview.Propagation{
		"/etc": nodeview.Shared, "/var/lib": nodeview.Private, "/var/lib/kubelet": nodeview.Shared, "/var/lib/kubelet/pods": nodeview.Shared,
		"/var/lib/kubelet2": nodeview.Private, "/slave/x": nodeview.Slave, "/both": nodeview.Shared,
	} {
		if got := Propagation(mounts, nil, p); got != want {
			t.Errorf("%s: %s, want %s", p, got, want)
		}
	}
	if got := Propagation(nil, nil, "/etc"); got != nodeview.Unknown {
		t.Errorf("without a table: %s", got)
	}
}

func TestARootThatKubeletHasLeftOnTheBootDiskIsNoticed(t *testing.T) {
	boot, ssd := mnt.Mount{Point: "/", Dev: mnt.Dev{Major: 259}}, mnt.Mount{Dev: mnt.Dev{Major: 9}}
	for _, c := range []struct {
		root, kubelet mnt.Mount
		want          bool
	}{{boot, boot, false}, {boot, ssd, true}, {ssd, ssd, false}, {ssd, boot, false}} {
		c.root.Point, c.kubelet.Point = "/var/lib/agent", "/var/lib/kubelet"
		c.root.ID, c.kubelet.ID = 1, 2
		n := Node{Host: []mnt.Mount{boot}, Mounts: []mnt.Mount{c.root, c.kubelet}, Root: c.root.Point, Kubelet: c.kubelet.Point}
		if got := n.rootIsLeftOnBootDisk(); got != c.want {
			t.Errorf("got %v for the root on %v and kubelet on %v", got, c.root.Dev, c.kubelet.Dev)
		}
	}
}

func TestKubeletIsFoundByItsPodsDirectory(t *testing.T) {
	node := t.TempDir()
	if err := errors.Join(
		os.MkdirAll(filepath.Join(node, "kubelet/pods"), 0o755),
		os.WriteFile(filepath.Join(node, "pods"), nil, 0o600),
	); err != nil {
		t.Fatal(err)
	}
	for kubelet, want := range map[string]bool{"kubelet": true, "": false, "none": false} {
		n := Node{Kubelet: filepath.Join(node, kubelet), Budget: &deadline.Budget{}}
		if got := n.kubeletFound(t.Context()); got != want {
			t.Errorf("%s: %v", kubelet, got)
		}
	}
}

// stuck is a table on which a look at a place hangs until it is closed, as a claim's
// server may.
type stuck struct {
	mnt.Table
	until chan struct{}
}

func (s stuck) Stat(dir *beneath.Dir) (mnt.DirInfo, error) {
	<-s.until
	return s.Table.Stat(dir)
}

func TestAHungClaimCostsOneThreadHoweverOftenItIsProbed(t *testing.T) {
	claim := t.TempDir()
	hanging := make(chan struct{})
	budget := &deadline.Budget{}
	n := Node{
		Table: mnttest.New(), SharedVolume: claim, Mounts: table(t, "1 0 8:1 / "+claim+" rw - fuse.test storage rw\n"), Kubelet: "/none",
		Timeout: 20 * time.Millisecond, Budget: budget,
	}
	n.Table = stuck{n.Table, hanging}
	for range 5 {
		f := Gather(t.Context(), n)
		if f.SharedVolume.Responsive || !f.SharedVolume.Mounted || f.SharedVolume.Filesystem != "fuse.test" || f.SharedVolume.Backing != nodeview.BackedByProcess {
			t.Errorf("%+v", f.SharedVolume)
		}
	}
	if got := budget.Abandoned(); got != 1 {
		t.Errorf("%d threads are lost", got)
	}
	close(hanging)
	await.Until(t, "the thread has returned", func() bool { return budget.Abandoned() == 0 })
}

func TestAFreeCountAboveTheTotalMeansNoLimit(t *testing.T) {
	if got := capacity(1234, math.MaxUint64, 1); got != (nodeview.Capacity{}) {
		t.Errorf("the inodes of CephFS: %+v", got)
	}
}
