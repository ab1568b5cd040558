package storecmd

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// The usual remedy for a full store is a purge, which would make no room in a backup.
func TestAFullBackupIsNotTakenForTheSharedVolume(t *testing.T) {
	full := func(op storagetest.Op, _ string, perform func() error) error {
		if op == storagetest.Write {
			return storage.ErrFull
		}
		return perform()
	}
	var out strings.Builder
	c := copyRun{
		source: storage.Local("../../store/backup/testdata/formats/0.1/store"),
		target: storagetest.Intercept(storage.Local(t.TempDir()), full),
		out:    &out,
	}
	_, err := c.copyAll(t.Context(), []backup.Directory{{Namespace: "team", ID: "workspace-id"}})
	if want := "team/workspace-id (app): the volume of the target is full\n"; err == nil || out.String() != want {
		t.Errorf("the copy has printed %q and returned %v, want %q and an error", out.String(), err, want)
	}
}

func TestAPersistentForkIsCopiedWithItsParent(t *testing.T) {
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, sourceDir, targetDir := t.Context(), t.TempDir(), t.TempDir()
	must(nil, os.CopyFS(sourceDir, os.DirFS("../../store/backup/testdata/formats/0.1-forks/store")))
	c := copyRun{source: storage.Local(sourceDir), target: storage.Local(targetDir), out: t.Output()}
	parent, fork := backup.Directory{Namespace: "team", ID: "workspace-id"}, backup.Directory{Namespace: "team", ID: "attempt-id"}
	update := func(d backup.Directory, change func(*records.Record)) {
		must(d.In(c.source).Update(ctx, func(r *records.Record) error { change(r); return nil }))
	}
	copyAndCheck := func(selected ...backup.Directory) {
		t.Helper()
		must(c.copyAll(ctx, selected))
		copied, err := backup.Enclosing(ctx, c.target)
		must(nil, err)
		for _, d := range copied {
			must(checkDirectory(ctx, c.target, d))
		}
	}
	update(fork, func(r *records.Record) { r.Object.Temporary = false })
	head, err := parent.In(c.source).Head(ctx)
	must(nil, err)
	update(parent, func(r *records.Record) { r.Pins = nil })
	copyAndCheck(parent) // from before the fork
	update(parent, func(r *records.Record) { r.Pins = head.Pins })
	copyAndCheck(fork)
	must(fork.In(c.target).Head(ctx))
	if all := backup.WithForks(ctx, c.source, []backup.Directory{parent}); !slices.Contains(all, fork) {
		t.Errorf("selecting the parent copies %v", all)
	}
}
