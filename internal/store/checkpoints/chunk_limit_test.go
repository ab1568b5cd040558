package checkpoints_test

import (
	"errors"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

func TestASaveWithTooManyChunksSaysSoAndKeepsTheNewestCheckpoint(t *testing.T) {
	w := newWorkspace(t)
	w.saveFull(1)
	newest := w.saveFull(2)
	tooMany := func(to pack.Sink, _ pack.Digest) (records.Checkpoint, error) {
		_, err := to.Put(t.Context(), []byte("the last chunk that fits"))
		check(t, err)
		return records.Checkpoint{}, pack.ErrTooManyChunks
	}
	for _, o := range []checkpoints.SaveOptions{{}, {Final: true}} {
		if _, err := w.writer.Save(t.Context(), w.head(), o, tooMany); !errors.Is(err, pack.ErrTooManyChunks) {
			t.Errorf("%+v: the error is %v", o, err)
		}
		if w.head().Newest().Root != newest.Root {
			t.Errorf("%+v: the newest checkpoint is %v", o, w.head().Newest())
		}
		w.wantIntact()
		wantNoLeftovers(t, w.series)
	}
}
