package controllercmd

import (
	"fmt"
	"slices"
	"testing"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/await"
	"github.com/datalayer/node-mounts/test/crowd"
	"github.com/datalayer/node-mounts/test/soak"
)

// amongManyWorkspaces checks that what a user waits for does not grow with the number of other workspaces.
func amongManyWorkspaces(t *testing.T, c cluster) {
	t.Run("each call costs the same", func(t *testing.T) { callsCostTheSame(c.on(t)) })
	t.Run("a TTL ends after a restart", func(t *testing.T) { ttlEndsAfterRestart(c.on(t)) })
	t.Run("creations keep their limit, and delay no save", func(t *testing.T) { concurrentCreations(c.on(t)) })
}

// manyWorkspaces is more than the controller reads in the background before a wait of these tests times out.
func manyWorkspaces() int { return soak.Size(300, 10_000) }

func (c cluster) crowd(name string, workspaces int) *crowd.Crowd {
	return crowd.New(c.T, crowd.Config{Admin: c.server.Admin, Namespace: name, Workspaces: workspaces, Retained: workspaces / 100, Run: c.runWith})
}

// The store responds to no request about other workspaces during a call, so a call that waits for one never ends. The
// remaining requests are counted. Their number depends on which events share a reconcile, so the measurement is repeated
// until each call was once as cheap among many as it was once among few. A cost that grows shows in every round, while
// the chance that equal costs do is at most 1 in (2*rounds choose rounds).
func callsCostTheSame(c cluster) {
	const rounds = 15
	few, many := c.crowd("few", soak.Size(3, 100)), c.crowd("many", manyWorkspaces())
	isAboutCrowd := func(r crowd.Request) bool { return r.IsAboutCrowd }
	mostAmongFew, leastAmongMany := few.MeasureCalls(isAboutCrowd), many.MeasureCalls(isAboutCrowd)
	isNoCheaper := func(a, b crowd.Cost) bool { return a.Requests >= b.Requests && a.Entries >= b.Entries }
	for round := 1; round < rounds && !slices.EqualFunc(mostAmongFew, leastAmongMany, isNoCheaper); round++ {
		for i, cost := range few.MeasureCalls(isAboutCrowd) {
			most := &mostAmongFew[i]
			most.Requests, most.Entries = max(most.Requests, cost.Requests), max(most.Entries, cost.Entries)
		}
		for i, cost := range many.MeasureCalls(isAboutCrowd) {
			least := &leastAmongMany[i]
			least.Requests, least.Entries = min(least.Requests, cost.Requests), min(least.Entries, cost.Entries)
		}
	}
	for i, least := range leastAmongMany {
		most := mostAmongFew[i]
		c.Logf("%s: at most %d requests and %d entries among %d workspaces, and at least %d and %d among %d",
			least.Call, most.Requests, most.Entries, few.Workspaces, least.Requests, least.Entries, many.Workspaces)
		if !isNoCheaper(most, least) {
			c.Errorf("%s costs more among many workspaces", least.Call)
		}
	}
}

func ttlEndsAfterRestart(c cluster) {
	many := c.crowd("expiring", manyWorkspaces())
	w := many.Create("idle", many.Ordinary("ada"))
	pod := many.Mount(w)
	many.Save(w, pod)
	many.Unmount(w, pod)

	// The next controller finds a workspace whose status is up to date, and gets no event for it.
	many.Stop()
	c.edit(w, func() { w.Spec.IdleTTLSeconds = 2 })
	before := w.DeepCopy()
	for i := range w.Status.Conditions {
		w.Status.Conditions[i].ObservedGeneration = w.Generation
	}
	c.must(c.Status().Patch(c.Context(), w, client.MergeFrom(before)))
	many.Start()
	many.AwaitRetained(w)
}

func concurrentCreations(c cluster) {
	// The creations outnumber the controller's workers, but those within the limits do not.
	const users, perUser = 5, 5
	many := c.crowd("creating", manyWorkspaces())
	saved := many.Create("saved", many.Ordinary("ada"))
	pod := many.Mount(saved)

	release := many.Store.Hold(func(r crowd.Request) bool { return r.Op == storagetest.Create })
	var created []*v1alpha1.Workspace
	for i := range users * perUser {
		created = append(created, many.Submit(fmt.Sprint("new-", i), many.Limited(fmt.Sprint("creator-", i%users))))
	}
	await.Until(c, "the commits of all admitted workspaces at once", func() bool { return many.Store.Held() >= users*crowd.WithinLimit })
	many.Save(saved, pod)
	release()

	admitted := make([]int, users)
	for i, w := range created {
		await.Until(c, "the decision on "+w.Name, func() bool {
			c.must(c.Get(c.Context(), client.ObjectKeyFromObject(w), w))
			return w.Prepared() || w.ReadyCondition().Reason == v1alpha1.ReasonLimitExceeded
		})
		if w.Prepared() {
			admitted[i%users]++
		}
	}
	if want := slices.Repeat([]int{crowd.WithinLimit}, users); !slices.Equal(admitted, want) {
		c.Errorf("the users got %d workspaces, want %d", admitted, want)
	}
}
