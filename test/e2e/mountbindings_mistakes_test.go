package e2e_test

import (
	"context"
	"crypto/ed25519"
	"encoding/pem"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/node"
)

func badMountsAreRefused(t *testing.T, w *cowWorld) {
	const git = `git: {url: "https://git.example.org/app", commit: 3f786850e387550fdab836ed7e6dc881de23001b}`
	for mount, field := range map[string]string{
		`target: ../../etc, home: {path: home/users/ada}`:        "target",
		`target: home, home: {path: ../etc}`:                     "home.path",
		`target: app, git: {url: "https://git.example.org/app"}`: "git.commit",
		`target: app, readOnly: false, ` + git:                   "readOnly",
		`target: app, copyOnWrite: {size: 1.5Gi}, ` + git:        "",
	} {
		out, err := w.kubectl(t, bindingManifest("bad", "pods: {name: sandbox}, mounts: [{"+mount+"}]"), "create", "--dry-run=server", "-f", "-")
		if field == "" && err != nil {
			t.Errorf("{%s} is refused: %s", mount, out)
		}
		if field != "" && (err == nil || !strings.Contains(out, "spec.mounts[0]."+field+":")) {
			t.Errorf("{%s}: got %v, want a refusal that names %s: %s", mount, err, field, out)
		}
	}
}

// runPool starts Pods with the label pool=NAME.
func (w *cowWorld) runPool(t *testing.T, name string, pods ...*corev1.Pod) []*corev1.Pod {
	t.Helper()
	for i, p := range pods {
		p.Labels["pool"] = name
		pods[i] = w.create(t, p)
	}
	for i, p := range pods {
		pods[i] = w.waitReady(t, p)
	}
	return pods
}

// awaitCopies waits until the status lists each Pod's copy with the same index as mounted, or as unmounted.
func (w *cowWorld) awaitCopies(t *testing.T, pods []*corev1.Pod, copies []grant.Copy, mounted bool) {
	t.Helper()
	for i, p := range pods {
		want := copies[i]
		want.Mounted = mounted
		_, err := w.WaitPod(within(t, time.Minute), p.Namespace, p.Name, func(now *corev1.Pod) error {
			if got := reportedStatus(now).Copies; !slices.Contains(got, want) {
				return fmt.Errorf("its copies are %+v, want %+v", got, want)
			}
			return nil
		})
		must(t, err)
	}
}

// mistakesKeepCopies waits until each mistake has taken effect, and then corrects it.
func mistakesKeepCopies(t *testing.T, w *cowWorld) {
	const spec = "user: ada, pods: {selector: {matchLabels: {pool: work}}}, mounts: [{target: work, empty: {}, copyOnWrite: {size: 16Mi}}]"
	pods := w.runPool(t, "work", pooled(t, "first", nil), pooled(t, "second", nil))
	w.applyBinding(t, "work", spec)
	w.awaitBindingReady(t, "work")
	var copies []grant.Copy
	for _, p := range pods {
		w.in(t, p, "sh", "-c", "hostname >"+inPod+"/work/draft")
		status, err := w.mountStatus(t.Context(), p)
		must(t, err)
		mounted, _ := status.MountedCopy("work")
		copies = append(copies, mounted)
	}
	wantDrafts := func() {
		t.Helper()
		w.awaitBindingReady(t, "work")
		w.awaitCopies(t, pods, copies, true)
		for _, p := range pods {
			w.wantOutput(t, p, "cat "+inPod+"/work/draft", p.Name+"\n")
		}
	}

	for _, edit := range [][2]string{{"target: work", "target: typo"}, {"pool: work", "pool: typo"}, {"user: ada", "user: bob"}} {
		t.Log(edit[1])
		w.applyBinding(t, "work", strings.Replace(spec, edit[0], edit[1], 1))
		w.awaitCopies(t, pods, copies, false)
		for _, p := range pods {
			w.wantOutput(t, p, "find "+inPod+" -name draft", "")
		}
		w.applyBinding(t, "work", spec)
		wantDrafts()
	}
	if out, err := w.kubectl(t, bindingManifest("work", spec), "replace", "--force", "--save-config", "-f", "-"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	wantDrafts()
	w.mustKubectl(t, "delete", "mountbinding/work")
	w.awaitCopies(t, pods, copies, false)
	w.applyBinding(t, "work", spec)
	wantDrafts()
	w.mustKubectl(t, "label", "pods", "first", "second", "--overwrite", "pool=other")
	w.awaitCopies(t, pods, copies, false)
	w.mustKubectl(t, "label", "pods", "first", "second", "--overwrite", "pool=work")
	wantDrafts()

	w.applyBinding(t, "work", fmt.Sprintf("%s, discard: [%q]", spec, copies[0].ID))
	w.awaitBindingReady(t, "work")
	w.wantOutput(t, pods[0], "ls "+inPod+"/work/", "")
	w.wantOutput(t, pods[1], "cat "+inPod+"/work/draft", "second\n")
	w.removeAll(t, pods...) // with the unmounted copies of typo and bob
	w.mustKubectl(t, "delete", "mountbinding/work")
}

// awaitLog waits until the Pod's first container has logged text.
func (w *world) awaitLog(t *testing.T, p *corev1.Pod, text string) {
	t.Helper()
	must(t, node.Until(within(t, time.Minute), p.Name+" to log "+text, func(ctx context.Context) error {
		log, err := w.api.CoreV1().Pods(p.Namespace).GetLogs(p.Name, &corev1.PodLogOptions{Container: p.Spec.Containers[0].Name}).DoRaw(ctx)
		if err == nil && !strings.Contains(string(log), text) {
			err = fmt.Errorf("its log is %q", log)
		}
		return err
	}))
}

// applicationWaitsForItsRequest names only the home folder in the Pod. The controller refuses the first request's
// other mount, and the agent fails the second's.
func applicationWaitsForItsRequest(t *testing.T, w *cowWorld) {
	dir := w.folder(t, "waits")
	p := w.run(t, pooled(t, "waits", func(r *client.Runtime) {
		withWait(r)
		r.StartAfter, r.Command = []string{"home"}, watching(inPod+"/home")
	}))
	request := func(other string) {
		w.applyBinding(t, p.Name, "pods: {name: waits}, mounts: [{target: home, home: {path: home/users/waits}}, {"+other+"}]")
	}
	repository := func(commit string) string {
		return fmt.Sprintf("target: app, git: {url: %q, commit: %q}", w.server.URL(w.repo.Name), commit)
	}
	for _, bad := range []struct{ mount, logged, reason string }{
		{"target: copy, snapshot: {name: absent}", "copy", v1alpha1.ReasonSnapshotNotFound},
		{repository(strings.Repeat("1", len(w.commit))), "app, which reports " + string(grant.CodeMountFailed), v1alpha1.ReasonMountFailed},
	} {
		request(bad.mount)
		w.awaitLog(t, p, "home was requested together with "+bad.logged)
		w.mustKubectl(t, "wait", "mountbinding/waits", "--timeout=1m", `--for=jsonpath={.status.mounts[?(@.state=="Failed")].reason}=`+bad.reason)
		w.insideOnce(t, p, "home")
		if _, err := os.Stat(dir + "/seen"); err == nil {
			t.Fatalf("the application has started without {%s}", bad.mount)
		}
	}

	request(repository(w.commit))
	must(t, node.Until(within(t, time.Minute), "the application", func(context.Context) error {
		if who, err := os.ReadFile(dir + "/who"); string(who) != "waits waits app home\n" {
			return fmt.Errorf("it has written %q, %w", who, err)
		}
		return nil
	}))
	w.awaitBindingReady(t, p.Name)
	w.removeAll(t, p)
	w.mustKubectl(t, "delete", "mountbinding/waits")
}

// sshAcceptsAMountedKey uses the agent's image, because it has OpenSSH. One Pod is root by its spec, the other by its
// image.
func sshAcceptsAMountedKey(t *testing.T, w *cowWorld) {
	public, private, err := ed25519.GenerateKey(nil)
	must(t, err)
	block, err := ssh.MarshalPrivateKey(private, "")
	must(t, err)
	want, err := ssh.NewPublicKey(public)
	must(t, err)
	_, err = w.api.CoreV1().Secrets(runtimes).Create(t.Context(), &corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{
			Name: "keys-ada--40example.org", Labels: map[string]string{v1alpha1.MountableLabel: "true"},
			Annotations: map[string]string{"mounts.datalayer.io/user": "ada@example.org", "mounts.datalayer.io/policy": v1alpha1.DefaultPolicy},
		},
		Data: map[string][]byte{"id_ed25519": pem.EncodeToMemory(block)},
	}, metav1.CreateOptions{})
	must(t, err)
	asRoot := func(name string, runAsUser *int64) *corev1.Pod {
		p := pooled(t, name, func(r *client.Runtime) {
			r.Image, r.Command = agentImage, []string{"sh", "-c", "trap exit TERM; sleep infinity & wait"}
		})
		p.Spec.SecurityContext, p.Spec.Containers[0].SecurityContext = nil, &corev1.SecurityContext{RunAsUser: runAsUser}
		return p
	}
	pods := w.runPool(t, "ssh", asRoot("by-spec", new(int64(0))), asRoot("by-image", nil))
	w.applyBinding(t, "ssh", `user: ada@example.org, pods: {selector: {matchLabels: {pool: ssh}}}, mounts: [{target: keys, secret: {name: "keys-$(user)"}}]`)
	w.awaitBindingReady(t, "ssh")
	const key = inPod + "/keys/id_ed25519"
	for _, p := range pods {
		w.wantOutput(t, p, "id -u; ssh-keygen -y -f "+key, "0\n"+string(ssh.MarshalAuthorizedKey(want)))
	}
	if out := w.refused(t, pods[0], "sh", "-c", "install -m 444 "+key+" /tmp/key; ssh-keygen -y -f /tmp/key"); !strings.Contains(out, "too open") {
		t.Errorf("OpenSSH does not check the mode of a key: %s", out)
	}
	w.removeAll(t, pods...)
	w.mustKubectl(t, "delete", "mountbinding/ssh")
}
