//go:build linux

package checkpoints_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/soak"
)

// withLimits sets the size and the history's budget, which is 0 for the default.
func (w *workspace) withLimits(size, budget int64) *workspace {
	w.t.Helper()
	w.writer.Size, w.budget = size, grant.HistoryBudget(size, budget)
	w.update(func(r *records.Record) error {
		r.Object.Size, r.Object.HistoryBudget = size, budget
		return nil
	})
	return w
}

// tryPin acts as the controller.
func (w *workspace) tryPin(pin records.Pin) error {
	_, err := w.series.Update(w.t.Context(), func(r *records.Record) error {
		if err := r.AddPin(pin, pack.Digest{}); err != nil {
			return err
		}
		return checkpoints.CheckPins(w.t.Context(), w.series, *r)
	})
	return err
}

func userPin(c records.Checkpoint) records.Pin {
	return records.Pin{Checkpoint: c.Number, ObjectUID: "uid"}
}

func (w *workspace) wantKept(all ...records.Checkpoint) {
	w.t.Helper()
	head := w.head()
	for _, c := range all {
		_, err := head.Find(c.Number, c.Root)
		check(w.t, err)
	}
}

// scaledMiB stands for a mebibyte in the stories of a workspace of 64Mi. All limits on bytes are shares of the size.
func scaledMiB() int { return soak.Size(64<<10, 1<<20) }

func TestAutomaticCheckpointsAreDroppedFirstForTheBudget(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	w := newWorkspace(t).withLimits(size, 0)
	var requested []records.Checkpoint
	for i := range 12 {
		requested = append(requested, w.save(capture(t, files{"data": noise(fmt.Sprint("requested", i), size/4)})).Newest())
	}
	for i := range 12 {
		state := capture(t, files{"data": noise(fmt.Sprint(i), size/2)})
		_, err := w.writer.Save(t.Context(), w.head(), checkpoints.SaveOptions{Automatic: true}, w.write(state))
		check(t, err)
	}
	check(t, w.tryPrune())
	if head := w.head(); len(head.Checkpoints) == 24 || head.Dropped.Count > 0 {
		t.Errorf("%d checkpoints are kept, and %d reported as dropped", len(head.Checkpoints), head.Dropped.Count)
	}
	w.wantKept(requested...)
	w.wantIntact()
}

//soak:also workspaces
func TestTheCheckpointBeforeADeletionSurvivesThreeRegenerations(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t).withLimits(int64(64*scaledMiB()), 0)
	before := w.save(capture(t, files{"main.go": []byte("package main"), "data": noise("first", 41*scaledMiB())})).Newest()
	for i := range 3 {
		w.save(capture(t, files{}))
		w.save(capture(t, files{"data": noise(fmt.Sprint(i), 41*scaledMiB())}))
	}
	check(t, w.tryPrune())
	w.wantKept(before)
	w.wantIntact()
}

//soak:also workspaces
func TestAnAgentThatRebuildsAServerEachTurnKeepsItsLastFiftySaves(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t).withLimits(int64(64*scaledMiB()), 0)
	// A Go 1.26 program with net/http has 7 MiB. Each build with one more handler adds up to 3.5 MiB to the store.
	binary, storedBinary := 7*scaledMiB(), 4*scaledMiB()
	content := files{"data": noise("data", 48*scaledMiB()-binary)}
	var saved []records.Checkpoint
	for turn := range 90 {
		content["server"] = noise(fmt.Sprint(turn), storedBinary)
		clear(w.trees) // or the test would hold every state in memory
		saved = append(saved, w.save(capture(t, content)).Newest())
		check(t, w.tryPrune())
		w.wantKept(saved[max(0, len(saved)-50):]...)
		w.wantBound()
	}
	head := w.head()
	if dropped := len(saved) - len(head.Checkpoints); dropped == 0 || head.Dropped.Count != int64(dropped) {
		t.Errorf("%d checkpoints were dropped, and the record reports %+v", dropped, head.Dropped)
	}
	if _, err := head.Find(head.Dropped.Newest, pack.Digest{}); err == nil || !strings.Contains(err.Error(), "raise history.budget") {
		t.Errorf("the error for a dropped checkpoint is %v", err)
	}
}

func TestMakingRoomForALiveSaveDropsNothingWithinTheBudget(t *testing.T) {
	t.Parallel()
	const size, full = 4 << 20, 4 << 20 * 15 / 16
	w := newWorkspace(t).withLimits(size, 2*full+16<<10).watched()
	state := func(seed any, bytes int) tree { return capture(t, files{"f": noise(fmt.Sprint(seed), bytes)}) }
	w.save(state("beyond the budget", size/3))
	var within []records.Checkpoint
	for i := range 3 {
		check(t, w.saveWithoutPrune(state(i, full)))
		within = append(within, w.head().Newest())
	}
	check(t, w.saveWithoutPrune(state("early", full), state("frozen", full)))
	if w.wantKept(within...); w.head().Dropped.Count != 1 {
		t.Errorf("the record reports %+v", w.head().Dropped)
	}
}

func TestALoweredBudgetMakesOnePruneDueAndThinningIsNoDropForSpace(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t).withLimits(size, 0)
	w.keep(records.Keep{Last: 4})
	for version := range 5 {
		w.saveFull(version)
	}
	if check(t, w.tryPrune()); w.head().Dropped.Count != 0 {
		t.Fatalf("the record reports %+v", w.head().Dropped)
	}
	check(t, w.withLimits(size, budget).tryPrune())
	if head := w.head(); head.Dropped.Count != 3 || w.writer.IsPruneDue(head) {
		t.Errorf("the head is %+v", head)
	}
	w.wantBound()
}

func TestPinsThatFillTheBudgetStayWhateverIsWritten(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t).withLimits(size, 4*size*4/5).watched()
	w.keep(records.Keep{Last: 1})
	for version := range 4 {
		w.saveFull(version)
		check(t, w.tryPin(userPin(w.head().Newest())))
	}
	pinned := w.head().Checkpoints
	w.saveFull("one too many")
	if err := w.tryPin(userPin(w.head().Newest())); !errors.Is(err, records.ErrPinLimit) {
		t.Fatalf("a pin beyond the budget returned %v", err)
	}
	full := func(seed ...any) tree { return capture(t, someFiles(fullFiles, seed)) }
	for i := range 3 {
		check(t, w.saveWithoutPrune(full("early", i), full("frozen", i)))
		_, err := w.writer.Save(t.Context(), w.head(), checkpoints.SaveOptions{Final: true}, w.write(full("final", i)))
		check(t, err)
	}
	w.wantKept(pinned...)
	w.wantIntact()
}

func TestPinsThatCompressToNothingHaveALimitOnTheirChunks(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t).withLimits(size, budget)
	pinNext := func(version int) error {
		content := files{}
		for i := range size/4096 - 8 {
			content[fileName(i)] = append(bytes.Repeat([]byte("x"), 4000), fmt.Sprint(i, "/", version)...)
		}
		return w.tryPin(userPin(w.save(capture(t, content)).Newest()))
	}
	check(t, pinNext(1))
	noRequests := w.through(func(storagetest.Op, string, func() error) error { return errInjected })
	check(t, checkpoints.CheckPins(t.Context(), noRequests.writer.Series, w.head()))
	if err := pinNext(2); !errors.Is(err, records.ErrPinLimit) || !strings.Contains(err.Error(), "chunks") {
		t.Errorf("the second pin returned %v", err)
	}
}

func TestAPruneDoesNotMakeAPinLookSmall(t *testing.T) {
	t.Parallel()
	w, _ := crowded(t)
	proposed := w.withLimits(size, budget).head()
	check(t, proposed.AddPin(userPin(proposed.Newest()), pack.Digest{}))
	check(t, w.tryPrune())
	if err := checkpoints.CheckPins(t.Context(), w.series, proposed); !errors.Is(err, records.ErrConflict) {
		t.Errorf("the check returned %v", err)
	}
}

func TestACheckpointThatIsPinnedAtAnyCallOfAPruneStaysOrIsRefused(t *testing.T) {
	t.Parallel()
	start, _ := crowded(t)
	before := start.head().Checkpoints
	outcomes := map[bool]int{}
	for at, more := 1, true; more; at += 3 {
		w := start.clone(t)
		hook, hasCome := atCall(at, func() {
			_, _ = w.series.Update(t.Context(), func(r *records.Record) error { return r.AddPin(userPin(before[0]), pack.Digest{}) })
		})
		check(t, w.through(hook).tryPrune())
		head := w.head()
		isKept := slices.Contains(head.Checkpoints, before[0])
		if isKept != head.IsPinned(before[0]) || int(head.Dropped.Count) != len(before)-len(head.Checkpoints) {
			t.Fatalf("with the pin at the call %d, the head is %+v", at, head)
		}
		w.wantIntact()
		outcomes[isKept]++
		more = hasCome()
	}
	if len(outcomes) != 2 {
		t.Errorf("the outcomes are %v", outcomes)
	}
}

func TestADropIsRefusedOverAPinButTakesTheStartOfAFork(t *testing.T) {
	t.Parallel()
	for message, pin := range map[string]records.Pin{
		"unpin it":       {ObjectUID: "uid"},
		"delete attempt": {Forks: map[string]string{"id": "attempt"}},
	} {
		w, _ := withSecret(t)
		pin.Checkpoint, pin.IsStart = w.head().Checkpoints[0].Number, true
		check(t, w.tryPin(pin))
		w.requestDrop(0)
		if drop := w.head().Drop; drop.Reason != records.ReasonPinned || !strings.Contains(drop.Message, message) {
			t.Errorf("with %+v, the drop is %+v", pin, drop)
		}
		w.update(func(r *records.Record) error {
			r.RemoveUserPin(pin.Checkpoint)
			r.RemoveFork("id")
			return nil
		})
		request := w.requestDrop(0)
		if err := w.tryPin(pin); !errors.Is(err, records.ErrNoCheckpoint) {
			t.Errorf("a pin during the drop returned %v", err)
		}
		check(t, dropAsWriter(w, request))
		if w.wantDropped(); len(w.head().Pins) > 0 || w.head().Dropped.Count > 0 {
			t.Errorf("the head is %+v", w.head())
		}
	}
}

func TestASaveOutlastsABurstOfForks(t *testing.T) {
	t.Parallel()
	for _, overtaken := range []storagetest.Op{storagetest.Read, storagetest.Commit} {
		w := newWorkspace(t).withLimits(size, 0)
		origin := w.save(capture(t, someFiles(1, "origin"))).Newest()
		check(t, w.tryPin(userPin(origin)))
		forks := 0
		w.through(func(op storagetest.Op, name string, perform func() error) error {
			if op == overtaken && strings.HasSuffix(name, ".json") && forks < records.MaxForks {
				forks++
				check(t, w.tryPin(records.Pin{Checkpoint: origin.Number, Forks: map[string]string{fmt.Sprint(forks): "fork"}}))
			}
			return perform()
		}).save(capture(t, someFiles(1, "next")))
		if got := len(w.head().Forks()); got != records.MaxForks {
			t.Errorf("the head has %d forks", got)
		}
	}
}
