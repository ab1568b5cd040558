//go:build linux

package checkpoints_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// onVolume returns the workspace with a writer whose writes fail once the storage holds more than capacity returns.
func (w *workspace) onVolume(capacity func() int64) *workspace {
	return w.through(func(op storagetest.Op, _ string, perform func() error) error {
		limit := capacity()
		err := perform()
		if op == storagetest.Write && w.memory().Bytes("") > limit {
			return storage.ErrFull
		}
		return err
	})
}

// onFullVolume returns the workspace on a volume that does not even have room for another record.
func (w *workspace) onFullVolume() *workspace {
	bytes := w.memory().Bytes("")
	return w.onVolume(func() int64 { return bytes })
}

// withHistory returns a large workspace with eight checkpoints, which share nothing.
func withHistory(t *testing.T) *workspace {
	t.Helper()
	w := newWorkspace(t)
	w.writer.Size = 1 << 30
	for version := range 8 {
		w.save(capture(t, someFiles(4, version)))
	}
	return w
}

func (w *workspace) wantFull(state tree) {
	w.t.Helper()
	if err := w.trySave(state); !errors.Is(err, storage.ErrFull) || strings.Count(err.Error(), "is full") != 1 {
		w.t.Fatalf("a save that cannot fit returned %v", err)
	}
	wantNoLeftovers(w.t, w.series)
	w.wantIntact()
}

func TestHistoryGivesWayOnAFullVolumeAsFarAsTheSaveNeeds(t *testing.T) {
	t.Parallel()
	w := withHistory(t)
	before := w.head().Checkpoints
	full := w.onFullVolume()
	head := full.save(capture(t, someFiles(3, "small")))
	if !slices.Equal(head.Checkpoints[:len(head.Checkpoints)-1], before[2:]) {
		t.Errorf("a small save has left the checkpoints %v", head.Checkpoints)
	}
	full.save(capture(t, someFiles(12, "larger")))
	w.wantIntact()
}

func TestHistoryStaysOnAFullVolumeIfItIsTooSmallForTheSave(t *testing.T) {
	t.Parallel()
	w := withHistory(t)
	before := w.head().Checkpoints
	full := w.onFullVolume()
	tooLarge := capture(t, someFiles(fullFiles, "large"))
	for range 4 {
		full.wantFull(tooLarge)
	}
	if kept := w.head().Checkpoints; !slices.Equal(kept, before) {
		t.Errorf("the checkpoints are %v", kept)
	}
}

func TestHistoryGivesWayOnlyOnceToANeighborWhoTakesAllFreeSpace(t *testing.T) {
	t.Parallel()
	w := withHistory(t)
	const roomForRecords = 2 * fileSize
	capacity := w.memory().Bytes("") + roomForRecords
	full := w.onVolume(func() int64 {
		capacity = min(capacity, w.memory().Bytes("")+roomForRecords)
		return capacity
	})
	small := capture(t, someFiles(3, "small"))
	for range 5 {
		full.wantFull(small)
	}
	if kept := w.head().Checkpoints; len(kept) != 6 {
		t.Errorf("the checkpoints are %v", kept)
	}
}
