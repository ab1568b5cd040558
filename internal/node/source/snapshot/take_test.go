package snapshot

import (
	"slices"
	"testing"
	"testing/synctest"
)

func TestASnapshotWaitsForAtMostOneOfEachOtherPod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		taker, finish := &Taker{}, make(chan string)
		for _, id := range []string{"a.1", "a.2", "a.3", "b.1"} {
			go func() {
				endTurn, _ := taker.waitForNode(t.Context(), id[:1])
				defer endTurn()
				finish <- id
			}()
			synctest.Wait()
		}
		if got := []string{<-finish, <-finish, <-finish, <-finish}; !slices.Equal(got, []string{"a.1", "b.1", "a.2", "a.3"}) {
			t.Errorf("the order is %v", got)
		}
	})
}
