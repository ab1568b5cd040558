package e2e_test

import (
	"context"
	"fmt"
	"os"
	"path"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/test/node"
)

// edits creates, in the working directory, what a save could get wrong.
const edits = `mkdir -m 700 private; echo key >private/key; chmod 400 private/key; ln private/key hard; ln -s hard soft
echo run >setuid; chmod 4755 setuid; mkdir -m 2775 team; echo old >old; touch -d '2001-02-03 04:05:06' old
dd if=/dev/urandom of=sparse bs=4096 seek=1000 count=1 2>/dev/null; touch "$(printf 'odd\n\377')"
`

// logOnTerm writes to the workspace after SIGTERM, and then notes in the mount "home" that it has.
const logOnTerm = `cd ` + inPod + `
until [ -e home/start ]; do sleep 0.2; done
exec 3>>work/log 4>>home/log
trap 'echo last >&3 && echo last >&4; while [ -e home/stay ]; do sleep 0.2; done; exit' TERM
echo first >&3; echo first >&4
while :; do sleep 1000 & wait; done`

// task is a workspace of the repository, which a Pod of the same name on the second node has edited.
type task struct {
	twoNodes
	pod *corev1.Pod
	// heir is a Pod of the other runtime on the first node.
	heir *corev1.Pod
	// allowsReads makes hangStore block only the creation of packs.
	allowsReads bool
}

// startTasks starts a task under each runtime. change may be nil.
func (c twoNodes) startTasks(t *testing.T, prefix string, heirs tenants, change func(*corev1.Pod)) (tasks []task) {
	t.Helper()
	for i, class := range []string{"", gvisor} {
		p := c.second.here(pooled(t, prefix+"-"+[]string{"runc", gvisor}[i], func(r *client.Runtime) {
			r.RuntimeClass, r.Command, r.TerminationGracePeriod = class, []string{"sh", "-c", logOnTerm}, 50*time.Second
			withWait(r)
		}))
		if change != nil {
			change(p)
		}
		tasks = append(tasks, task{twoNodes: c, pod: c.second.create(t, p), heir: heirs[1-i]})
		c.first.apply(t, fmt.Sprintf(`{apiVersion: mounts.datalayer.io/v1alpha1, kind: Workspace, metadata: {name: %s, namespace: %s}, spec: {size: 64Mi, saveIntervalSeconds: %d, git: {url: %q, commit: %q}}}
`, p.Name, runtimes, noPeriodicSaves, c.first.app().Source, c.first.commit)+bindingManifest(p.Name, fmt.Sprintf(
			"pods: {name: %[1]s}, mounts: [{target: work, workspace: {name: %[1]s}}, %s]", p.Name, c.homeMount(p))))
	}
	for _, k := range tasks {
		c.second.waitReady(t, k.pod)
		c.first.awaitBindingReady(t, k.pod.Name)
		// Otherwise hangStore could block the base instead of a save.
		c.first.awaitWorkspace(t, k.pod.Name, func(w *v1alpha1.Workspace) bool { return w.Status.Base.IsStored() })
		c.second.in(t, k.pod, "sh", "-ec", "cd "+inPod+"/work; mv a moved; rm -r b; echo fixed >>README.md; "+edits+"touch log ../home/start")
		k.awaitLog(t, "first\n")
		c.second.copyMount(t, k.pod, "work", k.pod.Name)
	}
	return tasks
}

// runHeirs starts a Pod under each runtime on the first node.
func (c twoNodes) runHeirs(t *testing.T) tenants {
	t.Helper()
	heirs := tenants{c.first.create(t, c.first.here(pooled(t, "heir-runc", withWait))), c.first.create(t, c.first.here(pooled(t, "heir-gvisor", func(r *client.Runtime) {
		inGVisor(r)
		withWait(r)
	})))}
	return tenants{c.first.waitReady(t, heirs[0]), c.first.waitReady(t, heirs[1])}
}

// homeMount returns the mount "home" of a binding, through which a Pod and its test communicate.
func (c twoNodes) homeMount(p *corev1.Pod) string {
	if c.lacksSharedVolume {
		return "{target: home, empty: {}, copyOnWrite: {size: 128Mi}}"
	}
	return "{target: home, home: {path: home/users/" + p.Name + "}}"
}

// inHome returns the test's path to a file in the mount "home" of the task's Pod.
func (k task) inHome(name string) string {
	return k.second.Path(k.second.mountPath(k.pod, "home"), name)
}

func (k task) awaitLog(t *testing.T, want string) {
	t.Helper()
	must(t, node.Until(within(t, time.Minute), "the log of "+k.pod.Name, func(context.Context) error {
		got, err := os.ReadFile(k.inHome("log"))
		if err == nil && string(got) != want {
			err = fmt.Errorf("it is %q", got)
		}
		return err
	}))
}

// handOver requests the workspace for the heir, with its name as the target.
func (k task) handOver(t *testing.T) {
	t.Helper()
	k.first.applyBinding(t, k.pod.Name+"-heir", fmt.Sprintf("pods: {name: %s}, mounts: [{target: %[2]s, workspace: {name: %[2]s}}]", k.heir.Name, k.pod.Name))
}

// wantContinued checks that the heir gets every byte, and that no loss is reported.
func (k task) wantContinued(t *testing.T) {
	t.Helper()
	name := k.pod.Name
	k.first.awaitBindingReady(t, name+"-heir")
	k.first.wantOutput(t, k.heir, "cat "+inPod+"/"+name+"/log", "first\nlast\n")
	k.first.wantCopy(t, k.heir, name, name, "")
	must(t, client.WorkspaceProblem(k.first.awaitWorkspace(t, name, func(w *v1alpha1.Workspace) bool { return w.Status.PodName == k.heir.Name })))
	k.first.mustKubectl(t, "delete", "--wait=false", "mountbinding/"+name, "mountbinding/"+name+"-heir", "workspace/"+name)
}

// wantTerminating waits until kubelet has tried repeatedly to remove the Pod, and checks that it still exists.
func (k task) wantTerminating(t *testing.T) {
	t.Helper()
	before := k.second.busyLines(t, k.pod)
	must(t, node.Until(within(t, 2*time.Minute), "kubelet to find the volume of "+k.pod.Name+" busy", func(ctx context.Context) error {
		n := k.second.busyLines(t, k.pod)
		p, err := k.first.api.CoreV1().Pods(runtimes).Get(ctx, k.pod.Name, metav1.GetOptions{})
		if err != nil {
			t.Fatalf("before its final save: %v", err)
		}
		if n < max(3, before+1) || p.Status.Phase == corev1.PodRunning { // the guide describes what follows from the phase
			return fmt.Errorf("it has %d times, and the Pod is %s", n, p.Status.Phase)
		}
		return nil
	}))
}

// awaitWorkspace waits until a Workspace passes check.
func (w *world) awaitWorkspace(t *testing.T, name string, check func(*v1alpha1.Workspace) bool) *v1alpha1.Workspace {
	t.Helper()
	found, err := w.workspaces().Wait(within(t, 2*time.Minute), runtimes, name, check)
	must(t, err)
	return found
}

// workspaceDir returns a Workspace's directory in the store.
func (w *world) workspaceDir(t *testing.T, name string) string {
	t.Helper()
	return storedir.Dir(runtimes, w.awaitWorkspace(t, name, (*v1alpha1.Workspace).Prepared).Status.StoreID)
}

// readHead returns the newest record in a directory of the store.
func (w *world) readHead(t *testing.T, dir string) (head records.Record) {
	t.Helper()
	// A prune can delete a record while it is being downloaded.
	must(t, node.Until(within(t, time.Minute), "the newest record", func(ctx context.Context) (err error) {
		head, err = records.Series{Storage: storage.Local(w.store.local(t, dir))}.Head(ctx)
		return err
	}))
	return head
}

// mountPath returns a Pod's mount as a path in the machine.
func (w *world) mountPath(p *corev1.Pod, target string) string {
	return path.Join(w.VolumePath(p, grant.DefaultVolumeName), target) + "/"
}

// copyMount makes an independent copy of a mount, which every node can read.
func (w *world) copyMount(t *testing.T, p *corev1.Pod, target, name string) {
	t.Helper()
	_, err := w.Run(within(t, time.Minute), "rsync", "-aHAX", "--numeric-ids", "--modify-window=-1", "--delete", w.mountPath(p, target), claimPath+"/copy-"+name)
	must(t, err)
}

// wantCopy compares a mount with the result of copyMount. It skips the file that logOnTerm writes later, and .git,
// which each node fetches itself.
func (w *world) wantCopy(t *testing.T, p *corev1.Pod, target, name, differences string) {
	t.Helper()
	out, err := w.Run(within(t, time.Minute), "rsync", "-naHAX", "--checksum", "--numeric-ids", "--modify-window=-1", "--delete", "--itemize-changes",
		"--exclude=/log", "--exclude=/.git", claimPath+"/copy-"+name+"/", w.mountPath(p, target))
	if err != nil || string(out) != differences {
		t.Errorf("%s in %s differs from its copy: %v\n%s\nwant:\n%s", target, p.Name, err, out, differences)
	}
}

// hangStore blocks the saves and restores of the task's workspace.
func (k task) hangStore(t *testing.T) *hang {
	t.Helper()
	packs := k.first.workspaceDir(t, k.pod.Name) + "/packs"
	if k.allowsReads {
		return k.first.store.hangWrites(t, packs)
	}
	return k.first.store.hang(t, packs)
}

// endTasks calls end while the store hangs, and during once a save of each task is blocked. That can be before the
// task gets SIGTERM, because a Pod's deletion starts a save. It then checks that the Pods go, and that their heirs
// continue.
func endTasks(t *testing.T, tasks []task, end func(), during func(hangs []*hang)) {
	t.Helper()
	var hangs []*hang
	for _, k := range tasks {
		hangs = append(hangs, k.hangStore(t))
	}
	end()
	for i, k := range tasks {
		k.handOver(t)
		hangs[i].await(t, 1)
	}
	during(hangs)
	for _, h := range hangs {
		h.end()
	}
	awaitHandover(t, tasks)
}

// awaitHandover checks that the Pods go once the store has recovered, and that their heirs continue.
func awaitHandover(t *testing.T, tasks []task) {
	t.Helper()
	start := time.Now()
	for _, k := range tasks {
		must(t, k.first.WaitDeleted(within(t, 3*time.Minute), runtimes, k.pod.Name))
	}
	t.Logf("the Pods were gone %s after the store had recovered", time.Since(start).Round(time.Millisecond))
	for _, k := range tasks {
		k.wantContinued(t)
		k.second.leftNothing(t, k.pod)
	}
}

// stayTerminating returns a check that every task is still terminating.
func stayTerminating(t *testing.T, tasks []task) func([]*hang) {
	return func([]*hang) {
		for _, k := range tasks {
			k.wantTerminating(t)
		}
	}
}
