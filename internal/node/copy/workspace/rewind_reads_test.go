package workspace_test

import (
	"fmt"
	"path/filepath"
	"sync"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

func TestRewindReadsEachIndexAndListingOnce(t *testing.T) {
	t.Parallel()
	inWorld(t, &sync.Map{}, func(w *world) {
		p := w.openWith()
		for i := range 20 {
			p.mustWrite(fmt.Sprint(i))
		}
		w.must(p.save())
		target := w.head().Newest().Number
		p.mustWrite("present")
		p.announce(w.requestRewind(target))

		meter := &storagetest.PackMeter{Storage: storage.Local(filepath.Dir(w.storeDir()))}
		w.front = meter
		p.mustMount()
		head := w.head()
		if !head.Rewind.HasSucceeded() {
			w.Fatalf("the rewind is %+v", head.Rewind)
		}
		// The packs are so small that one read returns all of one.
		if meter.Reads.Load() != int64(len(head.Packs)) || meter.Bytes.Load() != pack.TotalSize(head.Packs) {
			w.Errorf("the rewind made %d reads of %d bytes from the packs %v", meter.Reads.Load(), meter.Bytes.Load(), head.Packs)
		}
	})
}
