//go:build linux

package checkpoints_test

import (
	"fmt"
	"maps"
	"path"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// requestCounts has the requests that a bucket would get, as in "commit packs", but not the reads of packs.
type requestCounts map[string]int

func (counts requestCounts) of(series records.Series) records.Series {
	var mu sync.Mutex
	series.Storage = storagetest.Intercept(series.Storage, func(op storagetest.Op, name string, perform func() error) error {
		request := string(op)
		if op != storagetest.List {
			request += " " + path.Base(path.Dir(name))
		}
		isLocal := op == storagetest.Create || op == storagetest.Write || op == storagetest.Abort
		if !isLocal && request != "read packs" {
			mu.Lock()
			counts[request]++
			mu.Unlock()
		}
		return perform()
	})
	return series
}

func TestTheRequestsOfASnapshotDoNotDependOnTheNumberOfSmallSaves(t *testing.T) {
	t.Parallel()
	for _, saves := range []int{3, 12} {
		w := newWorkspace(t)
		content := files{}
		for i := range saves { // each leaves a pack with a file that stays, and a root that does not
			content[fmt.Sprint(i)] = noise(fmt.Sprint(i), fileSize)
			w.save(capture(t, content))
		}
		ofSource, ofTarget := requestCounts{}, requestCounts{}
		to := ofTarget.of(newSeries(t, w.series.Storage, records.KindSnapshot, "snapshot"))
		_, err := checkpoints.Snapshot(t.Context(), checkpoints.Ref{Series: ofSource.of(w.series)}, to, checkpoints.SnapshotOptions{MaxBytes: size})
		check(t, err)
		if want := (requestCounts{"list": 1, "read records": 1}); !maps.Equal(ofSource, want) {
			t.Errorf("after %d saves, the workspace gets the requests %v, want %v", saves, ofSource, want)
		}
		want := requestCounts{"list": 6, "read records": 1, "commit records": 2, "delete records": 1, "copy packs": 1, "commit packs": 1}
		if !maps.Equal(ofTarget, want) {
			t.Errorf("after %d saves, the snapshot gets the requests %v, want %v", saves, ofTarget, want)
		}
	}
}

// inParallel returns how many calls of one kind an action has in progress once it can start no other.
func inParallel(t *testing.T, series records.Series, kind storagetest.Op, action func(records.Series) error) (calls int) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		started, proceed := make(chan struct{}, 1000), make(chan struct{})
		series.Storage = storagetest.Intercept(series.Storage, func(op storagetest.Op, name string, perform func() error) error {
			if op == kind && path.Ext(name) == ".pack" {
				started <- struct{}{}
				<-proceed
			}
			return perform()
		})
		ended := make(chan error)
		go func() { ended <- action(series) }()
		synctest.Wait()
		calls = len(started)
		close(proceed)
		check(t, <-ended)
	})
	return calls
}

func TestPacksAreLinkedAndDeletedAFewAtATime(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	w.saveFull("only")
	snapshot := newSeries(t, w.series.Storage, records.KindSnapshot, "snapshot")
	next := newSeries(t, w.series.Storage, records.KindWorkspace, "next")
	want := func(doing string, series records.Series, kind storagetest.Op, action func(records.Series) error) {
		if calls := inParallel(t, series, kind, action); calls != storage.ParallelCalls {
			t.Errorf("%s makes %d calls at a time", doing, calls)
		}
	}
	var stored records.Record
	want("a snapshot", snapshot, storagetest.Copy, func(to records.Series) (err error) {
		stored, err = checkpoints.Snapshot(t.Context(), checkpoints.Ref{Series: w.series}, to, checkpoints.SnapshotOptions{MaxBytes: size})
		return err
	})
	want("a base snapshot", next, storagetest.Copy, func(to records.Series) error {
		_, err := checkpoints.LinkBases(t.Context(), to, snapshot, stored)
		return err
	})
	want("dropping packs", next, storagetest.Delete, func(series records.Series) error {
		return series.DeleteUnused(t.Context(), records.Record{Number: 2})
	})
	want("a purge", snapshot, storagetest.Delete, func(series records.Series) error { return series.DeleteContent(t.Context()) })
}
