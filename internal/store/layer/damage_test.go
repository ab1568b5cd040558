package layer_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	viewdiff "github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/pack/packtest"
)

// longPaths returns enough paths that their directory has several nodes.
func longPaths(dir string) (paths []string) {
	for i := range 90 {
		paths = append(paths, fmt.Sprintf("%sm%02d%0240d", dir, i, 0))
	}
	return paths
}

// writeAll gives files the same content, so that they need only one chunk.
func writeAll(t *testing.T, root, content string, paths ...string) {
	t.Helper()
	create(t, root, paths...)
	for _, path := range paths {
		check(t, os.WriteFile(root+"/"+path, []byte(content), 0o644))
	}
}

// saveDirectory stores a plain directory, like a Git base.
func saveDirectory(t testing.TB, to *packtest.Memory, path string) (layer.Tree, layer.Header) {
	t.Helper()
	result, err := upperdir.Save(t.Context(), to, upperdir.Stack{Upper: openRoot(t, path)}, upperdir.SaveOptions{Header: layer.Header{Base: testBase()}})
	check(t, err)
	return layer.Tree{Chunks: to, Root: result.Root}, result.Header
}

// fourLayers returns a saved fork in which each layer replaces, deletes and renames files of those below.
func fourLayers(t *testing.T) (*overlay, layer.Content) {
	base := t.TempDir()
	many := slices.Concat(longPaths(""), longPaths("wide/"))
	files := []string{"a/kept", "a/edited", "a/gone", "a/sub/edited", "old/edited", "old/kept", "older/edited", "wide/z/edited", "xattrs/edited", "z/edited"}
	writeAll(t, base, "base", slices.Concat(many, files)...)
	v := mountOverlay(t, newDisk(t, "64M"), "", base)
	edited := []string{"a/edited", "a/sub/edited", "old/edited", "older/edited", "wide/z/edited", "xattrs/edited", "z/edited"}
	writeAll(t, v.path, "snapshot", slices.Concat(many[5:], edited, []string{"a/new", "a/gone-later"})...)
	check(t, errors.Join(os.Remove(v.path+"/a/gone"), os.Remove(v.path+"/"+many[0]), os.Link(v.path+"/a/new", v.path+"/z/link"),
		unix.Setxattr(v.path+"/wide/z", "user.b", make([]byte, 1000), 0)))

	v = v.copyOf(v.snapshot())
	writeAll(t, v.path, "pinned", "a/inherited", "older/new", "zz")
	check(t, errors.Join(os.Remove(v.path+"/a/edited"), os.Rename(v.path+"/older", v.path+"/oldest")))
	v.save()

	v = v.fork()
	check(t, os.Remove(v.path+"/zz"))
	writeAll(t, v.path, "fork", slices.Concat(many[10:80], many[100:170], []string{"a/sub/new", "wide/z/new", "xattrs/edited", "z/edited"})...)
	check(t, errors.Join(os.Remove(v.path+"/a/gone-later"), os.Remove(v.path+"/"+many[175]), os.Rename(v.path+"/old", v.path+"/renamed"),
		os.Rename(v.path+"/oldest", v.path+"/a/sub/moved"), os.Link(v.path+"/a/sub/new", v.path+"/z/link2"),
		writeAt(v.path+"/sparse", 1<<20, 1), writeAt(v.path+"/sparse", 0, 2), unix.Setxattr(v.path+"/xattrs", "user.a", make([]byte, 1000), 0)))
	check(t, unix.Removexattr(v.path+"/wide/z", "user.b"))
	v.save()
	content := v.content()
	baseTree, _ := saveDirectory(t, v.chunks, base)
	content.Base = &baseTree
	return v, content
}

// without returns the content as if a chunk were damaged.
func without(c layer.Content, d pack.Digest) layer.Content {
	chunks := c.Changes.Chunks.(*packtest.Memory).Clone()
	chunks.Delete(d)
	return layer.Content{
		Changes:  layer.Tree{Chunks: chunks, Root: c.Changes.Root},
		Pinned:   &layer.Tree{Chunks: chunks, Root: c.Pinned.Root},
		Snapshot: &layer.Tree{Chunks: chunks, Root: c.Snapshot.Root},
		Base:     &layer.Tree{Chunks: chunks, Root: c.Base.Root},
	}
}

func visited(files tree) map[string]visitedEntry {
	result := map[string]visitedEntry{}
	for path, s := range files {
		result[path] = visitedEntry{Mode: s.mode, Content: s.content}
	}
	return result
}

// wantIntactOrReported checks that nothing is wrong or has come back, and that all that is missing was reported.
func wantIntactOrReported(t *testing.T, want, got map[string]visitedEntry, reported []string) {
	t.Helper()
	for path, s := range got {
		if s != want[path] {
			t.Fatalf("%.20q is %+v, want %+v; reported: %.20q", path, s, want[path], reported)
		}
	}
	for path := range want {
		isReported := slices.ContainsFunc(reported, func(damaged string) bool {
			return damaged == "./" || damaged == path || strings.HasPrefix(path, strings.TrimSuffix(damaged, "/")+"/")
		})
		if _, exists := got[path]; !exists && !isReported {
			t.Fatalf("%.20q is missing; reported: %.20q", path, reported)
		}
	}
}

func TestARestoreAfterAnyDamageHasOnlyRightFilesAndReportsTheOthers(t *testing.T) {
	v, content := fourLayers(t)
	want := visited(readTree(t, v.path))
	chunks, err := walk(t.Context(), content.Changes)
	check(t, err)
	partlyLostRoots := 0
	for d := range chunks {
		tree := without(content, d).Changes
		_, err := upperdir.Restore(t.Context(), tree, upperdir.Stack{Upper: openRoot(t, t.TempDir())}, upperdir.RestoreOptions{})
		wantDamaged(t, d.String(), map[string]error{"restore": err})
		var predicted, reported []string
		check(t, layer.DamagedPaths(t.Context(), content.Changes, func(bad pack.Digest) bool { return bad == d }, func(path string) { predicted = append(predicted, path) }))
		if layer.CheckRoot(t.Context(), tree) != nil {
			wantLines(t, predicted, "./")
			continue
		}

		upper, work, path := t.TempDir(), t.TempDir(), t.TempDir()
		options := upperdir.RestoreOptions{Owner: testOwner(), OnDamage: func(path string) { reported = append(reported, path) }}
		stack := v.stack
		stack.Upper = openRoot(t, upper)
		_, err = upperdir.Restore(t.Context(), tree, stack, options)
		check(t, err)
		wantLines(t, reported, predicted...)
		lower := v.lowerdir()
		check(t, unix.Mount("overlay", path, "overlay", 0, fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s,redirect_dir=on,index=off,metacopy=off", lower, upper, work)))
		t.Cleanup(func() { check(t, unix.Unmount(path, unix.MNT_DETACH)) })
		got := visited(readTree(t, path))
		wantIntactOrReported(t, want, got, reported)
		if slices.Contains(reported, "./") && len(got) > 0 {
			partlyLostRoots++
		}
	}
	if partlyLostRoots < 2 {
		t.Errorf("only %d nodes of the root directory were lost without the others", partlyLostRoots)
	}
}

func TestTheMergedViewAfterAnyDamageHasOnlyRightFilesAndReportsTheOthers(t *testing.T) {
	v, content := fourLayers(t)
	want := visited(readTree(t, v.path))
	got, reported, err := visitMount(t.Context(), content)
	check(t, err)
	wantLines(t, reported)
	wantIntactOrReported(t, want, got, nil)
	chunks, err := walk(t.Context(), content.Changes, *content.Pinned, *content.Snapshot, *content.Base)
	check(t, err)
	delete(chunks, content.Changes.Root)
	for d := range chunks {
		got, reported, err := visitMount(t.Context(), without(content, d))
		check(t, err)
		wantIntactOrReported(t, want, got, reported)
	}

	// The files of a renamed directory are reported under its new name.
	var raw rawTree
	snapshot := raw.with(roomyHeader(), dir("", listedDir("a", digestOf(99)))).tree()
	changes := treeOf(record{name: "a", mode: unix.S_IFCHR}, withXattr(dir("b"), "trusted.overlay.redirect", "/a/sub")).tree()
	base := treeOf(dir("a", dir("sub", file("stale")))).tree()
	got, reported, err = visitMount(t.Context(), layer.Content{Changes: changes, Snapshot: &snapshot, Base: &base})
	check(t, err)
	wantLines(t, append(reported, slices.Collect(maps.Keys(got))...), "b/", "b/")
}

// results returns what each reader that needs intact layers gives, and fails if one gives something before an error.
func results(t *testing.T, c layer.Content) (intact map[string]string) {
	intact = map[string]string{}
	read := func(name string, write func(out *bytes.Buffer) error) {
		var out bytes.Buffer
		err := write(&out)
		if err == nil {
			intact[name] = out.String()
			return
		}
		namesPath := strings.Contains(err.Error(), `"`) || strings.Contains(err.Error(), "the root")
		if !errors.Is(err, layer.ErrDamaged) || !namesPath || out.Len() > 0 {
			t.Errorf("%s returned %v after %d bytes", name, err, out.Len())
		}
	}
	read("export", func(out *bytes.Buffer) error { _, err := view.Export(t.Context(), out, c, false); return err })
	read("diff", func(out *bytes.Buffer) error {
		return view.ExportedChanges(t.Context(), c, func(c view.Change) error { out.Write(c.Line()); return nil })
	})
	read("patch", func(out *bytes.Buffer) error {
		return sinceBase(t, c, func(from, to *view.View) error {
			_, err := viewdiff.Patch(t.Context(), out, from, to, viewdiff.WithoutIgnored)
			return err
		})
	})
	read("changes", func(out *bytes.Buffer) error {
		return sinceBase(t, c, func(from, to *view.View) error {
			changes, err := compareViews(t, from, to)
			if err == nil {
				fmt.Fprint(out, changes)
			}
			return err
		})
	})
	read("merge", func(out *bytes.Buffer) error {
		result, err := layer.Merge(t.Context(), &packtest.Memory{}, c, nil, nil)
		out.WriteString(result.Root.String())
		return err
	})
	for _, path := range []string{"a/sub/new", "a/sub/moved/edited", "renamed/edited", "z/link", "z/link2", "z/edited", "renamed/kept"} {
		read(path, func(out *bytes.Buffer) error { return view.ExportFile(t.Context(), out, c, path) })
	}
	return intact
}

func TestExportsAndMergesAfterAnyDamageAreRightOrFailWithThePath(t *testing.T) {
	_, content := fourLayers(t)
	want := results(t, content)
	chunks, err := walk(t.Context(), content.Changes, *content.Pinned, *content.Snapshot, *content.Base)
	check(t, err)
	for d := range chunks {
		for name, got := range results(t, without(content, d)) {
			if got != want[name] {
				t.Errorf("%s differs without the chunk %s", name, d)
			}
		}
	}
	got := results(t, without(content, pack.Sum([]byte("snapshot"))))
	wantLines(t, slices.Sorted(maps.Keys(got)), "a/sub/new", "changes", "diff", "merge", "renamed/kept", "z/edited", "z/link2")
}

func TestAWalkFindsEveryChunkWithoutReadingDataAndContinuesAfterDamage(t *testing.T) {
	v := newOverlay(t)
	writeAll(t, v.path, "data", slices.Concat(longPaths("a/"), []string{"b/c/f"})...)
	check(t, errors.Join(writeAt(v.path+"/z", 1<<20, 1), unix.Setxattr(v.path, "user.a", make([]byte, 1000), 0)))
	var chunks packtest.Memory
	tree, _ := saveDirectory(t, &chunks, v.stack.Upper.Path())
	all := chunks.Digests()
	chunks.Delete(pack.Sum([]byte("data")))
	if seen, err := walk(t.Context(), tree); err != nil || len(seen) != len(all) {
		t.Fatalf("the walk found %d of %d chunks, %v", len(seen), len(all), err)
	}
	for _, d := range all {
		chunk, _ := chunks.Get(t.Context(), d, nil)
		if !bytes.Contains(chunk, []byte("m00")) || chunk[4] != 0 { // only the first leaf of "a"
			continue
		}
		chunks.Delete(d)
	}
	if seen, err := walk(t.Context(), tree); !errors.Is(err, layer.ErrDamaged) || len(seen) != len(all) {
		t.Errorf("the walk found %d of %d chunks, %v", len(seen), len(all), err)
	}
}

func TestAFileThatEqualsAChunkOfATreeHidesNothingFromAWalk(t *testing.T) {
	v := newOverlay(t)
	create(t, v.path, "z/sub/precious")
	check(t, writeAt(v.path+"/z/sparse", 1<<20, 1))
	v.save()
	first := v.saved
	for i, d := range v.chunks.Digests() {
		chunk, err := v.chunks.Get(t.Context(), d, nil)
		check(t, err)
		if chunk[0] == 0xf5 { // the data is reachable only through the nodes
			check(t, os.WriteFile(fmt.Sprint(v.path, "/a", i), chunk, 0o644))
		}
	}
	v.save()
	seen, err := walk(t.Context(), v.saved, first)
	check(t, err)
	if all := v.chunks.Digests(); len(seen) != len(all) {
		t.Errorf("the walk found %d of %d chunks", len(seen), len(all))
	}
	v.wantResumable()
}
