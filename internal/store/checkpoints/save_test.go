//go:build linux

package checkpoints_test

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

func TestASaveStoresOnlyWhatIsNew(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	content := someFiles(10, "first")
	first := capture(t, content)
	w.save(first)
	head := w.save(capture(t, content.with(someFiles(1, "second"))))
	if newest := head.Newest(); newest.Added < fileSize || newest.Added > 2*fileSize || newest.Number != head.Number {
		t.Errorf("the record %d has added the checkpoint %+v", head.Number, newest)
	}
	head = w.save(first)
	if len(head.Checkpoints) != 3 || head.Newest().Added != 0 {
		t.Errorf("after a return to the first state, the checkpoints are %+v", head.Checkpoints)
	}
	if unchanged := w.save(first); unchanged.Number != head.Number {
		t.Errorf("a save without changes has committed %+v", unchanged)
	}
}

func TestASaveKeepsWhatTheControllerCommitsMeanwhile(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	write := w.write(capture(t, someFiles(3, "first")))
	head, err := w.writer.Save(t.Context(), w.head(), checkpoints.SaveOptions{}, func(to pack.Sink, parent pack.Digest) (records.Checkpoint, error) {
		_, err := w.series.Update(t.Context(), func(r *records.Record) error {
			r.Object.UID = "adopter"
			return nil
		})
		check(t, err)
		return write(to, parent)
	})
	check(t, err)
	if head.Object.UID != "adopter" || head.Newest().Number != head.Number {
		t.Errorf("the head is %+v", head)
	}
	w.wantIntact()
}

func TestASaveLeavesNothingInAPurgedDirectory(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	write := w.write(capture(t, someFiles(10, "first")))
	_, err := w.writer.Save(t.Context(), w.head(), checkpoints.SaveOptions{}, func(to pack.Sink, parent pack.Digest) (records.Checkpoint, error) {
		_, err := w.series.Commit(t.Context(), records.Record{Number: w.head().Number, Purged: true})
		check(t, err)
		return write(to, parent)
	})
	if left := storedBytes(t, w.series.Storage, w.series.Packs().Path); !errors.Is(err, records.ErrPurged) || left > 0 {
		t.Errorf("the save returned %v, and has left %d bytes", err, left)
	}
}

// watched returns the workspace with a writer that checks the bound after each change.
func (w *workspace) watched() *workspace {
	in := &injector{afterChange: func(storagetest.Op) { w.wantBound() }}
	return w.through(in.hook)
}

func TestHistoryGivesWayToAFullCopyThatChangesDuringEverySave(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	for version := range 6 {
		count := fullFiles
		if version == 3 { // the packs and the bound grow with the size
			w.writer.Size *= 2
		}
		if version >= 3 {
			count = fullFiles * 9 / 4
		}
		w.watched().save(capture(t, someFiles(count, -version-1)), capture(t, someFiles(count, version)))
		w.wantIntact()
	}
}

func TestTheSmallestWorkspaceHasRoomForThreeFullSavesBesideItsRecords(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	w.writer.Size = grant.MinSize
	small := capture(t, someFiles(1, "small"))
	for i := range 100 {
		w.save(small.variant(t, i))
	}
	// The inode tables alone keep more than this from the tenant.
	full := func(seed string) tree { return capture(t, files{"random": noise(seed, grant.MinSize*15/16)}) }
	w.save(full("newest"))
	w.watched().save(full("early"), full("frozen"))
	check(t, w.watched().tryPrune())
	if bytes := w.wantBound(); bytes > 2*grant.MinSize {
		t.Errorf("after the prune, the directory holds %d bytes", bytes)
	}
}

func TestFilesThatImitateATreeHideNothingFromAPrune(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	w.saveFull("oldest")
	w.saveFull("older")
	victim := capture(t, someFiles(15, "victim"))
	w.save(victim)
	imitations := files{}
	for i, d := range victim.chunks.Digests() {
		chunk, err := victim.chunks.Get(t.Context(), d, nil)
		check(t, err)
		if isTreeChunk := len(chunk) != fileSize; isTreeChunk {
			imitations[fileName(i)] = chunk
		}
	}
	check(t, w.saveWithoutPrune(capture(t, imitations)))
	check(t, w.tryPrune())
	if kept := w.head().Checkpoints; len(kept) != 3 {
		t.Fatalf("the checkpoints are %v", kept)
	}
	w.wantIntact()
}

func TestOnlyAFinalSaveMayExceedTheBound(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	first := w.saveFull("first")
	tooLarge := capture(t, files{"large": noise("large", grant.StoreFactor*size)})
	if err := w.watched().trySave(tooLarge); !errors.Is(err, pack.ErrLimit) {
		t.Fatalf("the save returned %v", err)
	}
	wantNoLeftovers(t, w.series)
	if newest := w.head().Newest(); newest.Root != first.Root {
		t.Fatalf("the newest checkpoint is %v", newest)
	}
	head, err := w.writer.Save(t.Context(), w.head(), checkpoints.SaveOptions{Final: true}, w.write(tooLarge))
	if err != nil || head.Newest().Root != tooLarge.Root {
		t.Fatalf("the final save returned %+v, %v", head, err)
	}
	w.wantIntact()
}

func TestManySmallSavesLeaveFewPacksAndAreRarelyPruned(t *testing.T) {
	t.Parallel()
	const saves = 260
	w := newWorkspace(t)
	w.keep(records.Keep{Last: 100}) // or the end of an hour would add one
	w.writer.Size = 1 << 30
	state := capture(t, someFiles(3, "first"))
	var head records.Record
	for i := range saves {
		head = w.save(state.variant(t, i))
		if len(head.Packs) > 70 || len(head.Checkpoints) != min(i+1, 100) {
			t.Fatalf("after %d saves, there are %d packs and %d checkpoints", i+1, len(head.Packs), len(head.Checkpoints))
		}
	}
	if head.Number > saves+saves/10 {
		t.Errorf("%d saves took %d records", saves, head.Number)
	}
	w.wantIntact()
	wantNoLeftovers(t, w.series)
}

func TestSavesKeepTheBoundsEvenIfNoPruneIsEverCalled(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	for version := range 6 {
		check(t, w.watched().saveWithoutPrune(capture(t, someFiles(fullFiles, version))))
	}
	w.writer.Size = 1 << 30
	state := capture(t, someFiles(3, "small"))
	for i := range 200 {
		check(t, w.saveWithoutPrune(state.variant(t, i)))
	}
	if packs := len(w.head().Packs); packs > 140 {
		t.Errorf("there are %d packs", packs)
	}
	w.wantIntact()
}

func TestALargeWorkspaceCollectsLittleGarbage(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	w.writer.Size = 1 << 40
	state := capture(t, someFiles(3, "first"))
	for i := range 12 {
		w.save(capture(t, files{"deleted during the save": noise(fmt.Sprint(i), 2<<20)}), state.variant(t, i))
		if bytes := w.wantBound(); bytes > 10<<20 {
			t.Fatalf("after %d saves, the directory holds %d bytes", i+1, bytes)
		}
	}
	w.wantIntact()
}

func TestContentThatCompressesToNothingHasABoundOnItsChunks(t *testing.T) {
	t.Parallel()
	const blocks = size / 4096
	w := newWorkspace(t)
	for version := range 12 {
		content := files{}
		for i := range blocks - 8 {
			content[fileName(i)] = append(bytes.Repeat([]byte("x"), 4000), fmt.Sprint(i, "/", version)...)
		}
		var chunks int64
		for _, p := range w.save(capture(t, content)).Packs {
			chunks += p.Chunks
		}
		if chunks > 5*blocks {
			t.Fatalf("after %d saves, the packs have %d chunks", version+1, chunks)
		}
	}
	w.wantIntact()
}

func TestRecoveredChangesKeepOnlyTheirNewestCheckpoint(t *testing.T) {
	t.Parallel()
	old := newWorkspace(t)
	old.saveFull("before")
	successor := old.takenOverBy("second")
	recovered := &workspace{t: t, series: old.series.Recovered("first"), writer: old.writer.Recovered(), trees: old.trees}
	_, err := recovered.series.Commit(t.Context(), records.Record{Writer: records.Writer{ID: "first"}})
	check(t, err)
	recovered.saveFull("before")
	last := recovered.saveFull("after")
	if kept := recovered.head().Checkpoints; len(kept) != 1 {
		t.Errorf("the checkpoints are %v", kept)
	}
	opened, err := checkpoints.Open(t.Context(), checkpoints.Ref{Series: old.series, Recovered: "first"})
	check(t, err)
	defer opened.Close()
	check(t, unreadable(t.Context(), opened.Changes.Chunks, last))
	successor.wantIntact()
}
