package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/node"
	"github.com/datalayer/node-mounts/test/ports"
)

// shared is what `node-mounts share` prints for who mounts the folder.
var shared = regexp.MustCompile(`NODE_MOUNTS_BRIDGE_TOKEN='([^']+)'(?s:.*)--relay-url (\S+) --bridge-uid (\S+)`)

// withVolume is a Pod with the folder as an inline volume, and its Secret.
func (l *laptop) withVolume(t *testing.T, name, printed string, mode grant.Mode) *corev1.Pod {
	t.Helper()
	is := shared.FindStringSubmatch(printed)
	if is == nil {
		t.Fatalf("share prints %q", printed)
	}
	secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Name: "bridge-" + name}, StringData: map[string]string{"mount-token": is[1]}}
	_, err := l.api.CoreV1().Secrets(runtimes).Create(within(t, time.Minute), secret, metav1.CreateOptions{})
	must(t, err)
	p := pooled(t, name, nil)
	readOnly := mode == grant.ReadOnly
	p.Spec.Volumes = append(p.Spec.Volumes, corev1.Volume{Name: "thesis", VolumeSource: corev1.VolumeSource{CSI: &corev1.CSIVolumeSource{
		Driver: "local.csi.datalayer.io", ReadOnly: &readOnly, NodePublishSecretRef: &corev1.LocalObjectReference{Name: secret.Name},
		VolumeAttributes: map[string]string{"bridge-uid": is[3], "sandbox-uid": name, "mount-mode": string(mode), "relay-url": is[2]},
	}}})
	runtime := &p.Spec.Containers[0]
	runtime.VolumeMounts = append(runtime.VolumeMounts, corev1.VolumeMount{Name: "thesis", MountPath: "/mnt/thesis", ReadOnly: readOnly})
	return p
}

// startsSharing shares the folder, and returns what that prints.
func (l *laptop) startsSharing(t *testing.T) (printed string, end func()) {
	t.Helper()
	out := filepath.Join(t.TempDir(), "out")
	file, err := os.Create(out)
	must(t, err)
	cmd := l.program(t, "node-mounts", "share", l.dir, "--writable", "--stall-timeout=5s")
	cmd.Stdout = file
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	must(t, node.Until(within(t, time.Minute), "the folder is shared", func(context.Context) error {
		text, err := os.ReadFile(out)
		if printed = string(text); err == nil && !shared.MatchString(printed) {
			err = errors.New("it prints nothing yet")
		}
		return err
	}))
	l.pid = cmd.Process.Pid
	return printed, func() { must(t, cmd.Process.Signal(os.Interrupt)); _ = cmd.Wait() }
}

// TestLocalDirectoryIsMountedAsAnInlineVolume has a real kubelet mount it, beside the gateway.
//
//soak:only operations
func TestLocalDirectoryIsMountedAsAnInlineVolume(t *testing.T) {
	w := newWorld(t, setup{bare: true})
	port := ports.Reserve(t)
	l := &laptop{world: w, dir: filepath.Join(t.TempDir(), "thesis"), relay: net.JoinHostPort(w.Address(), port)}
	must(t, os.Mkdir(l.dir, 0o755))
	must(t, os.WriteFile(filepath.Join(l.dir, "chapter"), []byte("one\n"), 0o644))
	must(t, os.WriteFile(filepath.Join(l.dir, "../secret"), []byte("secret\n"), 0o644))
	must(t, os.Symlink("..", filepath.Join(l.dir, "up")))
	w.install(t, "driver.gatewayOnly=false", "relay.deploy=true", "relay.stateSize=", "relay.extraArgs={--url=ws://"+l.relay+"}",
		"relay.host="+w.Address(), "relay.port="+port, "relay.allowInsecure=true")
	w.supervisorPod(within(t, 2*time.Minute), t)
	l.ingress(t)
	printed, endSharing := l.startsSharing(t)

	p := w.run(t, l.withVolume(t, "written", printed, grant.ReadWrite))
	if got := w.in(t, p, "sh", "-c", "cat /mnt/thesis/chapter; echo two >/mnt/thesis/next"); got != "one\n" {
		t.Errorf("the Pod reads %q", got)
	}
	if got, err := os.ReadFile(filepath.Join(l.dir, "next")); err != nil || string(got) != "two\n" {
		t.Errorf("the laptop has %q, %v", got, err)
	}
	w.refused(t, p, "cat", "/mnt/thesis/up/secret")
	must(t, os.MkdirAll(w.claim("data"), 0o755))
	w.mustGrant(t, p, grant.Mount{Kind: grant.KindSharedFolder, Source: "data", Target: "data", Mode: grant.ReadOnly})

	// kubelet tries again until the driver is back, and the volume that is there stays.
	w.stopAgent(t)
	waits := w.create(t, l.withVolume(t, "waits", printed, grant.ReadWrite))
	must(t, node.Until(within(t, time.Minute), "kubelet tries to mount it", l.hasEvent(t, waits, "FailedMount")))
	if got := w.in(t, p, "cat", "/mnt/thesis/chapter"); got != "one\n" {
		t.Errorf("without a driver it reads %q", got)
	}
	w.startAgent(t)
	w.waitReady(t, waits)
	w.remove(t, waits)

	// The laptop sleeps, and wakes up.
	read := func(ctx context.Context) (string, error) {
		out, problem, code, err := w.Exec(ctx, p.Namespace, p.Name, p.Spec.Containers[0].Name, []string{"cat", "/mnt/thesis/chapter"}, nil)
		if err == nil && code != 0 {
			err = errors.New(problem)
		}
		return out, err
	}
	must(t, syscall.Kill(l.pid, syscall.SIGSTOP))
	must(t, node.Until(within(t, time.Minute), "an error", func(ctx context.Context) error {
		if out, err := read(ctx); err == nil {
			return fmt.Errorf("it reads %q", out)
		}
		return nil
	}))
	must(t, syscall.Kill(l.pid, syscall.SIGCONT))
	must(t, node.Until(within(t, time.Minute), "the folder is back", func(ctx context.Context) error { _, err := read(ctx); return err }))

	// After the end of sharing nothing is read, and no Pod begins with an empty folder.
	endSharing()
	if out, err := read(within(t, time.Minute)); err == nil {
		t.Errorf("after a revocation it reads %q", out)
	}
	refused := w.create(t, l.withVolume(t, "refused", printed, grant.ReadWrite))
	must(t, node.Until(within(t, 2*time.Minute), "the reason", l.hasEvent(t, refused, "revoked")))
	w.remove(t, refused)
	w.remove(t, p)
	w.leftNothing(t, p)

	printed, _ = l.startsSharing(t)
	p = w.run(t, l.withVolume(t, "read", printed, grant.ReadOnly))
	if got := w.in(t, p, "cat", "/mnt/thesis/chapter"); got != "one\n" {
		t.Errorf("the Pod reads %q", got)
	}
	w.refused(t, p, "sh", "-c", "echo x >/mnt/thesis/more")
	w.remove(t, p)
	w.leftNothing(t, p)
	w.noChildren(t)
}

// hasEvent returns a condition: the Pod has an Event that contains word.
func (l *laptop) hasEvent(t *testing.T, p *corev1.Pod, word string) func(context.Context) error {
	t.Helper()
	return func(ctx context.Context) error {
		events, err := l.api.CoreV1().Events(p.Namespace).List(ctx, metav1.ListOptions{FieldSelector: "involvedObject.name=" + p.Name})
		if err != nil {
			return err
		}
		var all []string
		for _, e := range events.Items {
			all = append(all, e.Reason+": "+e.Message)
		}
		if !strings.Contains(strings.Join(all, "\n"), word) {
			return fmt.Errorf("its events are %q", all)
		}
		return nil
	}
}
