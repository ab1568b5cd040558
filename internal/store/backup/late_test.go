//go:build linux

package backup_test

import (
	"bytes"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/soak"
)

// withEachFault runs a command on a bucket with the files of start, once for each fault at each of its changes. Like an
// administrator, it repeats the command after a failure. A late request arrives as soon as it changes something, and in
// another run only after the last attempt. inspect gets the bucket in the end.
func withEachFault(t *testing.T, start *storagetest.Memory, command func(storage.Storage) error, inspect func(*testing.T, storagetest.Bucket)) {
	t.Helper()
	type trouble struct {
		fate      storagetest.Fate
		lateOneIn int
	}
	worst := []trouble{{storagetest.Delayed, 0}, {storagetest.Duplicated, 1}}
	all := append(slices.Clip(worst), trouble{storagetest.Delayed, 1}, trouble{storagetest.Duplicated, 0},
		trouble{fate: storagetest.Dropped}, trouble{fate: storagetest.LosesResponse}, trouble{fate: storagetest.Repeated})
	for _, c := range soak.Size(worst, all) {
		t.Run(fmt.Sprint(c.fate, "/", c.lateOneIn), func(t *testing.T) {
			for at, more := 1, true; more; at++ {
				t.Logf("the fault is at the change %d", at)
				bucket := storagetest.Bucket{Memory: clone(start)}
				choose, hasCome := storagetest.FaultAt(at, c.fate)
				network := storagetest.NewNetwork(bucket, 0, storagetest.Conditions{Choose: choose, LateOneIn: c.lateOneIn})
				repeat(t, func() error { return command(network) })
				network.Flush()
				inspect(t, bucket)
				more = hasCome()
			}
		})
	}
}

// repeat allows for one attempt that has the fault, and one that its late request hits.
func repeat(t *testing.T, attempt func() error) {
	t.Helper()
	var err error
	for range 3 {
		err = attempt()
		if err == nil || errors.Is(err, pack.ErrDamaged) { // which a fault must never be taken for
			break
		}
	}
	check(t, err)
}

func copyFrom(t *testing.T, source storage.Storage, d backup.Directory) func(storage.Storage) error {
	return func(target storage.Storage) error {
		_, err := backup.Copy(t.Context(), source, target, d)
		return err
	}
}

//soak:also workspaces
func TestACopyToABucketSurvivesEachFaultOfEachRequest(t *testing.T) {
	source, earlier := &storagetest.Memory{}, &storagetest.Memory{}
	w := newWorkspace(t, source)
	w.save(files{"old": noise("old", 5000)}.stack(t))
	w.update(func(r *records.Record) {
		r.Checkpoints[0].Note = "hunter2"
		r.Open(records.Writer{ID: "second"}, r.Writer.ID)
	})
	mustCopy(t, source, earlier, w.dir)
	w.writer.ID = "second"
	w.save(version(1).stack(t))
	w.update(func(r *records.Record) { check(t, r.RequestDrop(1, 0, pack.Digest{})) })
	_, err := w.writer.DropHistory(t.Context(), 1)
	check(t, err)
	check(t, w.writer.Series.Release(t.Context(), w.writer.ID))

	withEachFault(t, earlier, copyFrom(t, source, w.dir), func(t *testing.T, bucket storagetest.Bucket) {
		if got := wantComplete(t, bucket, w.dir); got != 1 {
			t.Fatalf("the copy has the version %d", got)
		}
		mustCopy(t, source, bucket, w.dir) // the next backup deletes what has come late
		for name, content := range bucket.Files() {
			hasDropped := bytes.Contains(content, []byte("hunter2")) || bytes.Contains(content, []byte(noise("old", 5000)))
			if hasDropped || strings.Contains(name, "incoming") {
				t.Fatalf("%s is left", name)
			}
		}
	})
}

//soak:also workspaces
func TestNoLateRequestUndoesARepairOrARestore(t *testing.T) {
	live, copied := &storagetest.Memory{}, &storagetest.Memory{}
	w := newWorkspace(t, live)
	w.save(version(0).stack(t))
	w.save(version(1).stack(t))
	mustCopy(t, live, copied, w.dir)
	wantRestored := func(t *testing.T, bucket storagetest.Bucket) {
		if got := wantComplete(t, bucket, w.dir); got != 1 {
			t.Fatalf("the workspace has the version %d", got)
		}
	}

	t.Run("a pack", func(t *testing.T) {
		damaged := clone(live)
		name := damage(t, damaged, version(0)["d0/f0"])
		damaged.Set(path.Join(w.dir.In(nil).Incoming().Path, path.Base(name)), []byte("left by an earlier repair"))
		withEachFault(t, damaged, func(target storage.Storage) error {
			_, err := backup.Repair(t.Context(), copied, target, w.dir)
			return err
		}, wantRestored)
	})
	t.Run("the head", func(t *testing.T) {
		damaged := clone(live)
		last := w.head().Number
		damaged.Set(fmt.Sprintf("team/id/records/%d.json", last), []byte("damaged"))
		withEachFault(t, damaged, copyFrom(t, copied, w.dir), func(t *testing.T, bucket storagetest.Bucket) {
			if wantRestored(t, bucket); w.in(bucket).head().Number != last {
				t.Fatalf("the head is %+v", w.in(bucket).head())
			}
		})
	})
}
