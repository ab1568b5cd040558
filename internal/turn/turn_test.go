package turn

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
)

func TestEachKeyHasItsOwnOrderAndACanceledWaiterLeavesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var queues Queues
		var started []string
		finish := make(chan struct{})
		canceled, cancel := context.WithCancel(t.Context())
		for _, name := range []string{"a1", "a2", "a3", "b1", "a4"} {
			ctx := t.Context()
			if name == "a3" {
				ctx = canceled
			}
			go func() {
				endTurn, err := queues.Wait(ctx, name[:1])
				if errors.Is(err, context.Canceled) {
					return
				}
				defer endTurn()
				started = append(started, name)
				<-finish
			}()
			synctest.Wait()
		}
		cancel()
		synctest.Wait()
		close(finish)
		synctest.Wait()
		if !slices.Equal(started, []string{"a1", "b1", "a2", "a4"}) || len(queues.byKey) > 0 {
			t.Errorf("the order is %v, and these queues are left: %v", started, queues.byKey)
		}
	})
}
