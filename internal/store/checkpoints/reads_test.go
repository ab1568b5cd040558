//go:build linux

package checkpoints_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// newProject returns a workspace with 2,000 files of 5 kB in nested directories, and twelve small saves after the first.
// It saves a real directory, so the chunks reach the packs in the same order as on a node.
func newProject(t *testing.T) *workspace {
	t.Helper()
	w := newWorkspace(t)
	w.writer.Size = 64 << 20
	dir, indexDir := t.TempDir(), t.TempDir()
	root, err := beneath.OpenRoot(dir)
	check(t, err)
	defer root.Close()
	write := func(i int, content []byte) {
		name := filepath.Join(dir, fmt.Sprintf("%02d/%d/%d", i/100, i/10%10, i%10))
		check(t, os.MkdirAll(filepath.Dir(name), 0o755))
		check(t, os.WriteFile(name, content, 0o644))
	}
	save := func() {
		_, err := w.writer.Save(t.Context(), w.head(), checkpoints.SaveOptions{}, func(to pack.Sink, parent pack.Digest) (records.Checkpoint, error) {
			result, err := upperdir.Save(t.Context(), to, upperdir.Stack{Upper: root}, upperdir.SaveOptions{Parent: parent, IndexDir: indexDir})
			return records.Checkpoint{Root: result.Root, DiskBytes: result.Header.DiskBytes}, err
		})
		check(t, err)
	}
	for i := range 2000 {
		write(i, noise(fmt.Sprint(i), fileSize))
	}
	save()
	for i := range 12 {
		write(150*i, noise(fmt.Sprint("changed", i), 50_000))
		save()
	}
	return w
}

func TestReads(t *testing.T) {
	t.Parallel()
	project := newProject(t)
	packs := project.head().Packs
	stored := pack.TotalSize(packs)
	// The indexes and the listings take about 2% of the packs.
	metadata := stored * 3 / 100

	// run gives the reader a disk for its read-ahead, and then none.
	run := func(name string, test func(*testing.T, *workspace, *storagetest.PackMeter)) {
		for where, tables := range map[string]table.Space{"with a disk": {Dir: t.TempDir()}, "without a disk": {}} {
			t.Run(name+" "+where, func(t *testing.T) {
				w := project.clone(t)
				meter := &storagetest.PackMeter{Storage: w.series.Storage}
				w.writer.Series.Storage, w.writer.Series.Tables = meter, tables
				test(t, w, meter)
				t.Logf("%d reads of %d bytes, from %d packs of %d bytes", meter.Reads.Load(), meter.Bytes.Load(), len(packs), stored)
			})
		}
	}
	run("a check reads each byte once", func(t *testing.T, w *workspace, meter *storagetest.PackMeter) {
		report, err := checkpoints.Check(t.Context(), checkpoints.Ref{Series: w.writer.Series})
		check(t, err)
		if !report.IsIntact() || meter.Bytes.Load() != stored || meter.Reads.Load() != 2*int64(len(packs)) {
			t.Error("want an intact workspace, and for each pack one read of its index and one of its chunks")
		}
	})
	run("a prune reads the listings and the packs that it rewrites", func(t *testing.T, w *workspace, meter *storagetest.PackMeter) {
		w.update(func(r *records.Record) error {
			r.Pruned = records.Pruned{}
			return nil
		})
		check(t, w.tryPrune())
		kept := w.head().Packs
		rewritten := pack.TotalSize(slices.DeleteFunc(slices.Clone(packs), func(p pack.Pack) bool { return slices.Contains(kept, p) }))
		if rewritten == 0 || meter.Bytes.Load() > metadata+rewritten {
			t.Errorf("the prune rewrote packs of %d bytes", rewritten)
		}
	})
	run("the rewind of an unmounted workspace reads its target", func(t *testing.T, w *workspace, meter *storagetest.PackMeter) {
		w.release()
		head, err := checkpoints.Rewind(t.Context(), w.writer.Series, w.requestRewind(w.head().Checkpoints[0]), nil)
		check(t, err)
		const beforeReadAhead = 4 << 20 // what a reader reads before it decides to fetch whole segments
		if !head.Rewind.HasSucceeded() || meter.Bytes.Load() > stored+metadata+beforeReadAhead {
			t.Errorf("the rewind is %+v", head.Rewind)
		}
	})
}
