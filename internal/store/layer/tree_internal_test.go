package layer

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/pack/packtest"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// Visited is an entry that visitAll has visited. Content is a short digest, or the target of a symlink.
type Visited struct {
	Mode    uint32
	Content string
}

// VisitAll returns the intact entries of visitAll by their paths, and the damaged paths. It does not read huge files.
func VisitAll(ctx context.Context, c Content) (entries map[string]Visited, damagedPaths []string, _ error) {
	entries = map[string]Visited{}
	visit := func(e *entry) (err error) {
		visited := Visited{e.mode, e.target}
		if e.is(typeFile) {
			sum := sha256.New()
			if e.size > 0 && e.size < 16<<20 {
				err = writeWithHoles(sum, e)
			}
			visited.Content = fmt.Sprintf("%.6x", sum.Sum(nil))
		}
		if errors.Is(err, ErrDamaged) {
			damagedPaths = append(damagedPaths, e.displayPath())
			return nil
		}
		if e.key != "" {
			entries[e.displayPath()] = visited
		}
		return err
	}
	err := visitAll(ctx, c, visit, func(path string, _ Reason) { damagedPaths = append(damagedPaths, path) })
	return entries, damagedPaths, err
}

// ExportedChanges reports the changes of which Export makes the members and the list of a tar.
func ExportedChanges(ctx context.Context, c Content, report func(Change) error) error {
	w, err := newWalker(ctx, c)
	if err != nil {
		return err
	}
	if err := w.survey(func(*entry, place) error { return nil }); err != nil {
		return err
	}
	err = w.walk(func(e *entry, p place) error {
		for _, c := range w.changes(e, p) {
			if err := report(c); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil || !w.hasLongPaths {
		return err
	}
	return report(longPathsOmission())
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// writeEntries stores a root with these entries, and returns how many bytes that has added.
func writeEntries(t *testing.T, chunks *packtest.Memory, entries []entry) (_ Tree, added int64) {
	t.Helper()
	before := chunks.Bytes()
	w := newTreeWriter(chunks, Header{}, table.Space{})
	mustSucceed(t, w.add(t.Context(), &entry{mode: typeDir}))
	for i := range entries {
		mustSucceed(t, w.add(t.Context(), &entries[i]))
	}
	result, err := w.finish(t.Context())
	mustSucceed(t, err)
	return Tree{chunks, result.Root}, chunks.Bytes() - before
}

func TestAChangeInAHugeDirectoryStoresAndReadsLittle(t *testing.T) {
	files := make([]entry, 40_000)
	for i := range files {
		name := fmt.Sprintf("%06d-%060d", 2*i, i)
		files[i] = entry{key: keyOf(name), mode: typeSymlink, target: name, seconds: int64(i % 7), uid: uint32(i / 1000)}
	}
	var chunks packtest.Memory
	_, full := writeEntries(t, &chunks, files)
	files = slices.Insert(files, 1, entry{key: keyOf("000001"), mode: typeWhiteout})
	_, inserted := writeEntries(t, &chunks, files)
	files = slices.Delete(files, 20_000, 20_001)
	tree, deleted := writeEntries(t, &chunks, files)
	if max(inserted, deleted) > 64<<10 {
		t.Errorf("of %d bytes, an insertion stored %d and a deletion %d", full, inserted, deleted)
	}

	r, err := openTree(t.Context(), tree)
	mustSucceed(t, err)
	rest := files
	mustSucceed(t, r.entries(t.Context()).each(func(e *entry) error {
		if e.key == "" {
			return nil
		}
		if want := rest[0]; e.key != want.key || e.target != want.target || e.seconds != want.seconds || e.uid != want.uid {
			return fmt.Errorf("read %+v, want %+v", e, want)
		}
		rest = rest[1:]
		return nil
	}))
	reads := 0
	r.chunks.source = withoutChunks{&chunks, func(pack.Digest) bool { reads++; return false }}
	e, err := r.find(t.Context(), files[30_000].key)
	if err != nil || len(rest) > 0 || e.target != files[30_000].target || reads != 3 {
		t.Errorf("%d entries are missing; %d reads found %+v, %v", len(rest), reads, e, err)
	}
}

func TestTenChangedChunksOfADatabaseStoreLittleOfItsList(t *testing.T) {
	const size = 500 << 20
	var chunks packtest.Memory
	extents := make([]extent, size/chunkSize)
	for i := range extents {
		extents[i] = extent{int64(i) * chunkSize, chunkSize, pack.Sum(fmt.Append(nil, i))}
	}
	write := func() (_ stored, added int64) {
		before := chunks.Bytes()
		w := newContentWriter(&chunks)
		for _, x := range extents {
			mustSucceed(t, w.add(t.Context(), x))
		}
		s, err := w.finish(t.Context(), size)
		mustSucceed(t, err)
		return s, chunks.Bytes() - before
	}
	write()
	for i := range 10 {
		extents[i*800].digest = pack.Sum(fmt.Append(nil, "changed", i))
	}
	s, added := write()
	var read []extent
	r := treeReader{chunks: chunkReader{source: &chunks}}
	mustSucceed(t, r.extents(t.Context(), &entry{size: size, stored: s}, func(x extent) error { read = append(read, x); return nil }))
	if added > 128<<10 || !slices.Equal(read, extents) {
		t.Errorf("the list stored %d bytes, and has %d of %d extents", added, len(read), len(extents))
	}
}

func TestAFileIsCutAtTheSameOffsetsInWhateverPartsItIsRead(t *testing.T) {
	ranges := [][2]int64{{0, 3 * chunkSize}, {4*chunkSize - 10, 4*chunkSize + 10}, {largeOffset - chunkSize, largeOffset + pack.MaxChunk + 1}}
	want := [][2]int64{
		{0, chunkSize},
		{chunkSize, chunkSize},
		{2 * chunkSize, chunkSize},
		{4*chunkSize - 10, 10},
		{4 * chunkSize, 10},
		{largeOffset - chunkSize, chunkSize},
		{largeOffset, pack.MaxChunk},
		{largeOffset + pack.MaxChunk, 1},
	}
	random := rand.New(rand.NewPCG(1, 2))
	var c cutter
	for _, maxPart := range []int64{100, chunkSize, 2 * pack.MaxChunk} {
		content := func(visit visitData) error {
			for _, r := range ranges {
				for offset := r[0]; offset < r[1]; {
					length := min(1+random.Int64N(maxPart), r[1]-offset)
					mustSucceed(t, visit(offset, make([]byte, length)))
					offset += length
				}
			}
			return nil
		}
		var got [][2]int64
		mustSucceed(t, c.cut(content, func(offset int64, data []byte) error {
			got = append(got, [2]int64{offset, int64(len(data))})
			return nil
		}))
		if !slices.Equal(got, want) {
			t.Errorf("parts of up to %d bytes gave the chunks %v", maxPart, got)
		}
	}
}
