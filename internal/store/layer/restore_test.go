package layer_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/pack/packtest"
)

// restoreBeside restores a tree, and checks that neither its result nor the files next to it are harmful.
func restoreBeside(t *testing.T, tree layer.Tree, onDamage func(string)) error {
	t.Helper()
	const limit = 2 << 20
	root := t.TempDir()
	create(t, root, "layer/", "outside/secret")
	before := readTree(t, root)
	used, restoreErr := upperdir.Restore(t.Context(), tree, upperdir.Stack{Upper: openRoot(t, root+"/layer")}, upperdir.RestoreOptions{Owner: testOwner(), OnDamage: onDamage, Reserve: func(bytes int64) error {
		if bytes > limit {
			return unix.EDQUOT
		}
		return nil
	}})
	if restoreErr != nil && strings.Contains(restoreErr.Error(), root) {
		t.Errorf("the message has a path of the node: %v", restoreErr)
	}
	check(t, filepath.WalkDir(root+"/layer", func(path string, _ fs.DirEntry, _ error) error {
		var st unix.Stat_t
		if path == root+"/layer" || unix.Lstat(path, &st) != nil { // the path may be too long
			return nil
		}
		if st.Mode&unix.S_ISUID != 0 || (st.Mode&unix.S_ISGID != 0 && st.Mode&unix.S_IFMT != unix.S_IFDIR) || st.Rdev != 0 {
			t.Errorf("%q has the mode %o and the device %d", path, st.Mode, st.Rdev)
		}
		if restoreErr == nil && st.Blocks*512 > used {
			t.Errorf("%q has %d blocks, with %d bytes reported", path, st.Blocks, used)
		}
		return nil
	}))
	var secret unix.Stat_t
	check(t, unix.Stat(root+"/outside/secret", &secret))
	check(t, os.RemoveAll(root+"/layer"))
	delete(before, "layer/")
	if after := readTree(t, root); !maps.Equal(before, after) || secret.Nlink != 1 || secret.Mtim.Sec == 5 {
		t.Errorf("the outside changed from %v to %v; the secret has %d links and the time %v", before, after, secret.Nlink, secret.Mtim)
	}
	return restoreErr
}

// walk returns the chunks of some trees, which it walks with one set.
func walk(ctx context.Context, trees ...layer.Tree) (seen map[pack.Digest]bool, err error) {
	seen = map[pack.Digest]bool{}
	for _, tree := range trees {
		err = errors.Join(err, layer.Walk(ctx, tree, func(d pack.Digest) bool {
			isNew := !seen[d]
			seen[d] = true
			return isNew
		}))
	}
	return seen, err
}

// readEntries calls the readers that need an intact tree, but none of its data.
func readEntries(ctx context.Context, tree layer.Tree) map[string]error {
	_, copyErr := layer.Merge(ctx, &packtest.Memory{}, layer.Content{Changes: tree}, nil, nil)
	_, mergeErr := layer.Merge(ctx, &packtest.Memory{}, layer.Content{Changes: treeOf().tree(), Snapshot: &tree}, nil, nil)
	diffErr := view.ExportedChanges(ctx, layer.Content{Changes: tree}, func(view.Change) error { return nil })
	return map[string]error{"copy": copyErr, "merge": mergeErr, "diff": diffErr}
}

// readAll calls the readers that need an intact tree with its data.
func readAll(t *testing.T, tree layer.Tree) map[string]error {
	_, exportErr := view.Export(t.Context(), io.Discard, layer.Content{Changes: tree}, false)
	return map[string]error{"restore": restoreBeside(t, tree, nil), "export": exportErr}
}

// readLeniently calls the readers that continue after damage, and need no disk.
func readLeniently(t *testing.T, tree layer.Tree) map[string]error {
	_, walkErr := walk(t.Context(), tree)
	_, _, visitErr := visitMount(t.Context(), layer.Content{Changes: tree, Snapshot: &tree, Base: &tree})
	return map[string]error{
		"walk": walkErr, "visit": visitErr,
		"damaged paths": layer.DamagedPaths(t.Context(), tree, func(pack.Digest) bool { return false }, func(string) {}),
		"export a file": view.ExportFile(t.Context(), io.Discard, layer.Content{Changes: tree, Snapshot: &tree}, "d/f"),
	}
}

// readAsViews calls the readers of views, with the tree in each layer.
func readAsViews(t *testing.T, tree layer.Tree) map[string]error {
	valid := validTree().tree()
	return map[string]error{
		"all layers": readViews(t, layer.Content{Changes: tree, Snapshot: &tree, Base: &tree}, valid),
		"changes":    readViews(t, layer.Content{Changes: tree}, tree),
		"base":       readViews(t, layer.Content{Changes: valid, Base: &tree}, tree),
	}
}

func wantDamaged(t *testing.T, name string, errs map[string]error) {
	t.Helper()
	for reader, err := range errs {
		if !errors.Is(err, layer.ErrDamaged) {
			t.Errorf("%s: %s returned %v", name, reader, err)
		}
	}
}

func wantOnlyRefusals(t *testing.T, errs map[string]error) {
	t.Helper()
	refusals := []error{layer.ErrDamaged, layer.ErrTooLarge, pack.ErrNewer, view.ErrNotStored, view.ErrOtherBase, fs.ErrNotExist, unix.EDQUOT, unix.ENOSPC}
	for reader, err := range errs {
		if err != nil && !slices.ContainsFunc(refusals, func(refusal error) bool { return errors.Is(err, refusal) }) {
			t.Errorf("%s returned %v", reader, err)
		}
	}
}

// Damage would let a user continue without the files, and a prune drop them.
func TestATreeOfANewerReleaseIsRefusedAndIsNotDamaged(t *testing.T) {
	raw := validTree()
	for i, chunk := range raw {
		if rest, isRoot := strings.CutPrefix(string(chunk), pack.TreeMagic+"R\x01"); isRoot {
			raw[i] = []byte(pack.TreeMagic + "R\x02" + rest)
		}
	}
	for reader, err := range readAll(t, raw.tree()) {
		if !errors.Is(err, pack.ErrNewer) || errors.Is(err, layer.ErrDamaged) {
			t.Errorf("%s returned %v", reader, err)
		}
	}
}

func TestHostileTreesAreDamagedAndTouchNothingOutside(t *testing.T) {
	for _, errs := range []map[string]error{readEntries(t.Context(), validTree().tree()), readAll(t, validTree().tree())} {
		check(t, errors.Join(slices.Collect(maps.Values(errs))...))
	}
	for _, trees := range []map[string]rawTree{hostileEntries(), hostileChunks()} {
		for name, raw := range trees {
			wantDamaged(t, name, readEntries(t.Context(), raw.tree()))
			wantDamaged(t, name, readAll(t, raw.tree()))
			wantOnlyRefusals(t, map[string]error{"restore what is intact": restoreBeside(t, raw.tree(), func(string) {})})
			wantOnlyRefusals(t, readLeniently(t, raw.tree()))
			wantOnlyRefusals(t, readAsViews(t, raw.tree()))
		}
	}
	for name, raw := range hostileContent() {
		wantDamaged(t, name, readAll(t, raw.tree()))
		wantOnlyRefusals(t, readLeniently(t, raw.tree()))
		wantOnlyRefusals(t, readAsViews(t, raw.tree()))
	}
	for name, raw := range hostileForTheKernel() {
		wantDamaged(t, name, map[string]error{"restore": restoreBeside(t, raw.tree(), nil)})
		wantOnlyRefusals(t, readLeniently(t, raw.tree()))
		wantOnlyRefusals(t, readAsViews(t, raw.tree()))
	}
}

func TestATreeThatRepeatsItselfEndsEveryReaderAtItsTotals(t *testing.T) {
	bomb := hostileChunks()["directories that double"].tree()
	wantDamaged(t, "doubling", map[string]error{"walk without a set": layer.Walk(t.Context(), bomb, func(pack.Digest) bool { return true })})

	var files, redirects []record
	for i := range 100 {
		files = append(files, file(fmt.Sprintf("%03d", i)))
		redirects = append(redirects, withXattr(dir(fmt.Sprintf("%03d", i)), "trusted.overlay.redirect", "/d"))
	}
	snapshot := rawRoot(headerWith(101, 0, 1<<20), dir("", dir("d", files...))).tree()
	content := layer.Content{Changes: rawRoot(headerWith(100, 0, 1<<20), dir("", redirects...)).tree(), Snapshot: &snapshot}
	_, mergeErr := layer.Merge(t.Context(), &packtest.Memory{}, content, nil, nil)
	_, exportErr := view.Export(t.Context(), io.Discard, content, false)
	_, _, visitErr := visitMount(t.Context(), content)
	wantDamaged(t, "redirects", map[string]error{"merge": mergeErr, "export": exportErr, "visit": visitErr})
}

type sourceFunc func(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error)

func (f sourceFunc) Get(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
	return f(ctx, d, buf)
}

// watchHeap returns the tree with a source that measures the live heap at every nth read. growth returns its maximum.
func watchHeap(tree layer.Tree, n int) (watched layer.Tree, growth func() int64) {
	live := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	before, most, reads := live(), int64(0), 0
	var mu sync.Mutex // a restore reads in parallel
	watched.Root = tree.Root
	watched.Chunks = sourceFunc(func(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
		mu.Lock()
		if reads++; reads%n == 0 {
			most = max(most, live()-before)
		}
		mu.Unlock()
		return tree.Chunks.Get(ctx, d, buf)
	})
	return watched, func() int64 { return most }
}

// Holding the node of each directory would take 120 MB.
func TestTheDeepestTreeOfTheLargestNodesIsReadInLittleMemory(t *testing.T) {
	var raw rawTree
	var rest []byte
	for i := range 15 {
		rest = append(rest, raw.entry(symlink(fmt.Sprintf("%c", 'b'+i), strings.Repeat("x", 4000)))...)
	}
	list := raw.put(start('D', 0), rest)
	for range 2000 {
		list = raw.put(start('D', 0), raw.entry(listedDir("a", list)), rest)
	}
	tree, growth := watchHeap(raw.with(headerWith(1<<20, 0, 1<<30), listedDir("", list)).tree(), 499)
	changes := 0
	check(t, view.ExportedChanges(t.Context(), layer.Content{Changes: tree}, func(view.Change) error { changes++; return nil }))
	seen, err := walk(t.Context(), tree)
	check(t, err)
	if changes != 2000+2001*15 || len(seen) != len(raw) || growth() > 16<<20 {
		t.Errorf("%d changes and %d of %d chunks took %d bytes", changes, len(seen), len(raw), growth())
	}
}

func TestTheMemoryOfARestoreDoesNotGrowWithItsFiles(t *testing.T) {
	v := newOverlay(t)
	for i := range 4 {
		check(t, os.WriteFile(fmt.Sprint(v.path, "/", i), make([]byte, 4<<20), 0o644))
	}
	v.save()
	tree, growth := watchHeap(v.saved, 20)
	var restored, total int64
	_, err := upperdir.Restore(t.Context(), tree, upperdir.Stack{Upper: openRoot(t, t.TempDir())}, upperdir.RestoreOptions{Progress: func(r, t int64) { restored, total = r, t }})
	if check(t, err); restored != 16<<20 || total != restored || growth() > 2<<20 {
		t.Errorf("the restore of %d of %d bytes took %d bytes", restored, total, growth())
	}
}

func TestATruncatedChunkIsDamagedUnlessTheStorageFailed(t *testing.T) {
	for i, chunk := range validTree() {
		for size := 0; size < len(chunk); size += 7 {
			raw := validTree()
			raw[i] = chunk[:size]
			if err := restoreBeside(t, raw.tree(), nil); !errors.Is(err, layer.ErrDamaged) {
				t.Errorf("%d of %d bytes of chunk %d: %v", size, len(chunk), i, err)
			}
		}
		failing := validTree().tree()
		failing.Chunks = sourceFunc(func(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
			if d == digestOf(i+1) {
				return nil, unix.EIO
			}
			return validTree().Get(ctx, d, buf)
		})
		errs := readAll(t, failing)
		errs["restore what is intact"] = restoreBeside(t, failing, func(path string) { t.Errorf("%s is reported after EIO", path) })
		for reader, err := range errs {
			if !errors.Is(err, unix.EIO) || errors.Is(err, layer.ErrDamaged) {
				t.Errorf("%s returned %v after EIO in chunk %d", reader, err, i)
			}
		}
	}
}

func TestLargeFilesAndManyEntriesStopAtTheReservation(t *testing.T) {
	large, scattered, many := sparse(1<<40), sparse(1<<40), []record{}
	for i := range 1000 {
		large.extents = append(large.extents, [2]uint64{0, 1 << 20})
		scattered.extents = append(scattered.extents, [2]uint64{1 << 20, 1})
		many = append(many, dir(fmt.Sprintf("%04d", i)))
	}
	for name, records := range map[string][]record{"large": {large}, "scattered": {scattered}, "many": many} {
		raw := rawRoot(headerWith(1<<40, 1<<40, 1<<40), dir("", records...))
		if err := restoreBeside(t, raw.tree(), nil); !errors.Is(err, unix.EDQUOT) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestOwnersAreReplacedAtEachRestore(t *testing.T) {
	v := newOverlay(t)
	create(t, v.path, "own", "other")
	check(t, errors.Join(os.Chown(v.path+"/own", 0, 567), os.Chown(v.path+"/other", 2000, 70)))
	v.save()
	v = mountOverlayAs(t, grant.Owner{UID: 2000, GID: 200}, v.disk, "", v.stack.Base.Path(), v.saved)
	create(t, v.path, "new")
	v.save()
	if got := readTree(t, v.path); got["own"].uid != 2000 || got["own"].gid != 200 || got["other"].gid != 70 {
		t.Errorf("the files of the second owner are %+v", got)
	}
	if got := readTree(t, v.resume(v.disk).path); got["own"].gid != 567 || got["other"].uid != 0 || got["other"].gid != 70 {
		t.Errorf("the files of the first owner are %+v", got)
	}
}

type sinkFunc func() error

func (sinkFunc) Has(pack.Digest) bool                               { return false }
func (f sinkFunc) Put(context.Context, []byte) (pack.Digest, error) { return pack.Digest{}, f() }

func TestCancellationAndErrorsOfTheReceiverEndTheWalks(t *testing.T) {
	v := newOverlay(t)
	create(t, v.path, "file")
	tree := v.snapshot()
	content := layer.Content{Changes: tree}
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	for ctx, want := range map[context.Context]error{cancelled: context.Canceled, t.Context(): io.ErrClosedPipe} {
		broken, report := writerFunc(func([]byte) (int, error) { return 0, io.ErrClosedPipe }), func(view.Change) error { return io.ErrClosedPipe }
		sink := sinkFunc(func() error { return want })
		_, saveErr := upperdir.Save(ctx, sink, v.stack, v.options())
		_, mergeErr := layer.Merge(ctx, sink, layer.Content{Changes: tree, Pinned: &tree, Snapshot: &tree}, nil, nil)
		_, exportErr := view.Export(ctx, broken, content, false)
		_, restoreErr := upperdir.Restore(ctx, tree, upperdir.Stack{Upper: openRoot(t, t.TempDir())}, upperdir.RestoreOptions{Reserve: func(int64) error { return io.ErrClosedPipe }})
		for i, err := range []error{saveErr, mergeErr, exportErr, restoreErr, view.ExportFile(ctx, broken, content, "file"), view.ExportedChanges(ctx, content, report)} {
			if !errors.Is(err, want) {
				t.Errorf("call %d returned %v, want %v", i, err, want)
			}
		}
	}
}

func FuzzTree(f *testing.F) {
	fuzzTrees(f, func(t *testing.T, tree layer.Tree) {
		_, exportErr := view.Export(t.Context(), io.Discard, layer.Content{Changes: tree}, false)
		wantOnlyRefusals(t, map[string]error{"export": exportErr})
		wantOnlyRefusals(t, readEntries(t.Context(), tree))
		lenient := readLeniently(t, tree)
		wantOnlyRefusals(t, lenient)
		// Views stop only at a multiple of the totals, which the fuzzer would take for a hang. Another test has such trees.
		if isWithinTotals := lenient["visit"] == nil; isWithinTotals {
			wantOnlyRefusals(t, readAsViews(t, tree))
		}
	})
}

func FuzzRestore(f *testing.F) {
	fuzzTrees(f, func(t *testing.T, tree layer.Tree) {
		wantOnlyRefusals(t, map[string]error{"restore": restoreBeside(t, tree, nil)})
		wantOnlyRefusals(t, map[string]error{"restore what is intact": restoreBeside(t, tree, func(string) {})})
	})
}

func fuzzTrees(f *testing.F, read func(*testing.T, layer.Tree)) {
	f.Add(validTree().joined())
	for _, trees := range []map[string]rawTree{hostileEntries(), hostileChunks(), hostileContent(), hostileForTheKernel()} {
		for _, raw := range trees {
			if joined := raw.joined(); len(joined) < 1<<10 {
				f.Add(joined)
			}
		}
	}
	f.Fuzz(func(t *testing.T, joined []byte) {
		tree := rawTree(bytes.Split(joined, []byte(separator))).tree()
		h, err := layer.ReadHeader(t.Context(), tree)
		isWithinLimits := h.Entries <= 5000 && h.DiskBytes <= 64<<20 // a caller refuses any other
		if err == nil && isWithinLimits {
			read(t, tree)
		}
	})
}
