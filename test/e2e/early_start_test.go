package e2e_test

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/node"
)

// withWait adds the template's init container, which pooled omits to save a second per Pod.
func withWait(r *client.Runtime) { r.SkipWait, r.NodeMountsImage = false, agentImage }

// earlyPods are the Pods of one runtime that start while the node has no agent.
type earlyPods struct {
	app   *corev1.Pod // has a grant, and appends a line to its home folder at each start
	warm  *corev1.Pod // waits for the agent, and then tries to write to the volume
	wrote *corev1.Pod // does not wait, and writes to the volume
}

func (w *world) createEarlyPods(t *testing.T, class string) earlyPods {
	t.Helper()
	pod := func(name, script string, change func(*client.Runtime)) *corev1.Pod {
		return pooled(t, name+class, func(r *client.Runtime) {
			r.RuntimeClass, r.Command = class, []string{"sh", "-c", script + "; exec tenant wait"}
			change(r)
		})
	}
	app := pod("app", "echo started >>starts", func(r *client.Runtime) { withWait(r); r.MountPath, r.Home = "/home", "/home/jovyan" })
	const write = "echo unsaved >" + inPod + "/notebook && : >/tmp/wrote"
	return earlyPods{
		app:   w.create(t, granted(t, app, grant.Mount{Kind: grant.KindHome, Source: "home/users/" + app.Name, Target: "jovyan"})),
		warm:  w.create(t, pod("warm", write, withWait)),
		wrote: w.create(t, pod("wrote", write, func(*client.Runtime) {})),
	}
}

// On a new node and after a reboot, Pods start before the agent.
func podsThatStartBeforeTheAgentLoseNoFile(t *testing.T, w *world) {
	w.stopAgent(t)
	t.Cleanup(func() { w.startAgentAfter(t) })
	runc, sandboxed := w.createEarlyPods(t, ""), w.createEarlyPods(t, gvisor)
	both := []earlyPods{runc, sandboxed}
	idle := w.run(t, pooled(t, "idle", inGVisor))
	for _, pods := range both {
		w.awaitBlockedInInit(t, pods.app, pods.warm)
		w.in(t, w.waitReady(t, pods.wrote), "sh", "-c", "until [ -e /tmp/wrote ]; do sleep 0.1; done")
	}

	w.startAgent(t)
	for i := range both {
		pods := &both[i]
		pods.app, pods.warm = w.waitReady(t, pods.app), w.waitReady(t, pods.warm)
		w.mustGrant(t, pods.warm, home("ada"))
		w.checkStarted(t, *pods, "started\n")
		w.awaitReported(t, pods.wrote, grant.CodeVolumeNotEmpty)
		if got := w.grant(t, pods.wrote, home("ada")); got.Failed[grant.WholeSet] != grant.CodeVolumeNotEmpty {
			t.Errorf("the status of %s is %+v", pods.wrote.Name, got)
		}
		if got := w.in(t, pods.wrote, "cat", inPod+"/notebook"); got != "unsaved\n" {
			t.Errorf("%s reads %q", pods.wrote.Name, got)
		}
	}
	w.awaitReported(t, idle, grant.CodeStartedEarly)
	out, _ := w.command(within(t, time.Minute), "verify", "--agent-only") // the exit status is another test's subject
	for _, p := range []*corev1.Pod{runc.wrote, sandboxed.wrote, idle} {
		if !strings.Contains(out, runtimes+"/"+p.Name) {
			t.Errorf("verify does not name %s:\n%s", p.Name, out)
		}
	}
	// Once its files are saved, the Pod gets its mounts.
	w.in(t, runc.wrote, "mv", inPod+"/notebook", "/tmp/")
	w.mustGrant(t, runc.wrote, home("eve"))
	for _, p := range []*corev1.Pod{runc.wrote, sandboxed.wrote, idle} {
		w.remove(t, p)
		w.leftNothing(t, p)
	}

	w.stopAgent(t)
	must(t, w.Reboot(within(t, 5*time.Minute)))
	for _, pods := range both {
		w.awaitBlockedInInit(t, pods.app, pods.warm)
	}
	w.startAgent(t)
	for _, pods := range both {
		for _, p := range []*corev1.Pod{pods.app, pods.warm} {
			_, err := w.WaitPod(within(t, 3*time.Minute), p.Namespace, p.Name, node.Restarted(p))
			must(t, err)
			w.awaitMounted(t, p)
		}
		w.checkStarted(t, pods, "started\nstarted\n")
	}
}

// awaitBlockedInInit waits until each Pod's wait container runs and has not found the agent.
func (w *world) awaitBlockedInInit(t *testing.T, pods ...*corev1.Pod) {
	t.Helper()
	ctx := within(t, 3*time.Minute)
	for _, p := range pods {
		_, err := w.WaitPod(ctx, p.Namespace, p.Name, func(p *corev1.Pod) error {
			if s := p.Status.InitContainerStatuses; len(s) == 0 || s[0].State.Running == nil {
				return fmt.Errorf("its init containers: %v", s)
			}
			log, err := w.api.CoreV1().Pods(p.Namespace).GetLogs(p.Name, &corev1.PodLogOptions{Container: p.Spec.InitContainers[0].Name}).DoRaw(ctx)
			if err == nil && !strings.Contains(string(log), "the agent has not prepared") {
				err = fmt.Errorf("its log is %q", log)
			}
			return err
		})
		must(t, err)
	}
}

// checkStarted checks that the application has written only to its home folder, and that the warm Pod
// has its mount and could not write beside it.
func (w *world) checkStarted(t *testing.T, pods earlyPods, starts string) {
	t.Helper()
	must(t, node.Until(within(t, time.Minute), "the start of "+pods.app.Name, func(context.Context) error {
		if got, err := os.ReadFile(w.claim("home/users", pods.app.Name, "starts")); string(got) != starts {
			return fmt.Errorf("its home folder has %q, %w", got, err)
		}
		return nil
	}))
	w.in(t, pods.warm, "touch", inPod+"/ada/"+pods.warm.Name)
	w.refused(t, pods.warm, "ls", "/tmp/wrote")
	if _, err := os.Stat(w.claim("home/users/ada", pods.warm.Name)); err != nil {
		t.Error(err)
	}
}

// awaitReported waits until the Pod's status and one of its Events have the code.
func (w *world) awaitReported(t *testing.T, p *corev1.Pod, code grant.Code) {
	t.Helper()
	must(t, node.Until(within(t, time.Minute), string(code)+" for "+p.Name, func(ctx context.Context) error {
		if status, err := w.mountStatus(ctx, p); status.Failed[grant.WholeSet] != code {
			return fmt.Errorf("the status is %+v, %w", status, err)
		}
		events, err := w.api.CoreV1().Events(p.Namespace).List(ctx, metav1.ListOptions{FieldSelector: "type=Warning,involvedObject.name=" + p.Name})
		if err == nil && !strings.Contains(events.String(), string(code)) {
			err = fmt.Errorf("the events are %v", events.Items)
		}
		return err
	}))
}

// awaitTermination waits until a container of the Pod has failed and `kubectl describe` shows the texts.
func (w *world) awaitTermination(t *testing.T, p *corev1.Pod, texts ...string) {
	t.Helper()
	_, err := w.WaitPod(within(t, time.Minute), p.Namespace, p.Name, func(p *corev1.Pod) error {
		for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
			if end := cmp.Or(s.State.Terminated, s.LastTerminationState.Terminated); end != nil && end.ExitCode != 0 && strings.Contains(end.Message, texts[0]) {
				return nil
			}
		}
		return fmt.Errorf("no container has failed with %q: %v", texts[0], &p.Status)
	})
	must(t, err)
	must(t, node.Until(within(t, time.Minute), "the description of "+p.Name, func(context.Context) error {
		out, err := w.kubectl(t, "", "describe", "pod", "-n", p.Namespace, p.Name)
		if i := slices.IndexFunc(texts, func(text string) bool { return !strings.Contains(out, text) }); i >= 0 {
			return fmt.Errorf("it lacks %q: %w: %s", texts[i], err, out)
		}
		return nil
	}))
}
