package workspaces

import (
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

func (f *workspaces) snapshotAt(w *v1alpha1.Workspace, c records.Checkpoint) *v1alpha1.MountSnapshot {
	return f.create(v1alpha1.MountSnapshotSpec{Access: f.user, Workspace: &v1alpha1.WorkspaceRef{Name: w.Name, Checkpoint: c.Number, Digest: c.Root.String()}})
}

func snapshotOfCheckpoint(f *workspaces) {
	w, older, newer := f.mountedWithHistory()
	s := f.snapshotAt(w, older)
	f.expectFiles(s, "old")
	f.expectAudited(1, "action=store-snapshot", fmt.Sprint("checkpoint=", older.Number))
	f.expect(f.snapshotAt(w, records.Checkpoint{Number: 99}), notKept, fmt.Sprint("the nearest is ", newer.Number))
	f.expect(f.snapshotAt(w, records.Checkpoint{Number: older.Number, Root: newer.Root}), notKept, "another digest")

	owner := f.user
	f.user.User = "another"
	f.expect(f.snapshotAt(w, records.Checkpoint{Number: 99}), v1alpha1.ReasonPolicyDenied, "")
	f.user = owner

	setBase := func(kind grant.Kind) {
		_, err := f.store.SeriesOf(w).Update(f.Context(), func(r *records.Record) error {
			r.Base.Kind = kind
			return nil
		})
		f.must(err)
	}
	setBase(grant.KindGit)
	s = f.snapshotAt(w, newer)
	f.expect(s, waiting, "Git base")
	setBase(grant.KindEmpty)
	f.release(w, "a")
	f.expectFiles(s, "new")
}

func snapshotDuringPrune(f *workspaces) {
	// A drop deletes the packs while the snapshot is about to read its first one.
	snapshotDuringDrop := func(w *v1alpha1.Workspace, c records.Checkpoint) *v1alpha1.MountSnapshot {
		series := f.store.SeriesOf(w)
		var hasDropped atomic.Bool
		f.hook = func(op storagetest.Op, name string, perform func() error) error {
			if op == storagetest.Read && strings.HasSuffix(name, ".pack") && !hasDropped.Swap(true) {
				_, err := series.Update(f.Context(), func(r *records.Record) error { return r.RequestDrop(1, 0, pack.Digest{}) })
				f.must(err)
				_, err = checkpoints.Writer{Series: series, ID: "a", Size: 16 << 20}.DropHistory(f.Context(), 1)
				f.must(err)
			}
			return perform()
		}
		s := f.snapshotAt(w, c)
		_, _ = f.settle(s) // the caller checks the result
		if f.hook = performAll; !hasDropped.Load() {
			f.Error("no pack was read")
		}
		return s
	}
	w, _, newer := f.mountedWithHistory()
	f.expectFiles(snapshotDuringDrop(w, newer), "new")

	w, older, newer := f.mountedWithHistory()
	s := snapshotDuringDrop(w, older)
	f.expect(s, notKept, fmt.Sprint("the nearest is ", newer.Number))
	f.expectNothingLeft(s)
}
