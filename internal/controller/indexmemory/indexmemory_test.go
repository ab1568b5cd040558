package indexmemory_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/controller/indexmemory"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

func withChunks(chunks int64) records.Record {
	half := []pack.Pack{{Chunks: chunks / 2}}
	return records.Record{Packs: half, Git: records.Layer{Packs: half}}
}

func TestLargeReadersShareTheBudgetAndDelayNoSmallOne(t *testing.T) {
	t.Parallel()
	budget := indexmemory.Budget{Bytes: 64 << 20}
	release, err := budget.Acquire(withChunks(1_390_000))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := budget.Acquire(withChunks(50_000), withChunks(50_000)); !errors.Is(err, indexmemory.ErrBusy) {
		t.Errorf("a second large reader: %v", err)
	}
	if _, err := budget.Acquire(withChunks(50_000)); err != nil {
		t.Errorf("a small reader: %v", err)
	}
	release()
	if _, err := budget.Acquire(withChunks(1_000_000)); err != nil {
		t.Errorf("after the release: %v", err)
	}
	if _, err := budget.Acquire(withChunks(2_000_000)); !errors.Is(err, indexmemory.ErrTooLarge) || !strings.Contains(err.Error(), "368Mi") {
		t.Errorf("a reader that never fits: %v", err)
	}
}
