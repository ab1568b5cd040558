package workspace_test

import (
	"maps"
	"slices"
	"sync"
	"testing"

	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/soak"
)

// misdelivery is what happens to one request to a bucket.
type misdelivery struct {
	fate storagetest.Fate
	// recover, unless it is nil, is how the node goes on, because its agent dies while the request is in flight.
	recover func(*life)
}

func misdeliveries() map[string]misdelivery {
	all := map[string]misdelivery{}
	for _, fate := range soak.Size([]storagetest.Fate{storagetest.Delayed}, storagetest.Faults()) {
		all["a request: "+string(fate)] = misdelivery{fate: fate}
	}
	for _, name := range soak.Size([]string{"the agent dies, and the Pod goes on"}, slices.Collect(maps.Keys(mishaps()))) {
		if m := mishaps()[name]; m.recover != nil {
			all[name] = misdelivery{fate: storagetest.Delayed, recover: m.recover}
		}
	}
	return all
}

// A late request arrives after the last release. In soak, it also arrives after one call in a few.
//
//soak:also workspaces
func TestALateRequestAtAnyChangeLosesNoWriteAndLeavesNoLock(t *testing.T) {
	for plotName, newPlot := range plots() {
		for name, m := range misdeliveries() {
			t.Run(plotName+": "+name, func(t *testing.T) {
				t.Parallel()
				for _, lateOneIn := range soak.Size([]int{0}, []int{0, 1, 3, 10}) {
					change := 1
					for !t.Failed() && misdeliverAt(t, newPlot(), m, change, lateOneIn) {
						change++
					}
					if change < 4 {
						t.Errorf("the fault has hit only %d changes", change-1)
					}
				}
			})
		}
	}
}

// misdeliverAt lives one life with a fault at that change of the store. It returns false if the life has fewer.
func misdeliverAt(t *testing.T, p plot, m misdelivery, change, lateOneIn int) (wasHit bool) {
	inWorld(t, &sync.Map{}, func(w *world) {
		network := w.useNetwork()
		l := p.prepare(w)
		first := l.agent
		choose, _ := storagetest.FaultAt(change, m.fate)
		network.SetConditions(storagetest.Conditions{LateOneIn: lateOneIn, Choose: func(r storagetest.Request) storagetest.Fate {
			fate := choose(r)
			if fate == storagetest.Arrives {
				return fate
			}
			w.Logf("the change %d is %v, and one call in %d lets it arrive", change, r, lateOneIn)
			l.wasHit.Store(true)
			if m.recover != nil {
				first.kill()
			}
			return fate
		}})
		p.live(l)
		if first.isDead() {
			l.stop()
			p.afterDeath(l)
			m.recover(l)
		}
		l.wantState(workspace.Released)
		wasHit = l.wasHit.Load()
		network.SetConditions(storagetest.Conditions{})
		network.Flush()
		p.atEnd(l)
	})
	return wasHit
}
