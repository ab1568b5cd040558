//go:build linux

package checkpoints_test

import (
	"bytes"
	"errors"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// secretWord is part of every name and note that a drop must remove, and of a file that can be compressed.
const secretWord = "hunter2"

func secretFiles() files {
	return files{
		"d0/f1" + secretWord:          noise("secret", fileSize),
		"dir-" + secretWord + "/text": bytes.Repeat([]byte("the password is "+secretWord), 100),
	}
}

// withSecret returns a workspace that has deleted the secret files. They share packs with the others, and a takeover and a
// rewind have copied their notes.
func withSecret(t *testing.T) (*workspace, files) {
	t.Helper()
	w := newWorkspace(t)
	content := someFiles(8, "kept")
	first := capture(t, content.with(secretFiles()))
	target := w.saveWithNote(first, "added "+secretWord)
	second := first.variant(t, 1)
	w.saveWithNote(second, "still has "+secretWord)
	w = w.takenOverBy("second")
	w.rewind(second, target)
	w.update(func(r *records.Record) error {
		r.Object.Size = size
		r.Takeovers[0].Checkpoint.Omitted = secretWord + " was omitted"
		r.Takeovers[0].Damage.Files = []string{secretWord}
		return nil
	})
	w.memory().Set(path.Join(w.series.Incoming().Path, "1-left.pack"), noise("secret", fileSize))
	w.saveWithNote(capture(t, content), "deleted")
	if found := w.findSecret(); found < 10 {
		t.Fatalf("the secret is found only %d times", found)
	}
	return w, content
}

// findSecret returns how often anything of the secret files occurs in the workspace's directory.
func (w *workspace) findSecret() int {
	w.t.Helper()
	all, err := checkpointstest.Everything(w.t.Context(), w.series)
	check(w.t, err)
	return bytes.Count(all, []byte(secretWord)) + bytes.Count(all, noise("secret", fileSize)[100:200])
}

// requestDrop returns the number of the request.
func (w *workspace) requestDrop(before int64) int64 {
	w.t.Helper()
	request := w.head().Drop.Request + 1
	w.update(func(r *records.Record) error { return r.RequestDrop(request, before, pack.Digest{}) })
	return request
}

func (w *workspace) wantDropped() {
	w.t.Helper()
	head := w.head()
	if found := w.findSecret(); found > 0 || !head.Drop.HasSucceeded() || head.Damage.Exists() {
		w.t.Fatalf("the secret is found %d times, and the head is %+v", found, head)
	}
	w.wantIntact()
}

// dropFunc carries out a request with the storage of the workspace's writer.
type dropFunc func(w *workspace, request int64) error

func dropAsWriter(w *workspace, request int64) error {
	_, err := w.writer.DropHistory(w.t.Context(), request)
	return err
}

func dropAsController(w *workspace, request int64) error {
	_, err := checkpoints.DropHistory(w.t.Context(), w.writer.Series, request)
	return err
}

func TestADropRemovesContentNamesAndNotesWhicheverCallFails(t *testing.T) {
	t.Parallel()
	mounted, _ := withSecret(t)
	newest := mounted.head().Newest()
	request := mounted.requestDrop(0)
	if err := dropAsController(mounted, request); !errors.Is(err, checkpoints.ErrOpen) {
		t.Fatalf("the controller's drop in an open workspace returned %v", err)
	}
	released := mounted.clone(t)
	released.release()
	for name, c := range map[string]struct {
		start *workspace
		drop  dropFunc
	}{"writer": {mounted, dropAsWriter}, "controller": {released, dropAsController}} {
		t.Run(name, func(t *testing.T) {
			atEveryCall(t, func(t *testing.T, in *injector) {
				w := c.start.clone(t)
				_ = c.drop(w.exposedTo(in), request)
				w.wantIntact()
				if w.head().Drop.HasSucceeded() {
					w.wantDropped()
				}
				check(t, c.drop(w, request))
				if mayHaveStray := in.arriveLate(); mayHaveStray {
					w.release()
					check(t, w.series.DeleteStrays(t.Context(), w.head()))
				}
				w.wantDropped()
				if kept := w.head().Checkpoints; !slices.Equal(kept, []records.Checkpoint{newest}) {
					t.Fatalf("the checkpoints are %v", kept)
				}
			})
		})
	}
}

func TestADropKeepsTheNamedCheckpointAllLaterOnesAndTheFence(t *testing.T) {
	t.Parallel()
	w, content := withSecret(t)
	first := w.head().Newest()
	second := w.save(capture(t, content.with(someFiles(2, "second")))).Newest()
	request := w.requestDrop(first.Number)
	third := w.save(capture(t, someFiles(2, "third"))).Newest()
	check(t, dropAsWriter(w, request))
	w.wantDropped()
	head := w.head()
	if !slices.Equal(head.Checkpoints, []records.Checkpoint{first, second, third}) {
		t.Errorf("the checkpoints are %v", head.Checkpoints)
	}
	hasWritten := false
	fenced := w.through(func(op storagetest.Op, _ string, perform func() error) error {
		err := perform()
		if op == storagetest.Commit && err == nil {
			hasWritten = true
		}
		return err
	})
	_, err := fenced.writer.Series.Commit(t.Context(), records.Record{Number: head.Takeovers[0].Number - 1})
	if !errors.Is(err, records.ErrConflict) || hasWritten {
		t.Errorf("the commit of the superseded writer returned %v, or has found its name free", err)
	}
}

func TestADropWaitsForARewindToACheckpointThatItWouldTake(t *testing.T) {
	t.Parallel()
	w, _ := withSecret(t)
	request := w.requestDrop(0)
	rewind := w.requestRewind(w.head().Checkpoints[0])
	if err := dropAsWriter(w, request); !errors.Is(err, checkpoints.ErrRewindPending) {
		t.Fatalf("the drop returned %v", err)
	}
	_, err := w.writer.Rewind(t.Context(), rewind, records.Checkpoint{})
	check(t, err)
	check(t, dropAsWriter(w, request))
	w.wantIntact()
	if head := w.head(); len(head.Checkpoints) != 2 || !head.Rewind.HasSucceeded() || !head.Drop.HasSucceeded() {
		t.Errorf("the head is %+v", head)
	}
}

func TestADropWithDamageAnywhereRemovesEverythingOrReportsWhatIsDamaged(t *testing.T) {
	t.Parallel()
	start, _ := withSecret(t)
	start.release()
	request := start.requestDrop(0)
	newest := start.trees[start.head().Newest().Root]
	outcomes := map[bool]int{}
	for _, p := range start.head().Packs {
		name := path.Join(start.series.Packs().Path, p.Name)
		original := start.memory().Files()[name]
		versions := [][]byte{nil, original[:len(original)/2], append(slices.Clone(original), secretWord...)}
		for _, offset := range []int{0, len(original) / 3, len(original) * 2 / 3, len(original) - 100, len(original) - 30, len(original) - 1} {
			flipped := slices.Clone(original)
			flipped[offset] ^= 1
			versions = append(versions, flipped)
		}
		for _, version := range versions {
			w := start.clone(t)
			w.memory().Set(name, version)
			isAffected := readNewest(w, newest) != nil
			err := dropAsController(w, request)
			_, isRefused := errors.AsType[*checkpoints.DamageError](err)
			outcomes[isRefused]++
			if !isRefused {
				check(t, err)
				if found := w.findSecret(); found > 0 || !w.head().Drop.HasSucceeded() {
					t.Fatalf("the secret is found %d times, and the head is %+v", found, w.head())
				}
			}
			if isRefused && !isAffected {
				t.Fatalf("the drop returned %v, although the newest checkpoint is intact", err)
			}
			if slices.Contains(w.head().Missing, p.Name) || isAffected { // a backup still repairs it
				w.memory().Set(name, original)
			}
			check(t, dropAsController(w, request))
			w.wantDropped()
		}
	}
	if len(outcomes) != 2 {
		t.Errorf("the outcomes are %v", outcomes)
	}
}

// pausedAt starts a call with a workspace whose storage pauses before the call with this number. Unless the call has
// ended without getting there, finish lets it continue, and returns its error.
func pausedAt(w *workspace, at int, call func(*workspace) error) (finish func() error, isPaused bool) {
	paused, resume, ended := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	hook, _ := atCall(at, func() {
		close(paused)
		<-resume
	})
	go func() { ended <- call(w.through(hook)) }()
	select {
	case err := <-ended:
		check(w.t, err)
		return nil, false
	case <-paused:
	}
	return sync.OnceValue(func() error {
		close(resume)
		return <-ended
	}), true
}

// afterFirstPack returns the workspace with a writer that runs interrupt when it has written a pack, and is about to
// create another file.
func (w *workspace) afterFirstPack(interrupt func() error) *workspace {
	hasPack := false
	return w.through(func(op storagetest.Op, name string, perform func() error) error {
		if op == storagetest.Create && hasPack {
			_ = interrupt()
		}
		if op == storagetest.Commit && strings.HasSuffix(name, ".pack") {
			hasPack = true
		}
		return perform()
	})
}

func TestAControllerThatLosesItsLockAtAnyCallHarmsNoSuccessor(t *testing.T) {
	t.Parallel()
	start, content := withSecret(t)
	start.release()
	request := start.requestDrop(0)
	next := capture(t, content.with(someFiles(5, "next")))
	for name, succeed := range map[string]func(w *workspace, finishOld func() error){
		"a writer": func(w *workspace, finishOld func() error) {
			w.update(func(r *records.Record) error {
				if !r.Open(records.Writer{ID: "next"}, "") || len(r.Takeovers) != 1 {
					w.t.Fatalf("opening the workspace has led to %+v", r)
				}
				return nil
			})
			w.writer.ID = "next"
			w.afterFirstPack(finishOld).save(next)
			check(w.t, dropAsWriter(w, request))
		},
		"another controller": func(w *workspace, finishOld func() error) {
			err := dropAsController(w.afterFirstPack(finishOld), request)
			if err != nil && !errors.Is(err, checkpoints.ErrNotLocked) { // the old one may only now have taken the lock
				w.t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			for at := 1; ; at++ {
				w := start.clone(t)
				finishOld, isPaused := pausedAt(w, at, func(w *workspace) error { return dropAsController(w, request) })
				if !isPaused {
					return
				}
				succeed(w, finishOld)
				err := finishOld()
				if isFenced := errors.Is(err, checkpoints.ErrNotLocked) || errors.Is(err, checkpoints.ErrOpen); !isFenced && err != nil {
					t.Fatalf("paused at the call %d, the old controller returned %v", at, err)
				}
				w.wantDropped()
				if lock := w.head().ControllerLock; lock != "" {
					t.Fatalf("paused at the call %d, the lock %s is left", at, lock)
				}
			}
		})
	}
}
