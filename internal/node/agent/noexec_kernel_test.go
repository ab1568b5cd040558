package agent_test

import (
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/gitserver"
)

func setNoExec(t *testing.T, mountPoint string) {
	t.Helper()
	must(t, unix.MountSetattr(unix.AT_FDCWD, mountPoint, 0, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOEXEC}))
}

// mayExecute returns EACCES for a file on a noexec mount.
func mayExecute(p *agenttest.Pod, file string) error {
	return unix.Access(filepath.Join(p.VolumePath(), file), unix.X_OK)
}

// Container-Optimized OS mounts /var with noexec.
func TestOnlyTheGrantDecidesWhetherFilesOnTheNodesDiskAreExecutable(t *testing.T) {
	t.Parallel()
	n := newGitNode(t, &gitserver.HTTPS{})
	enableCopyOnWrite(n.Node)
	p := n.RunningPod("pod")
	setNoExec(t, n.Dir) // It holds the agent's root and kubelet's directory.
	writable, forbidden, empty := n.repository("copy"), n.repository("forbidden"), scratch("empty")
	writable.Mode, writable.Size = grant.CopyOnWrite, grant.MinSize
	forbidden.AllowExec, empty.AllowExec = false, true
	parent := newWorkspace(n.Node, empty)
	mustMount(p, parent)
	must(t, p.Ctr.WriteFile(in+"empty/run.sh", []byte("#!/bin/sh\n"), 0o755))
	mustSnapshot(p, "empty", "script@1")
	ofSnapshot, fork := fromSnapshot(empty, "script@1"), forkFrom(n.Node, parent, "fork@f1")
	ofSnapshot.Target, fork.Target = "snapshot", "fork"
	mustMount(p, n.repository("read-only"), writable, forbidden, parent, ofSnapshot, fork)
	for _, target := range []string{"read-only", "copy", "empty", "snapshot", "fork"} {
		if err := mayExecute(p, target+"/run.sh"); err != nil {
			t.Errorf("%s is not executable: %v", target, err)
		}
	}
	wants(t, "executing without allow_exec", mayExecute(p, "forbidden/run.sh"), unix.EACCES)
}

func TestAVolumeKeepsItsNoexecAndTheStatusSaysSo(t *testing.T) {
	t.Parallel()
	n := newHolderNode(t)
	p, dir := n.RunningPod("pod"), newVolume(t, n)
	must(t, unix.Mount("volume", dir, "tmpfs", unix.MS_NOEXEC, "mode=0755")) // A later change would not reach the holder.
	setNoExec(t, n.SharedVolume)
	claim := volume("ada")
	claim.AllowExec = true
	p.NewHolder("a", claim).Start(dir)
	st := settle(p, claim, home("home/ada", "home"))
	for _, target := range []string{"data", "home"} {
		must(t, p.Ctr.WriteFile(in+target+"/run.sh", []byte("#!/bin/sh\n"), 0o755))
		wants(t, "executing in "+target, mayExecute(p, target+"/run.sh"), unix.EACCES)
		if st.State != grant.StateReady || !strings.Contains(st.Messages[target], "mounted noexec") {
			t.Errorf("the status of %s is %+v", target, st)
		}
	}
	writable := dataset("home/ada", "copy")
	writable.Mode, writable.Size, writable.AllowExec = grant.CopyOnWrite, grant.MinSize, true
	note := settle(p, writable).Messages["copy"]
	if err := mayExecute(p, "copy/run.sh"); err != nil || note != "" {
		t.Errorf("a copy, which is a filesystem of its own, has the note %q: %v", note, err)
	}
}
