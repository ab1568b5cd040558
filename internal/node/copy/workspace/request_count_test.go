package workspace_test

import (
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/datalayer/node-mounts/internal/node/copy/workspace"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/await"
)

// roundTripsOf returns the serial round trips to a bucket that an action takes, with all that follows it in the background.
// Each names its concurrent requests, as in "delete records + list records". It leaves out the reads of packs.
func (w *world) roundTripsOf(action func()) (trips []string) {
	var mu sync.Mutex
	byStart := map[int64][]string{}
	namespace := storage.Local(filepath.Dir(w.storeDir()))
	w.front = storagetest.Intercept(namespace, func(op storagetest.Op, name string, perform func() error) error {
		if op != storagetest.List {
			name = path.Dir(name)
		}
		_, subdirectory, _ := strings.Cut(name, "/")
		request := strings.TrimSpace(fmt.Sprint(op, " ", subdirectory))
		isLocal := op == storagetest.Create || op == storagetest.Write || op == storagetest.Abort
		if !isLocal && request != "read packs" {
			start := time.Now().UnixNano()
			mu.Lock()
			byStart[start] = append(byStart[start], request)
			mu.Unlock()
			await.SimulatedLatency(time.Millisecond)
		}
		return perform()
	})
	action()
	await.Expiry(time.Second) // of the bubble's clock, which only the requests wait for
	synctest.Wait()
	w.front = nil
	for _, start := range slices.Sorted(maps.Keys(byStart)) {
		slices.Sort(byStart[start])
		trips = append(trips, strings.Join(byStart[start], " + "))
	}
	return trips
}

func TestRoundTripsOfEachOperationDoNotDependOnTheNumberOfPacks(t *testing.T) {
	t.Parallel()
	var (
		// A listing shows whether the head is still the record that the writer knows.
		knownHead = []string{"list"}
		// The controller names the head that a writer does not know. These mounts lack that number, so only the first finds it.
		namedHead = []string{"list + read records", "list records"}
		otherHead = []string{"list + read records", "read records", "list records"}
		commit    = []string{"list", "commit records", "delete records + list records"}
		save      = slices.Concat(knownHead, []string{"commit packs"}, commit)
	)
	for _, packs := range []int{2, 20} {
		inWorld(t, &sync.Map{}, func(w *world) {
			want := func(operation string, action func(), steps ...[]string) {
				if got, want := w.roundTripsOf(action), slices.Concat(steps...); !slices.Equal(got, want) {
					w.Errorf("with %d packs, %s takes the %d round trips %q, want %q", packs, operation, len(got), got, want)
				}
			}
			p := w.newNode().newPod("first")
			want("the first mount", p.mustMount, namedHead, []string{"list", "commit records", "list records"})
			for i := range packs {
				p.mustWrite(fmt.Sprint(i))
				w.must(p.save())
			}
			target := w.head().Newest().Number
			p.mustWrite("requested")
			want("a requested save", func() { w.must(p.save()) }, save)
			want("a requested save without changes", func() { w.must(p.save()) }, knownHead)
			p.mustWrite("periodic")
			want("a periodic save", func() { w.advance(saveInterval) }, save)

			request := w.requestRewind(target)
			want("noticing a rewind", func() { p.announce(request) }, namedHead)
			want("a rewind", p.mustMount, knownHead, commit)

			p.mustWrite("final")
			want("the final save and the release", p.revoke, save, commit)
			p.wantState(workspace.Released)
			want("a resume from the kept image", p.mustMount, otherHead, commit)
			want("a release without changes", p.revoke, knownHead, commit)
			want("a restore", w.newNode().newPod("other").mustMount, otherHead, commit)
		})
	}
}

func TestRoundTripsOfAPromotion(t *testing.T) {
	t.Parallel()
	inWorld(t, &sync.Map{}, func(w *world) {
		p := w.openForPromotion()
		p.announce(w.head().Number)
		const save, readFork, storeMerged, complete = 5, 2, 5, 3
		if trips := w.roundTripsOf(p.mustMount); len(trips) != save+readFork+storeMerged+complete {
			w.Errorf("it takes the %d round trips %q", len(trips), trips)
		}
	})
}

func TestRestoreReadsEachByteOnceAndLeavesTheNextSaveNothingToRead(t *testing.T) {
	t.Parallel()
	inWorld(t, &sync.Map{}, func(w *world) {
		w.openWith("work").revoke()
		packs := w.head().Packs
		meter := &storagetest.PackMeter{Storage: storage.Local(filepath.Dir(w.storeDir()))}
		w.front = meter
		w.must(w.openWith("more").save())
		if meter.Bytes.Load() != pack.TotalSize(packs) {
			w.Errorf("the node made %d reads of %d bytes from the packs %v", meter.Reads.Load(), meter.Bytes.Load(), packs)
		}
	})
}
