package agent_test

import (
	"math/rand/v2"
	"testing"

	"github.com/datalayer/node-mounts/internal/node/agent/agenttest"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// The requests of the save that is cut off have any fault, and arrive while later agents work. All others are duplicated.
//
//soak:also workspaces
func TestAPowerCutWithLateRequestsLosesNoSyncedWrite(t *testing.T) {
	t.Parallel()
	n := agenttest.NewNode(t)
	seed := rand.Uint64()
	t.Logf("the seed is %d", seed)
	duplicating := storagetest.Conditions{Choose: storagetest.Always(storagetest.Duplicated), LateOneIn: 3}
	network := n.UseStoreProxy(seed)
	network.SetConditions(duplicating)
	cutPowerDuringSaves(t, n, func() (end func()) {
		network.SetConditions(storagetest.Conditions{FaultOneIn: 2})
		return func() { network.SetConditions(duplicating) }
	})
	if len(network.InFlight()) == 0 {
		t.Error("the agent has not used the network")
	}
}
