package workspace_test

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/node/copy/overlay"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/node/copy/workspace/workspacetest"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/test/soak"
)

// life is a series of steps on one node, any of which a fault can hit.
type life struct {
	*pod
	// acknowledged are the files whose writes have succeeded.
	acknowledged []string
	mounted      bool
	wasHit       atomic.Bool
}

// retry repeats an attempt, as the agent does, until it succeeds or the agent has died.
func (l *life) retry(what string, attempt func() bool) {
	l.Helper()
	for range 5 {
		if l.agent.isDead() || attempt() {
			return
		}
		l.advance(retryDelay)
	}
	l.Fatalf("%s does not succeed; the state is %s, and the status %+v", what, l.state(), l.status())
}

func (l *life) open() {
	l.Helper()
	l.retry("the mount", func() bool {
		l.mounted = l.mount() == nil
		return l.mounted
	})
}

// work writes a file if the Pod has the mount, which needs no agent.
func (l *life) work(name string) {
	l.Helper()
	if l.mounted {
		l.mustWrite(name)
		l.acknowledged = append(l.acknowledged, name)
	}
}

func (l *life) suspend() {
	l.Helper()
	l.retry("the release", func() bool {
		l.mounted = false
		l.revoke()
		return len(l.disk.Copies()) == 0
	})
}

// mustKeepTheRules checks what the next agent relies on.
func (l *life) mustKeepTheRules() {
	l.Helper()
	head, copies := l.head(), l.disk.Copies()
	knowsOfTheLock := slices.ContainsFunc(copies, func(c workspacetest.CopyState) bool { return c.ID == head.Writer.ID })
	if head.IsOpen() && !knowsOfTheLock {
		l.Fatalf("the head is %+v, and the node has %+v", head, copies)
	}
	if unsaved := slices.ContainsFunc(copies, func(c workspacetest.CopyState) bool { return c.Unsaved }); unsaved {
		if !head.IsOpen() || !knowsOfTheLock {
			l.Fatalf("an unsaved copy lacks the lock: the head is %+v", head)
		}
		return
	}
	for _, name := range l.acknowledged {
		if !l.hasStored("", name) {
			l.Fatalf("%s is not stored, and the node has %+v", name, copies)
		}
	}
}

// plot is a life, and what must hold after it.
type plot struct {
	// skipped is how many steps get no fault after each one that does.
	skipped int64
	prepare func(*world) *life
	live    func(*life)
	// afterDeath is checked before the next agent starts, and atEnd after the last release.
	afterDeath, atEnd func(*life)
}

// ordinaryPlot has a restore, a periodic save, a final save, a resume from the kept image, and another final save.
func ordinaryPlot() plot {
	return plot{
		prepare: func(w *world) *life {
			w.openWith("earlier").revoke()
			return &life{pod: w.newNode().newPod("pod"), acknowledged: []string{"earlier"}}
		},
		live: func(l *life) {
			l.open()
			l.work("periodic")
			l.advance(saveInterval)
			l.work("final")
			l.suspend()
			l.open()
			l.work("resumed")
			l.suspend()
		},
		afterDeath: (*life).mustKeepTheRules,
		atEnd: func(l *life) {
			if head := l.head(); !head.Released || len(head.Takeovers) > 0 {
				l.Fatalf("the head is %+v", head)
			}
			l.mustResume(l.acknowledged...)
		},
	}
}

// pruningPlot has a prune that merges packs, between a restore and a final save.
func pruningPlot() plot {
	p := ordinaryPlot()
	p.prepare = func(w *world) *life {
		earlier := w.openWith()
		files := []string{"a", "b", "c", "d"}
		for _, name := range files {
			earlier.mustWrite(name)
			w.must(earlier.save())
		}
		earlier.revoke()
		w.changeHead(func(r *records.Record) { r.Checkpoints = r.Checkpoints[len(files)-1:] })
		w.makePruneDue()
		return &life{pod: w.newNode().newPod("pod"), acknowledged: files}
	}
	p.live = func(l *life) {
		l.open()
		if !l.wasHit.Load() && len(l.head().Packs) > 2 {
			l.Fatalf("no prune has merged the packs: %+v", l.head())
		}
		l.work("final")
		l.suspend()
	}
	return p
}

// supersededPlot starts when another node has taken the workspace over, and has saved and released it.
func supersededPlot() plot {
	var superseded string
	mustHaveNewerWork := func(l *life) {
		if !l.hasStored("", "newer") || l.hasStored("", "lost") {
			l.Fatalf("the head is %+v", l.head())
		}
	}
	return plot{
		prepare: func(w *world) *life {
			old := w.openWith("lost")
			superseded = old.copyID
			successor := w.takeOver(old)
			successor.mustWrite("newer")
			successor.revoke()
			return &life{pod: old, mounted: true}
		},
		live: func(l *life) {
			l.advance(readInterval)
			l.suspend()
		},
		afterDeath: mustHaveNewerWork,
		atEnd: func(l *life) {
			if mustHaveNewerWork(l); !l.hasStored(superseded, "lost") || !l.head().Released {
				l.Fatalf("the changes are not recovered, or the head is %+v", l.head())
			}
		},
	}
}

// rewindingPlot has a rewind, a save on top of it, and a final save. The rewind may fail, but its result must be true.
func rewindingPlot() plot {
	return plot{
		prepare: func(w *world) *life {
			p, target := w.openForRewind()
			w.requestRewind(target)
			return &life{pod: p, acknowledged: []string{"kept"}}
		},
		live: func(l *life) {
			l.announce(l.head().Number)
			l.retry("the start of the rewind", func() bool { return l.state() == workspace.Unmounting })
			l.open()
			l.mustHaveEitherState()
			l.agent.fault.Store(nil) // ordinaryPlot has the faults of the remaining steps
			l.work("after")
			l.suspend()
		},
		afterDeath: (*life).mustKeepTheRules,
		atEnd: func(l *life) {
			head := l.head()
			if !head.Released || len(head.Takeovers) > 0 {
				l.Fatalf("the head is %+v", head)
			}
			if !head.Rewind.HasSucceeded() {
				l.cancelRewind() // if no Pod has returned, it is still pending
				l.mustResume(append(l.acknowledged, "present")...)
				return
			}
			if !l.checkpointHas(head.Rewind.Previous.Number, "present") {
				l.Fatalf("the state before the rewind is lost: the head is %+v", head)
			}
			l.mustResume(append(l.acknowledged, "target")...)
		},
	}
}

// promotingPlot promotes a fork, saves on top of the result, and makes a final save.
func promotingPlot() plot {
	p := rewindingPlot()
	p.prepare = func(w *world) *life { return &life{pod: w.openForPromotion(), acknowledged: []string{"kept"}} }
	p.skipped = soak.Size[int64](10, 0) // most of its steps are those of rewindingPlot
	return p
}

// mustHaveEitherState checks that the Pod of rewindingPlot, if it has the mount, has the state that the store says.
func (l *life) mustHaveEitherState() {
	l.Helper()
	switch {
	case !l.mounted:
	case l.head().Rewind.HasSucceeded():
		l.wantFiles("kept", "target")
	default:
		l.wantFiles("kept", "present")
	}
}

func plots() map[string]func() plot {
	return map[string]func() plot{
		"ordinary": ordinaryPlot, "pruning": pruningPlot, "superseded": supersededPlot, "rewinding": rewindingPlot, "promoting": promotingPlot,
	}
}

// mishap is what happens at one step, and how the node goes on if the agent has died of it.
type mishap struct {
	strike  func(a *agent, run func() error) error
	recover func(*life)
}

func mishaps() map[string]mishap {
	die := func(a *agent, _ func() error) error {
		a.kill()
		return errDead
	}
	return map[string]mishap{
		"the agent dies, and the Pod goes on": {die, func(l *life) {
			l.start(nil)
			l.open()
			l.work("after the restart")
			l.suspend()
		}},
		"the agent dies, and the Pod ends": {die, func(l *life) {
			l.start(nil)
			l.retain(overlay.Retention{PodEnded: true})
		}},
		"the node loses power, and no Pod returns": {die, func(l *life) {
			l.disk.Reboot()
			l.start(nil)
		}},
		"the step fails": {strike: func(*agent, func() error) error { return unix.EIO }},
		"the step's result is lost": {strike: func(_ *agent, run func() error) error {
			_ = run()
			return unix.EIO
		}},
	}
}

// Each step is one change of the node's disk, or one call on the store.
//
//soak:also workspaces
func TestAFaultAtAnyStepLosesNoWriteAndLeavesNoLock(t *testing.T) {
	stride := int64(1)
	if testing.Short() { // `make race-workspace` follows a run of every step without the race detector.
		stride = 7
	}
	for plotName, newPlot := range plots() {
		for name, m := range mishaps() {
			t.Run(plotName+": "+name, func(t *testing.T) {
				t.Parallel()
				point := int64(1)
				for !t.Failed() && strikeAt(t, newPlot(), m, point) {
					point += stride + newPlot().skipped
				}
				if t.Logf("%d steps", point-1); point < 10 {
					t.Error("the fault has not hit the whole life")
				}
			})
		}
	}
}

// strikeAt lives one life with a mishap at that step. It returns false if the life has fewer steps.
func strikeAt(t *testing.T, p plot, m mishap, point int64) bool {
	var steps atomic.Int64
	inWorld(t, &sync.Map{}, func(w *world) {
		l, hit := p.prepare(w), "none"
		defer func() {
			if w.Failed() {
				w.Logf("at step %d: %s", point, hit)
			}
		}()
		first := l.agent
		l.inject(func(_ context.Context, step string, run func() error) error {
			if steps.Add(1) != point {
				return run()
			}
			hit = step
			l.wasHit.Store(true)
			return m.strike(first, run)
		})
		p.live(l)
		if first.isDead() {
			l.stop()
			p.afterDeath(l)
			m.recover(l)
		}
		l.wantState(workspace.Released)
		p.atEnd(l)
	})
	return steps.Load() >= point
}
