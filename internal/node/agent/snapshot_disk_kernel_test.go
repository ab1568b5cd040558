package agent_test

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/soak"
)

// diskOfDirectories returns what a tree of directories takes on ext4, which gives each a block. The node of a test may
// have a filesystem that does not.
func diskOfDirectories(t *testing.T, root string) (bytes int64) {
	t.Helper()
	must(t, filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		var st syscall.Stat_t
		must(t, err)
		must(t, syscall.Lstat(path, &st))
		bytes += max(st.Blocks*512, 4096)
		return nil
	}))
	return bytes
}

//soak:also workspaces
func TestASnapshotReportsAllThatItsCopiesTakeOnTheNode(t *testing.T) {
	t.Parallel()
	rounds, directories := soak.Size(3, 7), soak.Size(1000, 8000)
	n := newCopyNode(t)
	p, entry := n.RunningPod("pod"), scratch("s")
	entry.Size = soak.Size[int64](grant.MinSize, 48*mebibyte)
	mustMount(p, newWorkspace(n, entry))
	for round := range rounds {
		for i := range directories {
			must(t, os.Mkdir(pathIn(p, fmt.Sprint("s/", round, "-", i)), 0o755))
		}
		ref := fmt.Sprint("round@", round)
		stored := mustSnapshot(p, "s", ref).Newest()
		mustKeepOnly(p, newWorkspace(n, fromSnapshot(entry, ref)))
		unpacked, _ := filepath.Glob(filepath.Join(n.Overlay.Root, "snapshots/ready", stored.Root.String()[len("sha256:"):]+".*"))
		if len(unpacked) != 1 {
			t.Fatalf("the node has unpacked %v for %+v", unpacked, stored)
		}
		if used := diskOfDirectories(t, unpacked[0]+"/tree"); used > stored.DiskBytes {
			t.Fatalf("after %d rounds, a copy takes %d bytes, and the snapshot is %+v", round+1, used, stored)
		}
	}
}

func TestASnapshotThatTakesMoreThanItsRecordSaysIsNotUnpacked(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	storeSnapshot(n, "a@1", map[string]string{"file": "content"})
	changeRecord(n, "a@1", func(head *records.Record) { head.Checkpoints[0].DiskBytes-- })
	mustRefuse(p, fromSnapshot(scratch("s"), "a@1"), grant.CodeSnapshotRefused, "damaged")
}

func TestARetainedSnapshotGivesNoNewCopyAndKeepsItsOwn(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, copied := n.RunningPod("pod"), fromSnapshot(scratch("s"), "a@1")
	storeSnapshot(n, "a@1", map[string]string{"file": "content"})
	mustMount(p, copied)
	mustRefuse(n.RunningPod("renamed"), fromSnapshot(scratch("s"), "b@1"), grant.CodeSnapshotRefused, "no snapshot b")
	must(t, inStore(n, "a@1").Retain(t.Context()))
	mustRefuse(n.RunningPod("late"), copied, grant.CodeSnapshotRefused, "has been deleted")
	mustMount(p)
	mustMount(p, copied)
	mustRead(p, "s/file", "content")
}

func TestTheTemporaryFilesOfASaveTakeAtMostTheSizeAgain(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p, m := n.RunningPod("pod"), workspaceOf(n, scratch("w"))
	mustMount(p, m)
	disk := storeVolume{t: t, dir: n.Root}
	before, peak := disk.used(), disk.watch()
	// These take 48 MB, if each name repeats the target.
	replaceContent(t, filepath.Join(p.VolumePath(), "w/files"), 3, waysToInflateASave()["hard links to long symlinks"])
	mustSave(p, "w")
	write(p, "w/file", "final")
	suspend(p)
	if grown := peak() - before; grown > m.Size {
		t.Errorf("saving a workspace of %d bytes has taken %d more on the node", m.Size, grown)
	}
}
