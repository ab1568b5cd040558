package e2e_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/soak"
	"github.com/datalayer/node-mounts/test/storetest"
)

// outageDuringFinalSave refuses every request, also the controller's.
func (s *bucketStore) outageDuringFinalSave(t *testing.T, c twoNodes, heirs tenants) {
	tasks := c.startTasks(t, "outage", heirs, nil)
	bystander := c.second.run(t, c.second.here(pooled(t, "bystander", nil)))
	c.second.mustGrant(t, bystander, scratch("before"))

	endOutage := s.addRule(t, storetest.Always(storetest.Unavailable))
	deleteTasks(t, tasks)()
	for _, k := range tasks {
		k.handOver(t)
	}
	for _, k := range tasks {
		k.wantTerminating(t)
		k.first.awaitWorkspace(t, k.pod.Name, func(w *v1alpha1.Workspace) bool {
			saved := meta.FindStatusCondition(w.Status.Conditions, v1alpha1.ConditionSaved)
			return saved != nil && saved.Status == metav1.ConditionFalse && strings.Contains(saved.Message, "bucket")
		})
	}
	c.second.mustGrant(t, bystander, c.first.app())
	c.second.insideOnce(t, bystander, "app")
	for _, k := range tasks {
		k.wantTerminating(t)
	}

	endOutage()
	awaitHandover(t, tasks)
}

// proxyKilledDuringSave lets the uploads of the dead proxy arrive late, together with those of the next.
func proxyKilledDuringSave(t *testing.T, c twoNodes, heirs tenants) {
	tasks := c.startTasks(t, "proxy-killed", heirs, nil)
	agent := c.second.agentPod(within(t, time.Minute), t)
	endTasks(t, tasks, deleteTasks(t, tasks), func(hangs []*hang) {
		stayTerminating(t, tasks)(hangs) // so that the last writes precede the fault
		awaitRetries(t, hangs, func() {
			_, err := c.second.Run(within(t, time.Minute), "kill", "-KILL", c.second.processOf(t, agent, proxyContainer))
			must(t, err)
		})
		stayTerminating(t, tasks)(hangs)
	})
	before := containerStatus(t, agent, proxyContainer).RestartCount // earlier steps reboot the node
	_, err := c.second.WaitPod(within(t, time.Minute), system, agent.Name, func(p *corev1.Pod) error {
		if restarts := containerStatus(t, p, proxyContainer).RestartCount - before; restarts != 1 {
			return fmt.Errorf("the proxy has restarted %d times", restarts)
		}
		return nil
	})
	must(t, err)
	c.second.wantSameContainers(t, agent, "driver")
}

func containerStatus(t *testing.T, p *corev1.Pod, container string) corev1.ContainerStatus {
	t.Helper()
	for _, statuses := range [][]corev1.ContainerStatus{p.Status.InitContainerStatuses, p.Status.ContainerStatuses} {
		for _, status := range statuses {
			if status.Name == container {
				return status
			}
		}
	}
	t.Fatalf("%s has no container %s", p.Name, container)
	return corev1.ContainerStatus{}
}

// processOf returns the ID of a container's first process in the machine. The container must still run.
func (w *world) processOf(t *testing.T, p *corev1.Pod, container string) string {
	t.Helper()
	id := strings.TrimPrefix(containerStatus(t, p, container).ContainerID, "containerd://")
	tasks, err := w.Run(within(t, time.Minute), "ctr", "-n", "k8s.io", "tasks", "list")
	must(t, err)
	for line := range strings.Lines(string(tasks)) {
		if fields := strings.Fields(line); fields[0] == id && fields[2] == "RUNNING" {
			return fields[1]
		}
	}
	t.Fatalf("the container %s of %s has ended:\n%s", container, p.Name, lastLines(w.ContainerLogs(container)))
	return ""
}

// wantSameContainers fails if a container has ended since p was read. It asks the runtime, because a status can lag.
func (w *world) wantSameContainers(t *testing.T, p *corev1.Pod, containers ...string) {
	t.Helper()
	for _, container := range containers {
		w.processOf(t, p, container)
	}
}

// logPeakMemory logs the largest resident set that the agent and its store proxy have had.
func (w *world) logPeakMemory(t *testing.T, agent *corev1.Pod) {
	t.Helper()
	for _, container := range []corev1.Container{agent.Spec.Containers[0], findContainer(t, agent.Spec.InitContainers, proxyContainer)} {
		status, err := os.ReadFile(w.Path("/proc", w.processOf(t, agent, container.Name), "status"))
		must(t, err)
		peak := regexp.MustCompile(`VmHWM:\s*(.*)`).FindSubmatch(status)[1]
		t.Logf("%s on %s: peak memory %s, limit %s", container.Name, w.Name(), peak, container.Resources.Limits.Memory())
	}
}

func findContainer(t *testing.T, containers []corev1.Container, name string) corev1.Container {
	t.Helper()
	for _, container := range containers {
		if container.Name == name {
			return container
		}
	}
	t.Fatalf("there is no container %s", name)
	return corev1.Container{}
}

// fillWorkspace gives a mount the thousand files of Python's standard library, and random data that fills a pack.
func (w *world) fillWorkspace(t *testing.T, p *corev1.Pod, target string) {
	t.Helper()
	library, err := filepath.Glob("/usr/lib/python3.*")
	if err != nil || len(library) == 0 {
		t.Fatalf("the machine has no Python: %v", err)
	}
	_, err = w.Run(within(t, 3*time.Minute), "sh", "-ec", `cp -a "$1" "$2/python"; head -c 24M /dev/urandom >"$2/weights"`, "-", library[0], w.mountPath(p, target))
	must(t, err)
}

// manyWorkspacesAreDrained holds the uploads until every final save is due, so that they all compete for memory. One
// Pod on the other node then restores all workspaces at once.
func (s *bucketStore) manyWorkspacesAreDrained(t *testing.T, c twoNodes) {
	var pods []*corev1.Pod
	var heirsMounts []string
	for i := range soak.Size(4, 20) {
		p := c.second.create(t, c.second.here(pooled(t, fmt.Sprint("drained-", i), nil)))
		pods = append(pods, p)
		heirsMounts = append(heirsMounts, fmt.Sprintf("{target: %[1]s, workspace: {name: %[1]s}}", p.Name))
		c.first.applyBinding(t, p.Name, fmt.Sprintf("pods: {name: %[1]s}, mounts: [{target: work, workspace: {name: %[1]s, template: {size: 256Mi, saveIntervalSeconds: 3600}}}]", p.Name))
	}
	heir := c.first.run(t, c.first.here(pooled(t, "heir", nil)))
	trees := map[string]string{}
	for _, p := range pods {
		c.second.waitReady(t, p)
		c.first.awaitBindingReady(t, p.Name)
		c.second.fillWorkspace(t, p, "work")
		trees[p.Name] = c.second.in(t, p, "tenant", "tree", workDir)
	}
	saving, restoring := c.second.agentPod(within(t, time.Minute), t), c.first.agentPod(within(t, time.Minute), t)

	s.front.ResetCounts()
	uploads := s.hangWrites(t, runtimes)
	defer c.first.mustKubectl(t, "uncordon", c.second.Name())
	drained := c.startDrain(t)
	for _, p := range pods {
		task{twoNodes: c, pod: p}.awaitBusy(t, 2)
	}
	uploads.await(t, 1)
	t.Logf("%d uploads are held", uploads.blocked.Load())
	start := time.Now()
	uploads.end()
	must(t, <-drained)
	t.Logf("the drain has ended after %s and %+v", time.Since(start).Round(time.Second), s.front.Counts())
	c.second.logPeakMemory(t, saving)
	c.second.wantSameContainers(t, saving, "driver", proxyContainer)

	c.first.applyBinding(t, heir.Name, "pods: {name: heir}, mounts: ["+strings.Join(heirsMounts, ", ")+"]")
	c.first.mustKubectl(t, "wait", "--for=condition=Ready", "--timeout=5m", "mountbinding/"+heir.Name)
	for _, p := range pods {
		c.first.wantTree(t, heir, p.Name, trees[p.Name])
		c.second.leftNothing(t, p)
	}
	c.first.logPeakMemory(t, restoring)
	c.first.wantSameContainers(t, restoring, "driver", proxyContainer)
}

// awaitBusy waits until kubelet has tried count times to remove the task's Pod.
func (k task) awaitBusy(t *testing.T, count int) {
	t.Helper()
	must(t, node.Until(within(t, 3*time.Minute), "kubelet to find the volume of "+k.pod.Name+" busy", func(context.Context) error {
		if n := k.second.busyLines(t, k.pod); n < count {
			return fmt.Errorf("it has %d times", n)
		}
		return nil
	}))
}
