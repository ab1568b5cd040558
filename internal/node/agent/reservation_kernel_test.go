package agent_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/statusfile"
	"github.com/datalayer/node-mounts/internal/linux/diskspace"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/plan"
)

// reserve sets the annotation of a pooled Pod that requests 64 MiB, and returns the problem in its status file.
func reserve(p *agenttest.Pod, size string) (problem string) {
	p.N.T.Helper()
	p.N.API.Update(p.UID, func(api *plan.Pod) { api.Pooled, api.Reserve, api.EphemeralStorage = true, &size, 64*mebibyte })
	p.Reconcile()
	status, err := statusfile.Read(p.VolumePath())
	must(p.N.T, err)
	return status.Unreserved
}

func wantReserved(p *agenttest.Pod, mebibytes int64) {
	p.N.T.Helper()
	var got int64
	if info, err := os.Stat(filepath.Join(p.N.Overlay.Root, "reserved", p.UID)); err == nil {
		got = info.Size()
	}
	if got != mebibytes*mebibyte {
		p.N.T.Fatalf("%d bytes are left of the reservation, want %d MiB", got, mebibytes)
	}
}

// restartWithoutMemory replaces the agent together with what its Disk knows.
func restartWithoutMemory(n *agenttest.Node) {
	n.Overlay.Disk = &diskspace.Disk{Dir: n.Root, Threshold: diskspace.Threshold(15)}
	n.Restart()
}

func TestAReservationServesItsPodAloneOnAFullDisk(t *testing.T) {
	t.Parallel()
	n := newSmallNode(t)
	p, other := n.RunningPod("pod"), n.RunningPod("other")
	if problem := reserve(p, "48Mi"); problem != "" {
		t.Fatal(problem)
	}
	leaveFree(n.Node, writesFloor-4*mebibyte)
	restartWithoutMemory(n.Node)
	mustRefuse(other, scratch("s"), grant.CodeNoSpace, "no room")

	mustMount(p, scratch("s"))
	wantReserved(p, 32)
	write(p, "s/file", strings.Repeat("x", 6*mebibyte))
	storeSnapshot(n.Node, "a@1", map[string]string{"file": strings.Repeat("x", 6*mebibyte)})
	wantReserved(p, 32)
	mustKeepOnly(p)
	wantReserved(p, 48)

	double := scratch("s")
	double.Size *= 2
	mustMount(p, double)
	wantReserved(p, 16)
	mustMount(p, scratch("s"))
	reset(p, "s")
	wantReserved(p, 32)

	mustKeepOnly(p)
	mustMount(p, fromSnapshot(scratch("copied"), "a@1"), copyOf(n.repository("app")))
	if st := settle(p, fromSnapshot(scratch("copied"), "a@1"), copyOf(n.repository("app")), scratch("beyond")); st.Failed["beyond"] != grant.CodeNoSpace {
		t.Errorf("the bases took nothing of the reservation: %+v", st)
	}
	if free := freeBytes(n.Node); free < writesFloor-5*mebibyte {
		t.Errorf("the Pod took space beyond its reservation: %d MiB are free", free/mebibyte)
	}
}

func TestAPodWaitsForItsReservationWithAReason(t *testing.T) {
	t.Parallel()
	n, events := newSmallNode(t), &recordedEvents{}
	n.Events = events
	n.Restart()
	p := n.RunningPod("pod")
	leaveFree(n.Node, admissionFloor+20*mebibyte)
	for size, reason := range map[string]string{"lots": "annotation is invalid", "65Mi": "must request at least", "32Mi": "no room for 32 MiB"} {
		if problem := reserve(p, size); !strings.Contains(problem, reason) || p.Reconcile() == 0 {
			t.Errorf("%s: the problem is %q, want %q and a retry", size, problem, reason)
		}
		if strings.Count(events.String(), reason) != 1 {
			t.Errorf("the Events are:\n%s", events)
		}
		wantReserved(p, 0)
	}
	leaveFree(n.Node, smallDiskSize-mebibyte)
	if problem := reserve(p, "32Mi"); problem != "" {
		t.Error(problem)
	}
	reserve(p, "65Mi")
	wantReserved(p, 32)
}

func TestAReservationEndsWithItsPodAlsoWhileNoAgentRuns(t *testing.T) {
	t.Parallel()
	n := newSmallNode(t)
	p := n.NewPod("pod") // it never gets a tree or a journal record
	n.API.Update(p.UID, func(api *plan.Pod) { api.Pooled, api.Reserve, api.EphemeralStorage = true, new("32Mi"), 32*mebibyte })
	p.Reconcile()
	wantReserved(p, 32)
	n.StopAgent()
	n.API.Delete(p.UID)
	restartWithoutMemory(n.Node)
	p.Reconcile()
	wantReserved(p, 0)
}
