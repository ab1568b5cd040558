package agent_test

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
)

// mountAndHold replaces the Pod's mounts by count new ones, and keeps each of them open.
func mountAndHold(p *agenttest.Pod, prefix string, count int, mount func(target string) grant.Mount) {
	p.N.T.Helper()
	var mounts []grant.Mount
	for i := range count {
		mounts = append(mounts, mount(fmt.Sprint(prefix, i)))
	}
	settle(p, mounts...)
	for _, m := range mounts {
		_, err := p.Ctr.Hold(in + m.Target)
		must(p.N.T, err)
	}
}

func TestAPodCannotCollectHeldMounts(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.Policy.MaxPerPod = 3
	n.Restart()
	p := n.RunningPod("pod")
	ownHome := func(target string) grant.Mount { return home("h/"+target, target) }
	mountAndHold(p, "a", 3, ownHome)
	mountAndHold(p, "b", 1, ownHome)
	mustRefuse(p, ownHome("c"), grant.CodeHeld, "too many revoked mounts")
	mustMount(n.RunningPod("other"), home("h/other", "other"))
	must(t, p.Ctr.Stop())
	p.Start(simnode.ContainerOptions{})
	p.AwaitStatus(isReady)
}

func TestAPodCannotCollectHeldCopies(t *testing.T) {
	t.Parallel()
	p := newCopyNode(t).RunningPod("pod")
	mountAndHold(p, "s", 9, scratch)
	mustRefuse(p, scratch("next"), grant.CodeHeld, "too many revoked mounts")
	if st := settle(p, home("h/u1", "u1")); len(st.Mounted) != 1 {
		t.Errorf("a home folder needs no disk, but the status is %+v", st)
	}
}

func TestSecretsThatWereRevokedInUseCountTowardThePodsLimit(t *testing.T) {
	t.Parallel()
	p := newSecretPod(t)
	p.put("a", strings.Repeat("x", 1<<20))
	mountAndHold(p.Pod, "k", 15, keysMount)
	mustRefuse(p.Pod, keysMount("next"), grant.CodeMountFailed, "would exceed 16 MiB")
}

func TestAPodCannotCollectProcessesThatAreStopping(t *testing.T) {
	n := newProcessNode(t)
	n.folder("bucket")
	p := n.RunningPod("pod")
	var mounts []grant.Mount
	for i := range 8 {
		mounts = append(mounts, bucketGrant("bucket", fmt.Sprint("b", i), grant.ReadWrite))
	}
	mustMount(p, mounts...)
	var pids []int
	for _, m := range mounts {
		pids = append(pids, n.supervisor.PID(p.UID+"/"+m.Target))
		pause(t, pids[len(pids)-1])
	}
	p.Grant(bucketGrant("bucket", "next", grant.ReadWrite))
	p.Reconcile()
	n.running("bucket", grant.ReadWrite)
	if p.Reconcile(); p.Status() != nil || len(n.supervisor.Children()) != 9 {
		t.Errorf("%d processes run, and the status is %+v", len(n.supervisor.Children()), p.Status())
	}
	for _, pid := range pids {
		must(t, unix.Kill(pid, unix.SIGCONT))
	}
	p.AwaitStatus(isReady)
}
