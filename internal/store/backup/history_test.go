//go:build linux

package backup_test

import (
	"bytes"
	"errors"
	"maps"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/fsfreeze/fsfreezetest"
	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/checkpoints/checkpointstest"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// addNote returns the number of the new checkpoint.
func (w *workspace) addNote(note string) int64 {
	w.t.Helper()
	w.update(func(r *records.Record) { check(w.t, r.AddNote(note)) })
	return w.head().Newest().Number
}

// rewind returns the number of the new checkpoint.
func (w *workspace) rewind(target int64) int64 {
	w.t.Helper()
	request := w.head().Rewind.Request + 1
	w.update(func(r *records.Record) { check(w.t, r.RequestRewind(request, target, pack.Digest{})) })
	head, err := w.writer.Rewind(w.t.Context(), request, records.Checkpoint{})
	check(w.t, err)
	return head.Rewind.Checkpoint.Number
}

func holds(t *testing.T, series records.Series, text string) bool {
	t.Helper()
	all, err := checkpointstest.Everything(t.Context(), series)
	check(t, err)
	return bytes.Contains(all, []byte(text))
}

func TestABackupFollowsThinningAndRewindsAndStillNoticesARollback(t *testing.T) {
	source, target, older := &storagetest.Memory{}, &storagetest.Memory{}, &storagetest.Memory{}
	small := func(n string) upperdir.Stack { return files{"version": n}.stack(t) }
	w := newWorkspace(t, source)
	first := w.save(small("0"))
	// This one stays as the newest of its day.
	w.update(func(r *records.Record) {
		r.Keep = records.Keep{Last: 2, Daily: 7}
		r.Checkpoints[0].SavedAt = r.Checkpoints[0].SavedAt.AddDate(0, 0, -2)
	})
	mustCopy(t, source, older, w.dir)
	for range 2 {
		w.save(small("1"))
		mustCopy(t, source, target, w.dir)
		w.save(small("2"))
		w.save(small("3"))
		mustCopy(t, source, target, w.dir)
		w.rewind(first)
	}

	rolledBack := w.in(older)
	for range w.head().Number {
		rolledBack.update(func(*records.Record) {})
	}
	rolledBack.save(small("other"))
	if _, err := backup.Copy(t.Context(), older, target, w.dir); !errors.Is(err, backup.ErrWouldLose) {
		t.Errorf("the copy of a store that was rolled back returned %v", err)
	}
}

func TestDroppedHistoryLeavesTheBackupWithItsNextCopy(t *testing.T) {
	source, target := &storagetest.Memory{}, &storagetest.Memory{}
	w := newWorkspace(t, source)
	w.save(files{"kept": "kept", "secret-name": "secret-content"}.stack(t))
	w.addNote("secret-note")
	w.update(func(r *records.Record) { r.Open(records.Writer{ID: "next"}, w.writer.ID) })
	w.writer.ID = "next"
	mustCopy(t, source, target, w.dir)
	w.save(files{"kept": "kept"}.stack(t))
	w.update(func(r *records.Record) { check(t, r.RequestDrop(1, 0, pack.Digest{})) })
	_, err := w.writer.DropHistory(t.Context(), 1)
	check(t, err)
	if !holds(t, w.dir.In(target), "secret") {
		t.Fatal("the backup never had the secret")
	}
	mustCopy(t, source, target, w.dir)
	if holds(t, w.dir.In(target), "secret") {
		t.Error("the backup still has the secret")
	}
}

// Each generation is a workspace on a real overlay, which starts from a snapshot of an old checkpoint of the one before.
func TestASnapshotOfAnyCheckpointHasNothingOfWhatWasDeletedBeforeOrAddedAfter(t *testing.T) {
	store := &storagetest.Memory{}
	disk := fsfreezetest.Mount(t, "64M").Path()
	shellIn(t, disk, "mkdir base; echo base >base/README")
	base := openDir(t, disk+"/base")
	stack := upperdir.Stack{Base: base}
	lower := base.Path()
	var parent backup.Directory
	for _, generation := range []struct{ name, add, remove string }{
		{
			name:   "origin",
			add:    `mkdir -p src/secret-dir; echo secret >src/secret-dir/a; echo secret >src/secret-file; echo kept >src/kept`,
			remove: `rm -r src/secret-*; mkdir -p one-dir/sub one-renamed opaque; for f in one-file one-dir/sub/a opaque/one-a src/two-file; do echo $f >$f; done; echo kept >one-renamed/a; echo one- >edited; ln one-file linked`,
		},
		{
			name:   "second",
			add:    `echo secret >src/secret-file; echo secret >>edited`,
			remove: `rm -r src/secret-* one-file linked one-dir opaque; mkdir opaque; mv one-renamed public; echo kept >edited`,
		},
		{name: "third", add: `echo secret >secret`, remove: `rm -r secret src/two-file`},
	} {
		d := createDirectory(t, store, generation.name, records.Object{Kind: records.KindWorkspace, Name: generation.name})
		if parent.ID != "" {
			head, err := parent.In(store).Head(t.Context())
			check(t, err)
			_, err = checkpoints.LinkBases(t.Context(), d.In(store), parent.In(store), head)
			check(t, err)
		}
		w := openWorkspace(t, store, d, 64<<20)
		w.header.Base = grant.Base{Kind: grant.KindEmpty}
		mount, upper := mountOverlay(t, disk, lower)
		stack.Upper = openDir(t, upper)
		shellIn(t, mount, generation.add)
		w.save(stack)
		w.addNote("secret note before")
		shellIn(t, mount, generation.remove)
		w.save(stack)
		chosen := w.addNote("secret note of its own")
		shellIn(t, mount, "echo secret >src/secret-later")
		w.save(stack)
		check(t, unix.Unmount(mount, 0))

		parent = createDirectory(t, store, generation.name+"-snapshot", records.Object{Kind: records.KindSnapshot})
		from := checkpoints.Ref{Series: d.In(store), Number: chosen}
		head, err := checkpoints.Snapshot(t.Context(), from, parent.In(store), checkpoints.SnapshotOptions{MaxBytes: 1 << 20})
		check(t, err)
		if len(head.Checkpoints) != 1 || head.Newest().Previous != 0 {
			t.Errorf("the snapshot of the %s has the checkpoints %+v", generation.name, head.Checkpoints)
		}
		isOrigin := generation.name == "origin"
		for text, want := range map[string]bool{"kept": true, "secret": false, "one-": isOrigin, "two-": generation.name != "third"} {
			if holds(t, parent.In(store), text) != want {
				t.Errorf("whether the snapshot of the %s has %q is not %v", generation.name, text, want)
			}
		}

		opened, err := backup.Open(t.Context(), store, parent, 0)
		check(t, err)
		shellIn(t, disk, "mkdir "+parent.ID)
		stack.Snapshot = openDir(t, disk+"/"+parent.ID)
		_, err = upperdir.Restore(t.Context(), opened.Changes, upperdir.Stack{Upper: stack.Snapshot}, upperdir.RestoreOptions{})
		check(t, err)
		opened.Close()
		lower = stack.Snapshot.Path() + ":" + base.Path()
	}
}

func TestAForkAndItsSnapshotHaveNothingOfWhatTheParentDeletedBeforeOrAddedAfter(t *testing.T) {
	store := &storagetest.Memory{}
	disk := fsfreezetest.Mount(t, "64M").Path()
	base := files{"README": "kept"}.stack(t)
	snapshot := files{"secret-file": "secret", "secret-dir/a": "secret", "edited": "secret"}.stack(t)
	snapshot.Base = base.Upper
	parent := newWorkspaceOnSnapshot(t, store, base, snapshot, layer.Header{})
	mount, upper := mountOverlay(t, disk, snapshot.Upper.Path()+":"+base.Upper.Path())
	stack := upperdir.Stack{Upper: openDir(t, upper), Snapshot: snapshot.Upper, Base: base.Upper}
	shellIn(t, mount, "echo secret >secret-own; printf inherited >inherited")
	parent.save(stack)
	shellIn(t, mount, "rm -r secret-*; printf kept >edited")
	parent.save(stack)
	parent.addNote("secret note")
	fork, forkMount, forkStack := parent.mountFork(t, "fork", disk, stack)
	shellIn(t, mount, "echo secret >secret-later")
	parent.save(stack)
	wantFiles := func(d backup.Directory, want files) {
		t.Helper()
		if got, _, err := extract(t, store, d, 0); !maps.Equal(got, want) || err != nil {
			t.Errorf("%s has %q, %v, want %q", d, got, err, want)
		}
	}
	wantFiles(fork.dir, files{"README": "kept", "edited": "kept", "inherited": "inherited"})

	shellIn(t, forkMount, "rm inherited")
	fork.save(forkStack)
	to := createDirectory(t, store, "of-fork", records.Object{Kind: records.KindSnapshot})
	_, err := checkpoints.Snapshot(t.Context(), checkpoints.Ref{Series: fork.writer.Series}, to.In(store), checkpoints.SnapshotOptions{MaxBytes: 1 << 20})
	check(t, err)
	wantFiles(to, files{"README": "kept", "edited": "kept"})
	if holds(t, to.In(store), "secret") || holds(t, to.In(store), "inherited") {
		t.Error("the snapshot holds the name or the content of a deleted file, or a note")
	}
}
