package workspace_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// intercept passes each call of the agents on the store to hook.
func (w *world) intercept(hook func(op storagetest.Op, name string, call func() error) error) {
	w.front = storagetest.Intercept(storage.Local(filepath.Join(w.dir, "volume", storedir.Root, "sandboxes")), hook)
}

// openAfterManyTurns returns a Pod whose requested checkpoints fill the default history.
func (w *world) openAfterManyTurns() *pod {
	p := w.openWith()
	for i := range 100 {
		_, err := p.agent.Save(w.Context(), "first", p.copyID, fmt.Sprint("turn ", i))
		w.must(err)
	}
	return p
}

func TestTheStateBeforeARewindOutlastsTheNextRewind(t *testing.T) {
	t.Parallel()
	for _, idle := range []time.Duration{0, saveInterval} {
		inWorld(t, &sync.Map{}, func(w *world) {
			p := w.openAfterManyTurns()
			target := w.head().Newest().Number
			p.mustWrite("work")
			w.advance(idle)
			p.announce(w.requestRewind(target))
			p.mustMount()
			previous := w.head().Rewind.Previous.Number
			p.announce(w.requestRewind(target - 1))
			p.mustMount()
			if !w.head().Rewind.HasSucceeded() {
				w.Fatalf("the rewind is %+v", w.head().Rewind)
			}
			if !w.checkpointHas(previous, "work") {
				w.Errorf("after %s without a request, the first rewind's previous checkpoint %d is lost", idle, previous)
			}
		})
	}
}

func TestTheLastStateOfAMountThatWasTakenOverCountsAsRequested(t *testing.T) {
	t.Parallel()
	inWorld(t, &sync.Map{}, func(w *world) {
		p := w.openAfterManyTurns()
		p.mustWrite("work")
		w.advance(saveInterval)
		last := w.head().Newest().Number
		p.stop()
		successor := w.takeOver(p)
		w.must(successor.disk.Delete(successor.copyID, "work"))
		w.must(successor.save())
		if !w.checkpointHas(last, "work") {
			w.Errorf("the checkpoint %d is lost", last)
		}
	})
}

func TestARequestedSaveWithoutChangesSucceedsIfNoFreezeCan(t *testing.T) {
	t.Parallel()
	for _, cause := range []error{fsfreeze.ErrTimeout, fsfreeze.ErrBlocked} {
		inWorld(t, &sync.Map{}, func(w *world) {
			p := w.openWith("database")
			w.must(p.save())
			p.failFreezes(cause)
			if err := p.save(); err != nil || !p.status().UnsavedSince.IsZero() {
				w.Errorf("the result is %v, and the copy counts as unsaved since %v", err, p.status().UnsavedSince)
			}
		})
	}
}

func TestARequestedSaveWithoutChangesSucceedsOnAFullVolume(t *testing.T) {
	t.Parallel()
	for _, wasRequested := range []bool{true, false} {
		inWorld(t, &sync.Map{}, func(w *world) {
			var isFull atomic.Bool
			w.intercept(func(op storagetest.Op, _ string, call func() error) error {
				if op == storagetest.Create && isFull.Load() {
					return storage.ErrFull
				}
				return call()
			})
			p := w.openWith("work")
			w.advance(saveInterval)
			if wasRequested {
				w.must(p.save())
			}
			isFull.Store(true)
			if err := p.save(); err != nil {
				w.Errorf("with wasRequested=%t, all is stored (%t), but the result is %v", wasRequested, w.hasStored("", "work"), err)
			}
		})
	}
}

func TestASlowPruneDoesNotLengthenTheInterval(t *testing.T) {
	t.Parallel()
	inWorld(t, &sync.Map{}, func(w *world) {
		var hasPruned atomic.Bool
		w.intercept(func(op storagetest.Op, name string, call func() error) error {
			// A save finds the indexes in the node's cache.
			if op == storagetest.Read && strings.HasSuffix(name, ".pack") && !hasPruned.Swap(true) {
				w.clock.Step(15 * time.Second)
			}
			return call()
		})
		p := w.newNode().newPod("first")
		p.request.SaveInterval = 0
		p.mustMount()
		for i := range 70 {
			name := fmt.Sprint(i)
			p.mustWrite(name)
			if w.advance(time.Minute); !w.hasStored("", name) {
				w.Fatalf("the file %s is not stored after a minute; a prune has run: %t", name, hasPruned.Load())
			}
		}
	})
}
