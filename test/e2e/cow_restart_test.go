package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/loopdevices"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/soak"
)

// From linux/fs.h.
const fiFreeze, fiThaw = 0xc0045877, 0xc0045878

// pausedSave is the first requested save of a workspace, whose watchdog (package fsfreeze) is about to freeze the copy.
// It waits for the lock on the upper directory, which the test holds.
type pausedSave struct {
	workspace grant.Mount
	upper     *os.File
	watchdog  string // its PID
}

func (w *cowWorld) pauseSave(t *testing.T, p *corev1.Pod, workspace grant.Mount) (s pausedSave) {
	t.Helper()
	var err error
	s.upper, err = os.Open(filepath.Join(w.copyDir(t, p), "disk/upper"))
	must(t, err)
	t.Cleanup(func() {
		_ = unix.IoctlSetInt(int(s.upper.Fd()), fiThaw, 0) // a node with a frozen writer cannot be stopped
		s.upper.Close()
	})
	var st unix.Stat_t
	must(t, errors.Join(unix.Fstat(int(s.upper.Fd()), &st), unix.Flock(int(s.upper.Fd()), unix.LOCK_EX)))
	s.workspace = workspace
	w.mustKubectl(t, "patch", "workspace", workspaceName(workspace), "--type=merge", "-p", `{"spec": {"saveRequest": 1}}`)

	inode := fmt.Sprintf("%02x:%02x:%d", unix.Major(st.Dev), unix.Minor(st.Dev), st.Ino)
	must(t, node.Until(within(t, 2*time.Minute), "the watchdog", func(context.Context) error {
		locks, err := os.ReadFile("/proc/locks")
		for line := range strings.Lines(string(locks)) { // "1: -> FLOCK ADVISORY WRITE PID INODE 0 EOF"
			if f := strings.Fields(line); len(f) > 6 && f[1] == "->" && f[6] == inode {
				s.watchdog = f[5]
				return nil
			}
		}
		return errors.Join(errors.New("no process waits for the lock"), err)
	}))
	return s
}

func (s pausedSave) resume(t *testing.T) {
	t.Helper()
	must(t, unix.Flock(int(s.upper.Fd()), unix.LOCK_UN))
}

// resumeUntilFrozen needs an agent that is stopped, and so leaves the watchdog's response in the pipe.
func (s pausedSave) resumeUntilFrozen(t *testing.T) {
	t.Helper()
	pipe, err := unix.Open("/proc/"+s.watchdog+"/fd/1", unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	must(t, err)
	defer unix.Close(pipe)
	s.resume(t)
	must(t, node.Until(within(t, time.Minute), "the freeze", func(context.Context) error {
		if n, err := unix.IoctlGetInt(pipe, unix.TIOCINQ); n == 0 {
			return errors.Join(errors.New("the watchdog has not responded"), err)
		}
		return nil
	}))
	if err := unix.IoctlSetInt(int(s.upper.Fd()), fiFreeze, 0); !errors.Is(err, unix.EBUSY) {
		t.Fatalf("the copy is not frozen: FIFREEZE returns %v", err)
	}
}

// signalContainer has the runtime send a signal to a Pod's first container.
func (w *cowWorld) signalContainer(t *testing.T, p *corev1.Pod, flags ...string) {
	t.Helper()
	id := strings.TrimPrefix(p.Status.ContainerStatuses[0].ContainerID, "containerd://")
	_, err := w.Run(within(t, time.Minute), slices.Concat([]string{"ctr", "-n", "k8s.io", "tasks", "kill"}, flags, []string{id})...)
	must(t, err)
}

// wantComplete checks that the requested save succeeds, and that its checkpoint contains the file "before".
func (w *cowWorld) wantComplete(t *testing.T, p *corev1.Pod, s pausedSave) {
	t.Helper()
	saved := w.awaitWorkspace(t, workspaceName(s.workspace), func(o *v1alpha1.Workspace) bool { return o.Status.SaveRequest == 1 })
	if failure := saved.Status.SaveRequestError; failure != "" {
		t.Fatalf("the save has failed: %s", failure)
	}
	result := client.Checkpoint{Workspace: saved.Name, Number: saved.Status.SaveRequestCheckpoint.Number}
	w.mustGrant(t, p, s.workspace, w.fork(t, result, "fork"))
	w.wantOutput(t, p, "cat "+inPod+"/fork/before", "kept\n")
}

// agentKilledWhileFrozen kills every process in the cgroup of the agent's container, so only a watchdog
// that has left it can thaw the copy.
func agentKilledWhileFrozen(t *testing.T, w *cowWorld, pods tenants) {
	for _, p := range pods[:soak.Size(1, 2)] { // kubelet delays the second restart
		workspace := w.asWorkspace(t, scratch("scratch"))
		w.mustGrant(t, p, workspace)
		w.in(t, p, "sh", "-c", "echo kept >"+inPod+"/scratch/before")
		writer := w.begin(t, p, "append-loop", "-record", "/tmp/record", inPod+"/scratch/log")
		s := w.pauseSave(t, p, workspace)
		ctx := within(t, 5*time.Minute)
		agent := w.agentPod(ctx, t)
		must(t, w.KillComponent(ctx, node.Kubelet)) // it would restart the agent, which thaws copies too
		func() {
			defer func() { must(t, w.StartComponent(ctx, node.Kubelet)) }()
			w.signalContainer(t, agent, "--signal=STOP")
			s.resumeUntilFrozen(t)
			w.signalContainer(t, agent, "--signal=KILL", "--all")
			awaitAppends(t, filepath.Join(w.copyDir(t, p), "disk/upper/log"))
		}()

		_, err := w.WaitPod(ctx, agent.Namespace, agent.Name, node.Restarted(agent))
		must(t, err)
		w.wantComplete(t, p, s)
		seen := writer.endLoop(t)
		if seen.Error != "" {
			t.Errorf("the writer in %s saw %+v", p.Name, seen)
		}
		t.Logf("the slowest write in %s took %.0f ms", p.Name, seen.Slow)
	}
}

// awaitAppends waits until a file has grown.
func awaitAppends(t *testing.T, file string) {
	t.Helper()
	before, err := os.Stat(file)
	must(t, err)
	must(t, node.Until(within(t, time.Minute), "the writer to continue", func(context.Context) error {
		now, err := os.Stat(file)
		if err == nil && now.Size() == before.Size() {
			err = errors.New("it is blocked")
		}
		return err
	}))
}

func controllerKilledDuringSave(t *testing.T, w *cowWorld, pods tenants) {
	p := pods[0]
	workspace := w.asWorkspace(t, scratch("scratch"))
	w.mustGrant(t, p, workspace)
	w.in(t, p, "sh", "-c", "echo kept >"+inPod+"/scratch/before")
	s := w.pauseSave(t, p, workspace)
	for _, controller := range w.awaitReplicas(t, "workspaces", 2) {
		w.signalContainer(t, &controller, "--signal=KILL", "--all")
	}
	s.resume(t)
	w.wantComplete(t, p, s)
}

// changesSurvive checks that a copy, a workspace, its fork and a copy of its snapshot keep their changes through an
// event, and still work.
func changesSurvive(t *testing.T, w *cowWorld, pods tenants, event func()) {
	var trees [len(pods)]map[string]string // by target
	var forks [len(pods)]grant.Mount
	for i, p := range pods {
		plain, app := w.app(), w.asWorkspace(t, w.app())
		plain.Target = "plain"
		w.mustGrant(t, p, plain, app)
		w.in(t, p, "sh", "-ec", "for dir in plain app; do cd "+inPod+"/$dir; mv a moved; rm -r b; echo installed >deps; done")
		saved := w.save(t, app)
		forks[i] = w.fork(t, saved, "fork")
		mounts := []grant.Mount{plain, app, forks[i], w.snapshotCopy(t, saved, "copy")}
		w.mustGrant(t, p, mounts...)
		w.in(t, p, "sh", "-ec", "cd "+inPod+"; echo later >app/deps; for dir in fork copy; do mv $dir/moved $dir/c; echo work >$dir/work; done")
		trees[i] = map[string]string{}
		for _, m := range mounts {
			trees[i][m.Target] = w.in(t, p, "tenant", "tree", inPod+"/"+m.Target)
		}
	}
	event()
	for i, p := range pods {
		w.awaitMounted(t, p)
		for target, tree := range trees[i] {
			w.wantTree(t, p, target, tree)
		}
		w.in(t, p, "sh", "-ec", "cd "+inPod+"; echo more | tee -a plain/work copy/work >>fork/work")
		second := w.fork(t, w.save(t, forks[i]), "second")
		w.discardAll(t, p)
		w.mustGrant(t, p, second)
		w.wantOutput(t, p, "cd "+inPod+"/second; cat deps work", "installed\nwork\nmore\n")
	}
}

func changesSurviveAReboot(t *testing.T, w *cowWorld, pods tenants) {
	changesSurvive(t, w, pods, func() { w.reboot(t, pods) })
}

// moreCopiesThanLoopDevices needs loop devices that the kernel creates on demand. The /dev of the agent's
// container has only those that existed when it started, usually eight.
func moreCopiesThanLoopDevices(t *testing.T, w *cowWorld, _ tenants) {
	agent := w.agentPod(within(t, time.Minute), t)
	inAgent := strings.Fields(w.in(t, agent, "ls", "/dev"))
	var used []string
	loopdevices.RemoveAfter(t, &used)
	var mounts []grant.Mount
	for i := range 9 {
		mounts = append(mounts, scratch(fmt.Sprint("scratch", i)))
	}
	var pods []*corev1.Pod
	for !slices.ContainsFunc(used, func(name string) bool { return !slices.Contains(inAgent, name) }) {
		p := w.run(t, pooled(t, fmt.Sprint("many-", len(pods)), nil))
		w.mustGrant(t, p, mounts...)
		devices := loopDevices(p)
		if pods, used = append(pods, p), append(used, devices...); len(devices) != len(mounts) {
			t.Fatalf("%d copies have the loop devices %q", len(mounts), devices)
		}
		w.wantOutput(t, p, "cd "+inPod+"; for dir in *; do echo $dir >$dir/name; done; cat */name | uniq | wc -l", fmt.Sprintln(len(mounts)))
	}
	w.removeAll(t, pods...)
}
