package main

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/dev/simnode"
	"github.com/datalayer/node-mounts/internal/node/agent"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/agentcmd"
	"github.com/datalayer/node-mounts/internal/plan"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// ran is the result of a command line.
type ran struct {
	status   int
	out, err string
}

func run(t *testing.T, args ...string) ran {
	t.Helper()
	var out, errs strings.Builder
	status := agentcmd.Main("test", args, &out, &errs)
	return ran{status, out.String(), errs.String()}
}

// node is a node whose agent works in this boot, as the command does.
func node(t *testing.T) *agenttest.Node {
	t.Helper()
	n := agenttest.NewNode(t)
	boot, err := agentcmd.BootID("/proc")
	must(t, err)
	n.BootID = boot
	n.Restart()
	return n
}

// grantedTargets is a running Pod with a home folder, that has a file in it, and a dataset.
func grantedTargets(t *testing.T, n *agenttest.Node, name string) *agenttest.Pod {
	t.Helper()
	uid := fmt.Sprintf("5f0c3f1e-2d6a-4c55-9e0e-%012x", rand.Uint64N(1<<48))
	n.API.Put(plan.Pod{
		UID: uid, Namespace: "sandboxes", Name: name, Node: agenttest.NodeName, HostUsers: true,
		Volume:       &plan.Volume{Memory: true},
		VolumeMounts: []plan.VolumeMount{{Container: "runtime", Path: simnode.DefaultMountPath, HostToContainer: true}},
	})
	p := &agenttest.Pod{Pod: n.Node.NewPod(uid), N: n}
	must(t, p.SetUpVolume(false))
	p.Start(simnode.ContainerOptions{})
	n.MakeSharedDir("home/"+name, 0o777, "notes")
	n.MakeSharedDir("datasets/"+name, 0o755, "notes")
	p.Grant(
		grant.Mount{Kind: grant.KindHome, Source: "home/" + name, Target: "home", AllowExec: true},
		grant.Mount{Kind: grant.KindSharedFolder, Source: "datasets/" + name, Target: "data", Mode: grant.ReadOnly},
	)
	p.MustReport(grant.StateReady, []string{"data", "home"}, nil)
	return p
}

// die ends the agent, then the Pod's containers, then the Pod, so that kubelet cannot
// tear down the volume.
func die(t *testing.T, n *agenttest.Node, p *agenttest.Pod) {
	t.Helper()
	n.StopAgent()
	must(t, p.Ctr.Stop())
	n.API.Delete(p.UID)
	if how, err := p.TearDownVolume(); how != "tmpfs" || !errors.Is(err, unix.EBUSY) {
		t.Fatalf("kubelet took the branch %q: %v", how, err)
	}
}

func recovers(t *testing.T, n *agenttest.Node, args ...string) ran {
	t.Helper()
	return run(t, append([]string{"recover", "--root", n.Root, "--kubelet-dir", n.Kubelet}, args...)...)
}

func TestRecoverFreesAStuckPodAndIsIdempotent(t *testing.T) {
	n := node(t)
	p := grantedTargets(t, n, "ada")
	other := grantedTargets(t, n, "bob")
	die(t, n, p)
	got := recovers(t, n, "sandboxes/ada")
	want := fmt.Sprintf(`MOUNT   RESULT      DETAIL
data    unmounted   datasets/ada
home    unmounted   home/ada
Pod sandboxes/ada (%s) has no mounts left on this node. kubelet removes the volume on its next retry.
`, p.UID)
	if got.status != 0 || got.out != want || strings.Count(got.err, "\n") != 2 {
		t.Errorf("%+v, want\n%s", got, want)
	}
	if strings.Count(got.err, `"msg":"audit","action":"unmount","node":"`+agenttest.NodeName+`"`) != 2 || !strings.Contains(got.err, `"source":"home/ada"`) {
		t.Errorf("the audit lines are\n%s", got.err)
	}
	if how, err := p.TearDownVolume(); how != "tmpfs" || err != nil {
		t.Errorf("kubelet took the branch %q: %v", how, err)
	}
	if _, err := os.Lstat(p.VolumePath()); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the volume is there: %v", err)
	}
	if b, err := os.ReadFile(filepath.Join(n.SharedVolume, "home/ada/notes")); err != nil || string(b) != "notes\n" {
		t.Errorf("the home folder has %q, %v", b, err)
	}

	// By its uid there is nothing left to do, which is what was wanted. A name that
	// is not known may be mistyped.
	if got := recovers(t, n, p.UID); got.status != 0 || !strings.HasPrefix(got.out, "Pod "+p.UID+" has no mounts left") {
		t.Errorf("%+v", got)
	}
	got = recovers(t, n, "ada")
	if got.status != 1 || got.out != "" || got.err != fmt.Sprintf("error: \"ada\": %v\nhint: Pods on this node: sandboxes/bob (%s); a recovered Pod can only be named by its UID\n", agent.ErrUnknownPod, other.UID) {
		t.Errorf("%+v", got)
	}

	// The other Pod has lost nothing, and the next agent goes on with it.
	n.Restart()
	other.MustReport(grant.StateReady, []string{"data", "home"}, nil)
	if b, err := other.Ctr.ReadFile(simnode.DefaultMountPath + "/home/notes"); err != nil || string(b) != "notes\n" {
		t.Errorf("the other Pod reads %q, %v", b, err)
	}
}

func TestRecoverRefusesWhileTheAgentRuns(t *testing.T) {
	n := node(t)
	p := grantedTargets(t, n, "ada")
	got := recovers(t, n, p.UID, "--force")
	if got.status != 1 || !strings.HasPrefix(got.err, "error: the agent of this node is running: ") || !strings.Contains(got.err, "\nhint: the agent releases deleted Pods itself") {
		t.Errorf("%+v", got)
	}
	p.MustHaveStatus(grant.StateReady, []string{"data", "home"}, nil)
	if _, err := p.Ctr.ReadFile(simnode.DefaultMountPath + "/home/notes"); err != nil {
		t.Error(err)
	}
}

func TestRecoverUnmountsFromARunningPodOnlyWithForce(t *testing.T) {
	n := node(t)
	p := grantedTargets(t, n, "ada")
	h, err := p.Ctr.Hold(simnode.DefaultMountPath + "/home/notes")
	must(t, err)
	n.StopAgent()
	got := recovers(t, n, "ada")
	if got.status != 1 || got.out != "" || !strings.Contains(got.err, agent.ErrInUse.Error()) || !strings.Contains(got.err, "hint: stop them through the container runtime") {
		t.Errorf("%+v", got)
	}
	if _, err := p.Ctr.ReadFile(simnode.DefaultMountPath + "/data/notes"); err != nil {
		t.Error(err)
	}
	got = recovers(t, n, "ada", "--force", "--verbose")
	if got.status != 1 || strings.Count(got.out, " unmounted ") != 2 || strings.Count(got.out, "\nhome ") != 2 || strings.Count(got.out, " held ") != 1 ||
		strings.Contains(got.out, "still mounted") || strings.Contains(got.out, "no mounts left") {
		t.Errorf("%+v", got)
	}
	if !strings.Contains(got.err, "error: sandboxes/ada ("+p.UID+"): 1 of its mounts may still be held by a process\n") || !strings.Contains(got.err, "level=ERROR") {
		t.Errorf("unexpected error output:\n%s", got.err)
	}
	must(t, p.Ctr.Drop(h))
	must(t, p.Ctr.Stop())
	if got := recovers(t, n, "ada"); got.status != 0 {
		t.Errorf("after the mount was released: %+v", got)
	}
	if how, err := p.TearDownVolume(); how != "tmpfs" || err != nil {
		t.Errorf("kubelet took the branch %q: %v", how, err)
	}
}

func TestRecoverListsTheMountsThatKeepAVolumeBusy(t *testing.T) {
	n := node(t)
	p := grantedTargets(t, n, "ada")
	die(t, n, p)
	foreign := filepath.Join(p.VolumePath(), "home", "foreign")
	must(t, os.Mkdir(foreign, 0o755))
	must(t, unix.Mount("other", foreign, "tmpfs", 0, ""))
	got := recovers(t, n, "ada")
	if got.status != 1 || !strings.Contains(got.out, foreign+" ") || !strings.Contains(got.out, "still mounted") ||
		!strings.Contains(got.err, "something is still mounted") || !strings.Contains(got.err, "hint: stop the process that keeps it busy") {
		t.Errorf("%+v", got)
	}
	must(t, unix.Unmount(foreign, 0))
	if got := recovers(t, n, "ada"); got.status != 0 {
		t.Errorf("%+v", got)
	}
	if how, err := p.TearDownVolume(); how != "tmpfs" || err != nil {
		t.Errorf("kubelet took the branch %q: %v", how, err)
	}
}

func TestRecoverRejectsAmbiguousPodsAndInvalidPaths(t *testing.T) {
	n := node(t)
	one, two := grantedTargets(t, n, "ada"), grantedTargets(t, n, "ada")
	die(t, n, one)
	got := recovers(t, n, "ada")
	if got.status != 1 || !strings.Contains(got.err, `error: "ada" is the name of 2 Pods`) || !strings.Contains(got.err, one.UID) || !strings.Contains(got.err, two.UID) {
		t.Errorf("%+v", got)
	}
	if got := recovers(t, n, one.UID); got.status != 0 {
		t.Errorf("%+v", got)
	}
	for name, c := range map[string]struct {
		args    []string
		status  int
		wantErr string
	}{
		"no Pod":                       {[]string{"recover"}, 2, "takes exactly one POD"},
		"a folder without a journal":   {[]string{"recover", "ada", "--root", n.Dir + "/mistyped"}, 1, agent.ErrNoAgent.Error()},
		"a folder that is none":        {[]string{"recover", "ada", "--root", "relative"}, 2, "must be an absolute"},
		"a kubelet folder that is odd": {[]string{"recover", "ada", "--root", n.Root, "--kubelet-dir", "/"}, 2, "other than /"},
	} {
		got := run(t, c.args...)
		if got.status != c.status || !strings.Contains(got.err, c.wantErr) || !strings.Contains(got.err, "\nhint: ") {
			t.Errorf("%s: %+v", name, got)
		}
	}
	if _, err := os.Lstat(n.Dir + "/mistyped"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a folder was made: %v", err)
	}
}
