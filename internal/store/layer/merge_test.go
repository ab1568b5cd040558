package layer

import (
	"context"
	"errors"
	"testing"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/store/layer/internal/format"
)

func TestALargeMergeRunsOnlyWithASlot(t *testing.T) {
	slots := semaphore.NewWeighted(1)
	large := func(tables *format.Budget) (holdsSlot bool, _ error) {
		if err := tables.Take(int(smallBudget) + 1); err != nil {
			return false, err
		}
		return !slots.TryAcquire(1), nil
	}
	if holdsSlot, err := withTables(t.Context(), slots, large); err != nil || !holdsSlot {
		t.Fatalf("the merge has held the slot: %t, and returns %v", holdsSlot, err)
	}
	if !slots.TryAcquire(1) {
		t.Fatal("the merge has kept the slot")
	}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := withTables(canceled, slots, large); !errors.Is(err, context.Canceled) {
		t.Errorf("without a slot, the merge returns %v", err)
	}
}
