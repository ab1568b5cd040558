package agent_test

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/nodeview"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/test/await"
)

func TestDescribeReportsTheNodeAndItsMounts(t *testing.T) {
	n := agenttest.NewNode(t)
	n.MakeSharedDir("home/ada", 0o755, "f")
	p := n.RunningPod("pod")
	p.Grant(home("home/ada", "ada"), dataset("none", "gone"))
	p.Reconcile()
	facts, pods := n.Agent.Describe(t.Context())
	want := nodeview.Facts{
		MountSetattr: true, KubeletPropagation: nodeview.Shared, RootPropagation: nodeview.Shared, KubeletFound: true,
		SharedVolume: nodeview.SharedVolume{Path: n.SharedVolume, Mounted: true, Filesystem: "tmpfs", Backing: nodeview.BackedByKernel, Responsive: true, IDMappable: true},
	}
	want.SharedVolume.Bytes, want.SharedVolume.Inodes = facts.SharedVolume.Bytes, facts.SharedVolume.Inodes // these depend on the machine's memory
	if !reflect.DeepEqual(facts, want) || facts.SharedVolume.Bytes.Free == 0 {
		t.Errorf("facts %+v\nwant  %+v", facts, want)
	}
	if len(pods) != 1 {
		t.Fatalf("%d Pods", len(pods))
	}
	got := pods[0]
	if got.UID != p.UID || got.Name != "pod" || got.Namespace != "sandboxes" || !got.Published || got.Tree != "tmpfs" || got.Leaked != 0 {
		t.Errorf("the Pod: %+v", got)
	}
	mount := nodeview.Mount{
		Target: "ada", Kind: grant.KindHome, Source: "home/ada", Mode: grant.ReadWrite, AllowExec: true, State: "mounted", Flags: "rw,nosuid,nodev",
	}
	if !reflect.DeepEqual(got.Mounts, []nodeview.Mount{mount}) {
		t.Errorf("mounts: %+v", got.Mounts)
	}
	if got.Status == nil || got.Status.State != grant.StateDegraded || got.Status.Failed["gone"] != grant.CodeMountFailed {
		t.Errorf("the status: %+v", got.Status)
	}
	p.Annotate(nil)
	p.Reconcile()
	tearDown(t, p)
}

func TestDescribeReportsMissingPropagation(t *testing.T) {
	n := agenttest.NewNodeWith(t, simnode.Options{Private: true})
	facts, pods := n.Agent.Describe(t.Context())
	if facts.KubeletPropagation != nodeview.Private || facts.RootPropagation != nodeview.Shared || !facts.MountSetattr || len(pods) != 0 {
		t.Errorf("facts %+v, pods %+v", facts, pods)
	}
}

// The agent's own mounts stay shared when the node's are made private, and reach
// no other namespace any more.
func TestANodeThatLaterMadeItsMountsPrivateIsNotReadyAndDescribeAgrees(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	wantFault := func(want bool) {
		t.Helper()
		must(t, n.Agent.Resync(t.Context()))
		facts, _ := n.Agent.Describe(t.Context())
		shared := facts.KubeletPropagation == nodeview.Shared && facts.RootPropagation == nodeview.Shared
		if fault := n.Agent.Fault(); shared == want || strings.Contains(fault, "is private, not shared") != want {
			t.Errorf("the fault is %q, and the node is described as %+v", fault, facts)
		}
	}
	private := false
	n.HostMounts = func() ([]mnt.Mount, error) {
		table, err := n.Table.List()
		for i := range table {
			if private {
				table[i].Peer = 0
			}
		}
		return table, err
	}
	n.Restart()
	wantFault(false)
	private = true
	wantFault(true)
	private = false
	wantFault(false)
	n.HostMounts = func() ([]mnt.Mount, error) { return nil, unix.EACCES }
	n.Restart()
	wantFault(false)
}

// A held mount is unmounted, so it does not keep the Pod in Terminating.
func TestAHeldMountIsReportedAsHeldAndNotAsLeaked(t *testing.T) {
	n := agenttest.NewNode(t)
	n.MakeSharedDir("home/ada", 0o755, "f")
	p := n.RunningPod("pod")
	p.Grant(home("home/ada", "ada"))
	p.MustReport(grant.StateReady, []string{"ada"}, nil)
	h, err := p.Ctr.Hold(simnode.DefaultMountPath + "/ada/f")
	must(t, err)
	p.Grant()
	p.Reconcile()
	_, pods := n.Agent.Describe(t.Context())
	if len(pods) != 1 || pods[0].Leaked != 0 || len(pods[0].Held) != 1 || pods[0].Held[0].Target != "ada" || pods[0].Held[0].Reason == "" {
		t.Errorf("%+v", pods)
	}
	if gauge := n.Metric("held"); gauge != 1 {
		t.Errorf("the gauge is %v", gauge)
	}
	must(t, p.Ctr.Drop(h))
	p.Annotate(nil)
	p.Reconcile()
	tearDown(t, p)
}

func TestAHungClaimDelaysDescribeByItsTimeoutAndCostsOneThread(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.StorageTimeout = shortTimeout
	s := serve(t, n.SharedVolume, rules{})
	n.Restart()
	facts, _ := n.Agent.Describe(t.Context())
	want := nodeview.SharedVolume{Path: n.SharedVolume, Mounted: true, Filesystem: "fuse.test", Backing: nodeview.BackedByProcess, Responsive: true}
	if facts.SharedVolume != want {
		t.Errorf("while it responds: %+v", facts.SharedVolume)
	}
	s.hang()
	for range 3 {
		facts, _ := n.Agent.Describe(t.Context())
		want.Responsive = false
		if facts.SharedVolume != want {
			t.Errorf("while it hangs: %+v", facts.SharedVolume)
		}
	}
	if lost := n.Budget.Abandoned(); lost != 1 {
		t.Errorf("%d threads are lost", lost)
	}
	s.resume()
	await.Until(t, "the thread is back", func() bool { return n.Budget.Abandoned() == 0 })
	want.Responsive = true
	if facts, _ := n.Agent.Describe(t.Context()); facts.SharedVolume != want {
		t.Errorf("when it responds again: %+v", facts.SharedVolume)
	}
}

// Readers decode the document: an empty list is one, and not null.
func TestAPodThatWasNeverReconciledHasAValidView(t *testing.T) {
	n := agenttest.NewNode(t)
	p := n.RunningPod("pod")
	p.Grant()
	p.Reconcile()
	for _, v := range n.Agent.Views() {
		b, err := json.Marshal(v)
		must(t, err)
		if v.UID == "" || v.Mounts == nil {
			t.Errorf("%s", b)
		}
	}
}
