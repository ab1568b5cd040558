package layer_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	viewdiff "github.com/datalayer/node-mounts/internal/store/diff"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
)

// withBase returns the last committed save with all its base layers.
func (v *overlay) withBase() layer.Content {
	c := v.content()
	base, _ := saveDirectory(v.t, v.chunks, v.stack.Base.Path())
	c.Base = &base
	return c
}

func openView(t *testing.T, c layer.Content) *view.View {
	t.Helper()
	v, err := view.Open(t.Context(), c)
	check(t, err)
	return v
}

func sinceBase(t *testing.T, c layer.Content, compare func(from, to *view.View) error) error {
	v, err := view.Open(t.Context(), c)
	if err != nil {
		return err
	}
	return compare(v.Base(), v)
}

func compareViews(t *testing.T, from, to *view.View) (changes []view.Change, _ error) {
	_, err := viewdiff.Changes(t.Context(), from, to, viewdiff.Everything, func(c view.Change) error {
		changes = append(changes, c)
		return nil
	})
	return changes, err
}

func changeLines(t *testing.T, from, to *view.View) (lines []string) {
	t.Helper()
	changes, err := compareViews(t, from, to)
	check(t, err)
	for _, c := range changes {
		lines = append(lines, strings.TrimSpace(fmt.Sprint(c.Type, " ", c.Path, " ", c.From)))
	}
	return lines
}

// visitView visits all that the owner can list.
func visitView(ctx context.Context, dir *view.Node, visit func(*view.Node) error) error {
	return dir.List(ctx, func(n *view.Node) error {
		if err := visit(n); err != nil || !n.IsDir() || !n.IsReadable() {
			return err
		}
		return visitView(ctx, n, visit)
	})
}

// readViews calls every reader of views for c, and compares it with its base and with other changes.
func readViews(t *testing.T, c layer.Content, other layer.Tree) error {
	ctx := t.Context()
	compare := func(from, to *view.View) error {
		_, changesErr := compareViews(t, from, to)
		_, patchErr := viewdiff.Patch(ctx, io.Discard, from, to, viewdiff.WithoutIgnored)
		_, exportErr := view.ExportSince(ctx, io.Discard, from, to, false)
		_, archiveErr := viewdiff.Archive(ctx, io.Discard, from, "", viewdiff.WithoutIgnored)
		if errors.Is(archiveErr, fs.ErrNotExist) { // the owner cannot read the root
			archiveErr = nil
		}
		wantOnlyRefusals(t, map[string]error{"archive": archiveErr, "changes": changesErr, "patch": patchErr, "export since": exportErr})
		return nil
	}
	return sinceBase(t, c, func(base, v *view.View) error {
		c.Changes = other
		otherErr := sinceBase(t, c, func(_, otherView *view.View) error { return compare(otherView, v) })
		listErr := visitView(ctx, v.Root(), func(*view.Node) error { return nil })
		wantOnlyRefusals(t, map[string]error{"list": listErr, "the other view": otherErr})
		return compare(v, base)
	})
}

// counted returns the content with sources that add each chunk that they return to read.
func counted(c layer.Content, read map[pack.Digest][]byte) layer.Content {
	chunks := c.Changes.Chunks
	source := sourceFunc(func(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
		data, err := chunks.Get(ctx, d, buf)
		read[d] = bytes.Clone(data)
		return data, err
	})
	return layer.Content{Changes: layer.Tree{Chunks: source, Root: c.Changes.Root}, Base: &layer.Tree{Chunks: source, Root: c.Base.Root}}
}

func dataAmong(read map[pack.Digest][]byte) (data []string) {
	for _, chunk := range read {
		if chunk[0] != 0xf5 {
			data = append(data, string(chunk))
		}
	}
	return data
}

func TestReadsAndComparisonsTouchOnlyTheChunksOnTheirPaths(t *testing.T) {
	var inBase, added []string
	for i := range 30 {
		inBase = append(inBase, fmt.Sprintf("%d/sub/base%[1]d", i))
		added = append(added, fmt.Sprintf("%d/sub/new%[1]d", i))
	}
	v := newOverlay(t, inBase...)
	create(t, v.path, added...)
	check(t, os.Link(v.path+"/1/sub/new1", v.path+"/9/link"))
	v.save()
	first := v.withBase()
	check(t, os.WriteFile(v.path+"/7/sub/new7", []byte("7/sub/NEW7"), 0))
	v.save()
	second := v.withBase()

	// Each layer has a root chunk, and a node for each of the three directories.
	for path, want := range map[string]int{"5/sub/base5": 2*4 + 1, "5/sub/new5": 2*4 - 1 + 1} {
		read := map[pack.Digest][]byte{}
		check(t, view.ExportFile(t.Context(), io.Discard, counted(first, read), path))
		wantLines(t, dataAmong(read), path)
		if len(read) != want {
			t.Errorf("%s took %d chunks, want %d", path, len(read), want)
		}
	}
	read := map[pack.Digest][]byte{}
	check(t, view.ExportFile(t.Context(), io.Discard, counted(first, read), "9/link"))
	wantLines(t, dataAmong(read), "1/sub/new1")

	clear(read)
	wantLines(t, changeLines(t, openView(t, counted(first, read)), openView(t, counted(second, read))), "M 7/sub/new7")
	if len(read) != 3*4 || len(dataAmong(read)) > 0 {
		t.Errorf("the comparison took %d chunks, with the data %q", len(read), dataAmong(read))
	}
}

func TestALookupSaysWhyAPathCannotBeRead(t *testing.T) {
	v := newOverlay(t, "base", "dir/base", "gone", "replaced/base")
	v.owner = grant.Owner{UID: 1234, GID: 567}
	t.Chdir(v.path)
	check(t, errors.Join(os.Remove("gone"), os.RemoveAll("replaced"), os.Symlink("dir", "link")))
	create(t, ".", "closed/secret", "dir/new", "new/file", "private", "replaced/")
	check(t, errors.Join(os.Chmod("closed", 0o700), os.Chmod("private", 0o600)))
	v.save()
	for path, want := range map[string]string{
		"link": `"link" is a symlink to "dir"`, "link/base": `"link" is a symlink to "dir"`, "dir": `"dir" is not a regular file`,
		"dir/new/x": `"dir/new" is not a directory`, "closed/secret": `"closed" is not readable`, "closed/none": `"closed" is not readable`,
		"private": `"private" is not readable`, "dir/../base": `contains ".."`, "gone": "does not exist", "new/none": "does not exist",
		"replaced/base": "does not exist",
	} {
		for _, c := range []layer.Content{v.withBase(), v.content()} {
			if err := view.ExportFile(t.Context(), io.Discard, c, path); !errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v, want %s", path, err, want)
			}
		}
	}
	for _, path := range []string{"base", "dir/base", "none", "none/x"} {
		if err := view.ExportFile(t.Context(), io.Discard, v.content(), path); !errors.Is(err, view.ErrNotStored) || errors.Is(err, fs.ErrNotExist) {
			t.Errorf("without the base, %s gives %v", path, err)
		}
	}
	for path, want := range map[string]bool{"": true, "./dir/": true, "new": false, "replaced": false} {
		dir, err := openView(t, v.content()).Lookup(t.Context(), path)
		if check(t, err); dir.IsPartial() != want {
			t.Errorf("without the base, the listing of %q is partial: %t", path, !want)
		}
	}
}

func TestAViewWithoutChangesHasTheBaseLayers(t *testing.T) {
	v := newOverlay(t, "base", "gone")
	create(t, v.path, "snapshot")
	check(t, os.Remove(v.path+"/gone"))
	v = v.copyOf(v.snapshot())
	create(t, v.path, "later")
	v.save()
	lower, err := view.OpenLower(t.Context(), v.withBase(), testBase())
	check(t, err)
	wantLines(t, changeLines(t, lower.Base(), lower), "D gone", "A snapshot")
	wantLines(t, changeLines(t, lower, openView(t, v.withBase())), "A later")
	if _, err := compareViews(t, lower, openView(t, v.content())); !errors.Is(err, view.ErrOtherBase) {
		t.Errorf("a comparison with other base layers returned %v", err)
	}
	for kind, want := range map[grant.Kind]error{grant.KindEmpty: fs.ErrNotExist, grant.KindImage: view.ErrNotStored} {
		nothing, err := view.OpenLower(t.Context(), layer.Content{}, grant.Base{Kind: kind})
		check(t, err)
		wantLines(t, changeLines(t, nothing.Base(), nothing))
		if _, err := nothing.Lookup(t.Context(), "file"); !errors.Is(err, want) {
			t.Errorf("the kind %s gives %v", kind, err)
		}
	}
}

func TestOnlyOtherPermissionsOrContentAreAChange(t *testing.T) {
	v := newOverlay(t, "touched", "rewritten", "recreated/same", "recreated/gone", "old/f", "old/sub/f")
	t.Chdir(v.path)
	create(t, ".", "linked/a", "other/")
	check(t, errors.Join(os.Link("linked/a", "other/b"), os.WriteFile("zeros", make([]byte, 200_000), 0o644), writeAt("zeros", 70_000, 1),
		writeAt("huge", 1<<40, 1), writeAt("moved-byte", 1<<20, 1), writeAt("moved-byte", 0, 1)))
	v.save()
	first := openView(t, v.withBase())

	check(t, errors.Join(os.Chtimes("touched", time.Unix(1, 0), time.Unix(1, 0)), os.RemoveAll("recreated"), os.Rename("old", "new"),
		os.WriteFile("linked/a", []byte("LINKED/A"), 0), os.Truncate("zeros", 0), writeAt("zeros", 70_000, 1), os.Truncate("zeros", 200_000),
		writeAt("moved-byte", 1<<19, 1)))
	huge, err := os.OpenFile("huge", os.O_WRONLY, 0)
	check(t, err)
	_, err = huge.WriteAt([]byte{0}, 1<<39)
	check(t, errors.Join(err, huge.Close()))
	create(t, ".", "rewritten", "recreated/same")
	v.save()
	second := openView(t, v.withBase())
	wantLines(t, changeLines(t, first, second), "M linked/a", "M moved-byte", "R new/ old/", "M other/b", "D recreated/gone")
	wantLines(t, changeLines(t, second, first), "M linked/a", "M moved-byte", "R old/ new/", "M other/b", "A recreated/gone")

	check(t, errors.Join(os.Rename("new/sub", "sub"), os.Rename("new", "newer")))
	v.save()
	wantLines(t, changeLines(t, second, openView(t, v.withBase())), "R newer/ new/", "R sub/ new/sub/")
}

func TestAComparisonOnAnImageSaysWhatItCannotKnow(t *testing.T) {
	v := newOverlay(t, "edited", "gone/f", "old/f", "touched")
	t.Chdir(v.path)
	create(t, ".", "new")
	check(t, errors.Join(os.WriteFile("edited", nil, 0), os.RemoveAll("gone"), os.Rename("old", "renamed"), os.Chtimes("touched", time.Unix(1, 0), time.Unix(1, 0))))
	v.save()
	saved := openView(t, v.content())
	wantLines(t, changeLines(t, saved.Base(), saved), "M edited", "D gone/", "A new", "R renamed/ old/")
	wantLines(t, changeLines(t, saved, saved.Base()), "M edited", "A gone/", "! gone/", "D new", "R old/ renamed/")

	var patch bytes.Buffer
	summary, err := viewdiff.Patch(t.Context(), &patch, saved.Base(), saved, viewdiff.WithoutIgnored)
	check(t, err)
	if summary.Omissions != 4 || strings.Count(patch.String(), string(viewdiff.NotStored)) != 4 || strings.Count(patch.String(), "diff --git") != 1 {
		t.Errorf("the patch has %+v:\n%s", summary, &patch)
	}
	if _, err := view.ExportSince(t.Context(), io.Discard, saved, saved.Base(), false); !errors.Is(err, view.ErrNotStored) {
		t.Errorf("a tar with files of the image returned %v", err)
	}
	for _, dir := range []string{"", "renamed"} {
		if _, err := viewdiff.Archive(t.Context(), io.Discard, saved, dir, viewdiff.WithoutIgnored); !errors.Is(err, view.ErrNotStored) {
			t.Errorf("an archive of %q with files of the image returned %v", dir, err)
		}
	}
}

func TestAComparisonOnAnImageReportsThatItLacksTheRulesOfARepository(t *testing.T) {
	v := newOverlay(t, "app/.git/HEAD", "app/.gitignore")
	create(t, v.path, "app/.git/FETCH_HEAD", "app/.env")
	v.save()
	saved := openView(t, v.content())
	summary, err := viewdiff.Patch(t.Context(), io.Discard, saved.Base(), saved, viewdiff.WithoutIgnored)
	check(t, err)
	wantLines(t, summary.Problems, `the rules of the repository "app/" were not applied, because they are part of a base that is not in the store`)
}

func TestAComparisonShowsNothingThatTheOwnerCouldNotRead(t *testing.T) {
	v := newOverlay(t, "closed/secret-dir/f", "moved-in/f")
	v.owner = grant.Owner{UID: 1234, GID: 567}
	t.Chdir(v.path)
	create(t, ".", "closed/secret-deleted", "secret-edited", "secret-kept", "kept/secret", "opened")
	check(t, errors.Join(os.Chmod("closed", 0o700), os.Chmod("kept", 0o700), os.Chmod("secret-edited", 0o600), os.Chmod("secret-kept", 0o600),
		os.WriteFile("opened", []byte("secret"), 0), os.Chmod("opened", 0o600)))
	v.save()
	before := []layer.Content{v.withBase(), v.content()}
	create(t, ".", "closed/secret-new", "new", "opened")
	check(t, errors.Join(os.Remove("closed/secret-deleted"), os.WriteFile("secret-edited", []byte("secret"), 0), os.Chmod("opened", 0o644),
		os.Rename("closed/secret-dir", "moved-out"), os.Rename("moved-in", "closed/secret-name")))
	v.save()
	wantLines(t, changeLines(t, openView(t, before[0]), openView(t, v.withBase())), "! ./", "D moved-in/", "A moved-out/", "A moved-out/f", "A new", "! ./", "! ./")

	check(t, os.WriteFile("moved-out/f", nil, 0)) // its content has the name of its old directory
	v.save()
	for i, after := range []layer.Content{v.withBase(), v.content()} {
		from, to := openView(t, before[i]), openView(t, after)
		var all bytes.Buffer
		fmt.Fprint(&all, changeLines(t, from, to), changeLines(t, to, from), changeLines(t, to.Base(), to))
		_, err := viewdiff.Patch(t.Context(), &all, from, to, viewdiff.Everything)
		check(t, err)
		if _, err := view.ExportSince(t.Context(), &all, from, to, false); !to.LacksBase() {
			check(t, err)
		}
		if _, err := viewdiff.Archive(t.Context(), &all, to, "", viewdiff.WithoutIgnored); !to.LacksBase() {
			check(t, err)
		}
		if strings.Contains(all.String(), "secret") {
			t.Errorf("a secret is in %q", &all)
		}
	}
}

func TestAChangeThroughAHardLinkIsFoundAlthoughItsNumberCollides(t *testing.T) {
	var raw rawTree
	shared := raw.leaf(record{name: "further", link: 1, isFurtherName: true})
	checkpoint := func(size uint64) *view.View {
		first := record{name: "a", mode: unix.S_IFREG | 0o644, link: 1, size: size, extents: [][2]uint64{{0, size}}}
		return openView(t, layer.Content{Changes: raw.with(roomyHeader(), dir("", first, listedDir("d", shared))).tree()})
	}
	wantLines(t, changeLines(t, checkpoint(1), checkpoint(2)), "M a", "M d/further")
}

func TestTreesThatRepeatThemselvesEndEveryReaderOfViews(t *testing.T) {
	var files, redirects []record
	for i := range 400 {
		files = append(files, file(fmt.Sprintf("%03d", i)))
		redirects = append(redirects, withXattr(dir(fmt.Sprintf("%03d", i)), "trusted.overlay.redirect", "/d"))
	}
	lower := rawRoot(headerWith(401, 0, 1<<20), dir("", dir("d", files...))).tree()
	for name, c := range map[string]layer.Content{
		"doubling":  {Changes: hostileChunks()["directories that double"].tree()},
		"redirects": {Changes: rawRoot(headerWith(400, 0, 2<<20), dir("", redirects...)).tree(), Snapshot: &lower},
	} {
		_, changesErr := compareViews(t, openView(t, c).Base(), openView(t, c))
		_, patchErr := viewdiff.Patch(t.Context(), io.Discard, openView(t, c).Base(), openView(t, c), viewdiff.Everything)
		listErr := visitView(t.Context(), openView(t, c).Root(), func(*view.Node) error { return nil })
		for _, err := range []error{changesErr, patchErr, listErr} {
			if !errors.Is(err, layer.ErrTooLarge) {
				t.Errorf("%s: %v", name, err)
			}
		}
	}

	// Each redirect leads to the next lower layer, so these are no loop.
	swapped := treeOf(withXattr(dir("a", file("1")), "trusted.overlay.redirect", "/b"), withXattr(dir("b", file("2")), "trusted.overlay.redirect", "a")).tree()
	v := openView(t, layer.Content{Changes: swapped, Snapshot: &swapped, Base: &swapped})
	wantLines(t, changeLines(t, v.Base(), v), "A a/2", "A b/1")
}

// Holding the node of each directory would take 30 MB.
func TestAComparisonOfTheDeepestTreesTakesLittleMemory(t *testing.T) {
	var raw rawTree
	var rest []byte
	for i := range 15 {
		rest = append(rest, raw.entry(symlink(fmt.Sprintf("%c", 'b'+i), strings.Repeat("x", 4000)))...)
	}
	list := raw.put(start('D', 0), rest)
	for range 300 {
		list = raw.put(start('D', 0), raw.entry(listedDir("a", list)), rest)
	}
	tree, growth := watchHeap(raw.with(headerWith(1<<20, 0, 1<<30), listedDir("", list)).tree(), 50)
	v := openView(t, layer.Content{Changes: tree, Snapshot: &tree})
	changes, err := compareViews(t, v.Base(), v)
	check(t, err)
	if len(changes) != 256+1+257*15 || changes[256].Reason != viewdiff.TooDeep || growth() > 8<<20 {
		t.Errorf("%d changes took %d bytes", len(changes), growth())
	}
}

func TestAViewHasTheSetIDBitsOfItsMount(t *testing.T) {
	const script = `touch "$0"; chmod 6755 "$0"; mkdir -m 2775 "$0-dir"`
	v := newOverlay(t)
	run(t, v.path, nil, "sh", "-ec", script, "snapshot")
	v = v.copyOf(v.snapshot())
	run(t, v.path, nil, "sh", "-ec", script, "pinned")
	v.save()
	v = v.fork()
	wantView(t, newTurn(t, v.withBase(), v.path))
}
