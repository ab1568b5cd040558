package thread

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/telemetry/panics"
	"github.com/datalayer/node-mounts/test/await"
)

func TestRunDisposableDestroysItsThread(t *testing.T) {
	want := errors.New("the function's error")
	var tids sync.Map
	var calls sync.WaitGroup
	for range 64 {
		calls.Go(func() {
			err := RunDisposable(func() error {
				if _, again := tids.LoadOrStore(unix.Gettid(), true); again {
					t.Error("a thread was used twice")
				}
				return want
			})
			if !errors.Is(err, want) {
				t.Errorf("got %v", err)
			}
		})
	}
	calls.Wait()
	tids.Range(func(tid, _ any) bool {
		if tid == os.Getpid() {
			t.Error("it was the first thread")
		}
		await.Until(t, fmt.Sprintf("thread %d has exited", tid), func() bool {
			_, err := os.Stat(fmt.Sprintf("/proc/self/task/%d", tid))
			return errors.Is(err, os.ErrNotExist)
		})
		return true
	})
}

func TestRunDisposableReturnsAPanicAsAnError(t *testing.T) {
	err := RunDisposable(func() error { panic("oh") })
	if _, ok := errors.AsType[*panics.Error](err); !ok {
		t.Errorf("got %v", err)
	}
}
