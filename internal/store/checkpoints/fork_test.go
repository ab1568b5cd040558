//go:build linux

package checkpoints_test

import (
	"errors"
	"io"
	"io/fs"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sync/semaphore"

	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// newFork returns the directory of a fork of the newest checkpoint, which no writer has opened.
func (w *workspace) newFork(name string) records.Series {
	w.t.Helper()
	series := w.series.Sibling(name)
	_, err := series.Commit(w.t.Context(), records.Record{Object: records.Object{Kind: records.KindWorkspace, Name: name, Size: size}})
	check(w.t, err)
	check(w.t, checkpointstest.Fork(w.t.Context(), w.series, series))
	return series
}

// saveBesideUnused saves a file whose pack also contains an unused chunk, so that dropAllHistory moves it.
func (w *workspace) saveBesideUnused(name, seed string) {
	content := files{name: noise(seed, fileSize)}
	w.save(capture(w.t, content.with(files{"unused": noise("unused", fileSize)})), capture(w.t, content))
}

func (w *workspace) dropAllHistory() {
	w.t.Helper()
	check(w.t, dropAsWriter(w, w.requestDrop(w.head().Newest().Number)))
}

// fourLayers returns a fork with a file in each layer, which filesOfFourLayers lists.
func fourLayers(t *testing.T) (parent, fork *workspace) {
	parent = onSnapshot(t)
	parent.saveBesideUnused("replaced", "pinned")
	fork = open(t, parent.newFork("fork"))
	fork.saveBesideUnused("own", "own")
	return parent, fork
}

func filesOfFourLayers() map[string]string {
	return map[string]string{"README": "readme", "kept": "kept", "replaced": "pinned", "own": "own"}
}

// withPruneAtEveryCall runs a story once for each call through from. Before that call, the fork and its parent
// move their chunks to other packs.
func withPruneAtEveryCall(t *testing.T, story func(fork *workspace, from checkpoints.Ref)) {
	firstParent, firstFork := fourLayers(t)
	for at, isReached := 1, true; isReached; at++ {
		parent := firstParent.clone(t)
		fork := *firstFork
		fork.series = parent.series.Sibling("fork")
		fork.writer.Series = fork.series
		var mu sync.Mutex // guards calls
		calls := 0
		from := fork.through(func(_ storagetest.Op, _ string, perform func() error) error {
			mu.Lock()
			defer mu.Unlock()
			if calls++; calls == at {
				parent.dropAllHistory()
				fork.dropAllHistory()
			}
			return perform()
		})
		story(&fork, checkpoints.Ref{Series: from.writer.Series})
		mu.Lock()
		isReached = calls >= at
		mu.Unlock()
	}
}

func TestAForkIsReadWhileItAndItsParentPrune(t *testing.T) {
	t.Parallel()
	withPruneAtEveryCall(t, func(_ *workspace, from checkpoints.Ref) { wantFiles(t, openRef(t, from).Content, filesOfFourLayers()) })
}

func TestASnapshotOfAForkIsSelfContainedWhileItAndItsParentPrune(t *testing.T) {
	t.Parallel()
	withPruneAtEveryCall(t, func(fork *workspace, from checkpoints.Ref) {
		to := newSeries(t, fork.series.Storage, records.KindSnapshot, "snapshot")
		_, err := snapshotTo(t, from, to)
		check(t, err)
		check(t, errors.Join(fork.series.Delete(t.Context()), fork.series.Sibling("app").Delete(t.Context())))
		wantFiles(t, openRef(t, checkpoints.Ref{Series: to}).Content, filesOfFourLayers())
		for _, seed := range []string{"old", "new", "unused"} {
			if holds(to, noise(seed, fileSize)) {
				t.Fatalf("the snapshot holds the %s content", seed)
			}
		}
		wantNoLeftovers(t, to)
	})
}

func TestASnapshotOfAForkWaitsForNoLargeMerge(t *testing.T) {
	t.Parallel()
	_, fork := fourLayers(t)
	to := newSeries(t, fork.series.Storage, records.KindSnapshot, "snapshot")
	options := checkpoints.SnapshotOptions{MaxBytes: size, MergeSlots: semaphore.NewWeighted(0)}
	_, err := checkpoints.Snapshot(t.Context(), checkpoints.Ref{Series: fork.series}, to, options)
	check(t, err)
}

func wantParentGone(t *testing.T, err error) {
	t.Helper()
	looksLikeOwnEnd := errors.Is(err, records.ErrPurged) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, checkpoints.ErrNoCheckpoint)
	if !errors.Is(err, checkpoints.ErrParentGone) || looksLikeOwnEnd || !strings.Contains(err.Error(), "parent app") {
		t.Errorf("the error is %v", err)
	}
}

func TestAForkNeedsItsPinAndNeverLooksPurgedWithoutIt(t *testing.T) {
	t.Parallel()
	start, _ := fourLayers(t)
	start.newFork("sibling")
	for name, change := range map[string]func(*records.Record){
		"a tombstone":          func(r *records.Record) { *r = r.Tombstone() },
		"only a sibling's pin": func(r *records.Record) { r.RemoveFork("fork") },
		"another root":         func(r *records.Record) { r.Checkpoints[1].Root = r.Checkpoints[0].Root },
	} {
		t.Run(name, func(t *testing.T) {
			parent := start.clone(t)
			ref := checkpoints.Ref{Series: parent.series.Sibling("fork")}
			earlier := openRef(t, ref)
			parent.update(func(r *records.Record) error {
				change(r)
				return nil
			})
			_, err := checkpoints.Open(t.Context(), ref)
			wantParentGone(t, err)

			check(t, parent.series.Delete(t.Context()))
			_, err = checkpoints.Open(t.Context(), ref)
			wantParentGone(t, err)
			wantParentGone(t, view.ExportFile(t.Context(), io.Discard, earlier.Content, "kept"))
			own, err := checkpoints.OpenChanges(t.Context(), ref)
			check(t, err)
			defer own.Close()
			wantFiles(t, own.Content, map[string]string{"own": "own"})
		})
	}
}

func TestDamageInTheParentOfAForkNamesTheParentAndTheFile(t *testing.T) {
	t.Parallel()
	start, _ := fourLayers(t)
	for name, seed := range map[string]string{"replaced": "pinned", "kept": "kept", "README": "readme"} {
		parent := start.clone(t)
		damage(t, parent.series, noise(seed, fileSize))
		ref := checkpoints.Ref{Series: parent.series.Sibling("fork")}
		readErr := view.ExportFile(t.Context(), io.Discard, openRef(t, ref).Content, name)
		_, snapshotErr := snapshotTo(t, ref, newSeries(t, parent.series.Storage, records.KindSnapshot, "snapshot"))
		for _, err := range []error{readErr, snapshotErr} {
			if !errors.Is(err, pack.ErrDamaged) || !strings.Contains(err.Error(), "parent app") || !strings.Contains(err.Error(), name) {
				t.Errorf("with damage to %s, the error is %v", name, err)
			}
		}
	}
}

func TestAForkThatWasNeverMountedIsSavedWithItsParentsFiles(t *testing.T) {
	t.Parallel()
	parent, fork := fourLayers(t)
	series := parent.newFork("unmounted")
	_, err := checkpoints.SaveReleased(t.Context(), series, "")
	check(t, err)
	wantFiles(t, openRef(t, checkpoints.Ref{Series: series}).Content, map[string]string{"replaced": "pinned", "kept": "kept"})
	if _, err := checkpoints.SaveReleased(t.Context(), fork.newFork("incomplete"), ""); !errors.Is(err, checkpoints.ErrNeedsMount) {
		t.Errorf("the save of a fork of a fork that lacks its start returned %v", err)
	}
}

func TestTheRecoveredChangesOfAForkLieAboveItsParent(t *testing.T) {
	t.Parallel()
	_, fork := fourLayers(t)
	fork.takenOverBy("second")
	from := checkpoints.Ref{Series: fork.series, Recovered: fork.writer.ID}
	fork.writer = fork.writer.Recovered()
	fork.series = fork.writer.Series
	_, err := fork.series.Commit(t.Context(), records.Record{Writer: records.Writer{ID: fork.writer.ID}})
	check(t, err)
	fork.save(capture(t, files{"own": noise("late", fileSize)}))
	to := newSeries(t, fork.series.Storage, records.KindSnapshot, "snapshot")
	_, err = snapshotTo(t, from, to)
	check(t, err)
	want := filesOfFourLayers()
	want["own"] = "late"
	wantFiles(t, openRef(t, checkpoints.Ref{Series: to}).Content, want)
	if heads := openRef(t, from).Heads(); len(heads) != 3 {
		t.Errorf("a reader would reserve memory for %d records", len(heads))
	}
}

func TestAForkOfAForkGetsItsStartWhicheverCallFails(t *testing.T) {
	t.Parallel()
	_, start := fourLayers(t)
	start.saveWithNote(capture(t, files{"own": noise("later", fileSize)}), "private note")
	atEveryCall(t, func(t *testing.T, in *injector) {
		origin := start.clone(t)
		from := checkpoints.Ref{Series: origin.series}
		to := origin.newFork("second")
		_, _ = checkpoints.CopyStart(t.Context(), from, records.Series{Storage: in.intercept(to.Storage), Dir: to.Dir})
		head, err := checkpoints.CopyStart(t.Context(), from, to)
		check(t, err)
		in.arriveLate()
		check(t, to.DeleteStrays(t.Context(), head))
		check(t, origin.series.Delete(t.Context()))
		wantFiles(t, openRef(t, checkpoints.Ref{Series: to}).Content, map[string]string{"own": "later", "replaced": "pinned"})
		wantNoLeftovers(t, to)
		if len(head.Checkpoints) != 1 || !head.PinOf(head.Newest().Number).IsStart {
			t.Errorf("the fork is %+v", head)
		}
		if holds(to, []byte("private note")) || holds(to, noise("own", fileSize)) {
			t.Error("the fork holds its origin's note, or a pack that it does not use")
		}
	})
}

func TestAForkOfAForkGetsItsStartWhileItsOriginPrunes(t *testing.T) {
	t.Parallel()
	withPruneAtEveryCall(t, func(origin *workspace, from checkpoints.Ref) {
		to := origin.newFork("second")
		_, err := checkpoints.CopyStart(t.Context(), from, records.Series{Storage: from.Series.Storage, Dir: to.Dir})
		if errors.Is(err, records.ErrConflict) {
			_, err = checkpoints.CopyStart(t.Context(), from, to)
		}
		check(t, err)
		open(t, to).dropAllHistory()
		wantFiles(t, openRef(t, checkpoints.Ref{Series: to}).Content, filesOfFourLayers())
		if holds(to, noise("unused", fileSize)) {
			t.Error("an unused chunk of the origin has survived a drop")
		}
	})
}
