package e2e_test

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/node"
)

// laptop is a folder outside the cluster. It reaches the chart's relay at an address.
type laptop struct {
	*world
	dir, relay, token string
	kubeconfig        string // of its user; by default the administrator's
	commands          string // directory of its programs; by default that of the image
	pid               int    // of the command that shares it
}

// program is one that people run on the laptop.
func (l *laptop) program(t *testing.T, name string, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.Command(filepath.Join(cmp.Or(l.commands, imageCommands()), name), args...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+cmp.Or(l.kubeconfig, l.Kubeconfig()), "NODE_MOUNTS_RELAY=http://"+l.relay, "NODE_MOUNTS_RELAY_TOKEN="+l.token)
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	return cmd
}

// share shares the folder with a Pod, and waits until the command reports success and a file is readable.
func (l *laptop) share(t *testing.T, p *corev1.Pod, more ...string) *exec.Cmd {
	t.Helper()
	cmd := l.program(t, "node-mounts", append([]string{"share", l.dir, "--pod", p.Name, "-n", p.Namespace}, more...)...)
	cmd.Stderr = nil
	stderr, err := cmd.StderrPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	for lines := bufio.NewScanner(io.TeeReader(stderr, t.Output())); !strings.Contains(lines.Text(), "until Ctrl-C"); {
		if !lines.Scan() {
			t.Fatal("share has ended")
		}
	}
	go func() { _, _ = io.Copy(t.Output(), stderr) }()
	l.reads(t, p, "chapter", "one\n")
	return cmd
}

// reads waits until a file in the Pod has a content.
func (l *laptop) reads(t *testing.T, p *corev1.Pod, name, want string) {
	t.Helper()
	must(t, node.Until(within(t, time.Minute), name+" in the sandbox", func(ctx context.Context) error {
		if out, problem := l.cat(ctx, p, name); problem != "" || out != want {
			return fmt.Errorf("it reads %q, %s", out, problem)
		}
		return nil
	}))
}

// cat reads a file in the Pod, and returns its content or the error message.
func (l *laptop) cat(ctx context.Context, p *corev1.Pod, name string) (content, problem string) {
	out, problem, code, err := l.Exec(ctx, p.Namespace, p.Name, p.Spec.Containers[0].Name, []string{"cat", inPod + "/thesis/" + name}, nil)
	if err != nil || code != 0 {
		return out, fmt.Sprintf("status %d, %v: %s", code, err, problem)
	}
	return out, ""
}

// ingress passes each connection on to the relay's Pod, as an ingress controller does, and takes
// the relay's token from its Secret.
func (l *laptop) ingress(t *testing.T) {
	t.Helper()
	ctx := within(t, time.Minute)
	const name = release + "-relay"
	secret, err := l.api.CoreV1().Secrets(system).Get(ctx, name, metav1.GetOptions{})
	must(t, err)
	l.token = string(secret.Data["token"])
	listener, err := net.Listen("tcp", l.relay)
	must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer func() { _ = near.Close() }()
				far, err := l.dialRelay(t.Context())
				if err != nil {
					return
				}
				defer func() { _ = far.Close() }()
				go func() { _, _ = io.Copy(far, near); _ = far.Close() }()
				_, _ = io.Copy(near, far)
			}()
		}
	}()
}

// dialRelay connects to the relay's current Pod, which an upgrade replaces.
func (l *laptop) dialRelay(ctx context.Context) (net.Conn, error) {
	pods, err := l.api.CoreV1().Pods(system).List(ctx, metav1.ListOptions{LabelSelector: "app.kubernetes.io/component=relay", FieldSelector: "status.phase=Running"})
	if err != nil {
		return nil, err
	}
	if len(pods.Items) != 1 {
		return nil, fmt.Errorf("%d relays run", len(pods.Items))
	}
	dialer := net.Dialer{Timeout: 2 * time.Second} // the address of a Pod that has just ended drops packets
	return dialer.DialContext(ctx, "tcp", net.JoinHostPort(pods.Items[0].Status.PodIP, "9402"))
}

// localDirectoryIsMountedInARunningPod follows docs/guides/share-a-folder.md.
func localDirectoryIsMountedInARunningPod(t *testing.T, w *usernsWorld) {
	l := w.laptop
	p := w.run(t, pooled(t, "sandbox", nil))

	shared := l.share(t, p, "--writable", "--stall-timeout=5s")
	w.in(t, p, "sh", "-c", "echo two >"+inPod+"/thesis/next")
	if got, err := os.ReadFile(filepath.Join(l.dir, "next")); err != nil || string(got) != "two\n" {
		t.Errorf("the laptop has %q, %v", got, err)
	}
	must(t, os.WriteFile(filepath.Join(l.dir, "chapter"), []byte("one, revised\n"), 0o644))
	l.reads(t, p, "chapter", "one, revised\n")

	// The laptop sleeps, and wakes up.
	must(t, shared.Process.Signal(syscall.SIGSTOP))
	must(t, node.Until(within(t, time.Minute), "an error", func(ctx context.Context) error {
		if out, problem := l.cat(ctx, p, "chapter"); problem == "" {
			return fmt.Errorf("it reads %q", out)
		}
		return nil
	}))
	must(t, shared.Process.Signal(syscall.SIGCONT))
	l.reads(t, p, "chapter", "one, revised\n")

	// The laptop dies without disconnecting, and the user shares the folder again.
	must(t, shared.Process.Kill())
	_ = shared.Wait()
	must(t, os.WriteFile(filepath.Join(l.dir, "chapter"), []byte("one\n"), 0o644))
	shared = l.share(t, p, "--writable")

	must(t, shared.Process.Signal(os.Interrupt))
	if err := shared.Wait(); err != nil {
		t.Errorf("share ends with %v", err)
	}
	w.insideOnce(t, p)
	secrets, err := w.api.CoreV1().Secrets(runtimes).List(within(t, time.Minute), metav1.ListOptions{})
	must(t, err)
	for _, s := range secrets.Items {
		if strings.HasPrefix(s.Name, "bridge-") {
			t.Errorf("the Secret %s is left", s.Name)
		}
	}

	// A folder of the same name that the Pod has already stays.
	w.mustGrant(t, p, grant.Mount{Kind: grant.KindHome, Source: "home/users/ada", Target: "thesis"})
	taken := l.program(t, "node-mounts", "share", l.dir, "--pod", p.Name, "-n", p.Namespace)
	if err := taken.Run(); exitCode(err) != 2 {
		t.Errorf("a name that is taken: share ends with %v", err)
	}
	w.insideOnce(t, p, "thesis")
	w.mustGrant(t, p)

	must(t, os.WriteFile(filepath.Join(l.dir, "chapter"), []byte("one\n"), 0o644))
	l.share(t, p)
	w.refused(t, p, "sh", "-c", "echo x >"+inPod+"/thesis/more")
	w.remove(t, p)
	w.leftNothing(t, p)
}
