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
)

var errInjected = errors.New("an injected fault")

// fault is what happens to one call of the storage.
type fault string

const (
	// fails returns an error instead of the call.
	fails fault = "fails"
	// losesResult returns an error after the call.
	losesResult fault = "loses its result"
	// crashes ends the process, so all later calls fail too. The call itself may still arrive at any time.
	crashes fault = "crashes"
)

func isRead(op storagetest.Op) bool { return op == storagetest.Read || op == storagetest.List }

// injector injects a fault at one call.
type injector struct {
	fault fault
	at    int // the number of the call, from 1
	// afterChange, unless it is nil, runs after each call that may have changed the storage.
	afterChange func(op storagetest.Op)

	mu    sync.Mutex // guards the fields below, and makes the calls take turns
	calls int
	// late is the call that a crash has left in progress.
	late func() error
}

func (in *injector) hook(op storagetest.Op, _ string, perform func() error) error {
	in.mu.Lock()
	defer in.mu.Unlock()
	// For a call that changes nothing, the other faults add no case.
	if in.fault == fails || !isRead(op) {
		in.calls++
		if in.calls == in.at {
			return in.inject(op, perform)
		}
	}
	if in.fault == crashes && in.hasInjected() {
		return errInjected
	}
	return in.perform(op, perform)
}

func (in *injector) hasInjected() bool { return in.at > 0 && in.calls >= in.at }

func (in *injector) inject(op storagetest.Op, perform func() error) error {
	canArriveLate := op == storagetest.Commit || op == storagetest.Delete
	switch {
	case in.fault == losesResult:
		_ = in.perform(op, perform)
	case in.fault == crashes && canArriveLate:
		in.late = perform
	}
	return errInjected
}

func (in *injector) perform(op storagetest.Op, perform func() error) error {
	err := perform()
	if !isRead(op) && in.afterChange != nil {
		in.afterChange(op)
	}
	return err
}

func (in *injector) arriveLate() {
	if in.late != nil {
		_ = in.late()
		in.late = nil
	}
}

// atEveryCall runs a story with each fault at each of its calls. The story injects it with the hook.
func atEveryCall(t *testing.T, story func(t *testing.T, in *injector)) {
	t.Helper()
	for _, f := range []fault{fails, losesResult, crashes} {
		t.Run(string(f), func(t *testing.T) {
			in := &injector{}
			defer func() { t.Logf("the last fault was at the call %d", in.at) }()
			for at := 1; at == 1 || in.hasInjected(); at++ {
				in = &injector{fault: f, at: at}
				story(t, in)
			}
		})
	}
}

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
		err := w.through(in.hook).trySave(next)
		// Each state on the way is the last one of another crash.
		w.wantIntact()
		newest := w.head().Newest().Root
		if mayBePrevious := err != nil && newest == previous; newest != next.Root && !mayBePrevious {
			t.Fatalf("the save returned %v, and the newest checkpoint is %v", err, newest)
		}

		head := w.save(next)
		in.arriveLate()
		w.wantIntact()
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
		_ = w.through(in.hook).trySave(older) // neither save needs a pack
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

// interfere is what others do during a call of the writer.
func (m *model) interfere(op storagetest.Op) {
	if m.random.IntN(40) == 0 && len(m.crashed) > 0 {
		m.crashed[m.random.IntN(len(m.crashed))].arriveLate()
	}
	if m.random.IntN(40) == 0 {
		_, err := m.series.Update(m.t.Context(), func(*records.Record) error { return nil })
		check(m.t, err)
	}
	if m.random.IntN(400) == 0 {
		m.requestSomething()
	}
	m.watch(op)
	if head := m.head(); head.Rewind.Pending && !slices.ContainsFunc(head.Checkpoints, head.IsRewindTarget) {
		m.t.Fatalf("the target of the rewind has given way: %+v", head)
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
	switch m.random.IntN(4) {
	case 0:
		m.keep(records.Keep{Last: 1 + m.random.IntN(6), Hourly: m.random.IntN(2)})
	case 1:
		m.requestDrop(chosen.Number)
	default:
		m.target = chosen
		m.requestRewind(chosen)
	}
}

// carryOutRequests ends a pending rewind and a pending drop, unless a fault or another request comes between.
func (m *model) carryOutRequests(w *workspace) {
	before, target := m.head(), m.target
	if before.Rewind.Pending {
		head, err := w.writer.Rewind(m.t.Context(), before.Rewind.Request)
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
	wantNoLeftovers(m.t, m.series)
}

func (m *model) step() {
	if m.random.IntN(3) == 0 {
		m.requestSomething()
	}
	requests := &injector{fault: []fault{fails, losesResult, crashes}[m.random.IntN(3)], at: m.random.IntN(100), afterChange: m.interfere}
	m.carryOutRequests(m.through(requests.hook))
	m.crashed = append(m.crashed, requests)

	states := m.edit()
	last := states[len(states)-1]
	m.states = append(m.states, last)
	in := &injector{fault: []fault{fails, losesResult, crashes}[m.random.IntN(3)], at: m.random.IntN(200), afterChange: m.interfere}
	err := m.through(in.hook).trySave(states...)
	if err == nil && m.random.IntN(2) == 0 {
		_ = m.through(in.hook).tryPrune()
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
	m.crashed[m.random.IntN(len(m.crashed))].arriveLate()
	if head := m.head(); head.Newest().Root != last.Root || head.Damage.Exists() {
		m.t.Fatalf("after a save, the head is %+v", head)
	}
}

func TestRandomSavesRewindsAndDropsWithFaultsKeepTheBoundAndEveryCheckpoint(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		storage storage.Storage
		steps   int
	}{
		"memory":    {&storagetest.Memory{}, 60},
		"directory": {storage.Local(t.TempDir()), 10},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			seed := rand.Uint64()
			t.Logf("the seed is %d", seed)
			m := &model{workspace: newWorkspaceIn(t, c.storage), random: rand.New(rand.NewPCG(seed, 0)), content: files{}}
			for range c.steps {
				m.step()
			}
			m.saveFull("last")
			wantNoLeftovers(t, m.series)
			t.Logf("%d saves have succeeded, and the directory has held up to %.2f times the size", m.saves, float64(m.peak)/size)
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
