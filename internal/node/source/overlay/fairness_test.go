package overlay

import (
	"context"
	"io/fs"
	"slices"
	"testing"
	"testing/synctest"

	"k8s.io/utils/clock"

	"github.com/datalayer/node-mounts/internal/layer"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/linux/deadline"
	"github.com/datalayer/node-mounts/internal/plan"
)

func openEmptyStore(t *testing.T) *Store {
	t.Helper()
	s, err := Open(Config{Settings: Settings{Root: t.TempDir()}, Threads: &deadline.Budget{}})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestASnapshotWaitsForAtMostOneOfEachOtherPod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, finish := openEmptyStore(t), make(chan string)
		for _, id := range []string{"a.1", "a.2", "a.3", "b.1"} {
			v := s.newView(id)
			s.views[id] = v
			go func() {
				release, _ := v.awaitSlot(t.Context())
				defer release()
				finish <- id
			}()
			synctest.Wait()
		}
		if got := []string{<-finish, <-finish, <-finish, <-finish}; !slices.Equal(got, []string{"a.1", "b.1", "a.2", "a.3"}) {
			t.Errorf("the order is %v", got)
		}
	})
}

// The saves of all Pods' workspaces together could exceed the agent's memory.
func TestAPodHasOneSaveAtATimeAndWaitsForNoOtherPod(t *testing.T) {
	upper, err := beneath.OpenRoot(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer upper.Close()
	synctest.Test(t, func(t *testing.T) {
		s, started, respond := openEmptyStore(t), make(chan struct{}, 3), make(chan struct{})
		defer synctest.Wait() // the saves write to the store's directory
		defer close(respond)
		s.host = Host{Clock: clock.RealClock{}}
		s.cfg.OpenClaim = func() (*beneath.Dir, error) {
			started <- struct{}{}
			<-respond
			return nil, fs.ErrNotExist
		}
		for _, id := range []string{"a.1", "a.2", "b.1"} {
			s.views[id] = s.newView(id)
			w := s.views[id].newSaver()
			go func() { _, _ = w.saveChanges(t.Context(), layers{Stack: layer.Stack{Upper: upper}}, false, nil) }()
		}
		if synctest.Wait(); len(started) != 2 {
			t.Errorf("%d saves are running", len(started))
		}
	})
}

func TestCanceledCallsOnASlowClaimFailNoOtherPod(t *testing.T) {
	s, respond := openEmptyStore(t), make(chan struct{})
	defer close(respond)
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for range 2 * maxHungCalls {
		_ = s.claimDir(canceled, plan.Ref{UID: "a"}, "").Do(func() error { <-respond; return nil })
	}
	if err := s.claimDir(t.Context(), plan.Ref{UID: "b"}, "").Do(func() error { return nil }); err != nil {
		t.Error(err)
	}
}
