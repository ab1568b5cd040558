//go:build linux

package checkpoints_test

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
)

func wantDamagedFiles(t *testing.T, head records.Record, paths ...string) {
	t.Helper()
	var quoted []string
	for _, name := range paths {
		quoted = append(quoted, strconv.Quote(name))
	}
	if got := head.Damage; !got.Exists() || !slices.Equal(got.Files, quoted) || got.Count != int64(len(paths)) {
		t.Fatalf("the damage is %+v, and not that of %v", got, paths)
	}
}

func TestACheckNamesTheDamagedFilesOfEachCheckpoint(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	shared, old := noise("shared", fileSize), noise("old", fileSize)
	first := w.save(capture(t, someFiles(5, 0).with(files{"old": old, "dir/shared": shared})))
	second := w.save(capture(t, someFiles(5, 0).with(files{"dir/renamed": shared})))
	if head := w.checkAndRecord(); head.Number != second.Number {
		t.Fatalf("a check without findings has committed %+v", head)
	}

	damage(t, w.series, old)
	wantDamagedFiles(t, w.checkAndRecord())
	damage(t, w.series, shared)
	head := w.checkAndRecord()
	wantDamagedFiles(t, head, "dir/renamed")
	if again := w.checkAndRecord(); again.Number != head.Number {
		t.Errorf("the same findings were committed again: %+v", again)
	}

	var got []string
	_, err := checkpoints.CheckPaths(t.Context(), checkpoints.Ref{Series: w.series}, func(tree, path string) { got = append(got, tree+" "+path) })
	check(t, err)
	want := []string{
		fmt.Sprintf("checkpoint %d dir/shared", first.Number), fmt.Sprintf("checkpoint %d old", first.Number), fmt.Sprintf("checkpoint %d dir/renamed", second.Number),
	}
	if !slices.Equal(got, want) {
		t.Errorf("the damaged paths are %q", got)
	}
}

func TestTheRecordStaysSmallWhateverIsDamaged(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	content := files{}
	for i := range 50 {
		content[strings.Repeat("\x01", 200)+"/"+strings.Repeat("\xff", 200)+fmt.Sprint(i)] = noise("same", fileSize)
	}
	w.save(capture(t, content))
	before, err := w.series.Usage(t.Context())
	check(t, err)
	damage(t, w.series, noise("same", fileSize))
	head := w.checkAndRecord()
	after, err := w.series.Usage(t.Context())
	check(t, err)
	if growth := after.HeadBytes - before.HeadBytes; head.Damage.Count != 50 || growth > 8<<10 {
		t.Errorf("the damage takes %d bytes: %+v", growth, head.Damage)
	}
}

func TestASaveHealsEveryCheckpointThatHasItsFiles(t *testing.T) {
	t.Parallel()
	content := someFiles(10, "first")
	lost := content[fileName(4)]
	digest := pack.Sum(lost)
	for name, harm := range map[string]func(*workspace){
		"a chunk": func(w *workspace) {
			damage(w.t, w.series, lost)
			w.checkAndRecord()
		},
		"an index": func(w *workspace) {
			name, stored, _ := packWith(w.t, w.series, lost)
			stored[strings.LastIndex(string(stored), string(digest[:]))] ^= 1
			w.memory().Set(name, stored)
			w.checkAndRecord()
		},
		"a missing pack": func(w *workspace) {
			name, _, _ := packWith(w.t, w.series, lost)
			check(w.t, w.memory().Delete(w.t.Context(), name))
		},
		"a truncated pack": func(w *workspace) {
			name, stored, _ := packWith(w.t, w.series, lost)
			w.memory().Set(name, stored[:len(stored)/2])
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkspace(t)
			state := capture(t, content)
			w.save(state)
			w.save(state.variant(t, 1))
			w.save(state)
			harm(w)
			if parent := checkpoints.Parent(w.head()); !parent.IsZero() {
				t.Fatal("the writer may still trust its index")
			}
			head := w.save(state)
			if head.Damage.Exists() || len(head.Checkpoints) != 3 || checkpoints.Parent(head) != state.Root {
				t.Fatalf("after the save, the head is %+v", head)
			}
			check(t, readNewest(w, state))
			if head := w.checkAndRecord(); head.Damage.Count > 0 || head.NeedsFullSave {
				t.Fatalf("after another check, the head is %+v", head)
			}

			for version := range 3 {
				w.saveFull(version)
			}
			report, err := checkpoints.Check(t.Context(), checkpoints.Ref{Series: w.series})
			if err != nil || !report.IsIntact() {
				t.Errorf("after a prune, the check returned %+v, %v", report, err)
			}
		})
	}
}

func readNewest(w *workspace, state tree) error {
	opened, err := checkpoints.Open(w.t.Context(), checkpoints.Ref{Series: w.series})
	if err != nil {
		return err
	}
	defer opened.Close()
	return unreadable(w.t.Context(), opened.Changes.Chunks, state)
}

func TestASaveDoesNotRelyOnAPackThatIsLostMeanwhile(t *testing.T) {
	t.Parallel()
	content := someFiles(10, "first")
	for name, harm := range map[string]func(*workspace){
		"deleted": func(w *workspace) {
			name, _, _ := packWith(w.t, w.series, content[fileName(4)])
			check(w.t, w.memory().Delete(w.t.Context(), name))
		},
		"found damaged": func(w *workspace) {
			damage(w.t, w.series, content[fileName(4)])
			w.checkAndRecord()
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkspace(t)
			w.save(capture(t, content))
			next := capture(t, content.with(someFiles(1, "next")))
			write := w.write(next)
			isHarmed := false
			_, err := w.writer.Save(t.Context(), w.head(), checkpoints.SaveOptions{Final: true}, func(to pack.Sink, parent pack.Digest) (records.Checkpoint, error) {
				if !isHarmed {
					isHarmed = true
					harm(w)
				}
				return write(to, parent)
			})
			check(t, err)
			check(t, readNewest(w, next))
		})
	}
}

func TestAPruneDeletesNothingThatABackupCanBringBack(t *testing.T) {
	t.Parallel()
	start, content := crowded(t)
	root := start.head().Newest().Root
	oldest := start.head().Checkpoints[0].Root
	for name, chunk := range map[string][]byte{"a file": content[fileName(0)], "the root": root[:], "the oldest root": oldest[:]} {
		t.Run(name, func(t *testing.T) {
			w := start.clone(t)
			before := w.head()
			restore := damage(t, w.series, chunk)
			if name != "the root" { // a prune reads only the trees that it keeps
				w.checkAndRecord()
			}
			check(t, w.tryPrune())
			head := w.head()
			if !head.Damage.Exists() || len(head.Checkpoints) != len(before.Checkpoints) || len(head.Packs) != len(before.Packs) {
				t.Fatalf("the prune has led from %+v to %+v", before, head)
			}
			check(t, w.tryPrune())
			if again := w.head(); again.Number != head.Number {
				t.Error("the prune was repeated")
			}

			restore()
			w.wantIntact()
			if head := w.checkAndRecord(); head.Damage.Exists() {
				t.Errorf("after the restore, the damage is %+v", head.Damage)
			}
		})
	}
}

func TestDamageInAnyPackBlocksNoSave(t *testing.T) {
	t.Parallel()
	start, _ := crowded(t)
	var later []tree
	for version := range 4 {
		later = append(later, capture(t, someFiles(fullFiles, version+100)))
	}
	for _, p := range start.head().Packs {
		w := start.clone(t)
		name := path.Join(w.series.Packs().Path, p.Name)
		stored := w.memory().Files()[name]
		stored[len(stored)/3] ^= 1
		w.memory().Set(name, stored)
		for _, state := range later {
			w.watched().save(state)
			check(t, readNewest(w, state))
		}
		w.wantIntact()
		if head := w.head(); head.Damage.Exists() {
			t.Fatalf("the damaged checkpoints are gone, and the damage is %+v", head.Damage)
		}
	}
}

func TestTheNewestIntactCheckpointNeverGivesWay(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t).withLimits(size, 0)
	pinned := w.save(capture(t, someFiles(1, "pinned"))).Newest() // which is intact too, but no substitute
	check(t, w.tryPin(userPin(pinned)))
	w.save(capture(t, someFiles(10, "oldest")))
	intact := w.save(capture(t, someFiles(32, "intact"))).Newest()
	content := someFiles(32, "damaged")
	w.save(capture(t, content))
	newest := w.save(capture(t, content.with(someFiles(1, "newest")))).Newest()
	damage(t, w.series, content[fileName(4)])
	w.checkAndRecord()

	w.withLimits(size, 6<<10)
	if err := w.trySave(capture(t, files{"large": noise("large", 3*size)})); !errors.Is(err, pack.ErrLimit) {
		t.Fatalf("the save returned %v", err)
	}
	if kept := w.head().Checkpoints; !slices.Equal(kept, []records.Checkpoint{pinned, intact, newest}) {
		t.Fatalf("the checkpoints are %v", kept)
	}
	opened, err := checkpoints.Open(t.Context(), checkpoints.Ref{Series: w.series, Number: intact.Number})
	check(t, err)
	defer opened.Close()
	check(t, unreadable(t.Context(), opened.Changes.Chunks, w.trees[intact.Root]))
}

func TestAPackThatVanishesForAMomentCostsTheNextCheckpointNothing(t *testing.T) {
	t.Parallel()
	start, content := crowded(t)
	early := capture(t, someFiles(fullFiles, "early")) // for which the history must give way
	next := capture(t, content.with(someFiles(10, "next")))
	newest := start.head().Newest().Root
	flaky := path.Join(start.series.Packs().Path, packOf(t, start, newest))
	// Each bit decides about one read of the pack that has the root.
	for pattern := range 1 << 7 {
		w := start.clone(t)
		var reads atomic.Int32
		_ = w.through(func(op storagetest.Op, name string, perform func() error) error {
			if op != storagetest.Read || name != flaky {
				return perform()
			}
			if bit := reads.Add(1) - 1; pattern>>bit&1 == 1 {
				return fs.ErrNotExist
			}
			return perform()
		}).saveWithoutPrune(early, next)
		w.save(next)
		if err := readNewest(w, next); err != nil {
			t.Fatalf("with the pattern %b, reading returned %v", pattern, err)
		}
	}
}

// packOf returns the name of the pack that has a chunk.
func packOf(t *testing.T, w *workspace, d pack.Digest) string {
	t.Helper()
	for _, p := range w.head().Packs {
		reader, err := pack.Open(t.Context(), w.series.Packs(), []pack.Pack{p})
		check(t, err)
		if reader.Has(d) {
			return p.Name
		}
	}
	t.Fatal("no pack has the chunk")
	return ""
}

func TestAnErrorOfTheStorageIsNoDamage(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	content := someFiles(10, "first")
	w.save(capture(t, content))
	damage(t, w.series, content[fileName(4)])
	for in := (&injector{fault: fails, at: 1}); ; in = (&injector{fault: fails, at: in.at + 1}) {
		report, err := checkpoints.Check(t.Context(), checkpoints.Ref{Series: w.through(in.hook).writer.Series})
		isRight := err == nil && len(report.Packs) == 1 && slices.Equal(report.Newest().Paths, []string{fileName(4)})
		if !isRight && !errors.Is(err, errInjected) {
			t.Fatalf("with an error at the call %d, the check returned %+v, %v", in.at, report, err)
		}
		if !in.hasInjected() {
			break
		}
	}
}

func TestAnOutdatedReportIsNotRecorded(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	content := someFiles(10, "first")
	state := capture(t, content)
	w.save(state)
	clean, err := checkpoints.Check(t.Context(), checkpoints.Ref{Series: w.series})
	check(t, err)
	damage(t, w.series, content[fileName(4)])
	damaged, err := checkpoints.Check(t.Context(), checkpoints.Ref{Series: w.series})
	check(t, err)

	w.checkAndRecord()
	if _, err := checkpoints.RecordCheck(t.Context(), w.series, clean); !errors.Is(err, records.ErrConflict) {
		t.Errorf("recording the report from before the damage returned %v", err)
	}
	w.save(state)
	if _, err := checkpoints.RecordCheck(t.Context(), w.series, damaged); !errors.Is(err, records.ErrConflict) {
		t.Errorf("recording the report from before the save returned %v", err)
	}
}

func TestADamagedGitBaseIsReportedUntilItIsStoredAgain(t *testing.T) {
	t.Parallel()
	w := newWorkspace(t)
	readme := noise("readme", fileSize)
	git := capture(t, files{"README": readme})
	if _, err := w.writer.StoreGit(t.Context(), fileSize, asLayer(t.Context(), git)); !errors.Is(err, pack.ErrLimit) {
		t.Fatalf("storing a base that is too large returned %v", err)
	}
	_, err := w.writer.StoreGit(t.Context(), size, asLayer(t.Context(), git))
	check(t, err)
	state := capture(t, someFiles(3, "first"))
	w.save(state)
	damage(t, w.series, readme)
	head := w.checkAndRecord()
	wantDamagedFiles(t, head, "README")
	if checkpoints.Parent(head) != state.Root {
		t.Error("the next save is full, which cannot heal the base")
	}
	for version := range 4 {
		w.saveFull(version)
	}
	wantDamagedFiles(t, w.head(), "README")

	opened, err := checkpoints.Open(t.Context(), checkpoints.Ref{Series: w.series})
	check(t, err)
	defer opened.Close()
	head, err = w.writer.StoreGit(t.Context(), size, asLayer(t.Context(), git))
	if err != nil || head.Damage.Exists() {
		t.Fatalf("storing the base again returned %+v, %v", head, err)
	}
	check(t, unreadable(t.Context(), opened.Base.Chunks, git))
	wantNoLeftovers(t, w.series)
}
