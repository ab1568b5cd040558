package agent_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
	"github.com/datalayer/node-mounts/internal/plan"
)

// memory is the smallest possible mounter: it returns an empty tmpfs.
type memory struct {
	delivery.Defaults
	table mnt.Table
}

func (memory) Traits() delivery.Traits {
	return delivery.Traits{WaitingFor: "the tmpfs is being created"}
}

func (m memory) Mount(_ context.Context, g delivery.Grant) (delivery.Mount, error) {
	mount, err := m.table.Mount(mnt.Filesystem{Type: "tmpfs", Source: g.Source(), ReadOnly: g.ReadOnly()}, g.Flags())
	return delivery.Mount{Detached: mount}, err
}

func TestAMountersMountCanBeAttachedInAPodOrAsACSIVolume(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.Policy.EnabledKinds[grant.KindNFS] = true
	mounter := memory{table: n.Table}
	n.Mounters = delivery.Mounters{grant.DeliveryFilesystem: mounter}
	n.Restart()
	desired := grant.Mount{Kind: grant.KindNFS, Source: "nas:/scratch", Target: "scratch", Mode: grant.ReadWrite}

	// By the agent, in a Pod that runs.
	p := n.RunningPod("pod")
	p.Grant(desired)
	p.MustReport(grant.StateReady, []string{"scratch"}, nil)
	must(t, p.Ctr.WriteFile(in+"scratch/f", []byte("here"), 0o644))
	p.Grant()
	p.MustReport(grant.StateReady, nil, nil)

	// By a CSI driver, at the path that kubelet has named.
	volume := filepath.Join(n.Kubelet, "pods/uid/volumes/kubernetes.io~csi/scratch/mount")
	must(t, os.MkdirAll(volume, 0o750))
	mount, err := mounter.Mount(t.Context(), delivery.Grant{Mount: plan.Build(grant.Set{Mounts: []grant.Mount{desired}}, n.Policy).Mounts[0]})
	must(t, err)
	defer mount.Close()
	on, err := beneath.OpenRoot(volume)
	must(t, err)
	defer on.Close()
	_, err = n.Table.Attach(mount.Detached, on)
	must(t, err)
	must(t, os.WriteFile(filepath.Join(volume, "f"), []byte("here too"), 0o644))
	must(t, unix.Unmount(volume, unix.MNT_DETACH))
}
