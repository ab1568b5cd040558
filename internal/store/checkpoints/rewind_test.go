//go:build linux

package checkpoints_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// update commits a change as the controller does.
func (w *workspace) update(change func(*records.Record) error) records.Record {
	w.t.Helper()
	head, err := w.series.Update(w.t.Context(), change)
	check(w.t, err)
	return head
}

func (w *workspace) keep(k records.Keep) {
	w.t.Helper()
	w.update(func(r *records.Record) error {
		r.Keep = k
		return nil
	})
}

func (w *workspace) release() {
	w.t.Helper()
	check(w.t, w.series.Release(w.t.Context(), w.writer.ID))
}

func (w *workspace) saveWithNote(state tree, note string) records.Checkpoint {
	w.t.Helper()
	head, err := w.writer.Save(w.t.Context(), w.head(), checkpoints.SaveOptions{Note: note}, w.write(state))
	check(w.t, err)
	return head.Newest()
}

// requestRewind returns the number of the request.
func (w *workspace) requestRewind(to records.Checkpoint) int64 {
	w.t.Helper()
	request := w.head().Rewind.Request + 1
	w.update(func(r *records.Record) error { return r.RequestRewind(request, to.Number, to.Root) })
	return request
}

// rewind goes through the steps of a mounted workspace, whose copy has the present state. It prunes after each.
func (w *workspace) rewind(present tree, to records.Checkpoint) records.Rewind {
	w.t.Helper()
	request := w.requestRewind(to)
	w.save(present)
	check(w.t, w.tryPrune())
	check(w.t, checkpoints.Verify(w.t.Context(), checkpoints.Ref{Series: w.series, Number: to.Number}))
	head, err := w.writer.Rewind(w.t.Context(), request, to)
	check(w.t, err)
	if !head.Rewind.HasSucceeded() || head.Newest().Root != to.Root || head.Rewind.Previous.Root != present.Root {
		w.t.Fatalf("the rewind to %v has led to %+v", to, head)
	}
	check(w.t, w.tryPrune())
	return head.Rewind
}

func TestOnlyANewNoteAddsACheckpointToAnUnchangedWorkspace(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	state := capture(t, someFiles(3, "first"))
	first := w.saveWithNote(state, "turn 1")
	if w.saveWithNote(state, "turn 1") != first || w.saveWithNote(state, "") != first {
		t.Fatalf("the checkpoints are %+v", w.head().Checkpoints)
	}
	second := w.saveWithNote(state, "turn 2")
	hasSameContent := second.Root == first.Root && second.DiskBytes == first.DiskBytes && second.Added == 0
	if !hasSameContent || second.Note != "turn 2" || second.Previous != first.Number {
		t.Errorf("after %+v, a new note has added %+v", first, second)
	}
	invalid := "a\nb" + strings.Repeat("é", 200)
	cut := w.saveWithNote(state, invalid)
	if cut.Note != "a b"+strings.Repeat("é", 98) || w.saveWithNote(state, invalid) != cut {
		t.Errorf("an invalid note has added %+v", cut)
	}
	if changed := w.saveWithNote(state.variant(t, 1), ""); changed.Note != "" {
		t.Errorf("a save without a note has added %+v", changed)
	}
}

func TestANoteIsAddedOnceWhicheverCallFails(t *testing.T) {
	t.Parallel()
	start := newWorkspace(t)
	state := capture(t, someFiles(2, "first"))
	start.save(state)
	atEveryCall(t, func(t *testing.T, in *injector) {
		w := start.clone(t)
		_, _ = w.exposedTo(in).writer.Save(t.Context(), w.head(), checkpoints.SaveOptions{Note: "once"}, w.write(state))
		w.saveWithNote(state, "once")
		in.arriveLate()
		if head := w.head(); len(head.Checkpoints) != 2 || head.Newest().Note != "once" {
			t.Fatalf("the checkpoints are %+v", head.Checkpoints)
		}
	})
}

func TestAWorkspaceThatNoNodeHasGetsItsFirstCheckpointIfItsBaseIsStored(t *testing.T) {
	t.Parallel()
	git := grant.Base{Kind: grant.KindGit, Source: "https://example.org/app.git", Revision: "abc"}
	for name, c := range map[string]struct {
		origin records.Origin
		want   error
	}{
		"empty":                    {origin: records.Origin{Base: grant.Base{Kind: grant.KindEmpty}}},
		"a commit":                 {records.Origin{Base: git}, checkpoints.ErrNeedsMount},
		"an image":                 {records.Origin{Base: grant.Base{Kind: grant.KindImage}}, checkpoints.ErrNeedsMount},
		"a snapshot, not yet here": {records.Origin{Base: grant.Base{Kind: grant.KindEmpty}, Snapshot: "a@b@c"}, checkpoints.ErrNeedsMount},
	} {
		series := records.Series{Storage: &storagetest.Memory{}, Dir: "team/app"}
		_, err := series.Commit(t.Context(), records.Record{Object: records.Object{Size: size, Origin: c.origin}})
		check(t, err)
		head, err := checkpoints.SaveReleased(t.Context(), series, "turn 0")
		if !errors.Is(err, c.want) {
			t.Fatalf("%s: the save returned %v", name, err)
		}
		if err != nil {
			continue
		}
		isUnlocked := !head.WasOpened() && head.ControllerLock == ""
		if !isUnlocked || head.Newest().Note != "turn 0" || head.Base != c.origin.Base {
			t.Errorf("%s: the head is %+v", name, head)
		}
		for note, want := range map[string]int{"turn 0": 1, "": 1} {
			if head, err := checkpoints.SaveReleased(t.Context(), series, note); err != nil || len(head.Checkpoints) != want {
				t.Errorf("another save returned %+v, %v", head, err)
			}
		}
		if _, err := checkpoints.SaveReleased(t.Context(), open(t, series).series, "turn 1"); !errors.Is(err, checkpoints.ErrOpen) {
			t.Errorf("the save of an open workspace returned %v", err)
		}
	}
}

func TestTheEmptyCheckpointShowsTheBaseSnapshot(t *testing.T) {
	t.Parallel()
	w := onSnapshot(t)
	w.update(func(r *records.Record) error {
		r.Object.Size = size
		r.Checkpoints = nil
		return nil
	})
	w.release()
	_, err := checkpoints.SaveReleased(t.Context(), w.series, "")
	check(t, err)
	opened, err := checkpoints.Open(t.Context(), checkpoints.Ref{Series: w.series})
	check(t, err)
	defer opened.Close()
	header, err := layer.ReadHeader(t.Context(), opened.Changes)
	check(t, err)
	var got strings.Builder
	check(t, view.ExportFile(t.Context(), &got, opened.Content, "replaced"))
	if header.Entries != 0 || got.String() != string(noise("old", fileSize)) {
		t.Errorf("the checkpoint has changes: %+v", header)
	}
}

func TestARewindOfAFullWorkspaceThatKeepsOneCheckpointCanBeUndone(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t).watched()
	w.saveFull("oldest")
	old := w.saveFull("old")
	target := w.head().Newest()
	w.keep(records.Keep{Last: 1})
	present := capture(t, someFiles(fullFiles, "present"))
	rewind := w.rewind(present, target)
	for i := range 70 { // which makes a prune due
		w.save(old.variant(t, i))
	}
	undo := w.rewind(capture(t, someFiles(fullFiles, "third")), rewind.Previous)
	w.rewind(present, undo.Previous)
	w.wantIntact()
}

func TestTheStateBeforeARewindGivesWayOnlyToASaveThatLacksRoom(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t).watched()
	w.saveFull("old")
	rewind := w.rewind(capture(t, someFiles(fullFiles, "present")), w.head().Newest())
	w.saveFull("next")
	check(t, w.tryPrune())
	_, err := w.head().Find(rewind.Previous.Number, rewind.Previous.Root)
	check(t, err)
	w.save(capture(t, someFiles(fullFiles, "early")), capture(t, someFiles(fullFiles, "frozen")))
	w.wantIntact()
}

func TestATargetThatIsRequestedAtAnyCallOfAPruneStaysOrIsRefused(t *testing.T) {
	t.Parallel()
	start, _ := crowded(t)
	oldest := start.head().Checkpoints[0]
	outcomes := map[bool]int{}
	for at, more := 1, true; more; at += 2 {
		w := start.clone(t)
		hook, hasCome := atCall(at, func() { w.requestRewind(oldest) })
		check(t, w.through(hook).tryPrune())
		head := w.head()
		if isKept := slices.Contains(head.Checkpoints, oldest); isKept != head.Rewind.Pending {
			t.Fatalf("with the request at the call %d, the head is %+v", at, head)
		}
		w.wantIntact()
		outcomes[head.Rewind.Pending]++
		more = hasCome()
	}
	if len(outcomes) != 2 {
		t.Errorf("the outcomes are %v", outcomes)
	}
}

func TestATargetThatIsRequestedDuringASaveIsNotThinnedOut(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	w.keep(records.Keep{Last: 1})
	target := w.save(capture(t, someFiles(2, "target"))).Newest()
	write := w.write(capture(t, someFiles(2, "next")))
	head, err := w.writer.Save(t.Context(), w.head(), checkpoints.SaveOptions{}, func(to pack.Sink, parent pack.Digest) (records.Checkpoint, error) {
		w.requestRewind(target)
		return write(to, parent)
	})
	if err != nil || head.Checkpoints[0] != target || head.Rewind.Request != 1 {
		t.Errorf("the save returned %+v, %v", head, err)
	}
}

func TestTheControllerRewindsOnceWhicheverCallFails(t *testing.T) {
	t.Parallel()
	start := newWorkspace(t)
	target := start.save(capture(t, someFiles(2, "target"))).Newest()
	start.save(capture(t, someFiles(2, "present")))
	request := start.requestRewind(target)
	if _, err := checkpoints.Rewind(t.Context(), start.series, request, nil); !errors.Is(err, checkpoints.ErrOpen) {
		t.Fatalf("the rewind of an open workspace returned %v", err)
	}
	start.release()
	atEveryCall(t, func(t *testing.T, in *injector) {
		w := start.clone(t)
		_, _ = checkpoints.Rewind(t.Context(), w.exposedTo(in).writer.Series, request, nil)
		_, err := checkpoints.Rewind(t.Context(), w.series, request, nil)
		check(t, err)
		in.arriveLate()
		if head := w.head(); len(head.Checkpoints) != 3 || head.Newest().Root != target.Root || head.Damage.Exists() {
			t.Fatalf("the head is %+v", head)
		}
	})
}

func TestARewindRefusesADamagedTargetAndLeavesADamagedStateBehind(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	intact := w.save(capture(t, someFiles(2, "intact"))).Newest()
	content := someFiles(2, "damaged")
	damaged := w.save(capture(t, content)).Newest()
	w.release()
	damage(t, w.series, content[fileName(1)])
	wantRefused := func() {
		t.Helper()
		before := w.head().Checkpoints
		_, err := checkpoints.Rewind(t.Context(), w.series, w.requestRewind(damaged), nil)
		found, isDamage := errors.AsType[*checkpoints.DamageError](err)
		if !isDamage || !slices.Equal(found.Files.Paths, []string{fileName(1)}) || !slices.Equal(w.head().Checkpoints, before) {
			t.Fatalf("the rewind returned %v", err)
		}
	}
	wantRefused()
	if _, err := checkpoints.SaveReleased(t.Context(), w.series, "note"); !errors.Is(err, pack.ErrDamaged) {
		t.Errorf("a note for the damaged checkpoint returned %v", err)
	}
	head, err := checkpoints.Rewind(t.Context(), w.series, w.requestRewind(intact), nil)
	if err != nil || head.Newest().Root != intact.Root || head.Damage.Count != 0 {
		t.Fatalf("the rewind returned %+v, %v", head, err)
	}
	wantRefused()
}

func TestASmallOldCheckpointOutlivesLargeOnesAfterIt(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	source := someFiles(3, "source")
	small := w.save(capture(t, source)).Newest()
	for version := range 6 {
		w.watched().save(capture(t, someFiles(fullFiles, version)))
	}
	if kept := w.head().Checkpoints; kept[0] != small || len(kept) > 4 {
		t.Errorf("the checkpoints are %v", kept)
	}
	w.wantIntact()
}

func TestTheLargestRecordsLeaveTheSmallestWorkspaceRoomForARewind(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	w.withLimits(grant.MinSize, grant.MinSize)
	w.keep(records.Keep{Last: records.MaxKeepLast, Hourly: records.MaxKeepHourly, Daily: records.MaxKeepDaily})
	// The inode tables and the journal keep more than this from the tenant.
	full := func(seed string) tree { return capture(t, files{"random": noise(seed, grant.MinSize*15/16-4<<20)}) }
	pinned := capture(t, files{"random": noise("pinned", grant.MinSize*99/100)})
	for i := range records.MaxPins {
		pin := userPin(w.saveWithNote(pinned, strings.Repeat(`"`, 200-i)))
		pin.Forks = map[string]string{}
		for j := range records.MaxForks / records.MaxPins {
			pin.Forks[fmt.Sprintf("%032d%032d", i, j)] = strings.Repeat("n", 253)
		}
		check(t, w.tryPin(pin))
	}
	target := w.save(full("target")).Newest()
	w.update(func(r *records.Record) error {
		c := records.Checkpoint{Root: target.Root, Note: strings.Repeat(`"`, 200), Omitted: strings.Repeat(`\`, 2000)}
		c.Added, c.DiskBytes, c.Used, c.UsedInodes, c.Inodes = 1e8, 1e8, 1e8, 1e4, 1e4
		c.PromotedFromID = strings.Repeat("f", 64)
		r.Checkpoints = r.Pinned()
		for i := range records.MaxCheckpoints {
			c.SavedAt = time.Now().Add(time.Duration(min(i-records.MaxKeepDaily-records.MaxKeepHourly, 0)) * time.Hour)
			c.SavedAt = c.SavedAt.AddDate(0, 0, min(i-records.MaxKeepDaily, 0))
			r.AddCheckpoint(c)
			r.Number++
		}
		return nil
	})
	for i := range 17 { // the record of each takeover stays
		w = w.takenOverBy(fmt.Sprint("writer", i))
	}
	head := w.head()
	if len(head.Checkpoints) < records.MaxCheckpoints-8 {
		t.Fatalf("there are only %d checkpoints", len(head.Checkpoints))
	}
	w.watched().rewind(full("present"), head.Newest())
	usage, err := w.series.Usage(t.Context())
	check(t, err)
	t.Logf("the records take %+v", usage)
}
