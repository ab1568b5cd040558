package e2e_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/test/node"
)

// reservedSpaceSurvivesAFullDisk fills the disk beyond what copies and saves leave free, but not so far that
// kubelet evicts.
func reservedSpaceSurvivesAFullDisk(t *testing.T, w *cowWorld) {
	reserving := func(r *client.Runtime) { withWait(r); r.Reserve = "256Mi" }
	warm := w.runTenants(t, "warm", reserving)
	var disk unix.Statfs_t
	must(t, unix.Statfs(w.Path(agentRoot), &disk))
	others, err := os.Create(w.Path(agentRoot, "../others"))
	must(t, err)
	defer func() { must(t, os.Remove(others.Name())) }()
	defer others.Close()
	must(t, unix.Fallocate(int(others.Fd()), 0, 0, int64(disk.Bavail-disk.Blocks*18/100)*disk.Bsize))
	late := w.create(t, pooled(t, "late", func(r *client.Runtime) { reserving(r); r.RuntimeClass = gvisor }))

	for _, p := range warm {
		app := w.asWorkspace(t, w.app())
		w.mustGrant(t, p, app)
		w.in(t, p, "sh", "-c", "echo work >"+appDir+"/file")
		w.mustGrant(t, p, app, w.fork(t, w.save(t, app), "fork"))
		w.wantOutput(t, p, "cat "+inPod+"/fork/file", "work\n")
	}
	tooLarge := scratch("large")
	tooLarge.Size = 1 << 30
	if status := w.grant(t, warm[0], tooLarge); status.Failed["large"] != grant.CodeNoSpace {
		t.Errorf("the status is %+v", status)
	}
	must(t, node.Until(within(t, 2*time.Minute), "the reason why a Pod is not ready", func(ctx context.Context) error {
		log, err := w.api.CoreV1().Pods(late.Namespace).GetLogs(late.Name, &corev1.PodLogOptions{Container: "wait-for-mounts"}).DoRaw(ctx)
		if !strings.Contains(string(log), "not reserved: the node's disk has no room for 256 MiB") {
			return fmt.Errorf("its log is %q: %w", log, err)
		}
		events, err := w.api.CoreV1().Events(late.Namespace).List(ctx, metav1.ListOptions{FieldSelector: "reason=NodeMountSpaceNotReserved"})
		if err == nil && len(events.Items) == 0 {
			err = fmt.Errorf("%s has no Event", late.Name)
		}
		return err
	}))

	must(t, others.Truncate(0))
	w.removeAll(t, warm[0], warm[1], w.waitReady(t, late))
	must(t, node.Until(within(t, time.Minute), "the end of the reservations", func(context.Context) error {
		if left, _ := os.ReadDir(w.Path(agentRoot, "cow/reserved")); len(left) > 0 {
			return fmt.Errorf("%v are left", left)
		}
		return nil
	}))
}
