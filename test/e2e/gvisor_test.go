package e2e_test

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	nodev1 "k8s.io/api/node/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/soak"
)

// gvisor is the runtime class, and what containerd calls it.
const gvisor = "gvisor"

func inGVisor(r *client.Runtime) { r.RuntimeClass = gvisor }

func (w *world) offerGVisor(t *testing.T) {
	t.Helper()
	_, err := w.api.NodeV1().RuntimeClasses().Create(within(t, time.Minute),
		&nodev1.RuntimeClass{ObjectMeta: metav1.ObjectMeta{Name: gvisor}, Handler: gvisor}, metav1.CreateOptions{})
	must(t, err)
}

// configureGVisor adds or replaces a setting for the Pods that start during the test.
func (w *world) configureGVisor(t *testing.T, setting string) {
	t.Helper()
	const file = "/etc/containerd/gvisor.toml"
	before, err := os.ReadFile(w.Path(file))
	must(t, err)
	key, _, _ := strings.Cut(setting, " ")
	others := regexp.MustCompile(`(?m)^  `+key+` .*\n`).ReplaceAll(before, nil)
	must(t, os.WriteFile(w.Path(file), fmt.Appendf(nil, "%s  %s\n", others, setting), 0o644))
	t.Cleanup(func() { must(t, os.WriteFile(w.Path(file), before, 0o644)) })
}

func mountsInGVisorPods(t *testing.T, w *world) {
	for name, story := range map[string]func(*testing.T, *world){
		"are added to and removed from a running Pod": warmInGVisor,
		"are never writable when they are read-only":  weakerInGVisor,
		"are restored when the container restarts":    restartInGVisor,
		"are refused where gVisor would lose files":   overlaidInGVisor,
	} {
		t.Run(name, func(t *testing.T) { story(t, w) })
	}
}

func warmInGVisor(t *testing.T, w *world) {
	p := w.run(t, pooled(t, "warm", inGVisor))
	if log := w.in(t, p, "dmesg"); !strings.Contains(log, "gVisor") {
		t.Errorf("the kernel is another one: %s", log)
	}
	w.mustGrant(t, p, home("ada"), home("eve"))
	w.in(t, p, "sh", "-c", "echo hello >"+inPod+"/ada/note")
	if text, err := os.ReadFile(w.claim("home/users/ada/note")); err != nil || string(text) != "hello\n" {
		t.Errorf("the note on the claim: %q, %v", text, err)
	}
	must(t, os.WriteFile(w.claim("home/users/ada/reply"), []byte("good day\n"), 0o644))
	if text := w.in(t, p, "cat", inPod+"/ada/reply"); text != "good day\n" {
		t.Errorf("in the sandbox the reply is %q", text)
	}
	w.grant(t, p, home("ada"))
	if names := w.in(t, p, "ls", inPod); names != "ada\n" {
		t.Errorf("after eve's folder was revoked there are %q", names)
	}
	w.remove(t, p) // with ada's folder in it
	w.leftNothing(t, p)
	if text, err := os.ReadFile(w.claim("home/users/ada/note")); err != nil || string(text) != "hello\n" {
		t.Errorf("after the Pod's end the note is %q, %v", text, err)
	}
}

// While gVisor has the folder with other rights, it would go on using that.
func weakerInGVisor(t *testing.T, w *world) {
	p := w.run(t, pooled(t, "weaker", inGVisor))
	w.mustGrant(t, p, home("joe"))
	file := inPod + "/joe/note"
	w.in(t, p, "sh", "-c", "echo hello >"+file+"; (exec 3>>"+inPod+"/joe/open; until [ -e /tmp/close ]; do sleep 0.1; done) >/dev/null 2>&1 &")
	weaker := home("joe")
	weaker.Mode = grant.ReadOnly
	look := func() grant.Status {
		got := w.grant(t, p, weaker)
		w.refused(t, p, "sh", "-c", "echo more >>"+file)
		return got
	}
	if got := look(); got.Failed["joe"] != grant.CodeHeld {
		t.Errorf("with a file open in it: %+v", got)
	}
	w.in(t, p, "touch", "/tmp/close")
	must(t, node.Until(within(t, 2*time.Minute), "the folder to be read-only", func(context.Context) error {
		if got := look(); got.State != grant.StateReady {
			return fmt.Errorf("%+v", got)
		}
		return nil
	}))
	if text := w.in(t, p, "cat", file); text != "hello\n" {
		t.Errorf("the note is %q", text)
	}
	must(t, node.Until(within(t, 2*time.Minute), "the folder to be writable again", func(context.Context) error {
		got := w.grant(t, p, home("joe"))
		w.in(t, p, "sh", "-c", "ls "+inPod+"/joe || true")
		if got.State != grant.StateReady {
			return fmt.Errorf("%+v", got)
		}
		return nil
	}))
	w.in(t, p, "sh", "-c", "echo more >>"+file)
}

func restartInGVisor(t *testing.T, w *world) {
	p := w.run(t, pooled(t, "restart", func(r *client.Runtime) {
		inGVisor(r)
		crashesOnce("zoe", 2*time.Second)(r)
	}))
	w.mustGrant(t, p, home("zoe"))
	w.in(t, w.crashed(t, p), "ls", inPod+"/zoe/crashed")
}

// startsInGVisor starts Pods five at a time: each gets its folder, or a status with the reason.
func startsInGVisor(t *testing.T, w *world) {
	const together = 5
	rounds := soak.Size(1, 10)
	served := 0
	for round := range rounds {
		var pods [together]*corev1.Pod
		for i := range pods {
			pods[i] = w.create(t, pooled(t, fmt.Sprintf("start-%d-%d", round, i), inGVisor))
		}
		for _, p := range pods {
			got := w.grant(t, w.waitReady(t, p), home("sam"))
			switch {
			case got.State == grant.StateReady:
				served++
				w.in(t, p, "touch", inPod+"/sam/"+p.Name)
			case !strings.Contains(got.Messages["sam"], "restart the container"):
				t.Errorf("%s: %+v", p.Name, got)
			}
		}
		for _, p := range pods {
			w.remove(t, p)
		}
	}
	t.Logf("%d of %d Pods had their folder, the others had the reason in their status", served, rounds*together)
	if served == 0 {
		t.Error("no Pod had its folder")
	}
}

// hintsForGVisor marks the volume as GKE does: gVisor puts a filesystem of its own in its place.
func hintsForGVisor(t *testing.T, w *world) {
	for name, shared := range map[string]bool{"shared": true, "kept": false} {
		p := pooled(t, name, inGVisor)
		hint := "dev.gvisor.spec.mount." + grant.DefaultVolumeName
		p.Annotations[hint+".type"], p.Annotations[hint+".share"] = "tmpfs", "container"
		if !shared {
			delete(p.Annotations, grant.GVisorForceSharedAnnotation(grant.DefaultVolumeName))
		}
		got := w.grant(t, w.run(t, p), home("kim"))
		if hinted := strings.Contains(got.Messages["*"], grant.GVisorForceSharedAnnotation(grant.DefaultVolumeName)); hinted == shared || shared != (got.State == grant.StateReady) {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

// overlaidInGVisor has gVisor keep in the sandbox what is written to volumes.
func overlaidInGVisor(t *testing.T, w *world) {
	w.configureGVisor(t, `overlay2 = "all:memory"`)
	got := w.grant(t, w.run(t, pooled(t, "overlaid", inGVisor)), home("kay"))
	if got.State != grant.StateFailed || !strings.Contains(got.Messages["kay"], "overlay2") {
		t.Errorf("the status is %+v", got)
	}
	w.awaitTermination(t, w.create(t, pooled(t, "overlaid-waits", func(r *client.Runtime) { inGVisor(r); withWait(r) })), "overlay2")
}
