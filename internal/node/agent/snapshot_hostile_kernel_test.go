package agent_test

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/datalayer/node-mounts/grant"
)

// A snapshot is unpacked on the node's own disk, which is not mounted with nosuid.
func TestASnapshotPutsNoSetUIDProgramOnTheNode(t *testing.T) {
	t.Parallel()
	n := newCopyNode(t)
	p := n.RunningPod("pod")
	mustMount(p, newWorkspace(n, scratch("s")))
	write(p, "s/program", "code")
	must(t, os.Chmod(pathIn(p, "s/program"), 0o755|fs.ModeSetuid|fs.ModeSetgid))
	mustSnapshot(p, "s", "a@1")
	mustKeepOnly(p, fromSnapshot(scratch("copied"), "a@1"))

	var modes []fs.FileMode
	must(t, filepath.Walk(unpackedSnapshots(n)[0], func(_ string, info fs.FileInfo, err error) error {
		if err == nil && info.Name() == "program" {
			modes = append(modes, info.Mode())
		}
		return err
	}))
	if len(modes) != 1 || modes[0] != 0o755 {
		t.Errorf("on the node, the program has the modes %v", modes)
	}
}

// Tiny files take a block each on the disk, so the size in the store does not predict the space that they need.
func TestASnapshotIsNotUnpackedIntoTheMarginAboveKubeletsThreshold(t *testing.T) {
	t.Parallel()
	n := newSmallNode(t)
	p := n.RunningPod("pod")
	files := map[string]string{}
	for i := range 800 {
		files[fmt.Sprint(i)] = "x"
	}
	storeSnapshot(n.Node, "a@1", files)

	leaveFree(n.Node, admissionFloor+2*mebibyte)
	mustRefuse(p, fromSnapshot(scratch("copied"), "a@1"), grant.CodeNoSpace, "no room for")
	if unpacked, free := unpackedSnapshots(n.Node), freeBytes(n.Node); len(unpacked) > 0 || free < admissionFloor {
		t.Errorf("the node has unpacked %v, and %d MiB are free", unpacked, free/mebibyte)
	}
}
