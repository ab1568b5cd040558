//go:build linux

package checkpoints_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/pack/packtest"
	"github.com/datalayer/node-mounts/internal/store/records"
)

func (w *workspace) refTo(c records.Checkpoint) records.CheckpointRef {
	id := path.Base(w.series.Dir)
	return records.CheckpointRef{ID: id, Name: id, Checkpoint: c.Number, Root: c.Root}
}

// tryFork pins a checkpoint, and returns an open fork of it that has saved these changes, unless they are nil.
func (w *workspace) tryFork(id string, of records.Checkpoint, changes files) (*workspace, error) {
	w.t.Helper()
	if err := w.tryPin(records.Pin{Checkpoint: of.Number, Forks: map[string]string{id: id}}); err != nil {
		return nil, err
	}
	fork := open(w.t, newSeries(w.t, w.series.Storage, records.KindWorkspace, id)).withLimits(size, 0)
	fork.update(func(r *records.Record) error {
		r.Object.Parent.CheckpointRef, r.Object.Origin.Fork = w.refTo(of), w.refTo(of)
		return nil
	})
	if changes != nil {
		state := capture(w.t, changes)
		fork.save(state)
		merged := mergeInMemory(w.t, state, w.trees[of.Root])
		w.trees[merged.Root] = merged
	}
	return fork, nil
}

// mergeInMemory returns the tree that a promotion must store, with exactly its chunks.
func mergeInMemory(t testing.TB, changes, pinned tree) (merged tree) {
	t.Helper()
	all := pinned.chunks.Clone()
	check(t, changes.store(t.Context(), all, tree{}))
	content := layer.Content{Changes: layer.Tree{Chunks: all, Root: changes.Root}, Pinned: &layer.Tree{Chunks: all, Root: pinned.Root}}
	result, err := layer.Merge(t.Context(), all, content, nil, nil)
	check(t, err)
	merged = tree{Result: result, chunks: &packtest.Memory{}}
	check(t, layer.Walk(t.Context(), layer.Tree{Chunks: all, Root: result.Root}, func(d pack.Digest) bool {
		data, err := all.Get(t.Context(), d, nil)
		check(t, err)
		_, err = merged.chunks.Put(t.Context(), data)
		check(t, err)
		return true
	}))
	return merged
}

// requestPromotion returns the number of the request.
func (w *workspace) requestPromotion(fork *workspace) int64 {
	w.t.Helper()
	request := w.head().Rewind.Request + 1
	w.update(func(r *records.Record) error { return r.RequestPromotion(request, fork.refTo(fork.head().Newest())) })
	return request
}

// purgeFork acts as the controller.
func (w *workspace) purgeFork(id string) {
	w.t.Helper()
	fork := w.series.Sibling(id)
	_, err := fork.Update(w.t.Context(), func(r *records.Record) error {
		*r = r.Tombstone()
		return nil
	})
	check(w.t, err)
	check(w.t, fork.DeleteContent(w.t.Context()))
	w.update(func(r *records.Record) error {
		r.RemoveFork(id)
		return nil
	})
}

// wantPromoted requires that the newest checkpoint comes from the fork of promotable, which had these changes.
func (w *workspace) wantPromoted(changes files) {
	w.t.Helper()
	opened, err := checkpoints.Open(w.t.Context(), checkpoints.Ref{Series: w.series})
	check(w.t, err)
	defer opened.Close()
	if opened.Checkpoint.PromotedFrom != "winner" || !opened.Head.Rewind.HasSucceeded() || opened.Head.Damage.Exists() {
		w.t.Fatalf("the head is %+v", opened.Head)
	}
	for name, want := range originFiles().with(changes).with(files{"later": nil}) {
		var got bytes.Buffer
		if err := view.ExportFile(w.t.Context(), &got, opened.Content, name); !bytes.Equal(got.Bytes(), want) {
			w.t.Fatalf("%s has other content: %v", name, err)
		}
	}
}

func originFiles() files { return someFiles(12, "origin") }

// promotable returns a released workspace that has changed since it was forked, and that fork.
func promotable(t *testing.T, changes files) (parent, fork *workspace) {
	t.Helper()
	parent = newWorkspace(t).withLimits(size, 0)
	fork, err := parent.tryFork("winner", parent.save(capture(t, originFiles())).Newest(), changes)
	check(t, err)
	parent.save(capture(t, files{"later": []byte("later")}))
	parent.release()
	return parent, fork
}

func TestAPromotionStoresOnlyTheChangesOnceWhicheverCallFailsAndCanBeUndone(t *testing.T) {
	t.Parallel()
	changes := someFiles(1, "changed").with(files{"new/copy": originFiles()[fileName(5)]})
	start, fork := promotable(t, changes)
	before := start.head()
	request := start.requestPromotion(fork)
	atEveryCall(t, func(t *testing.T, in *injector) {
		w := start.clone(t)
		_, _ = checkpoints.Rewind(t.Context(), w.exposedTo(in).writer.Series, request, nil)
		w.wantIntact()
		_, err := checkpoints.Rewind(t.Context(), w.series, request, nil)
		check(t, err)
		if mayHaveStray := in.arriveLate(); !mayHaveStray {
			wantNoLeftovers(t, w.series)
		}
		w.purgeFork("winner")
		w.wantPromoted(changes)
		head := w.head()
		if added := pack.TotalSize(head.Packs) - pack.TotalSize(before.Packs); len(head.Checkpoints) != 3 || added > 2*fileSize {
			t.Fatalf("%d bytes were added, and the head is %+v", added, head)
		}
		head, err = checkpoints.Rewind(t.Context(), w.series, w.requestRewind(head.Rewind.Previous), nil)
		if err != nil || head.Newest().Root != before.Newest().Root || head.Newest().PromotedFrom != "" {
			t.Fatalf("the undo returned %+v, %v", head, err)
		}
	})
}

func TestAPromotionReadsOnlyTheListingsOfItsParent(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t).withLimits(16<<20, 0)
	large := noise("large", 4<<20)
	fork, err := w.tryFork("winner", w.save(capture(t, files{"large": large})).Newest(), someFiles(1, "changed"))
	check(t, err)
	w.release()
	damage(t, w.series, large[2<<20:][:100]) // which any read of that file would notice
	if head, err := checkpoints.Rewind(t.Context(), w.series, w.requestPromotion(fork), nil); err != nil || head.Newest().Added > 2*fileSize {
		t.Errorf("the promotion returned %+v, %v", head, err)
	}
}

func TestAForkIsPromotedOnlyIntoAForkOfTheSameCheckpoint(t *testing.T) {
	t.Parallel()
	changes := someFiles(2, "changed")
	parent, fork := promotable(t, changes)
	promoteInto := func(id string, of records.Checkpoint) (*workspace, error) {
		other, err := parent.tryFork(id, of, nil)
		check(t, err)
		other.release()
		_, err = checkpoints.Rewind(t.Context(), other.series, other.requestPromotion(fork), nil)
		return other, err
	}
	if _, err := promoteInto("unrelated", parent.head().Newest()); err == nil || !strings.Contains(err.Error(), "not a fork of") {
		t.Errorf("the promotion into a fork of another checkpoint returned %v", err)
	}
	sibling, err := promoteInto("sibling", parent.head().Checkpoints[0])
	check(t, err)
	parent.purgeFork("winner")
	sibling.wantPromoted(changes)
	sibling.wantKept(sibling.head().Rewind.Previous)
}

func TestARefusedPromotionChangesNoCheckpoint(t *testing.T) {
	t.Parallel()
	emptyFiles := files{}
	for i := range size/4096 - 8 {
		emptyFiles[fmt.Sprint(i)] = nil
	}
	small := someFiles(1, "changed")
	for message, c := range map[string]struct {
		changes files
		spoil   func(parent, fork *workspace)
	}{
		"with the filesystem's metadata": {changes: files{"fits only alone": noise("large", size/2)}},
		"inodes":                         {changes: emptyFiles},
		"is not intact":                  {small, func(_, fork *workspace) { damage(t, fork.series, small[fileName(0)]) }},
		fileName(3): {small, func(parent, _ *workspace) {
			damage(t, parent.series, originFiles()[fileName(3)])
			parent.checkAndRecord()
		}},
		"not a fork of": {small, func(parent, _ *workspace) {
			parent.update(func(r *records.Record) error {
				r.RemoveFork("winner")
				return nil
			})
		}},
	} {
		w, fork := promotable(t, c.changes)
		if c.spoil != nil {
			c.spoil(w, fork)
		}
		before := w.head().Checkpoints
		_, err := checkpoints.Rewind(t.Context(), w.series, w.requestPromotion(fork), nil)
		if err == nil || !strings.Contains(err.Error(), message) || !slices.Equal(w.head().Checkpoints, before) {
			t.Errorf("the promotion returned %v, want %q", err, message)
		}
		wantNoLeftovers(t, w.series)
	}
}

func TestAForkThatIsPurgedAtAnyCallIsPromotedEntirelyOrNotAtAll(t *testing.T) {
	t.Parallel()
	changes := someFiles(5, "changed")
	start, fork := promotable(t, changes)
	request := start.requestPromotion(fork)
	for at, more := 1, true; more; at++ {
		w := start.clone(t)
		hook, hasCome := atCall(at, func() { w.purgeFork("winner") })
		_, err := checkpoints.Rewind(t.Context(), w.through(hook).writer.Series, request, nil)
		blamesTheParent := errors.Is(err, records.ErrPurged) || errors.Is(err, fs.ErrNotExist)
		if err == nil {
			w.wantPromoted(changes)
		} else if blamesTheParent || !errors.Is(err, records.ErrNoCheckpoint) || len(w.head().Checkpoints) != 2 {
			t.Fatalf("with the purge at the call %d, the promotion returned %v", at, err)
		}
		wantNoLeftovers(t, w.series)
		more = hasCome()
	}
}

func TestADropLeavesNothingOfACanceledPromotion(t *testing.T) {
	t.Parallel()
	w, fork := promotable(t, secretFiles())
	w = w.takenOverBy("second")
	request := w.requestPromotion(fork)
	_, _, err := w.writer.PrepareRewind(t.Context(), w.head(), func(int64, int64) {})
	check(t, err)
	w.purgeFork("winner")
	drop := w.requestDrop(0)
	if err := dropAsWriter(w, drop); !errors.Is(err, checkpoints.ErrRewindPending) || w.findSecret() == 0 {
		t.Fatalf("during the promotion, the drop returned %v", err)
	}
	w.update(func(r *records.Record) error { return r.FailRewind(request, "RequestCanceled", "") })
	check(t, dropAsWriter(w, drop))
	w.wantDropped()
}
