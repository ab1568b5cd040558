//go:build linux

package backup_test

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/test/storeformat"
)

// isWithin reports whether a file is, or is beneath, one of the paths.
func isWithin(file string, paths []string) bool {
	return slices.ContainsFunc(paths, func(p string) bool {
		p = strings.TrimSuffix(p, "/")
		return p == "." || strings.HasPrefix(file+"/", p+"/")
	})
}

// The reader of package storeformat says which paths need each byte. The versions of the lower layers, and the deleted
// file, must not appear when what hides them is damaged.
func TestAFlippedByteGivesNoWrongContentAndCostsOnlyTheFilesThatNeedIt(t *testing.T) {
	store := &storagetest.Memory{}
	git := files{"base": "base", "lib/base": strings.Repeat("compressed ", 20), "lib/changed": "of the base", "lib/deleted": "deleted"}
	snapshot := files{"lib/changed": "of the snapshot", "src/snapshot": "snapshot", "src/changed": "also of the snapshot"}
	w := newWorkspaceOnSnapshot(t, store, git.stack(t), snapshot.stack(t), layer.Header{})
	want := map[int64]files{}
	for _, changes := range []files{
		{"lib/changed": "first", "src/changed": "kept", "new/a": "same", "new/b": "same"},
		{"lib/changed": "second", "src/changed": "kept", "new/a": "same", "new/deep/chunks": strings.Repeat("a", 1<<16) + "end"},
	} {
		stack := changes.stack(t)
		check(t, unix.Mknod(stack.Upper.Path()+"/lib/deleted", unix.S_IFCHR, 0))
		all := maps.Clone(git)
		maps.Copy(all, snapshot)
		maps.Copy(all, changes)
		delete(all, "lib/deleted")
		want[w.save(stack)] = all
	}
	uses := map[int64][]storeformat.Use{}
	for number := range want {
		_, uses[number] = storeformat.Read(asFS(store), w.dir.String(), number)
	}

	flips, losses := 0, 0
	for name, content := range store.Files() {
		if !strings.HasPrefix(name, w.dir.String()+"/") {
			continue // the snapshot's directory has the same layout
		}
		for offset := range content {
			mask := byte(1) << (offset % 8)
			content[offset] ^= mask
			store.Set(name, content)
			hasLoss := false
			for number := range want {
				var needed []string
				for _, use := range uses[number] {
					if use.Pack == name && use.Start <= offset && offset < use.End {
						needed = append(needed, use.Path)
					}
				}
				hasLoss = compareDamaged(t, store, w.dir, number, want[number], needed) || hasLoss
			}
			report, err := checkpoints.Check(t.Context(), checkpoints.Ref{Series: w.dir.In(store)})
			if err != nil || hasLoss && !report.Damage().Exists() {
				t.Errorf("the check returned %+v, %v", report, err)
			}
			if t.Failed() {
				t.Fatalf("the byte %d of %s was flipped", offset, name)
			}
			content[offset] ^= mask
			flips++
			if hasLoss {
				losses++
			}
		}
		store.Set(name, content)
	}
	t.Logf("%d of %d flipped bytes cost a file", losses, flips)
	if losses == 0 {
		t.Error("no flipped byte had an effect")
	}
}

// compareDamaged extracts a checkpoint of which only the paths in needed may be damaged.
func compareDamaged(t *testing.T, store *storagetest.Memory, d backup.Directory, number int64, want files, needed []string) (hasLoss bool) {
	t.Helper()
	got, omitted, err := extract(t, store, d, number)
	if errors.Is(err, pack.ErrDamaged) {
		omitted = []string{"."}
	} else if err != nil {
		t.Errorf("checkpoint %d: %v", number, err)
	}
	for path, content := range got {
		if expected, exists := want[path]; !exists || content != expected {
			t.Errorf("checkpoint %d: %s has the wrong content %.30q", number, path, content)
		}
	}
	for path := range want {
		if _, exists := got[path]; exists {
			continue
		}
		hasLoss = true
		if !isWithin(path, needed) || !isWithin(path, omitted) {
			t.Errorf("checkpoint %d: %s is missing; %q need the byte, and %q are reported", number, path, needed, omitted)
		}
	}
	return hasLoss
}
