package bench

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/proxy"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// storeReadsWorld is one workspace in a bucket, and the report of what is read from it.
type storeReadsWorld struct {
	*storeBucketWorld
	series records.Series
	out    report
}

// BenchmarkStoreReads measures how much a rewind, a check and a prune download of a workspace in a bucket, and replaces
// only that section. With -short it uses small sizes, to check the benchmark itself.
func BenchmarkStoreReads(b *testing.B) {
	const smallSaves = 3
	addToPath(b, "nodejs")
	w := &storeReadsWorld{storeBucketWorld: newStoreBucketWorld(b)}
	w.project = w.installPackages()
	p, other := w.pods[0], w.nodes[1]
	m, dir := w.mountWithPackages(p)
	_, id, _ := strings.Cut(m.Workspace, "@")
	w.series = records.Series{
		Storage: proxy.Client{Socket: w.nodes[0].socket, Dir: ".", Timeout: timeout},
		Dir:     storedir.Dir(namespace, id),
		Tables:  table.Space{Dir: diskFolder(b)},
	}
	// The first save is a final one, because that produces listings and file data in turns.
	must(b, p.clear())
	w.mount(p, m)
	var previous int64
	for range smallSaves {
		previous = w.head().Newest().Number
		w.appendLine(filepath.Join(dir, "node_modules", w.scale.editedFile))
		w.save(p)
	}
	packs := w.head().Packs
	w.out.printf(`
## Reads from the store

A workspace in MinIO with a real %[1]snode_modules%[1]s of %[2]d files, after %[3]d more saves of one line each. It takes %[4]s MB
in %[5]d packs. The counts include the records. This section can be measured alone (%[1]smake bench BENCH=StoreReads%[1]s).
`, "`", len(w.fileSizes(dir)), smallSaves, mb(pack.TotalSize(packs)), len(packs))
	w.out.table("What", "Should read", "requests", "kB down", "down / stored")

	w.count("rewind of one line", "indexes and listings", func() { w.rewindMounted(p, previous) })
	must(b, p.clear())
	w.count("check", "each byte once", w.check)
	w.count("rewind while unmounted", "all of its target", func() { w.rewindUnmounted(previous) })
	w.count("restore on another node", "all of the newest checkpoint", func() { other.mount(other.pods[0], m) })
	must(b, other.pods[0].clear())
	w.countPrune()
	publish(b, w.out.part("store-reads", nil))
}

func (w *storeReadsWorld) head() records.Record {
	w.b.Helper()
	head, err := w.series.Head(w.b.Context())
	must(w.b, err)
	return head
}

// count adds a row with the requests of a task.
func (w *storeReadsWorld) count(what, shouldRead string, task func()) {
	stored := pack.TotalSize(w.head().Packs)
	w.front.ResetCounts()
	task()
	counts := w.front.Counts()
	share := float64(counts.Downloaded) / float64(stored)
	w.out.row(what, shouldRead, counts.Requests(), kilobytes(counts.Downloaded), fmt.Sprintf("%.2f", share))
}

func (w *storeReadsWorld) requestRewind(checkpoint int64) records.Record {
	head, err := w.series.Update(w.b.Context(), func(r *records.Record) error {
		return r.RequestRewind(r.Rewind.Request+1, checkpoint, pack.Digest{})
	})
	must(w.b, err)
	return head
}

func (w *storeReadsWorld) rewindMounted(p *remotePod, checkpoint int64) {
	id := p.copies[0].ID
	head := w.requestRewind(checkpoint)
	must(w.b, p.annotate(map[string]any{w.names.SaveRequests: grant.SaveRequests{id: {Record: head.Number}}.Encode()}))
	_, err := p.until(func(e event) bool { return e.workspaces[id].Rewind == head.Rewind.Request })
	must(w.b, err)
	w.requireRewound(w.head())
}

func (w *storeReadsWorld) rewindUnmounted(checkpoint int64) {
	head, err := checkpoints.Rewind(w.b.Context(), w.series, w.requestRewind(checkpoint).Rewind.Request, nil)
	must(w.b, err)
	w.requireRewound(head)
}

func (w *storeReadsWorld) requireRewound(head records.Record) {
	if !head.Rewind.HasSucceeded() {
		w.b.Fatalf("the rewind is %+v", head.Rewind)
	}
}

func (w *storeReadsWorld) check() {
	found, err := checkpoints.Check(w.b.Context(), checkpoints.Ref{Series: w.series})
	must(w.b, err)
	if !found.IsIntact() {
		w.b.Fatalf("the check has found %+v", found)
	}
}

// countPrune takes the lock as a node would, and makes a prune due.
func (w *storeReadsWorld) countPrune() {
	writer := checkpoints.Writer{Series: w.series, ID: "bench", Size: w.scale.size}
	writer.Series.Session = &records.Session{}
	before, err := writer.Series.Update(w.b.Context(), func(r *records.Record) error {
		r.Open(records.Writer{ID: writer.ID}, r.Writer.ID)
		r.Pruned.Totals = records.Totals{Packs: -1000}
		return nil
	})
	must(w.b, err)
	w.count("prune", "indexes, listings and the packs that it rewrites", func() {
		_, err := writer.Prune(w.b.Context(), before)
		must(w.b, err)
	})
	kept := w.head().Packs
	rewritten := slices.DeleteFunc(slices.Clone(before.Packs), func(p pack.Pack) bool { return slices.Contains(kept, p) })
	w.out.printf("\nThe prune rewrote %d packs of %s kB.\n", len(rewritten), kilobytes(pack.TotalSize(rewritten)))
}
