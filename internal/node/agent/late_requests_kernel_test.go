package agent_test

import (
	"testing"

	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/soak"
)

// The requests of the save that is cut off have any fault, and arrive while later agents work. All others are duplicated.
//
//soak:also workspaces
func TestAPowerCutWithLateRequestsLosesNoSyncedWrite(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	random := soak.Rand(t)
	duplicating := storagetest.Conditions{Choose: storagetest.Always(storagetest.Duplicated), LateOneIn: 3}
	network := n.UseStoreProxy(random.Uint64())
	network.SetConditions(duplicating)
	cutPowerDuringSaves(t, n, random, func() (end func()) {
		network.SetConditions(storagetest.Conditions{FaultOneIn: 2})
		return func() { network.SetConditions(duplicating) }
	})
	if len(network.InFlight()) == 0 {
		t.Error("the agent has not used the network")
	}
}
