package layer_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/test/mutator"
	"github.com/datalayer/node-mounts/test/soak"
)

// applyChanges changes before as the list says. It takes the state of what is added or modified from after.
func applyChanges(t *testing.T, before, after tree, changes []view.Change) tree {
	t.Helper()
	result := maps.Clone(before)
	takeOut := func(path string) tree {
		taken := tree{}
		for name, s := range result {
			if rest, ok := strings.CutPrefix(name, path); ok && (rest == "" || strings.HasSuffix(path, "/")) {
				taken[rest] = s
				delete(result, name)
			}
		}
		if len(taken) == 0 {
			t.Fatalf("%q does not exist; the changes are %q", path, changes)
		}
		return taken
	}
	moved := map[string]tree{}
	for _, c := range slices.SortedFunc(slices.Values(changes), func(a, b view.Change) int { return len(b.From) - len(a.From) }) {
		if c.Type == view.Renamed {
			moved[c.Path] = takeOut(c.From)
		}
	}
	for _, c := range changes {
		if c.Type == view.Deleted {
			takeOut(c.Path)
			continue
		}
		if _, exists := result[c.Path]; exists != (c.Type == view.Modified) {
			t.Fatalf("%q is wrong; the changes are %q", c, changes)
		}
		for rest, s := range moved[c.Path] {
			result[c.Path+rest] = s
		}
		result[c.Path] = after[c.Path]
	}
	return result
}

func wantChanges(t *testing.T, before, after tree, changes []view.Change) {
	t.Helper()
	before, after = stored(before, setID), stored(after, setID)
	got := applyChanges(t, before, after, changes)
	for _, path := range allPaths(got, after) {
		if got[path].mode != after[path].mode || got[path].content != after[path].content {
			t.Fatalf("%q is %+v after the changes %q, want %+v", path, got[path], changes, after[path])
		}
	}
}

//soak:also workspaces
func TestRandomChangesSurviveSavesResumesForksAndSnapshots(t *testing.T) {
	seeds := soak.Size(uint64(2), 300)
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			m := mutator.Mutator{Rand: rand.New(rand.NewPCG(seed, 0)), Root: t.TempDir()}
			for range (seed + 3) % 6 * 40 {
				m.Mutate()
			}
			v, base := mountOverlay(t, newDisk(t, "128M"), "", m.Root), readTree(t, m.Root)
			baseTree, _ := saveDirectory(t, v.chunks, m.Root)
			for range 4 { // a workspace, its fork, a copy of that fork's snapshot, and its fork
				lower := readTree(t, v.path)
				for range 1 + m.IntN(4) {
					v = changeAndSave(t, m, v)
					wantChanges(t, lower, readTree(t, v.path), diff(t, v.changes()))
					wantChanges(t, base, readTree(t, v.path), diff(t, v.content()))
					wantMergedView(t, v, baseTree)
				}
				want := readTree(t, v.path)
				if v.pinned == nil {
					v = v.fork()
					wantTree(t, want, readTree(t, v.path), 0)
					continue
				}
				wantTree(t, want, readTree(t, promoted(t, v).path), 0)
				snapshot := v.snapshot()
				v = v.copyOf(snapshot)
				wantTree(t, want, readTree(t, v.path), setID)
				wantChanges(t, base, want, diff(t, layer.Content{Changes: snapshot}))
			}
		})
	}
}

// promoted mounts the parent of a fork, with the fork's last save merged into its own changes.
func promoted(t *testing.T, fork *overlay) *overlay {
	t.Helper()
	merged, err := layer.Merge(t.Context(), fork.chunks, layer.Content{Changes: fork.saved, Pinned: fork.pinned}, nil, nil)
	check(t, err)
	lower := fork.stack
	lower.Pinned = nil
	return mountAbove(t, testOwner(), fork.disk, lower, layer.Tree{Chunks: fork.chunks, Root: merged.Root})
}

// wantMergedView checks that the stored layers alone give the files of the mount.
func wantMergedView(t *testing.T, v *overlay, base layer.Tree) {
	t.Helper()
	content := v.content()
	content.Base = &base
	got, reported, err := visitMount(t.Context(), content)
	check(t, err)
	wantLines(t, reported)
	for path, entry := range got {
		entry.Mode &^= setID
		got[path] = entry
	}
	wantIntactOrReported(t, visited(stored(readTree(t, v.path), setID)), got, nil)
}

// changeAndSave returns v, or the view that has resumed it.
func changeAndSave(t *testing.T, m mutator.Mutator, v *overlay) *overlay {
	t.Helper()
	m.Root, m.Scope = v.path, mutator.Privileged
	for range m.IntN(80) {
		if m.Mutate(); m.IntN(100) == 0 {
			v.write(v.options()) // it is never committed
		}
	}
	before := readTree(t, v.path)
	for _, path := range slices.Sorted(maps.Keys(before)) {
		switch n := m.IntN(40); {
		case n == 0:
			_ = unix.Lsetxattr(v.path+"/"+path, fmt.Sprint("user.", m.IntN(3)), []byte(path), 0) // not every type can have one
		case n == 1 && before[path].mode&unix.S_IFMT == unix.S_IFREG:
			check(t, writeAt(v.path+"/"+path, m.Int64N(100_000), 1))
		}
	}
	o := v.options()
	if m.IntN(10) == 0 {
		o.Parent = pack.Digest{} // every file is read again
	}
	if m.IntN(2) == 0 {
		o.Freeze = nil
	}
	v.saveWith(o)
	resumed := v.resume(v.disk)
	wantTree(t, readTree(t, v.path), readTree(t, resumed.path), 0)
	if result := resumed.save(); !result.Root.IsZero() {
		t.Fatalf("reading has changed the mount: %+v", result)
	}
	return []*overlay{v, resumed}[m.IntN(2)]
}
