package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/test/assets"
	"github.com/datalayer/node-mounts/test/node"
)

// TestWorkspacesInABucketLoseNothing ends a Pod of each runtime on the second node, and continues its workspace on the
// first. The nodes have no shared volume. TestTwoNodes has an autoscaler's evictions.
//
//soak:only workspaces
func TestWorkspacesInABucketLoseNothing(t *testing.T) {
	c, bucket := newTwoNodesWithBucket(t, nil)
	c.runFaults(t, slices.Concat(bucket.commonFaults(), []faultStep{{"the store proxy is killed during a save", proxyKilledDuringSave}}, furtherFaults()))
	bucket.wantNoCredential(t, c.first.world, c.second.world)
}

// TestWorkspacesLoseNothing repeats that with the store on the shared volume.
//
//soak:only workspaces
func TestWorkspacesLoseNothing(t *testing.T) {
	c := newTwoNodes(t, pythonPackages(t))
	c.runner(t)("the claim has hard links", func(t *testing.T, c twoNodes) {
		wantMatch(t, fmt.Sprint(c.first.verify(t, 0, "--probe")), "hard links node-1 ok", "hard links node-2 ok")
	})
	c.runClaimsAndExports(t)
	c.runFaults(t, append(commonFaults(), furtherFaults()...))
}

//soak:only workspaces
func TestClaimsAndExportsNeedNoSharedVolume(t *testing.T) {
	c, _ := newTwoNodesWithBucket(t, pythonPackages(t))
	c.runClaimsAndExports(t)
}

func (c twoNodes) runClaimsAndExports(t *testing.T) {
	run := c.runner(t)
	run("claims move from gVisor to runc", func(t *testing.T, c twoNodes) { workspaceFollowsClaims(t, c, gvisor, "") })
	run("Pods export, but only their own user's", exportsInsideTheCluster)
}

// faultStep is a subtest whose workspaces continue in the heirs.
type faultStep struct {
	name string
	run  func(*testing.T, twoNodes, tenants)
}

// commonFaults interrupt each stage of a handover once.
func commonFaults() []faultStep {
	return []faultStep{
		{"a deleted Pod takes a snapshot, and waits for its save", deletedPodWaits},
		{"our components are killed during a save", killedDuringSave},
		{"our components are killed during a restore", killedDuringRestore},
		{"the node reboots before the save", rebootBeforeSave},
		{"a lost node returns", lostNodeReturns},
	}
}

func (s *bucketStore) commonFaults() []faultStep {
	return append([]faultStep{{"a final save waits for an outage to end", s.outageDuringFinalSave}}, commonFaults()...)
}

// furtherFaults are other causes of the same interruptions. The last one leaves the cluster without its namespace.
func furtherFaults() []faultStep {
	return []faultStep{
		{"a Pod is deleted by force", podIsDeletedByForce},
		{"kubelet evicts a Pod", kubeletEvicts},
		{"a drain waits", drainWaits},
		{"a partitioned node is superseded", partitionedNodeIsSuperseded},
		{"a deleted namespace leaves only retained data", namespaceIsDeleted},
	}
}

func (c twoNodes) runFaults(t *testing.T, faults []faultStep) {
	run := c.runner(t)
	for _, step := range faults {
		// The heirs are new each time: gVisor's cache keeps revoked mounts, of which a Pod may have only a few.
		run(step.name, func(t *testing.T, c twoNodes) { step.run(t, c, c.runHeirs(t)) })
	}
}

// deleteTasks returns an argument of endTasks.
func deleteTasks(t *testing.T, tasks []task, flags ...string) func() {
	return func() {
		tasks[0].first.mustKubectl(t, append([]string{"delete", "pods", "--wait=false", tasks[0].pod.Name, tasks[1].pod.Name}, flags...)...)
	}
}

func deletedPodWaits(t *testing.T, c twoNodes, heirs tenants) {
	tasks := c.startTasks(t, "deleted", heirs, func(p *corev1.Pod) {
		p.Spec.TerminationGracePeriodSeconds = new(int64(600)) // both snapshots must fit into it on a busy machine
	})
	for _, k := range tasks {
		k.deleteAndLinger(t)
		c.first.ok(t, 0, "snapshot", k.pod.Name, "work", k.pod.Name, "-n", runtimes, "--timeout=40s")
		wantMatch(t, c.first.ok(t, 0, "export", "--snapshot", k.pod.Name, "--path=log", "-n", runtimes), `\Afirst\nlast\n\z`)
		// The snapshot has saved the workspace, so the final save needs another change.
		c.second.in(t, k.pod, "sh", "-c", "echo later >"+workDir+"/after-the-snapshot")
		c.second.copyMount(t, k.pod, "work", k.pod.Name)
	}
	endTasks(t, tasks, func() {
		for _, k := range tasks {
			must(t, os.Remove(k.inHome("stay")))
		}
	}, func(hangs []*hang) {
		stayTerminating(t, tasks)(hangs)
		for _, k := range tasks {
			k.awaitInUse(t)
		}
	})
}

// deleteAndLinger deletes the Pod, and waits for its last write. It keeps running for as long as it sees the file "stay".
func (k task) deleteAndLinger(t *testing.T) {
	t.Helper()
	must(t, os.WriteFile(k.inHome("stay"), nil, 0o644))
	k.first.mustKubectl(t, "delete", "pod", "--wait=false", k.pod.Name)
	k.awaitLog(t, "first\nlast\n")
}

// awaitInUse waits until the heir's binding names the Pod that it waits for.
func (k task) awaitInUse(t *testing.T) {
	t.Helper()
	must(t, node.Until(within(t, time.Minute), "the reason", func(ctx context.Context) error {
		o, err := client.NewMountBindings(k.first.api.CoreV1().RESTClient()).Get(ctx, runtimes, k.pod.Name+"-heir")
		if err != nil {
			return err
		}
		if ready := o.ReadyCondition(); ready.Reason != v1alpha1.ReasonWorkspaceInUse || !strings.Contains(ready.Message, k.pod.Name+" on the node "+k.second.Name()) {
			return fmt.Errorf("the condition is %+v", ready)
		}
		return nil
	}))
}

func podIsDeletedByForce(t *testing.T, c twoNodes, heirs tenants) {
	tasks := c.startTasks(t, "forced", heirs, nil)
	// A forced deletion cuts off a process in gVisor, possibly before its SIGTERM. Only earlier writes must be kept.
	tasks[1].deleteAndLinger(t)
	endTasks(t, tasks, deleteTasks(t, tasks, "--force", "--grace-period=0"), func([]*hang) {})
}

func kubeletEvicts(t *testing.T, c twoNodes, heirs tenants) {
	tasks := c.startTasks(t, "too-large", heirs, func(p *corev1.Pod) {
		p.Spec.Volumes = append(p.Spec.Volumes, corev1.Volume{Name: "small", VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{SizeLimit: new(resource.MustParse("1Mi"))}}})
		p.Spec.Containers[0].VolumeMounts = append(p.Spec.Containers[0].VolumeMounts, corev1.VolumeMount{Name: "small", MountPath: "/small"})
	})
	for _, k := range tasks {
		k.handOver(t)
		must(t, os.WriteFile(c.second.Path(c.second.VolumePath(k.pod, "small"), "large"), make([]byte, 2<<20), 0o644))
	}
	for _, k := range tasks {
		k.wantContinued(t)
		c.first.mustKubectl(t, "wait", "--for=jsonpath={.status.reason}=Evicted", "pod/"+k.pod.Name)
		c.second.remove(t, k.pod)
		c.second.leftNothing(t, k.pod)
	}
}

// startDrain drains the second node in the background. --force is for the tenants, which have no controller.
func (c twoNodes) startDrain(t *testing.T) <-chan error {
	drained := make(chan error, 1)
	go func() {
		admin := reader{kubeconfig: c.first.Kubeconfig(), timeout: 20 * time.Minute}
		out, err := admin.run(t, "kubectl drain "+c.second.Name()+" --ignore-daemonsets --delete-emptydir-data --force", "")
		if err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		drained <- err
	}()
	return drained
}

func drainWaits(t *testing.T, c twoNodes, heirs tenants) {
	tasks := c.startTasks(t, "drained", heirs, nil)
	defer c.first.mustKubectl(t, "uncordon", c.second.Name())
	var drained <-chan error
	endTasks(t, tasks, func() {
		drained = c.startDrain(t)
	}, func(hangs []*hang) {
		stayTerminating(t, tasks)(hangs)
		if len(drained) > 0 {
			t.Error("the drain has ended before the final saves")
		}
	})
	must(t, <-drained)
}

// killComponents sends SIGKILL to the agent of one node and to every controller. kubelet restarts them.
func (c twoNodes) killComponents(t *testing.T, on *cowWorld) {
	t.Helper()
	on.signalContainer(t, on.agentPod(within(t, time.Minute), t), "--signal=KILL", "--all")
	for _, w := range []*cowWorld{c.first, c.second} {
		for _, p := range w.pods(t, system, "app.kubernetes.io/component in (controller, workspaces)", "spec.nodeName="+w.Name()) {
			if isServing(&p) {
				w.signalContainer(t, &p, "--signal=KILL", "--all")
			}
		}
	}
}

func killedDuringSave(t *testing.T, c twoNodes, heirs tenants) {
	tasks := c.startTasks(t, "killed-saving", heirs, nil)
	endTasks(t, tasks, deleteTasks(t, tasks), func(hangs []*hang) {
		stayTerminating(t, tasks)(hangs) // so that the last writes precede the fault
		awaitRetries(t, hangs, func() { c.killComponents(t, c.second) })
		stayTerminating(t, tasks)(hangs)
	})
}

func killedDuringRestore(t *testing.T, c twoNodes, heirs tenants) {
	tasks := c.startTasks(t, "killed-restoring", heirs, nil)
	var hangs []*hang
	for _, k := range tasks {
		c.second.remove(t, k.pod)
		h := k.hangStore(t)
		k.handOver(t)
		h.await(t, 1)
		hangs = append(hangs, h)
	}
	c.killComponents(t, c.first)
	for i, k := range tasks {
		hangs[i].end()
		k.wantContinued(t)
	}
}

// rebootBeforeSave reboots the node after the last write of both Pods. One is still running, and the other has exited.
func rebootBeforeSave(t *testing.T, c twoNodes, heirs tenants) {
	tasks := c.startTasks(t, "rebooted", heirs, nil)
	running, exited := tasks[0], tasks[1]
	endTasks(t, tasks, func() {
		running.deleteAndLinger(t)
		c.first.mustKubectl(t, "delete", "pod", "--wait=false", exited.pod.Name)
	}, func([]*hang) {
		exited.wantTerminating(t)
		must(t, c.second.Reboot(within(t, 3*time.Minute)))
	})
}

// lostNodeReturns takes one workspace over as the guide does, and the other by the node's taint.
func lostNodeReturns(t *testing.T, c twoNodes, heirs tenants) {
	w, tasks := c.first, c.startTasks(t, "lost", heirs, nil)
	var writers []string
	for _, k := range tasks {
		w.ok(t, 0, "save", k.pod.Name, "-n", runtimes)
		c.second.in(t, k.pod, "sh", "-ec", "cd "+inPod+"/work; echo unsaved >>README.md; rm -r c; sync")
		writers = append(writers, w.awaitWorkspace(t, k.pod.Name, func(o *v1alpha1.Workspace) bool { return o.Status.Writer != "" }).Status.Writer)
	}
	must(t, c.second.PowerOff())
	for _, k := range tasks {
		k.handOver(t)
	}
	for _, k := range tasks {
		k.awaitInUse(t)
	}
	w.mustKubectl(t, "delete", "mountbinding", tasks[0].pod.Name+"-heir")
	wantMatch(t, tasks[0].follow(t, "--takeover", ""), "^warning: .*without any later changes")
	w.mustKubectl(t, "taint", "node", c.second.Name(), corev1.TaintNodeOutOfService+":NoExecute")
	w.awaitBindingReady(t, tasks[1].pod.Name+"-heir")
	for _, k := range tasks {
		w.wantCopy(t, k.heir, k.pod.Name, k.pod.Name, "")
		k.wantLossReported(t)
		k.outgrow(t)
		w.copyMount(t, k.heir, k.pod.Name, k.pod.Name)
	}

	w.mustKubectl(t, "taint", "node", c.second.Name(), corev1.TaintNodeOutOfService+"-")
	must(t, c.second.Reboot(within(t, 3*time.Minute)))
	for i, k := range tasks {
		name := k.pod.Name
		w.awaitWorkspace(t, name, func(o *v1alpha1.Workspace) bool { return len(o.Status.Recovered) == 1 })
		must(t, w.WaitDeleted(within(t, 2*time.Minute), runtimes, name))
		c.second.leftNothing(t, k.pod)
		k.follow(t, "--recovered", "writer="+writers[i]+"\n")
		w.ok(t, 0, "grant", k.heir.Name, "-n", runtimes, "--snapshot=lost", "--target=copy", "--wait")
		w.wantOutput(t, k.heir, "cd "+inPod+"/copy; cat README.md; [ ! -e c ]", "read me\nfixed\nunsaved\n")
		w.mustKubectl(t, "delete", "mountsnapshot/lost")
		w.awaitWorkspace(t, name, func(o *v1alpha1.Workspace) bool {
			return len(o.Status.Recovered) == 0 && client.WorkspaceProblem(o) == nil
		})

		// The returned node must restore the newer work from the store.
		if i == 0 {
			w.ok(t, 0, "revoke", k.heir.Name, name, "-n", runtimes, "--wait")
		} else {
			w.mustKubectl(t, "delete", "mountbinding", name+"-heir")
		}
		next := c.second.run(t, c.second.here(pooled(t, "after-"+name, withWait)))
		w.ok(t, 0, "grant", next.Name, "-n", runtimes, "--workspace", name, "--target=work", "--wait")
		c.second.wantCopy(t, next, "work", name, "")
	}
}

// partitionedNodeIsSuperseded takes workspaces from Pods that still run. Their node still reaches a shared volume,
// but not a bucket.
func partitionedNodeIsSuperseded(t *testing.T, c twoNodes, heirs tenants) {
	w, tasks := c.first, c.startTasks(t, "partitioned", heirs, nil)
	for _, k := range tasks {
		w.ok(t, 0, "save", k.pod.Name, "-n", runtimes)
		c.second.in(t, k.pod, "sh", "-c", "echo unsaved >"+inPod+"/work/late")
	}
	must(t, c.second.Disconnect())
	for _, k := range tasks {
		wantMatch(t, k.follow(t, "--takeover", ""), "^warning: .*without any later changes")
	}
	must(t, c.second.Reconnect())
	must(t, c.second.WaitReady(within(t, 2*time.Minute)))
	for _, k := range tasks {
		name := k.pod.Name
		writer := w.awaitWorkspace(t, name, func(o *v1alpha1.Workspace) bool { return len(o.Status.Recovered) == 1 }).Status.Recovered[0].Writer
		w.mustKubectl(t, "wait", "--for=condition=Ready=false", "--timeout=2m", "mountbinding/"+name)
		c.second.remove(t, k.pod)
		c.second.leftNothing(t, k.pod)
		w.wantCopy(t, k.heir, name, name, "")
		k.follow(t, "--recovered", "writer="+writer+"\n")
		wantMatch(t, w.ok(t, 0, "export", "--snapshot=lost", "-n", runtimes), "unsaved", "first\nlast\n")
		w.mustKubectl(t, "delete", "mountsnapshot/lost")
		w.ok(t, 0, "revoke", k.heir.Name, name, "-n", runtimes, "--wait")
	}
}

// namespaceIsDeleted also deletes the Roles of our components, while they have workspaces to save.
func namespaceIsDeleted(t *testing.T, c twoNodes, heirs tenants) {
	tasks := c.startTasks(t, "last", heirs, nil)
	c.first.mustKubectl(t, "delete", "workspace", tasks[0].pod.Name, "--wait=false")
	c.first.awaitWorkspace(t, tasks[0].pod.Name, func(o *v1alpha1.Workspace) bool { return o.ReadyCondition().Reason == v1alpha1.ReasonTerminating })
	c.second.in(t, tasks[0].pod, "touch", inPod+"/work/still-mounted")

	c.first.mustKubectl(t, "delete", "namespace", runtimes, "--timeout=3m")
	for _, k := range tasks {
		c.second.leftNothing(t, k.pod)
	}
	admin := reader{dir: t.TempDir(), kubeconfig: c.first.Kubeconfig()}
	for _, k := range tasks {
		admin.until(t, "node-mounts retained list -n "+system, " "+k.pod.Name+" .* NamespaceGone  *on request")
	}
}

// follow runs the block of the guide that contains text, for the task's workspace and heir.
func (k task) follow(t *testing.T, text, before string) string {
	t.Helper()
	blocks := codeBlocks(t, workspacesReference, "sh")
	block := blocks[slices.IndexFunc(blocks, func(b string) bool { return strings.Contains(b, text) })]
	names := strings.NewReplacer(" ada ", " "+k.pod.Name+" ", " app ", " "+k.pod.Name+" ", " sandbox ", " "+k.heir.Name+" ")
	return reader{kubeconfig: k.first.Kubeconfig()}.do(t, before+names.Replace(block))
}

func (k task) wantLossReported(t *testing.T) {
	t.Helper()
	k.first.awaitWorkspace(t, k.pod.Name, func(o *v1alpha1.Workspace) bool {
		return meta.IsStatusConditionTrue(o.Status.Conditions, v1alpha1.ConditionChangesLost)
	})
	must(t, node.Until(within(t, time.Minute), "the Event", func(ctx context.Context) error {
		events, err := k.first.api.CoreV1().Events(runtimes).List(ctx, metav1.ListOptions{
			FieldSelector: "type=Warning,reason=" + v1alpha1.ReasonChangesLost + ",involvedObject.name=" + k.pod.Name,
		})
		if err == nil && len(events.Items) == 0 {
			err = errors.New("there is none")
		}
		return err
	}))
}

// outgrow rewrites a file in the heir until the store no longer has the checkpoint that the lost node saved.
func (k task) outgrow(t *testing.T) {
	t.Helper()
	dir := k.first.workspaceDir(t, k.pod.Name)
	before := k.first.readHead(t, dir)
	// Otherwise so small a checkpoint would always have room.
	k.first.mustKubectl(t, "patch", "workspace", k.pod.Name, "--type=merge", "-p", `{"spec": {"history": {"keepLast": 1, "keepHourly": 0, "keepDaily": 0}}}`)
	for range 16 {
		k.first.in(t, k.heir, "dd", "if=/dev/urandom", "of="+inPod+"/"+k.pod.Name+"/newer", "bs=1M", "count=24")
		k.first.ok(t, 0, "save", k.pod.Name, "-n", runtimes)
		if k.first.readHead(t, dir).Checkpoints[0].Number > before.Newest().Number {
			return
		}
	}
	t.Fatal("the checkpoint was not pruned")
}

// pythonPackages returns bind mounts for the client and for its dependencies.
func pythonPackages(t *testing.T) map[string]string {
	found, err := filepath.Glob(assets.Path(t, "python-client") + "/lib/*/site-packages")
	must(t, err)
	dependencies, err := os.ReadFile(found[0] + "/dependencies.pth")
	must(t, err)
	return map[string]string{"/srv/python/client": found[0], "/srv/python/dependencies": strings.TrimSpace(string(dependencies))}
}

// clientPod has the CLI in its first container, and the machine's Python in the second.
const clientPod = `
apiVersion: v1
kind: Pod
metadata: {name: user, namespace: assistants}
spec:
  serviceAccountName: user
  terminationGracePeriodSeconds: 1
  containers:
    - {name: cli, image: ` + releasedImage + `, command: [sleep, infinity]}
    - name: python
      image: ` + releasedImage + `
      command: [sleep, infinity]
      env: [{name: PYTHONPATH, value: "/python/client:/python/dependencies"}]
      volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}, {name: python, mountPath: /python, readOnly: true}]
  volumes: [{name: usr, hostPath: {path: /usr}}, {name: python, hostPath: {path: /srv/python}}]
`

// exportsInsideTheCluster has two ordinary users, who may both exec into the Pod "own". The first runs our clients in a Pod.
func exportsInsideTheCluster(t *testing.T, c twoNodes) {
	c.newService(t)
	admin := reader{dir: t.TempDir(), kubeconfig: c.first.Kubeconfig()}
	admin.do(t, ordinaryUser+`kubectl create serviceaccount other -n assistants
kubectl create rolebinding other -n datalayer-runtimes --role user --serviceaccount assistants:other
kubectl create rolebinding other-mounts -n datalayer-runtimes --clusterrole node-mounts-user --serviceaccount assistants:other`)
	c.first.apply(t, clientPod)
	own := c.second.run(t, c.second.here(pooled(t, "own", nil)))
	admin.do(t, "kubectl wait --for=condition=Ready -n assistants pods --all --timeout=2m")
	const cli, flags = "kubectl exec -n assistants user -c cli -- node-mounts ", " -n " + runtimes
	admin.do(t, cli+"grant own --workspace mine --size 64Mi --target work --wait"+flags)
	c.second.in(t, own, "sh", "-ec", "cd "+inPod+"/work; echo mine >file; dd if=/dev/urandom of=large bs=1M count=40")
	admin.do(t, cli+"save mine"+flags)
	wantMatch(t, admin.do(t, cli+"diff --workspace mine"+flags), "^A\tfile$")
	digest := c.second.in(t, own, "sha256sum", inPod+"/work/large")[:64]
	wantMatch(t, admin.do(t, cli+"export --workspace mine"+flags+" | tar -xO large | sha256sum"), digest)
	wantMatch(t, admin.do(t, `kubectl exec -n assistants user -c python -- python3 -c '
import asyncio, hashlib, io, node_mounts.aio
options, large = {"policy": "assistants", "namespace": "datalayer-runtimes"}, io.BytesIO()
node_mounts.Client(**options).export(large, workspace="mine", path="large")
print(hashlib.sha256(large.getvalue()).hexdigest())
async def main():
    async with node_mounts.aio.AsyncClient(**options) as mounts:
        print([change.path for change in await mounts.diff(workspace="mine")])
asyncio.run(main())'`), digest, `^\['file', 'large'\]$`)

	other := admin.saveKubeconfig(t, "assistants", "other")
	for _, command := range []string{
		"node-mounts grant own --workspace mine --target stolen --wait", "node-mounts diff --workspace mine", "node-mounts diff own work",
		"node-mounts export --workspace mine -o stolen", "node-mounts snapshot --workspace mine stolen", "kubectl delete workspace mine --wait=false",
	} {
		if out, err := other.run(t, command+flags, ""); err == nil || !regexp.MustCompile("(?i)another user|policy").MatchString(out) {
			t.Errorf("%s: %v\n%s", command, err, out)
		} else {
			t.Logf("%s: %s", command, out)
		}
	}
	admin.do(t, "kubectl delete pods --all -n assistants")
}

// workspaceKeepsItsImage moves the tag of a workspace's base, reboots, and then evicts the Pod with its holder.
func workspaceKeepsItsImage(t *testing.T, w *holderWorld) {
	image := pushTools(t, "base", "1.0")
	pods := w.runTenants(t, "based", withPullSecret)
	const files = "cd " + inPod + "/env; cat VERSION work/*"
	w.ok(t, 0, "grant", pods[0].Name, "-n", runtimes, "--workspace=env", "--kind=image", "--source", image.reference, "--size=64Mi", "--target=env", "--wait")
	w.in(t, pods[0], "sh", "-ec", "cd "+inPod+"/env/work; rm settings; echo kept >new")
	pushTools(t, "base", "2.0")
	w.reboot(t, pods)
	must(t, node.Until(within(t, 3*time.Minute), "the workspace to return", func(ctx context.Context) error {
		status, err := w.mountStatus(ctx, pods[0])
		if _, missing := os.Stat(w.Path(w.mountPath(pods[0], "env"), "VERSION")); missing != nil {
			return errors.Join(fmt.Errorf("the status is %+v", status), err)
		}
		return nil
	}))
	w.wantOutput(t, pods[0], files+"; echo later >>work/new", "1.0\nkept\n")

	w.evict(t, func(p *corev1.Pod) bool { return p.Namespace == runtimes && p.Name != pods[1].Name })
	w.ok(t, 0, "grant", pods[1].Name, "-n", runtimes, "--workspace=env", "--target=env", "--wait")
	w.wantOutput(t, pods[1], files, "1.0\nkept\nlater\n")
	wantMatch(t, w.ok(t, 0, "diff", "--workspace=env", "-n", runtimes), "^A\twork/new\nD\twork/settings$")
	w.removeAll(t, pods[:]...)
	w.mustKubectl(t, "delete", "workspace/env", "--timeout=1m")
	w.noHolderLeft(t)
}
