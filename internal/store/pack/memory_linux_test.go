package pack_test

import (
	"encoding/binary"
	"fmt"
	"runtime"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/table"
)

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestTheHeapDoesNotGrowWithTheNumberOfChunks(t *testing.T) {
	const chunks, maxGrowth = 300_000, 6 << 20
	chunk := func(i int) []byte { return binary.BigEndian.AppendUint32(nil, uint32(i)) }
	dir := pack.Dir{Storage: storage.Local(t.TempDir()), Path: ".", Tables: table.Space{Dir: t.TempDir()}}
	names := 0
	w := pack.NewWriter(dir, pack.WriterOptions{MaxBytes: pack.NoLimit, NewName: func() string {
		names++
		return fmt.Sprint(names, ".pack")
	}})
	_, err := w.Put(t.Context(), text(1, 100)) // creates the encoder, which all writers share
	check(t, err)

	before := liveHeap()
	for i := range chunks {
		_, err := w.Put(t.Context(), chunk(i))
		check(t, err)
	}
	if growth := liveHeap() - before; growth > maxGrowth {
		t.Errorf("the writer takes %d MiB of the heap", growth>>20)
	}
	packs, err := w.Finish(t.Context())
	check(t, err)

	before = liveHeap()
	r, err := pack.Open(t.Context(), dir, packs)
	check(t, err)
	if growth := liveHeap() - before; growth > maxGrowth {
		t.Errorf("the reader takes %d MiB of the heap", growth>>20)
	}
	r.Close() // a goroutine that reads ahead may still use it
	for i := range chunks + 100 {
		d := pack.Sum(chunk(i))
		if isStored := i < chunks; r.Has(d) != isStored || w.Has(d) != isStored {
			t.Fatalf("chunk %d: the reader has it: %v, the writer: %v", i, r.Has(d), w.Has(d))
		}
	}
}
