//go:build linux

package checkpoints_test

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// wantExactly requires that a snapshot's packs hold the chunks of a tree, and no others.
func wantExactly(t *testing.T, snapshot records.Series, want tree) {
	t.Helper()
	opened, err := checkpoints.Open(t.Context(), checkpoints.Ref{Series: snapshot})
	check(t, err)
	defer opened.Close()
	check(t, unreadable(t.Context(), opened.Changes.Chunks, want))
	var chunks int64
	for _, p := range opened.Head.Packs {
		chunks += p.Chunks
	}
	if opened.Checkpoint.Root != want.Root || chunks != int64(len(want.chunks.Digests())) || opened.Head.WasOpened() {
		t.Fatalf("the tree has %d chunks, and the snapshot is %+v", len(want.chunks.Digests()), opened.Head)
	}
	wantNoLeftovers(t, snapshot)
}

func holds(series records.Series, chunk []byte) bool {
	for name, content := range series.Storage.(*storagetest.Memory).Files() {
		if strings.HasPrefix(name, series.Dir+"/") && bytes.Contains(content, chunk) {
			return true
		}
	}
	return false
}

func snapshotTo(t *testing.T, from checkpoints.Ref, to records.Series) (records.Record, error) {
	return checkpoints.Snapshot(t.Context(), from, to, checkpoints.SnapshotOptions{MaxBytes: size})
}

// newSnapshot stores a snapshot with a Git base, and deletes the workspace that it was taken of.
func newSnapshot(t *testing.T, memory *storagetest.Memory, git, content tree) (records.Series, records.Record) {
	t.Helper()
	w := open(t, newSeries(t, memory, records.KindWorkspace, "source"))
	_, err := w.writer.StoreGit(t.Context(), size, asLayer(t.Context(), git))
	check(t, err)
	w.save(content)
	series := newSeries(t, memory, records.KindSnapshot, "origin")
	head, err := snapshotTo(t, checkpoints.Ref{Series: w.series}, series)
	check(t, err)
	check(t, w.series.Delete(t.Context()))
	return series, head
}

func TestASnapshotSurvivesAFaultAtEveryCall(t *testing.T) {
	t.Parallel()
	content := someFiles(5, "kept")
	early := capture(t, content.with(files{"secret": noise("secret", fileSize)}))
	frozen := capture(t, content)
	git := capture(t, files{"README": noise("readme", fileSize)})
	start := newWorkspace(t)
	_, err := start.writer.StoreGit(t.Context(), size, asLayer(t.Context(), git))
	check(t, err)
	start.save(early, frozen)
	frozen = frozen.withGit(t, git.Root)
	atEveryCall(t, func(t *testing.T, in *injector) {
		from := checkpoints.Ref{Series: start.clone(t).series}
		series := newSeries(t, from.Series.Storage, records.KindSnapshot, "snapshot")
		faulty := records.Series{Storage: in.intercept(series.Storage), Dir: series.Dir}
		if _, err := snapshotTo(t, from, faulty); err == nil {
			wantExactly(t, series, frozen)
		}
		head, err := snapshotTo(t, from, series)
		check(t, err)
		in.arriveLate() // a late link leaves a stray, on a volume too
		check(t, series.DeleteStrays(t.Context(), head))
		wantExactly(t, series, frozen)
		base, closeBase := checkpoints.OpenLayer(series, head.Git)
		defer closeBase()
		check(t, unreadable(t.Context(), base.Chunks, git))
	})
}

func TestASnapshotIsWrittenOnceAndTheLaterAttemptWins(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	series := newSeries(t, w.series.Storage, records.KindSnapshot, "snapshot")
	earlier := checkpoints.Ref{Series: w.series, Number: w.save(capture(t, someFiles(3, "earlier"))).Newest().Number}
	later := capture(t, someFiles(3, "later"))
	w.save(later)
	overtake := func(int64, int64) error {
		_, err := snapshotTo(t, checkpoints.Ref{Series: w.series}, series)
		return err
	}
	_, err := checkpoints.Snapshot(t.Context(), earlier, series, checkpoints.SnapshotOptions{MaxBytes: size, Progress: overtake})
	if !errors.Is(err, checkpoints.ErrNotLocked) {
		t.Errorf("the earlier attempt returned %v", err)
	}
	_, err = snapshotTo(t, earlier, series)
	check(t, err)
	wantExactly(t, series, later)
}

func TestASnapshotLinksWholePacksAndHoldsNoDeletedFile(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	content := someFiles(20, "kept")
	w.save(capture(t, content.with(files{"secret": noise("secret", fileSize)})))
	state := capture(t, content)
	w.save(state)
	to := newSeries(t, w.series.Storage, records.KindSnapshot, "snapshot")
	from := checkpoints.Ref{Series: w.series}

	if _, err := checkpoints.Snapshot(t.Context(), from, to, checkpoints.SnapshotOptions{MaxBytes: 20 * fileSize}); !errors.Is(err, pack.ErrLimit) {
		t.Fatalf("a snapshot over its limit returned %v", err)
	}
	wantNoLeftovers(t, to)

	counts := map[storagetest.Op]int{}
	counted := to
	counted.Storage = storagetest.Intercept(to.Storage, func(op storagetest.Op, name string, perform func() error) error {
		if !isRead(op) && strings.HasSuffix(name, ".pack") {
			counts[op]++
		}
		return perform()
	})
	_, err := checkpoints.Snapshot(t.Context(), from, counted, checkpoints.SnapshotOptions{MaxBytes: 21 * fileSize})
	check(t, err)
	wantExactly(t, to, state)
	if counts[storagetest.Copy] == 0 || holds(to, noise("secret", fileSize)) {
		t.Errorf("the snapshot holds the deleted file, or its calls were %v", counts)
	}
}

// onSnapshot returns a workspace on a snapshot that has a Git base. It has replaced one file of the snapshot.
func onSnapshot(t *testing.T) *workspace {
	t.Helper()
	memory := &storagetest.Memory{}
	git := capture(t, files{"README": noise("readme", fileSize)})
	origin, snapshot := newSnapshot(t, memory, git, capture(t, files{"kept": noise("kept", fileSize), "replaced": noise("old", fileSize)}))
	series := newSeries(t, memory, records.KindWorkspace, "app")
	for range 2 {
		_, err := checkpoints.LinkBases(t.Context(), series, origin, snapshot)
		check(t, err)
	}
	check(t, origin.Delete(t.Context()))
	w := open(t, series)
	w.save(capture(t, files{"replaced": noise("new", fileSize)}))
	wantNoLeftovers(t, series)
	return w
}

// wantFiles requires that files of a checkpoint contain the noise of these seeds.
func wantFiles(t *testing.T, c layer.Content, seeds map[string]string) {
	t.Helper()
	for name, seed := range seeds {
		var got bytes.Buffer
		check(t, view.ExportFile(t.Context(), &got, c, name))
		if !bytes.Equal(got.Bytes(), noise(seed, fileSize)) {
			t.Errorf("the file %s has other content", name)
		}
	}
}

func openRef(t *testing.T, ref checkpoints.Ref) *checkpoints.Opened {
	t.Helper()
	opened, err := checkpoints.Open(t.Context(), ref)
	check(t, err)
	t.Cleanup(opened.Close)
	return opened
}

func TestASnapshotContainsTheBasesOfItsWorkspace(t *testing.T) {
	t.Parallel()
	w := onSnapshot(t)
	to := newSeries(t, w.series.Storage, records.KindSnapshot, "snapshot")
	head, err := snapshotTo(t, checkpoints.Ref{Series: w.series}, to)
	check(t, err)
	check(t, w.series.Delete(t.Context()))

	opened := openRef(t, checkpoints.Ref{Series: to})
	wantFiles(t, opened.Content, map[string]string{"README": "readme", "kept": "kept", "replaced": "new"})
	header, err := layer.ReadHeader(t.Context(), opened.Changes)
	check(t, err)
	if header.Git != head.Git.Root || head.Snapshot.Exists() {
		t.Errorf("the snapshot is %+v, with the header %+v", head, header)
	}
	if holds(to, noise("old", fileSize)) {
		t.Error("the snapshot holds the replaced file")
	}
}

func TestASnapshotOfADamagedWorkspaceFailsAndNamesTheFile(t *testing.T) {
	t.Parallel()
	start := onSnapshot(t)
	for seed, name := range map[string]string{"new": "replaced", "kept": "kept", "readme": "README"} {
		w := start.clone(t)
		damage(t, w.series, noise(seed, fileSize))
		to := newSeries(t, w.series.Storage, records.KindSnapshot, "snapshot")
		_, err := checkpoints.Snapshot(t.Context(), checkpoints.Ref{Series: w.series}, to, checkpoints.SnapshotOptions{MaxBytes: size})
		found, isDamage := errors.AsType[*checkpoints.DamageError](err)
		if !isDamage || !slices.Equal(found.Files.Paths, []string{name}) || !strings.Contains(err.Error(), "Workspace app") {
			t.Errorf("with damage to %s, the snapshot returned %v", name, err)
		}
		if _, err := checkpoints.Open(t.Context(), checkpoints.Ref{Series: to}); !errors.Is(err, checkpoints.ErrNoCheckpoint) {
			t.Errorf("opening the failed snapshot returned %v", err)
		}
		wantNoLeftovers(t, to)
	}
}
