//go:build linux

package checkpoints_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/soak"
)

// watch checks the bound after each change, and all checkpoints after each one that can affect them.
func (w *workspace) watch(op storagetest.Op) {
	w.wantBound()
	if op == storagetest.Commit || op == storagetest.Delete {
		w.wantIntact()
	}
}

// crowded returns a workspace whose next prune is due, and must drop a checkpoint and rewrite packs.
func crowded(t *testing.T) (*workspace, files) {
	t.Helper()
	w := newWorkspace(t)
	content := someFiles(fullFiles, "first")
	random := rand.New(rand.NewPCG(1, 0))
	for version := range 4 {
		for _, i := range random.Perm(fullFiles)[:fullFiles/2] {
			content[fileName(i)] = noise(fmt.Sprint(i, "/", version), fileSize)
		}
		w.save(capture(t, content))
	}
	pruned := w.clone(t)
	check(t, pruned.tryPrune())
	before, after := w.head(), pruned.head()
	if hasRewritten := after.Number > before.Number+3; !hasRewritten || len(after.Checkpoints) == len(before.Checkpoints) {
		t.Fatalf("the prune leads from %v to %v", before.Packs, after.Packs)
	}
	return w, content
}

func TestASaveAndItsPruneSurviveAFaultAtEveryCall(t *testing.T) {
	t.Parallel()
	start, content := crowded(t)
	previous := start.head().Newest().Root
	next := capture(t, content.with(someFiles(5, "next")))
	atEveryCall(t, func(t *testing.T, in *injector) {
		w := start.clone(t)
		in.afterChange = func(storagetest.Op) { w.wantBound() }
		err := w.exposedTo(in).trySave(next)
		// Each state on the way is the last one of another crash.
		w.wantIntact()
		newest := w.head().Newest().Root
		if mayBePrevious := err != nil && newest == previous; newest != next.Root && !mayBePrevious {
			t.Fatalf("the save returned %v, and the newest checkpoint is %v", err, newest)
		}

		head := w.save(next)
		mayHaveStray := in.arriveLate()
		if w.wantIntact(); mayHaveStray {
			head = w.save(next)
		}
		wantNoLeftovers(t, w.series)
		if head.Damage.Exists() || head.NeedsFullSave {
			t.Fatalf("the fault was taken for damage: %+v", head)
		}
		if second := head.Checkpoints[len(head.Checkpoints)-2]; second.Root != previous {
			t.Fatalf("the checkpoints are %v", head.Checkpoints)
		}
	})
}

func TestAnAbandonedCommitCannotUndoALaterSave(t *testing.T) {
	t.Parallel()
	start := newWorkspace(t)
	older := capture(t, someFiles(2, "older"))
	newer := capture(t, someFiles(2, "newer"))
	start.save(older)
	start.save(newer)
	atEveryCall(t, func(t *testing.T, in *injector) {
		w := start.clone(t)
		_ = w.exposedTo(in).trySave(older) // neither save needs a pack
		w.save(newer)
		in.arriveLate()
		if newest := w.head().Newest(); newest.Root != newer.Root {
			t.Fatalf("the newest checkpoint is %v", newest)
		}
	})
}

// model edits a workspace at random, with content that cannot be compressed.
type model struct {
	*workspace
	medium  medium
	random  *rand.Rand
	content files
	states  []tree
	// crashed has the calls that may still arrive.
	crashed []*injector
	peak    int64
	saves   int
	// target is that of the last request to rewind.
	target records.Checkpoint
}

// edit returns the states that the copy goes through during its next save.
func (m *model) edit() []tree {
	switch m.random.IntN(8) {
	case 0:
		if len(m.states) > 0 {
			return []tree{m.states[m.random.IntN(len(m.states))]}
		}
	case 1:
		m.content = someFiles(1+m.random.IntN(fullFiles), m.random.Int())
	case 2, 3:
		m.content = someFiles(fullFiles, m.random.Int())
		return []tree{capture(m.t, someFiles(fullFiles, m.random.Int())), capture(m.t, m.content)}
	}
	for range 1 + m.random.IntN(fullFiles/2) {
		m.content[fileName(m.random.IntN(fullFiles))] = noise(fmt.Sprint(m.random.Int()), fileSize)
	}
	return []tree{capture(m.t, m.content)}
}

// deliverOne lets a call arrive late, if it is still in flight.
func (m *model) deliverOne() {
	in := m.crashed[m.random.IntN(len(m.crashed))]
	if mayHaveStray := in.arriveLate(); mayHaveStray {
		m.strays[in.lateName] = true
	}
}

// newInjector returns a random fault among the first calls of a volume. A bucket has about a third as many.
func (m *model) newInjector(calls int) *injector {
	if m.medium == bucket {
		calls /= 3
	}
	faults := m.medium.faults()
	return &injector{medium: m.medium, fault: faults[m.random.IntN(len(faults))], at: m.random.IntN(calls), afterChange: m.interfere}
}

// interfere is what others do during a call of the writer.
func (m *model) interfere(op storagetest.Op) {
	if m.random.IntN(40) == 0 && len(m.crashed) > 0 {
		m.deliverOne()
	}
	if m.random.IntN(40) == 0 {
		_, err := m.series.Update(m.t.Context(), func(*records.Record) error { return nil })
		check(m.t, err)
	}
	if m.random.IntN(400) == 0 {
		m.requestSomething()
	}
	m.watch(op)
	head := m.head()
	lacksTarget := head.Rewind.Pending && !head.Rewind.IsPromotion() && !slices.ContainsFunc(head.Checkpoints, head.IsRewindTarget)
	if lacksTarget || len(head.Pinned()) != len(head.Pins) {
		m.t.Fatalf("a protected checkpoint was dropped: %+v", head)
	}
	m.peak = max(m.peak, m.wantBound())
}

// requestSomething commits what the controller does for a user.
func (m *model) requestSomething() {
	kept := m.head().Checkpoints
	if len(kept) == 0 {
		return
	}
	chosen := kept[m.random.IntN(len(kept))]
	switch m.random.IntN(8) {
	case 0:
		m.keep(records.Keep{Last: 1 + m.random.IntN(6), Hourly: m.random.IntN(2)})
	case 1:
		m.requestDrop(chosen.Number)
	case 2:
		m.wantPinnedOrRefused(m.tryPin(userPin(chosen)))
	case 3:
		m.removePins()
	case 4, 5:
		m.forkAndPromote(chosen)
	default:
		m.target = chosen
		m.requestRewind(chosen)
	}
}

func (m *model) wantPinnedOrRefused(err error) {
	if !errors.Is(err, records.ErrPinLimit) && !errors.Is(err, records.ErrNoCheckpoint) {
		check(m.t, err)
	}
}

func (m *model) removePins() {
	for id := range m.head().Forks() {
		m.purgeFork(id)
	}
	m.update(func(r *records.Record) error {
		r.Pins = nil
		return nil
	})
}

func (m *model) forkAndPromote(of records.Checkpoint) {
	// Empty files replace most of the others, because a full workspace of these tests would not fit on a real filesystem.
	changes := someFiles(fullFiles, m.random.Int())
	for i := range fullFiles {
		if i%8 == 0 {
			delete(changes, fileName(i))
		} else if i > 8 {
			changes[fileName(i)] = nil
		}
	}
	fork, err := m.tryFork(fmt.Sprint("fork-", m.random.Int()), of, changes)
	if m.wantPinnedOrRefused(err); err == nil {
		m.target = records.Checkpoint{Root: mergeInMemory(m.t, fork.trees[fork.head().Newest().Root], m.trees[of.Root]).Root}
		m.requestPromotion(fork)
	}
}

// tryRewind carries out the pending rewind or promotion of before. It fails the request if its fork is gone.
func (m *model) tryRewind(w *workspace, before records.Record) (records.Record, error) {
	request := before.Rewind.Request
	prepared, _, err := w.writer.PrepareRewind(m.t.Context(), before, func(int64, int64) {})
	if err == nil {
		return w.writer.Rewind(m.t.Context(), request, prepared)
	}
	if _, exists := m.head().Forks()[before.Rewind.Fork.ID]; exists {
		return records.Record{}, err
	}
	return m.update(func(r *records.Record) error { return r.FailRewind(request, records.ReasonNotFound, "") }), nil
}

// carryOutRequests ends a pending rewind and a pending drop, unless a fault or another request comes between.
func (m *model) carryOutRequests(w *workspace) {
	before, target := m.head(), m.target
	if before.Rewind.Pending {
		head, err := m.tryRewind(w, before)
		m.wantInjected(err)
		if err == nil && head.Rewind.HasSucceeded() {
			_, err := head.Find(before.Newest().Number, before.Newest().Root)
			if err != nil || head.Newest().Root != target.Root {
				m.t.Fatalf("the rewind to %v has led from %+v to %+v", target, before, head)
			}
		}
	}
	if before.Drop.Pending {
		head, err := w.writer.DropHistory(m.t.Context(), before.Drop.Request)
		if !errors.Is(err, checkpoints.ErrRewindPending) {
			m.wantInjected(err)
		}
		if err == nil && head.Drop.HasSucceeded() {
			m.wantOnlyUsedChunks(head)
		}
	}
}

func (m *model) wantInjected(err error) {
	if err != nil && !errors.Is(err, errInjected) {
		m.t.Fatalf("a request has failed by itself: %v", err)
	}
}

func (m *model) wantOnlyUsedChunks(head records.Record) {
	used := map[pack.Digest]bool{}
	for _, c := range head.Checkpoints {
		for _, d := range m.trees[c.Root].chunks.Digests() {
			used[d] = true
		}
	}
	var stored int64
	for _, p := range head.Packs {
		stored += p.Chunks
	}
	if stored != int64(len(used)) || head.Checkpoints[0].Number < head.Drop.Before {
		m.t.Fatalf("after a drop, %d of %d chunks are used: %+v", len(used), stored, head)
	}
	if m.strayBytes() == 0 { // a stray may have come after the drop's deletions
		wantNoLeftovers(m.t, m.series)
	}
}

func (m *model) step() {
	if m.random.IntN(2) == 0 {
		m.requestSomething()
	}
	requests := m.newInjector(100)
	m.carryOutRequests(m.exposedTo(requests))
	m.crashed = append(m.crashed, requests)

	states := m.edit()
	last := states[len(states)-1]
	m.states = append(m.states, last)
	in := m.newInjector(200)
	err := m.exposedTo(in).trySave(states...)
	if err == nil && m.random.IntN(2) == 0 {
		_ = m.exposedTo(in).tryPrune()
	}
	m.crashed = append(m.crashed, in)
	// The bound has no room for a target, the newest checkpoint and two full passes. A rewind's own save has one pass.
	needsFourStates := len(states) == 2 && m.head().Rewind.Pending
	if needsFourStates && errors.Is(err, pack.ErrLimit) {
		return
	}
	if err != nil && !errors.Is(err, errInjected) {
		m.t.Fatalf("the save has failed by itself: %v", err)
	}
	if err != nil {
		return
	}
	m.saves++
	m.deliverOne()
	if head := m.head(); head.Newest().Root != last.Root || head.Damage.Exists() {
		m.t.Fatalf("after a save, the head is %+v", head)
	}
}

//soak:also workspaces
func TestRandomSavesRewindsAndDropsWithFaultsKeepTheBoundAndEveryCheckpoint(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		storage storage.Storage
		medium  medium
		steps   int
	}{
		"memory":    {&storagetest.Memory{}, volume, soak.Size(60, 600)},
		"bucket":    {&storagetest.Memory{}, bucket, soak.Size(40, 600)},
		"directory": {storage.Local(t.TempDir()), volume, 10},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := &model{workspace: newWorkspaceIn(t, c.storage), medium: c.medium, random: soak.Rand(t), content: files{}}
			// The budget has room for a pin. The larger size is for the records, whose share is far higher than in a real workspace.
			m.withLimits(size*5/4, size)
			m.strays = map[string]bool{}
			for range c.steps {
				m.step()
			}
			for _, in := range m.crashed {
				in.arriveLate()
			}
			m.wantIntact()
			m.saveFull("last")
			wantNoLeftovers(t, m.series)
			t.Logf("%d saves have succeeded, and the directory has held up to %.2f times the size", m.saves, float64(m.peak)/float64(m.writer.Size))
		})
	}
}

// atCall returns a hook that runs interrupt before the call with this number. Its result reports whether that has come.
func atCall(at int, interrupt func()) (_ storagetest.Hook, hasCome func() bool) {
	var mu sync.Mutex
	calls := 0
	hook := func(_ storagetest.Op, _ string, perform func() error) error {
		mu.Lock()
		defer mu.Unlock()
		if calls++; calls == at {
			interrupt()
		}
		return perform()
	}
	return hook, func() bool { return calls >= at }
}

func TestASupersededWriterHarmsNothingHoweverLateItContinues(t *testing.T) {
	t.Parallel()
	start, content := crowded(t)
	lost := capture(t, content.with(someFiles(5, "lost")))
	next := capture(t, content.with(someFiles(5, "next")))
	for at, more := 1, true; more; at += 3 {
		old := start.clone(t)
		paused, resume, ended := make(chan struct{}), make(chan struct{}), make(chan error, 1)
		hook, hasCome := atCall(at, func() {
			close(paused)
			<-resume
		})
		go func() { ended <- old.through(hook).trySave(lost) }()
		select {
		case <-paused:
		case err := <-ended:
			check(t, err)
			return
		}

		// The old writer continues when the packs of its successor are written, but not yet committed.
		successor := old.takenOverBy("second")
		hadCommitted := old.head().Newest().Root == lost.Root
		check(t, successor.tryPrune())
		var oldErr error
		finishOld := sync.OnceFunc(func() {
			close(resume)
			oldErr = <-ended
		})
		hasPack := false
		successor.through(func(op storagetest.Op, name string, perform func() error) error {
			if op == storagetest.Create && hasPack {
				finishOld()
			}
			if op == storagetest.Commit && strings.HasSuffix(name, ".pack") {
				hasPack = true
			}
			return perform()
		}).save(next)

		if !hadCommitted && oldErr == nil {
			t.Fatalf("paused at the call %d, the old writer's save has succeeded", at)
		}
		if err := old.trySave(lost); !errors.Is(err, checkpoints.ErrNotLocked) {
			t.Fatalf("the old writer's next save returned %v", err)
		}
		successor.wantIntact()
		successor.save(next)
		wantNoLeftovers(t, successor.series)
		more = hasCome()
	}
}

func TestReadersAreNotDisturbedByAPruneAtAnyCall(t *testing.T) {
	t.Parallel()
	start, _ := crowded(t)
	newest := start.trees[start.head().Newest().Root]
	newSeries(t, start.series.Storage, records.KindSnapshot, "snapshot")
	for name, read := range map[string]func(*testing.T, records.Series){
		"Open": func(t *testing.T, series records.Series) {
			opened, err := checkpoints.Open(t.Context(), checkpoints.Ref{Series: series})
			check(t, err)
			defer opened.Close()
			check(t, unreadable(t.Context(), opened.Changes.Chunks, newest))
		},
		"Check": func(t *testing.T, series records.Series) {
			report, err := checkpoints.Check(t.Context(), checkpoints.Ref{Series: series})
			if err != nil || !report.IsIntact() {
				t.Fatalf("the check returned %+v, %v", report, err)
			}
		},
		"Snapshot": func(t *testing.T, series records.Series) {
			to := records.Series{Storage: series.Storage, Dir: "team/snapshot"}
			_, err := checkpoints.Snapshot(t.Context(), checkpoints.Ref{Series: series}, to, checkpoints.SnapshotOptions{MaxBytes: size})
			check(t, err)
			wantExactly(t, to, newest)
		},
	} {
		t.Run(name, func(t *testing.T) {
			for at, more := 1, true; more; at += 2 {
				w := start.clone(t)
				hook, hasCome := atCall(at, func() { check(t, w.tryPrune()) })
				read(t, w.through(hook).writer.Series)
				more = hasCome()
			}
		})
	}
}

func TestAReaderOfADroppedCheckpointSeesNoDamage(t *testing.T) {
	t.Parallel()
	w, _ := crowded(t)
	oldest := w.head().Checkpoints[0]
	opened, err := checkpoints.Open(t.Context(), checkpoints.Ref{Series: w.series, Number: oldest.Number})
	check(t, err)
	defer opened.Close()
	check(t, w.tryPrune())
	if err := unreadable(t.Context(), opened.Changes.Chunks, w.trees[oldest.Root]); !errors.Is(err, checkpoints.ErrNoCheckpoint) {
		t.Errorf("reading returned %v", err)
	}
}
