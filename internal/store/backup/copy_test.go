//go:build linux

package backup_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

// version returns one state of a workspace. Each rewrites most of it, so its saves soon prune and repack.
func version(n int) files {
	f := files{"version": fmt.Sprint(n)}
	for i := range 12 {
		changes := n / (1 + i%3*i%5)
		f[fmt.Sprintf("d%d/f%d", i%2, i)] = noise(fmt.Sprint(i, "/", changes), 12_000)
	}
	return f
}

// versions returns the layers of the first few.
func versions(t *testing.T, count int) (stacks []upperdir.Stack) {
	for n := range count {
		stacks = append(stacks, version(n).stack(t))
	}
	return stacks
}

// wantConsistent checks that each checkpoint of a directory is one version, and returns that of the newest.
func wantConsistent(t *testing.T, store storage.Storage, d backup.Directory) (newest int) {
	t.Helper()
	r, _ := backup.BestRecord(t.Context(), d.In(store))
	if len(r.Checkpoints) == 0 {
		t.Fatal("there is no checkpoint")
	}
	for _, c := range r.Checkpoints {
		got, omitted, err := extract(t, store, d, c.Number)
		check(t, err)
		_, err = fmt.Sscan(got["version"], &newest)
		if err != nil || len(omitted) > 0 || !maps.Equal(got, version(newest)) {
			t.Fatalf("the checkpoint %d is not the version %d, and lacks %q", c.Number, newest, omitted)
		}
	}
	return newest
}

// wantComplete also checks that the head is readable.
func wantComplete(t *testing.T, store storage.Storage, d backup.Directory) (newest int) {
	t.Helper()
	report, err := checkpoints.Check(t.Context(), checkpoints.Ref{Series: d.In(store)})
	if err != nil || !report.IsIntact() {
		t.Fatalf("the check returned %v for the packs %q", err, report.Packs)
	}
	return wantConsistent(t, store, d)
}

func mustCopy(t *testing.T, source, target storage.Storage, d backup.Directory) backup.Result {
	t.Helper()
	result, err := backup.Copy(t.Context(), source, target, d)
	check(t, err)
	return result
}

func sameFiles(a, b *storagetest.Memory) bool {
	return maps.EqualFunc(a.Files(), b.Files(), bytes.Equal)
}

// in returns the same workspace in a clone of its store.
func (w *workspace) in(store storage.Storage) *workspace {
	other := *w
	other.writer.Series.Storage = store
	return &other
}

// damage flips a byte of a file's content in the pack that has it, and returns the name of that.
func damage(t *testing.T, store *storagetest.Memory, content string) string {
	t.Helper()
	for name, stored := range store.Files() {
		if i := bytes.Index(stored, []byte(content)); i >= 0 {
			stored[i] ^= 1
			store.Set(name, stored)
			return name
		}
	}
	t.Fatal("no pack has the content")
	return ""
}

func TestACopyTransfersOnlyNewPacksAndDropsThePrunedOnes(t *testing.T) {
	source, target := &storagetest.Memory{}, &storagetest.Memory{}
	w := newWorkspace(t, source)
	hasDropped := false
	for n, stack := range versions(t, 10) {
		w.save(stack)
		before := target.Files()
		result := mustCopy(t, source, target, w.dir)
		head := w.head()
		var added, all int64
		for _, p := range head.Packs {
			all += p.Size
			if before[path.Join(w.dir.String(), "packs", p.Name)] == nil {
				added += p.Size
			}
		}
		if wantComplete(t, target, w.dir) != n || result.Bytes != added || result.Record != head.Number || target.Bytes("team/id/packs/") != all {
			t.Fatalf("version %d: the result is %+v, and %d bytes are new", n, result, added)
		}
		hasDropped = hasDropped || len(head.Checkpoints) <= n
	}
	if again := mustCopy(t, source, target, w.dir); again != (backup.Result{}) || !hasDropped || target.Bytes("team/id/incoming") > 0 {
		t.Errorf("a second copy returned %+v; the source has pruned: %v", again, hasDropped)
	}
}

func TestSavesAndPruningBeforeAnyCallOfACopyLeaveItComplete(t *testing.T) {
	stacks := versions(t, 10)
	start, earlier := &storagetest.Memory{}, &storagetest.Memory{}
	w := newWorkspace(t, start)
	w.save(stacks[0])
	mustCopy(t, start, earlier, w.dir)
	w.save(stacks[1])
	w.save(stacks[2])
	vanished := 0
	for at := 1; ; at++ {
		source, target := clone(start), clone(earlier)
		calls := 0
		var mu sync.Mutex
		busy := storagetest.Intercept(source, func(op storagetest.Op, name string, perform func() error) error {
			mu.Lock()
			defer mu.Unlock()
			if calls++; calls == at {
				for _, stack := range stacks[3:] {
					w.in(source).save(stack)
				}
			}
			if op == storagetest.Read && strings.HasSuffix(name, ".pack") && source.Bytes(name) == 0 {
				vanished++
			}
			return perform()
		})
		mustCopy(t, busy, target, w.dir)
		if got := wantComplete(t, target, w.dir); got != 2 && got != 9 {
			t.Fatalf("with saves before call %d, the copy has the version %d", at, got)
		}
		if calls < at {
			break
		}
	}
	if vanished == 0 {
		t.Error("no pack was pruned during a copy")
	}
}

func TestCopiesOfADirectoryThatIsBeingSavedAreComplete(t *testing.T) {
	source, target := storage.Local(t.TempDir()), storage.Local(t.TempDir())
	stacks := versions(t, 19)
	w := newWorkspace(t, source)
	w.save(stacks[0])
	for batch := range slices.Chunk(stacks[1:], 3) {
		var saves sync.WaitGroup
		t.Cleanup(saves.Wait)
		saves.Go(func() {
			for _, stack := range batch {
				w.save(stack)
			}
		})
		for range 3 {
			mustCopy(t, source, target, w.dir)
			wantComplete(t, target, w.dir)
		}
		saves.Wait()
	}
	mustCopy(t, source, target, w.dir)
	if got := wantComplete(t, target, w.dir); got != 18 {
		t.Errorf("the last copy has the version %d", got)
	}
}

func TestACopyThatIsKilledLeavesTheOldOrTheNewStateAndTheNextOneFinishes(t *testing.T) {
	source, earlier := &storagetest.Memory{}, &storagetest.Memory{}
	w := newWorkspace(t, source)
	for n, stack := range versions(t, 7) {
		w.save(stack)
		if n == 1 {
			mustCopy(t, source, earlier, w.dir)
		}
	}
	for at := 1; ; at++ {
		target := clone(earlier)
		changes := 0
		var mu sync.Mutex
		dying := storagetest.Intercept(target, func(op storagetest.Op, _ string, perform func() error) error {
			mu.Lock()
			defer mu.Unlock()
			if op != storagetest.Read && op != storagetest.List {
				changes++
			}
			if changes >= at {
				return errors.New("killed")
			}
			return perform()
		})
		_, err := backup.Copy(t.Context(), source, dying, w.dir)
		if changes < at {
			check(t, err)
			return
		}
		if got := wantComplete(t, target, w.dir); err == nil || got != 1 && got != 6 {
			t.Fatalf("killed at change %d, the copy returned %v and has the version %d", at, err, got)
		}
		mustCopy(t, source, target, w.dir)
		if got := wantComplete(t, target, w.dir); got != 6 || target.Bytes("team/id/incoming") > 0 {
			t.Fatalf("killed at change %d, the next copy has the version %d", at, got)
		}
	}
}

// wantRestorable repairs a backup and restores it to an empty store, which then saves and is backed up again.
func wantRestorable(t *testing.T, copied *storagetest.Memory, w *workspace, want int) {
	t.Helper()
	restored, repaired := &storagetest.Memory{}, clone(copied)
	mustCopy(t, copied, restored, w.dir)
	_, err := backup.Repair(t.Context(), restored, repaired, w.dir)
	check(t, err)
	if wantComplete(t, restored, w.dir) != want || wantComplete(t, repaired, w.dir) != want {
		t.Fatalf("the restore or the repair lacks the version %d", want)
	}
	w.in(restored).save(version(want + 1).stack(t))
	mustCopy(t, restored, copied, w.dir)
	if got := wantComplete(t, copied, w.dir); got != want+1 {
		t.Fatalf("the backup of the restored store has the version %d", got)
	}
}

func TestACopyWithoutItsRecordCanBeRestoredAndHidesNoLostRecord(t *testing.T) {
	source, target := &storagetest.Memory{}, &storagetest.Memory{}
	stacks := versions(t, 6)
	w := newWorkspace(t, source)
	w.save(stacks[0])
	mustCopy(t, source, target, w.dir)
	for _, stack := range stacks[1:] {
		w.save(stack)
	}
	full := storagetest.Intercept(target, func(op storagetest.Op, name string, perform func() error) error {
		if op == storagetest.Commit && strings.HasSuffix(name, ".json") {
			return storage.ErrFull
		}
		return perform()
	})
	if _, err := backup.Copy(t.Context(), source, full, w.dir); !errors.Is(err, storage.ErrFull) {
		t.Fatalf("the copy returned %v", err)
	}
	wantRestorable(t, clone(target), w, 0)
	check(t, storage.DeleteAll(t.Context(), target, "team/id/records"))
	if _, err := w.dir.In(target).Head(t.Context()); !errors.Is(err, records.ErrDamaged) {
		t.Errorf("reading the head returned %v", err)
	}
}

func TestALossInTheSourceNeverReachesABackup(t *testing.T) {
	stacks := versions(t, 12)
	older, start, good := &storagetest.Memory{}, &storagetest.Memory{}, &storagetest.Memory{}
	first := newWorkspace(t, start)
	first.save(stacks[0])
	mustCopy(t, start, older, first.dir)
	first.save(stacks[1])
	mustCopy(t, start, good, first.dir)

	for name, c := range map[string]struct {
		from *storagetest.Memory
		lose func(*testing.T, *workspace, *storagetest.Memory)
		want error
	}{
		"a new pack is damaged": {start, func(t *testing.T, w *workspace, s *storagetest.Memory) {
			w.save(stacks[2])
			damage(t, s, version(2)["d0/f0"])
		}, backup.ErrWouldLose},
		"a new pack is missing": {start, func(t *testing.T, w *workspace, s *storagetest.Memory) {
			w.save(stacks[2])
			check(t, s.Delete(t.Context(), damage(t, s, version(2)["d0/f0"])))
		}, backup.ErrWouldLose},
		"a damaged pack of the newest checkpoint was dropped": {start, func(_ *testing.T, w *workspace, _ *storagetest.Memory) {
			w.update(func(r *records.Record) { r.Packs, r.Damage.FoundAt = r.Packs[:1], time.Now() })
		}, backup.ErrWouldLose},
		"the user has given up damaged files": {start, func(_ *testing.T, w *workspace, _ *storagetest.Memory) {
			w.update(func(r *records.Record) {
				r.Released = true
				r.Damage = records.Damage{FoundAt: time.Now(), Count: 1}
				r.Open(records.Writer{ID: "next"}, r.Damage.Name())
				r.Damage = records.Damage{}
			})
		}, backup.ErrWouldLose},
		"it was rolled back": {older, func(*testing.T, *workspace, *storagetest.Memory) {}, backup.ErrWouldLose},
		"it was rolled back, and opened often": {older, func(_ *testing.T, w *workspace, _ *storagetest.Memory) {
			for range 5 {
				w.update(func(*records.Record) {})
			}
		}, backup.ErrWouldLose},
		"it was rolled back, and has saved since": {older, func(_ *testing.T, w *workspace, _ *storagetest.Memory) {
			w.save(stacks[2])
			w.save(stacks[3])
		}, backup.ErrWouldLose},
		"it was rolled back, and has saved once under a later number": {older, func(t *testing.T, w *workspace, _ *storagetest.Memory) {
			for range 5 {
				w.update(func(*records.Record) {})
			}
			w.save(files{"version": "other"}.stack(t))
		}, backup.ErrWouldLose},
		"its head is unreadable": {start, func(_ *testing.T, w *workspace, s *storagetest.Memory) {
			w.save(stacks[2])
			s.Set(fmt.Sprintf("team/id/records/%d.json", w.head().Number), nil)
		}, records.ErrDamaged},
		"it was purged": {start, func(_ *testing.T, w *workspace, _ *storagetest.Memory) {
			w.update(func(r *records.Record) { *r = r.Tombstone() })
		}, backup.ErrGone},
		"the volume is empty": {&storagetest.Memory{}, func(*testing.T, *workspace, *storagetest.Memory) {}, backup.ErrGone},
	} {
		t.Run(name, func(t *testing.T) {
			source, target := clone(c.from), clone(good)
			c.lose(t, first.in(source), source)
			unchanged := clone(source)
			if _, err := backup.Copy(t.Context(), source, target, first.dir); !errors.Is(err, c.want) {
				t.Errorf("the copy returned %v", err)
			}
			if got := wantComplete(t, target, first.dir); got != 1 || !sameFiles(source, unchanged) {
				t.Errorf("the backup has the version %d, or the source has changed", got)
			}
		})
	}
}

func TestAFirstCopyOfADamagedDirectoryHasItsIntactFilesAndFails(t *testing.T) {
	source, target := &storagetest.Memory{}, &storagetest.Memory{}
	w := newWorkspace(t, source)
	w.save(version(0).stack(t))
	damage(t, source, version(0)["d0/f0"])
	if _, err := backup.Copy(t.Context(), source, target, w.dir); !errors.Is(err, pack.ErrDamaged) {
		t.Errorf("the copy returned %v", err)
	}
	got, omitted, err := extract(t, target, w.dir, 0)
	if err != nil || len(got) != len(version(0))-1 || !slices.Equal(omitted, []string{"d0/f0"}) {
		t.Errorf("the copy has %d files, and lacks %q: %v", len(got), omitted, err)
	}

	// The target lacks that file too, so it loses nothing by following the source.
	next := version(0)
	next["new"] = "work"
	w.save(next.stack(t))
	if result, err := backup.Copy(t.Context(), source, target, w.dir); !errors.Is(err, pack.ErrDamaged) || result.Record != w.head().Number {
		t.Errorf("the next copy returned %+v, %v", result, err)
	}
}

func TestABackupKeepsItsIntactPackAndRepairsTheSourceWithIt(t *testing.T) {
	stacks := versions(t, 2)
	live, copied := &storagetest.Memory{}, &storagetest.Memory{}
	w := newWorkspace(t, live)
	w.save(stacks[0])
	mustCopy(t, live, copied, w.dir)
	w.save(stacks[1])
	intact := clone(live)
	damage(t, live, version(0)["d0/f0"])
	mustCopy(t, live, copied, w.dir)
	wantComplete(t, copied, w.dir)
	check(t, live.Delete(t.Context(), damage(t, live, version(1)["d0/f0"])))

	// A backup whose own copy is damaged in another place must not replace the pack.
	rotten, before := clone(copied), clone(live)
	damage(t, rotten, version(0)["d0/f0"][100:])
	damage(t, rotten, version(1)["d0/f0"])
	if _, err := backup.Repair(t.Context(), rotten, live, w.dir); !errors.Is(err, pack.ErrDamaged) || !sameFiles(live, before) {
		t.Errorf("a repair from a damaged backup returned %v, or has changed something", err)
	}

	result, err := backup.Repair(t.Context(), copied, live, w.dir)
	if err != nil || result.Packs != 2 || !sameFiles(live, intact) {
		t.Errorf("the repair returned %+v, %v", result, err)
	}
}

func TestARestoredDirectoryReplacesADamagedHeadAndCanBeSavedAgain(t *testing.T) {
	stacks := versions(t, 2)
	live, copied := &storagetest.Memory{}, &storagetest.Memory{}
	w := newWorkspace(t, live)
	w.save(stacks[0])
	mustCopy(t, live, copied, w.dir)
	live.Set(fmt.Sprintf("team/id/records/%d.json", w.head().Number), []byte("damaged"))
	for _, target := range []*storagetest.Memory{live, {}} {
		mustCopy(t, copied, target, w.dir)
		w.in(target).save(stacks[1])
		if got := wantComplete(t, target, w.dir); got != 1 {
			t.Errorf("the workspace has the version %d", got)
		}
	}
}

func TestARestoreLeavesLaterSavesWhoseRecordsAreLost(t *testing.T) {
	stacks := versions(t, 3)
	live, copied := &storagetest.Memory{}, &storagetest.Memory{}
	w := newWorkspace(t, live)
	w.save(stacks[0])
	mustCopy(t, live, copied, w.dir)
	w.save(stacks[1])
	w.save(stacks[2])
	check(t, storage.DeleteAll(t.Context(), live, "team/id/records"))
	before := clone(live)
	if _, err := backup.Copy(t.Context(), copied, live, w.dir); !errors.Is(err, backup.ErrWouldLose) || !sameFiles(live, before) {
		_, headErr := w.dir.In(live).Head(t.Context())
		t.Errorf("the restore returned %v, and reading its result %v", err, headErr)
	}
}
