package bridgefs_test

import (
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/test/await"
)

// A write counts at once, even while it is in flight. This directory has too many files to be watched,
// so no notification helps.
func TestAFileSizeIsNeverStale(t *testing.T) {
	c := start(t, 20*time.Millisecond)
	dir := c.fill(t, 20_001, "")
	f, err := os.Create(filepath.Join(dir, "z"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var written atomic.Int64
	var writing sync.WaitGroup
	var done atomic.Bool
	writing.Go(func() {
		for !done.Load() {
			n, err := f.WriteString("a line\n")
			if err != nil {
				t.Error(err)
			}
			written.Add(int64(n))
			await.SimulatedLatency(time.Millisecond)
		}
	})
	defer writing.Wait()
	defer done.Store(true)
	for i := range 24 {
		if i%8 == 0 {
			if _, err := os.ReadDir(dir); err != nil {
				t.Fatal(err)
			}
		}
		least := written.Load()
		if attr, err := os.Stat(f.Name()); err != nil || attr.Size() < least {
			t.Errorf("%d bytes after %d were written, %v", attr.Size(), least, err)
		}
	}
}
