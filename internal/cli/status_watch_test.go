package cli_test

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli"
	"github.com/datalayer/node-mounts/test/apiserver"
	"github.com/datalayer/node-mounts/test/textlog"
)

func TestWatchShowsChangesAcrossAnAPIServerRestart(t *testing.T) {
	s := apiserver.Start(t)
	pods, names := s.Client(t).CoreV1().Pods("default"), grant.NamesFor("")
	_, err := pods.Create(t.Context(), &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: "sandbox"},
		Spec:       corev1.PodSpec{Containers: []corev1.Container{{Name: "runtime", Image: "sandbox"}}},
	}, metav1.CreateOptions{})
	must(t, err)
	// One annotation, or both, as a writer and the agent set them.
	annotate := func(values map[string]any) {
		t.Helper()
		body, err := json.Marshal(map[string]any{"metadata": map[string]any{"annotations": values}})
		must(t, err)
		_, err = pods.Patch(t.Context(), "sandbox", types.MergePatchType, body, metav1.PatchOptions{})
		must(t, err)
	}
	ask := func(hash string, targets ...string) {
		t.Helper()
		var mounts []map[string]string
		for _, target := range targets {
			mounts = append(mounts, map[string]string{"source": "home/" + target, "target": target})
		}
		text, err := json.Marshal(map[string]any{"hash": hash, "mounts": mounts})
		must(t, err)
		annotate(map[string]any{names.Mounts: string(text), names.Ready: nil})
	}
	report := func(hash string, mounted ...string) {
		t.Helper()
		annotate(map[string]any{names.Ready: grant.Status{Hash: hash, State: grant.StateReady, Mounted: mounted}.Encode()})
	}

	ask("1", "ada")
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	_, user := s.User(t, "watcher", rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"pods"}, Verbs: []string{"get", "list", "watch"}})
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	must(t, writeKubeconfig(user, "default", kubeconfig))
	out, in := io.Pipe()
	var errs textlog.Log
	ended, lines := make(chan int, 1), make(chan string)
	go func() {
		ended <- cli.Run(ctx, cli.Invocation{
			Args: []string{"node-mounts", "status", "--watch", "-n", "default", "--kubeconfig", kubeconfig}, Out: in, Err: &errs,
		})
		_ = in.Close()
	}()
	go func() {
		for scanner := bufio.NewScanner(out); scanner.Scan(); {
			lines <- strings.Join(strings.Fields(scanner.Text()), " ")
		}
		close(lines)
	}()
	shows := func(want string) {
		t.Helper()
		select {
		case got := <-lines:
			if got != want {
				t.Fatalf("it shows %q, want %q\n%s", got, want, errs.String())
			}
		case <-time.After(2 * time.Minute):
			t.Fatalf("it does not show %q\n%s", want, errs.String())
		}
	}
	shows("sandbox ada pending rw home/ada")
	report("1", "ada")
	shows("sandbox ada mounted rw home/ada")
	ask("2", "ada", "bob") // ada's stays
	shows("sandbox bob pending rw home/bob")
	report("2", "ada", "bob")
	shows("sandbox bob mounted rw home/bob")

	s.Kill(t)
	s.Restart(t)
	ask("3", "bob")
	report("3", "bob") // not before has ada's gone
	shows("sandbox ada gone rw home/ada")
	must(t, pods.Delete(t.Context(), "sandbox", *metav1.NewDeleteOptions(0)))
	shows("sandbox bob gone rw home/bob (the Pod was deleted)")

	interrupt()
	if status := <-ended; status != 0 || strings.Contains(errs.String(), "error:") {
		t.Errorf("Ctrl-C ends it with %d\n%s", status, errs.String())
	}
	if line, more := <-lines; more {
		t.Errorf("it goes on: %q", line)
	}
}
