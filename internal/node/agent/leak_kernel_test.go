package agent_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/linux/mnt"
)

func TestAVolumeThatKubeletCannotUnmountIsLeakedOnceThePodHasExited(t *testing.T) {
	t.Parallel()
	n, p := granted(t)
	foreign := filepath.Join(p.VolumePath(), "u1", "foreign")
	must(t, os.Mkdir(foreign, 0o755))
	must(t, unix.Mount("foreign", foreign, "tmpfs", 0, ""))
	n.API.Delete(p.UID)
	reconcile := func(leaked, total float64) {
		t.Helper()
		if _, err := n.Agent.Reconcile(t.Context(), p.UID); !errors.Is(err, mnt.ErrBusy) {
			t.Fatalf("Reconcile: %v", err)
		}
		if n.Metric("leaked") != leaked || n.Metric("leaked_total") != total {
			t.Errorf("leaked %v, in total %v, want %v and %v", n.Metric("leaked"), n.Metric("leaked_total"), leaked, total)
		}
	}
	reconcile(0, 0)
	must(t, p.Ctr.Stop())
	reconcile(1, 1)
	reconcile(1, 1)
	if _, err := p.TearDownVolume(); !errors.Is(err, unix.EBUSY) {
		t.Errorf("kubelet's unmount: %v", err)
	}
	must(t, unmount(foreign))
	p.Reconcile()
	if n.Metric("leaked") != 0 {
		t.Errorf("leaked %v", n.Metric("leaked"))
	}
	clean(t, n, p)
}
