package storecmd

import (
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/backup"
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
