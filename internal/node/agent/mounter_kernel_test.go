package agent_test

import (
	"context"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/mnt"
	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/node/source/delivery"
)

// memory is the smallest possible source: it returns an empty tmpfs.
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

func TestTheSmallestSourceCanBeMountedAndCopied(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	n.Mounters = delivery.ByDelivery{grant.DeliveryBind: memory{table: n.Table}}
	p := enableCopyOnWrite(n).RunningPod("pod")
	mustMount(p, home("new", "plain"), copyOf(dataset("new", "copy")))
	for _, path := range []string{"plain/file", "copy/file"} {
		write(p, path, "written")
		mustRead(p, path, "written")
	}
	mustKeepOnly(p)
	mustHaveNoCopies(t, n)
}
