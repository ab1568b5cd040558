//go:build linux

package checkpoints_test

import (
	"testing"

	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

func wantLayer(t *testing.T, series records.Series, l records.Layer, want tree) {
	t.Helper()
	opened, closeLayer := checkpoints.OpenLayer(series, l)
	defer closeLayer()
	if err := unreadable(t.Context(), opened.Chunks, want); err != nil || l.Root != want.Root {
		t.Fatalf("the layer is %+v, want the root %v: %v", l, want.Root, err)
	}
}

func TestAGitBaseIsStoredWhicheverCallFails(t *testing.T) {
	t.Parallel()
	git := capture(t, files{"README": noise("readme", fileSize)})
	state := capture(t, someFiles(2, "work"))
	atEveryCall(t, func(t *testing.T, in *injector) {
		w := newWorkspace(t)
		_, _ = w.exposedTo(in).writer.StoreGit(t.Context(), size, asLayer(t.Context(), git))
		_, err := w.writer.StoreGit(t.Context(), size, asLayer(t.Context(), git))
		check(t, err)
		in.arriveLate()
		wantLayer(t, w.series, w.save(state).Git, git)
		wantNoLeftovers(t, w.series)
	})
}

func TestABaseSnapshotIsLinkedWhicheverCallFails(t *testing.T) {
	t.Parallel()
	git := capture(t, files{"README": noise("readme", fileSize)})
	content := capture(t, someFiles(2, "snapshot"))
	atEveryCall(t, func(t *testing.T, in *injector) {
		memory := &storagetest.Memory{}
		origin, snapshot := newSnapshot(t, memory, git, content)
		series := newSeries(t, memory, records.KindWorkspace, "app")
		_, _ = checkpoints.LinkBases(t.Context(), records.Series{Storage: in.intercept(memory), Dir: series.Dir}, origin, snapshot)
		head, err := checkpoints.LinkBases(t.Context(), series, origin, snapshot)
		check(t, err)
		in.arriveLate()
		check(t, series.DeleteStrays(t.Context(), head))
		check(t, origin.Delete(t.Context()))
		wantLayer(t, series, head.Git, git)
		wantLayer(t, series, head.Snapshot, content.withGit(t, git.Root))
		wantNoLeftovers(t, series)
	})
}
