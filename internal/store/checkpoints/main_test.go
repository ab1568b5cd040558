//go:build linux

package checkpoints_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/pack/packtest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

const (
	// size is that of most workspaces here. It is far below grant.MinSize, so that a test reaches the bound quickly.
	size = 256 << 10
	// budget is that of their history. It is far below the default, for the same reason.
	budget = size / 4
	// fileSize makes a pack hold a few files.
	fileSize = 5000
	// fullFiles is how many files make a workspace as full as its size allows, given the room that records need.
	fullFiles = 38
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// noise returns bytes that cannot be compressed, and that depend only on the arguments.
func noise(seed string, bytes int) []byte {
	data := make([]byte, bytes)
	_, _ = rand.NewChaCha8(pack.Sum([]byte(seed))).Read(data)
	return data
}

// files maps paths to contents.
type files map[string][]byte

func fileName(i int) string { return fmt.Sprintf("d%d/f%d", i%3, i) }

// someFiles returns files that share no content with those of another version.
func someFiles(count int, version any) files {
	result := files{}
	for i := range count {
		result[fileName(i)] = noise(fmt.Sprint(i, "/", version), fileSize)
	}
	return result
}

func (f files) with(changes files) files {
	result := maps.Clone(f)
	maps.Copy(result, changes)
	return result
}

// tree is a state of a copy: a real tree, with all chunks that upperdir.Save has stored for it.
type tree struct {
	layer.Result
	chunks *packtest.Memory
}

func capture(t testing.TB, content files) tree {
	t.Helper()
	dir := t.TempDir()
	for name, data := range content {
		check(t, os.MkdirAll(filepath.Join(dir, path.Dir(name)), 0o755))
		check(t, os.WriteFile(filepath.Join(dir, name), data, 0o644))
	}
	upper, err := beneath.OpenRoot(dir)
	check(t, err)
	defer upper.Close()
	captured := tree{chunks: &packtest.Memory{}}
	captured.Result, err = upperdir.Save(t.Context(), captured.chunks, upperdir.Stack{Upper: upper}, upperdir.SaveOptions{})
	check(t, err)
	return captured
}

// variant returns a tree that differs only in its root chunk.
func (tr tree) variant(t testing.TB, i int) tree { return tr.withGit(t, pack.Sum(fmt.Append(nil, i))) }

// withGit returns the tree as a snapshot with this Git base stores it.
func (tr tree) withGit(t testing.TB, git pack.Digest) tree {
	t.Helper()
	other := tree{chunks: tr.chunks.Clone()}
	var err error
	other.Result, err = layer.WithGit(t.Context(), other.chunks, layer.Tree{Chunks: tr.chunks, Root: tr.Root}, git)
	check(t, err)
	other.chunks.Delete(tr.Root)
	return other
}

// store puts the tree's chunks into a sink, except for those of trusted.
func (tr tree) store(ctx context.Context, to pack.Sink, trusted tree) error {
	for _, d := range tr.chunks.Digests() {
		if trusted.chunks != nil && trusted.chunks.Has(d) {
			continue
		}
		data, err := tr.chunks.Get(ctx, d, nil)
		if err != nil {
			return err
		}
		if _, err := to.Put(ctx, data); err != nil {
			return err
		}
	}
	return nil
}

// asLayer returns a function that stores the tree.
func asLayer(ctx context.Context, tr tree) checkpoints.LayerFunc {
	return func(to pack.Sink) (layer.Result, error) { return tr.Result, tr.store(ctx, to, tree{}) }
}

// workspace is a directory of the store, and what a test has tried to save in it.
type workspace struct {
	t testing.TB
	// series has no faults, unlike that of the writer.
	series records.Series
	writer checkpoints.Writer
	trees  map[pack.Digest]tree
	budget int64
	// strays has the names of the files that late requests to a bucket may have created. No writer can bound those.
	strays map[string]bool
}

func newSeries(t testing.TB, s storage.Storage, kind records.Kind, name string) records.Series {
	t.Helper()
	series := records.Series{Storage: s, Dir: "team/" + name}
	_, err := series.Commit(t.Context(), records.Record{Object: records.Object{Kind: kind, Name: name, HistoryBudget: budget}})
	check(t, err)
	return series
}

func newWorkspace(t testing.TB) *workspace { return newWorkspaceIn(t, &storagetest.Memory{}) }

func newWorkspaceIn(t testing.TB, s storage.Storage) *workspace {
	t.Helper()
	return open(t, newSeries(t, s, records.KindWorkspace, "app"))
}

func open(t testing.TB, series records.Series) *workspace {
	t.Helper()
	w := &workspace{t: t, series: series, writer: checkpoints.Writer{Size: size}, trees: map[pack.Digest]tree{}, budget: budget}
	return w.takenOverBy("first")
}

// takenOverBy returns the workspace as another writer has it, after that has taken the lock.
func (w *workspace) takenOverBy(id string) *workspace {
	w.t.Helper()
	_, err := w.series.Update(w.t.Context(), func(r *records.Record) error {
		r.Open(records.Writer{ID: id}, r.Writer.ID)
		return nil
	})
	check(w.t, err)
	next := *w
	next.writer = checkpoints.Writer{Series: w.series, ID: id, Size: w.writer.Size}
	next.writer.Series.Session = &records.Session{}
	return &next
}

// through returns the workspace with a writer whose calls go through hook.
func (w *workspace) through(hook storagetest.Hook) *workspace {
	next := *w
	next.writer.Series.Storage = storagetest.Intercept(w.series.Storage, hook)
	return &next
}

func (w *workspace) memory() *storagetest.Memory { return w.series.Storage.(*storagetest.Memory) }

// clone returns the workspace in a copy of its storage, which is in memory.
func (w *workspace) clone(t testing.TB) *workspace {
	memory := &storagetest.Memory{}
	for name, content := range w.memory().Files() {
		memory.Set(name, content)
	}
	next := *w
	next.t = t
	next.series.Storage = memory
	next.writer.Series = next.series
	return &next
}

func (w *workspace) head() records.Record {
	w.t.Helper()
	head, err := w.series.Head(w.t.Context())
	check(w.t, err)
	return head
}

// write behaves like a save of a copy that passes through these states. As with an index, it trusts that the store has the
// chunks of the parent.
func (w *workspace) write(states ...tree) checkpoints.WriteFunc {
	last := states[len(states)-1]
	w.trees[last.Root] = last
	return func(to pack.Sink, parent pack.Digest) (records.Checkpoint, error) {
		if parent == last.Root {
			return records.Checkpoint{}, nil
		}
		for _, state := range states {
			if err := state.store(w.t.Context(), to, w.trees[parent]); err != nil {
				return records.Checkpoint{}, err
			}
		}
		return records.Checkpoint{Root: last.Root, DiskBytes: last.Header.DiskBytes}, nil
	}
}

// trySave prunes first, as the node agent does in the time between two saves.
func (w *workspace) trySave(states ...tree) error {
	_ = w.tryPrune()
	return w.saveWithoutPrune(states...)
}

func (w *workspace) saveWithoutPrune(states ...tree) error {
	_, err := w.writer.Save(w.t.Context(), w.head(), checkpoints.SaveOptions{}, w.write(states...))
	return err
}

func (w *workspace) tryPrune() error {
	_, err := w.writer.Prune(w.t.Context(), w.head())
	return err
}

func (w *workspace) save(states ...tree) records.Record {
	w.t.Helper()
	check(w.t, w.trySave(states...))
	head := w.head()
	if head.Newest().Root != states[len(states)-1].Root {
		w.t.Fatalf("after a save, the newest checkpoint is %v", head.Newest())
	}
	return head
}

// saveFull saves a full workspace that shares nothing with other versions.
func (w *workspace) saveFull(version any) tree {
	w.t.Helper()
	state := capture(w.t, someFiles(fullFiles, version))
	w.save(state)
	return state
}

// storedBytes returns the size of all files beneath a directory.
func storedBytes(t testing.TB, s storage.Storage, dir string) (bytes int64) {
	t.Helper()
	entries, err := s.List(t.Context(), dir)
	check(t, err)
	for _, entry := range entries {
		bytes += entry.Size
		if entry.IsDir {
			bytes += storedBytes(t, s, path.Join(dir, entry.Name))
		}
	}
	return bytes
}

// strayBytes returns the size of the strays that still exist.
func (w *workspace) strayBytes() (bytes int64) {
	for name := range w.strays {
		bytes += w.memory().Bytes(name)
	}
	return bytes
}

// wantBound returns the bytes of the directory, which has no base layers.
func (w *workspace) wantBound() int64 {
	w.t.Helper()
	bytes := storedBytes(w.t, w.series.Storage, w.series.Dir) - w.strayBytes()
	if bound := grant.StoreFactor*w.writer.Size + w.budget; bytes > bound {
		w.t.Fatalf("the directory holds %d bytes, which is more than %d", bytes, bound)
	}
	return bytes
}

// unreadable returns the error of the first chunk of a tree that cannot be read.
func unreadable(ctx context.Context, from pack.Source, tr tree) error {
	for _, d := range tr.chunks.Digests() {
		if _, err := from.Get(ctx, d, nil); err != nil {
			return err
		}
	}
	return nil
}

// wantIntact requires that every listed checkpoint was saved by the test, and has all of its chunks.
func (w *workspace) wantIntact() {
	w.t.Helper()
	head := w.head()
	reader, err := pack.Open(w.t.Context(), w.series.Packs(), head.Packs)
	check(w.t, err)
	isRead := map[pack.Digest]bool{}
	for _, c := range head.Checkpoints {
		saved, isKnown := w.trees[c.Root]
		if !isKnown {
			w.t.Fatalf("the checkpoint %v was never saved", c)
		}
		for _, d := range saved.chunks.Digests() {
			if !isRead[d] {
				_, err := reader.Get(w.t.Context(), d, nil)
				check(w.t, err)
				isRead[d] = true
			}
		}
	}
}

// wantNoLeftovers requires that the packs of a series are exactly those of its head.
func wantNoLeftovers(t testing.TB, series records.Series) {
	t.Helper()
	head, err := series.Head(t.Context())
	check(t, err)
	entries, err := series.Storage.List(t.Context(), series.Packs().Path)
	check(t, err)
	if len(entries) != len(head.AllPacks()) || len(head.Missing) > 0 {
		t.Fatalf("the head lists the packs %v, and there are %v", head.AllPacks(), entries)
	}
}

// packWith returns the name and content of the oldest pack that holds a chunk as it is, and where.
func packWith(t testing.TB, series records.Series, chunk []byte) (name string, content []byte, offset int) {
	t.Helper()
	stored := series.Storage.(*storagetest.Memory).Files()
	for _, name := range slices.Sorted(maps.Keys(stored)) {
		offset := strings.Index(string(stored[name]), string(chunk))
		if offset >= 0 && path.Dir(name) == series.Packs().Path {
			return name, stored[name], offset
		}
	}
	t.Fatal("no pack has the chunk")
	return "", nil, 0
}

// damage changes the first byte of a chunk, or of its digest in an index, and returns a function that restores its pack.
func damage(t testing.TB, series records.Series, chunk []byte) (restore func()) {
	t.Helper()
	memory := series.Storage.(*storagetest.Memory)
	name, content, offset := packWith(t, series, chunk)
	changed := slices.Clone(content)
	changed[offset] ^= 1
	memory.Set(name, changed)
	return func() { memory.Set(name, content) }
}

// checkAndRecord does what the controller does.
func (w *workspace) checkAndRecord() records.Record {
	w.t.Helper()
	report, err := checkpoints.Check(w.t.Context(), checkpoints.Ref{Series: w.series})
	check(w.t, err)
	head, err := checkpoints.RecordCheck(w.t.Context(), w.series, report)
	check(w.t, err)
	return head
}

func TestMain(m *testing.M) {
	packtest.StartCodecs()
	m.Run()
}
