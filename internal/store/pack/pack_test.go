package pack_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/internal/store/table"
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// noise returns incompressible bytes, which are the same for the same seed.
func noise(seed, size int) []byte {
	var key [32]byte
	binary.BigEndian.PutUint64(key[:], uint64(seed))
	data := make([]byte, size)
	_, _ = rand.NewChaCha8(key).Read(data)
	return data
}

func text(seed, lines int) []byte { return bytes.Repeat(fmt.Appendf(nil, "line of %d\n", seed), lines) }

// fixture is a directory of packs in memory. It counts the reads, and lets a test intercept all calls.
type fixture struct {
	testing.TB
	memory           storagetest.Memory
	hook             storagetest.Hook
	tables           table.Space
	cache            pack.DiskCache
	cacheUse         pack.CacheUse
	names            int
	reads, readBytes atomic.Int64
}

type countingStorage struct {
	storage.Storage
	f *fixture
}

func (s countingStorage) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	s.f.reads.Add(1)
	s.f.readBytes.Add(int64(len(p)))
	return s.Storage.ReadAt(ctx, name, p, offset)
}

func (f *fixture) dir() pack.Dir {
	intercepted := storagetest.Intercept(&f.memory, func(op storagetest.Op, name string, perform func() error) error {
		if f.hook != nil {
			return f.hook(op, name, perform)
		}
		return perform()
	})
	return pack.Dir{Storage: countingStorage{intercepted, f}, Path: ".", Tables: f.tables, Cache: f.cache, CacheUse: f.cacheUse}
}

func (f *fixture) writer(o pack.WriterOptions) *pack.Writer {
	o.NewName = func() string {
		f.names++
		return fmt.Sprint(f.names, ".pack")
	}
	return pack.NewWriter(f.dir(), o)
}

func (f *fixture) write(o pack.WriterOptions, chunks ...[]byte) []pack.Pack {
	f.Helper()
	o.MaxBytes = pack.NoLimit
	w := f.writer(o)
	defer w.Abort(f.Context())
	for _, data := range chunks {
		_, err := w.Put(f.Context(), data)
		check(f, err)
	}
	packs, err := w.Finish(f.Context())
	check(f, err)
	return packs
}

func (f *fixture) open(packs ...pack.Pack) *pack.Reader {
	f.Helper()
	r, err := pack.Open(f.Context(), f.dir(), packs)
	check(f, err)
	f.reads.Store(0)
	f.readBytes.Store(0)
	return r
}

// countDamaged reads chunks. Each must be right or ErrDamaged.
func (f *fixture) countDamaged(r *pack.Reader, chunks ...[]byte) (damaged int) {
	f.Helper()
	for _, want := range chunks {
		got, err := r.Get(f.Context(), pack.Sum(want), nil)
		switch {
		case errors.Is(err, pack.ErrDamaged):
			damaged++
		case err != nil || !bytes.Equal(got, want):
			f.Errorf("a chunk of %d bytes was read as %d bytes: %v", len(want), len(got), err)
		}
	}
	return damaged
}

func (f *fixture) wantIntact(r *pack.Reader, chunks ...[]byte) {
	f.Helper()
	if damaged := f.countDamaged(r, chunks...); damaged > 0 {
		f.Errorf("%d chunks are damaged", damaged)
	}
}

func (f *fixture) flip(p pack.Pack, offset int, mask byte) {
	content := f.memory.Files()[p.Name]
	content[offset] ^= mask
	f.memory.Set(p.Name, content)
}

func TestChunksAreStoredOnceCompressedAndInPacksOfTheRequestedSize(t *testing.T) {
	f := &fixture{TB: t}
	chunks := [][]byte{{}, {1}, text(1, 1000), make([]byte, pack.MaxChunk), noise(1, pack.MaxChunk), noise(2, 3000), noise(3, 3000)}
	packs := f.write(pack.WriterOptions{PackSize: 4096}, slices.Concat(chunks, chunks)...)
	if len(packs) != 4 || packs[0].Chunks != 4 || packs[1].Size != pack.MaxChunk+pack.Overhead || pack.TotalSize(packs) != f.memory.Bytes("") {
		t.Errorf("the packs are %v, and the storage has %d bytes", packs, f.memory.Bytes(""))
	}
	r := f.open(packs...)
	f.wantIntact(r, chunks...)
	if again := f.write(pack.WriterOptions{Existing: r}, chunks...); len(again) != 0 || len(f.memory.Files()) != 4 {
		t.Errorf("existing chunks were stored again, in %v", again)
	}
	if _, err := f.writer(pack.WriterOptions{MaxBytes: pack.NoLimit}).Put(t.Context(), make([]byte, pack.MaxChunk+1)); err == nil {
		t.Error("a chunk was stored that no reader accepts")
	}
}

func TestManyTinyChunksAreSpreadOverSeveralPacks(t *testing.T) {
	f := &fixture{TB: t}
	var chunks [][]byte
	for i := range 70_000 {
		chunks = append(chunks, fmt.Append(nil, i))
	}
	packs := f.write(pack.WriterOptions{}, chunks...)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	r := f.open(packs...)
	runtime.ReadMemStats(&after)
	if perChunk := (after.TotalAlloc - before.TotalAlloc) / uint64(len(chunks)); len(packs) != 2 || perChunk > 50 {
		t.Errorf("there are %d packs, and a chunk takes %d bytes of memory", len(packs), perChunk)
	}
	f.wantIntact(r, chunks...)
}

func TestTheLimitCountsEveryByteAndLeavesTheWriterUsable(t *testing.T) {
	f := &fixture{TB: t}
	const limit = 2*(100+pack.Overhead) + 1
	w := f.writer(pack.WriterOptions{MaxBytes: limit})
	for i, c := range []struct {
		size int
		want error
	}{{100, nil}, {102, pack.ErrLimit}, {101, nil}, {0, pack.ErrLimit}} {
		data := noise(i, c.size)
		if _, err := w.Put(t.Context(), data); !errors.Is(err, c.want) || w.Has(pack.Sum(data)) != (c.want == nil) {
			t.Errorf("storing %d bytes returned %v", c.size, err)
		}
	}
	_, err := w.Finish(t.Context())
	check(t, err)
	if got := f.memory.Bytes(""); got != limit || w.Bytes() != limit {
		t.Errorf("the storage has %d bytes, and the writer counts %d", got, w.Bytes())
	}
}

func TestChunksThatAreCompressedInTheBackgroundKeepTheirOrderAndTheExactLimit(t *testing.T) {
	f := &fixture{TB: t}
	var chunks [][]byte
	for i := range 200 {
		chunks = append(chunks, text(i, 1+i*10), noise(i, 100+i*100))
	}
	chunks[99] = noise(99, pack.MaxChunk) // too large for the queue
	size := pack.TotalSize(f.write(pack.WriterOptions{}, chunks...))

	w := f.writer(pack.WriterOptions{MaxBytes: size})
	var digests []pack.Digest
	var buffer []byte // which the writer must not keep
	for _, data := range chunks {
		buffer = append(buffer[:0], data...)
		d, err := w.Put(t.Context(), buffer)
		check(t, err)
		digests = append(digests, d)
	}
	if w.Bytes() != size {
		t.Errorf("the writer counts %d bytes, want %d", w.Bytes(), size)
	}
	if _, err := w.Put(t.Context(), []byte{1}); !errors.Is(err, pack.ErrLimit) {
		t.Errorf("one more chunk returns %v", err)
	}
	packs, err := w.Finish(t.Context())
	check(t, err)
	r := f.open(packs...)
	f.wantIntact(r, chunks...)
	set := r.NewSet()
	for _, d := range digests {
		set.Add(d)
	}
	if !slices.Equal(slices.Collect(set.Chunks(packs[0].Name)), digests) {
		t.Error("the pack has the chunks in another order")
	}
}

func TestAFlippedByteCostsAtMostOneChunkAndVerifyFindsIt(t *testing.T) {
	f := &fixture{TB: t}
	chunks := [][]byte{text(1, 30), noise(1, 50), text(2, 9), {7}}
	p := f.write(pack.WriterOptions{}, chunks...)[0]
	for offset := range int(p.Size) {
		for _, mask := range []byte{0x01, 0x10, 0xff} {
			f.flip(p, offset, mask)
			r := f.open(p)
			damaged := f.countDamaged(r, chunks...)
			verdict, err := r.Verify(t.Context(), p.Name)
			check(t, err)
			lacking := slices.DeleteFunc(slices.Clone(chunks), func(data []byte) bool { return r.Has(pack.Sum(data)) })
			if damaged > 1 || len(lacking) != damaged || verdict.IsIntact() != (damaged == 0) {
				t.Fatalf("byte %d ^ %#x: %d chunks are damaged, Has denies %d, and the verdict is %v", offset, mask, damaged, len(lacking), verdict)
			}
			f.flip(p, offset, mask)
		}
	}
}

func TestAMissingOrTruncatedPackOnlyLacksItsChunks(t *testing.T) {
	f := &fixture{TB: t}
	a, b, other := noise(1, 100), noise(2, 100), noise(3, 100)
	packs := append(f.write(pack.WriterOptions{}, a, b), f.write(pack.WriterOptions{}, other)...)
	openedBefore := f.open(packs...)
	whole := f.memory.Files()["1.pack"]
	for size, want := range map[int]int{len(whole) - 1: 1, 200: 2, 0: 2} {
		f.memory.Set("1.pack", whole[:size])
		r := f.open(packs...)
		verdict, err := r.Verify(t.Context(), "1.pack")
		check(t, err)
		if got := f.countDamaged(r, a, b, other); got != want || verdict.Lost != int64(want) {
			t.Errorf("with %d bytes, %d chunks are damaged, and the verdict is %v", size, got, verdict)
		}
	}
	check(t, f.memory.Delete(t.Context(), "1.pack"))
	for _, r := range []*pack.Reader{openedBefore, f.open(packs...)} {
		if got := f.countDamaged(r, a, b, other); got != 2 {
			t.Errorf("without the file, %d chunks are damaged", got)
		}
	}
}

func TestADamagedChunkIsStoredAgainAndThenReadFromItsNewCopy(t *testing.T) {
	f := &fixture{TB: t}
	bad, good := noise(1, 100), noise(2, 100)
	old := f.write(pack.WriterOptions{}, bad, good)[0]
	f.flip(old, 0, 1)
	old.Damaged = true

	onlyCopy := f.open(old).NewSet()
	onlyCopy.Add(pack.Sum(bad))
	if onlyCopy.Usage(old.Name).Chunks != 1 {
		t.Error("the only copy, which a backup could repair, counts as unused")
	}
	if err := f.writer(pack.WriterOptions{MaxBytes: pack.NoLimit}).Copy(t.Context(), f.open(old), pack.Sum(bad)); !errors.Is(err, pack.ErrDamaged) {
		t.Errorf("copying the damaged chunk returned %v", err)
	}

	healed := f.write(pack.WriterOptions{Existing: f.open(old)}, bad, good)[0]
	r := f.open(old, healed)
	f.wantIntact(r, bad, good)
	set := r.NewSet()
	set.Add(pack.Sum(bad))
	set.Add(pack.Sum(good))
	if healed.Chunks != 2 || set.Usage(old.Name).Chunks != 0 || set.Usage(healed.Name).Bytes != healed.Size {
		t.Errorf("the new pack is %v; the set uses %v of it, and %v of the old one", healed, set.Usage(healed.Name), set.Usage(old.Name))
	}

	f.flip(old, 0, 1)
	repaired := f.open(old)
	f.wantIntact(repaired, bad)
	if verdict, err := repaired.Verify(t.Context(), old.Name); err != nil || !verdict.IsIntact() || !repaired.Has(pack.Sum(bad)) {
		t.Errorf("after a repair, the verdict is %v, %v", verdict, err)
	}
}

func TestTheChunksOfASetCanBeRepacked(t *testing.T) {
	f := &fixture{TB: t}
	a, dropped, b := text(1, 100), noise(1, 100), noise(2, 100)
	old := f.write(pack.WriterOptions{}, a, dropped, b)[0]
	r := f.open(old)
	set := r.NewSet()
	absent := pack.Sum([]byte("absent"))
	isNew := []bool{set.Add(pack.Sum(b)), set.Add(pack.Sum(a)), set.Add(pack.Sum(a)), set.Add(absent), set.Clone().Add(pack.Sum(dropped))}
	if !slices.Equal(isNew, []bool{true, true, false, true, true}) || set.Has(absent) || set.Has(pack.Sum(dropped)) {
		t.Errorf("Add returned %v", isNew)
	}
	w := f.writer(pack.WriterOptions{MaxBytes: set.Bytes()})
	for d := range set.Chunks(old.Name) {
		check(t, w.Copy(t.Context(), r, d))
	}
	packs, err := w.Finish(t.Context())
	check(t, err)
	repacked := f.open(packs...)
	f.wantIntact(repacked, a, b)
	if repacked.Has(pack.Sum(dropped)) || pack.TotalSize(packs) != set.Bytes() {
		t.Errorf("the new packs are %v, and the set has %d bytes", packs, set.Bytes())
	}
}

func TestAnErrorOfTheStorageIsNotDamageAndIsNotRemembered(t *testing.T) {
	f := &fixture{TB: t}
	data := text(1, 100)
	packs := append(f.write(pack.WriterOptions{}, data), f.write(pack.WriterOptions{}, data)...)
	f.flip(packs[1], 0, 1)
	r := f.open(packs...)
	errIO := errors.New("I/O error")
	var abandoned []func() error
	f.hook = func(_ storagetest.Op, name string, perform func() error) error {
		if name != packs[0].Name {
			return perform()
		}
		abandoned = append(abandoned, perform)
		return errIO
	}
	_, openErr := pack.Open(t.Context(), f.dir(), packs)
	_, getErr := r.Get(t.Context(), pack.Sum(data), nil)
	_, verifyErr := r.Verify(t.Context(), packs[0].Name)
	for _, err := range []error{openErr, getErr, verifyErr} {
		if !errors.Is(err, errIO) || errors.Is(err, pack.ErrDamaged) {
			t.Errorf("the error is %v", err)
		}
	}
	f.hook = nil
	f.wantIntact(r, data)

	// The abandoned calls now fill their buffers with other bytes.
	f.memory.Set(packs[0].Name, make([]byte, packs[0].Size))
	for _, perform := range abandoned {
		_ = perform() // the context of Open has ended
	}
	f.wantIntact(r, data)
}

func TestAWriterThatFailsAtAnyCallReturnsNoPacksAndLeavesNone(t *testing.T) {
	errIO := errors.New("I/O error")
	for failing := 1; ; failing++ {
		f := &fixture{TB: t}
		var calls atomic.Int64
		f.hook = func(_ storagetest.Op, _ string, perform func() error) error {
			if calls.Add(1) == int64(failing) {
				return errIO
			}
			return perform()
		}
		w := f.writer(pack.WriterOptions{MaxBytes: pack.NoLimit, PackSize: 1 << 20})
		for i := range 5 {
			_, _ = w.Put(t.Context(), noise(i, 300_000)) // Finish must fail even if the caller goes on
		}
		packs, err := w.Finish(t.Context())
		if calls.Load() < int64(failing) {
			check(t, err)
			return
		}
		w.Abort(t.Context())
		if !errors.Is(err, errIO) || len(packs) > 0 || len(f.memory.Files()) > 0 {
			t.Fatalf("call %d failed; Finish returned %v, %v, and %d files are left", failing, packs, err, len(f.memory.Files()))
		}
	}
}

func TestAWriterFillsTheNextPackDuringAnUpload(t *testing.T) {
	f := &fixture{TB: t}
	mayEnd := make(chan struct{})
	f.hook = func(op storagetest.Op, _ string, perform func() error) error {
		if op == storagetest.Commit {
			<-mayEnd
		}
		return perform()
	}
	w := f.writer(pack.WriterOptions{MaxBytes: pack.NoLimit, PackSize: 1 << 20})
	for i := range 6 { // each pack takes three
		_, err := w.Put(t.Context(), noise(i, 300_000))
		check(t, err)
	}
	close(mayEnd)
	w.Abort(t.Context())
	if files := f.memory.Files(); len(files) > 0 {
		t.Errorf("the abort has left %d files", len(files))
	}
}

func TestAPackOutlivesTheContextOfItsFirstChunk(t *testing.T) {
	dir := pack.Dir{Storage: storage.Local(t.TempDir()), Path: "packs"}
	w := pack.NewWriter(dir, pack.WriterOptions{NewName: func() string { return "1.pack" }, MaxBytes: pack.NoLimit})
	ctx, cancel := context.WithCancel(t.Context())
	_, err := w.Put(ctx, []byte("a"))
	check(t, err)
	cancel()
	_, err = w.Finish(t.Context())
	check(t, err)
}

// layOutTree returns the chunks of a directory tree in the order of a save, which is children first, and in that of a
// restore.
func layOutTree(depth int, seed *int) (written, read [][]byte) {
	for i := range 8 {
		*seed++
		file := noise(*seed, 500+*seed%2000)
		written, read = append(written, file), append(read, file)
		if depth > 0 && i%2 == 0 {
			w, r := layOutTree(depth-1, seed)
			written, read = append(written, w...), append(read, r...)
		}
	}
	*seed++
	listing := noise(*seed, 600)
	return append(written, listing), append([][]byte{listing}, read...)
}

func TestARestoreOfManySmallFilesMakesFewCalls(t *testing.T) {
	f := &fixture{TB: t}
	written, read := layOutTree(5, new(int))
	packs := f.write(pack.WriterOptions{}, written...)
	f.wantIntact(f.open(packs...), read...)
	t.Logf("%d chunks of %d bytes took %d calls for %d bytes", len(read), pack.TotalSize(packs), f.reads.Load(), f.readBytes.Load())
	if f.reads.Load() > int64(len(read))/100 || f.readBytes.Load() > pack.TotalSize(packs)*3/2 {
		t.Error("that is too much")
	}
}

func TestAFileThatManySavesHaveChangedIsReadWithoutMuchWaste(t *testing.T) {
	for _, saves := range []int{3, 20, 50} {
		f := &fixture{TB: t}
		file := make([][]byte, 1000)
		var packs []pack.Pack
		for save := range saves {
			var changed [][]byte
			for i := save; i < len(file); i += saves {
				file[i] = noise(i, 16<<10)
				changed = append(changed, file[i])
			}
			packs = append(packs, f.write(pack.WriterOptions{}, changed...)...)
		}
		f.wantIntact(f.open(packs...), file...)
		if got := f.readBytes.Load(); got > 3*pack.TotalSize(packs) {
			t.Errorf("after %d saves, %d bytes were read of packs with %d", saves, got, pack.TotalSize(packs))
		}
	}
}

func TestReadersAndWritersCanBeShared(t *testing.T) {
	f := &fixture{TB: t}
	chunks, _ := layOutTree(3, new(int))
	r := f.open(f.write(pack.WriterOptions{}, chunks...)...)
	w := f.writer(pack.WriterOptions{MaxBytes: pack.NoLimit, PackSize: 100_000})
	var group sync.WaitGroup
	for range 4 {
		group.Go(func() { f.wantIntact(r, chunks...) })
		group.Go(func() {
			for _, data := range chunks {
				_, _ = w.Put(t.Context(), data) // Finish returns an error again
			}
		})
	}
	group.Wait()
	packs, err := w.Finish(t.Context())
	check(t, err)
	f.wantIntact(f.open(packs...), chunks...)
}

// forge returns a pack with one compressed chunk.
func forge(d pack.Digest, stored []byte) []byte {
	content := append(slices.Concat(stored, d[:]), 0, 0, 0, 0)
	return binary.BigEndian.AppendUint32(content, 1<<24|uint32(len(stored)))
}

func TestHostilePacksAreDamagedInBoundedMemory(t *testing.T) {
	// Each block of this frame is 128 KiB of zeros in four bytes, so it has 16 GiB. It does not state its size.
	endless := slices.Concat([]byte{0x28, 0xb5, 0x2f, 0xfd, 0, 0x50}, bytes.Repeat([]byte{0x02, 0, 0x10, 0}, 1<<17))
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))
	check(t, err)
	tooLarge := make([]byte, 2*pack.MaxChunk)
	for name, stored := range map[string][]byte{
		"a frame without an end":  endless,
		"a huge window":           {0x28, 0xb5, 0x2f, 0xfd, 0, 0xa0, 0x0b, 0, 0, 0},
		"a huge stated size":      {0x28, 0xb5, 0x2f, 0xfd, 0xa0, 0, 0, 0, 0x7f, 0x0b, 0, 0, 0},
		"a chunk that is too big": encoder.EncodeAll(tooLarge, nil),
		"many frames":             bytes.Repeat(encoder.EncodeAll(tooLarge[:pack.MaxChunk], nil), 1000),
	} {
		f := &fixture{TB: t}
		content := forge(pack.Sum(tooLarge), stored)
		f.memory.Set("1.pack", content)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		damaged := f.countDamaged(f.open(pack.Pack{Name: "1.pack", Size: int64(len(content)), Chunks: 1}), tooLarge)
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; damaged != 1 || allocated > 16<<20 {
			t.Errorf("%s: %d chunks are damaged, and %d bytes were allocated", name, damaged, allocated)
		}
	}
}

func TestARecordCannotClaimMoreChunksThanFitInMemory(t *testing.T) {
	f := &fixture{TB: t}
	f.hook = func(storagetest.Op, string, func() error) error { return errors.New("a pack was read") }
	f.open(pack.Pack{Name: "a", Size: 1 << 40, Chunks: 1 << 34}, pack.Pack{Name: "b", Size: 39, Chunks: 1}, pack.Pack{Name: "c", Size: -1, Chunks: -1})
	var many []pack.Pack
	for i := range 257 {
		many = append(many, pack.Pack{Name: strings.Repeat("a", i+1), Size: 1 << 30, Chunks: 1 << 16})
	}
	if _, err := pack.Open(t.Context(), f.dir(), many); !errors.Is(err, pack.ErrDamaged) {
		t.Errorf("Open returned %v", err)
	}
	f.hook = nil
	full := f.writer(pack.WriterOptions{Existing: f.open(many[1:]...), MaxBytes: pack.NoLimit})
	if _, err := full.Put(t.Context(), []byte("a")); !errors.Is(err, pack.ErrTooManyChunks) {
		t.Errorf("a chunk beyond what Open accepts was stored: %v", err)
	}
}

func FuzzReader(fuzz *testing.F) {
	seed := &fixture{TB: fuzz}
	p := seed.write(pack.WriterOptions{}, text(1, 30), noise(1, 20), nil)[0]
	fuzz.Add(seed.memory.Files()[p.Name], p.Chunks, int8(0))
	fuzz.Fuzz(func(t *testing.T, content []byte, chunks int64, extra int8) {
		f := &fixture{TB: t}
		f.memory.Set("1.pack", content)
		p := pack.Pack{Name: "1.pack", Size: int64(len(content)) + int64(extra), Chunks: chunks}
		r := f.open(p)
		_, err := r.Verify(t.Context(), p.Name)
		check(t, err)
		set := r.NewSet()
		for end := int(p.Size); end >= pack.Overhead && end-8 <= len(content); end -= pack.Overhead {
			d := pack.Digest(content[end-pack.Overhead : end-8])
			set.Add(d)
			data, err := r.Get(t.Context(), d, nil)
			switch {
			case err == nil && (pack.Sum(data) != d || len(data) > pack.MaxChunk):
				t.Errorf("the chunk %s has wrong content", d)
			case err != nil && (!errors.Is(err, pack.ErrDamaged) || r.Has(d)):
				t.Errorf("the error is %v, and Has returns %v", err, r.Has(d))
			}
		}
	})
}
