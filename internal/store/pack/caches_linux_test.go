package pack_test

import (
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/storage/storagetest"
	"github.com/datalayer/node-mounts/internal/store/table"
)

// newScatteredPacks returns a fixture with a disk, and chunks of 32 KiB in another order than that of their packs.
func newScatteredPacks(t *testing.T, mebibytes int) (f *fixture, packs []pack.Pack, chunks [][]byte) {
	t.Helper()
	f = &fixture{TB: t, tables: table.Space{Dir: t.TempDir()}}
	for i := range mebibytes * 32 {
		chunks = append(chunks, noise(i, 32<<10))
	}
	packs = f.write(pack.WriterOptions{PackSize: 3 << 20}, chunks...)
	rand.New(rand.NewPCG(1, 2)).Shuffle(len(chunks), func(i, j int) { chunks[i], chunks[j] = chunks[j], chunks[i] })
	return f, packs, chunks
}

func TestScatteredChunksAreReadWithFewCalls(t *testing.T) {
	f, packs, chunks := newScatteredPacks(t, 40)
	f.wantIntact(f.open(packs...), chunks...)
	if calls := f.reads.Load(); calls > 12*int64(len(packs)) || f.readBytes.Load() > pack.TotalSize(packs)*5/4 {
		t.Errorf("%d chunks took %d calls for %d bytes", len(chunks), calls, f.readBytes.Load())
	}
}

func TestManySmallPacksAreEachReadOnce(t *testing.T) {
	f := &fixture{TB: t}
	var packs []pack.Pack
	var roots, files [][]byte
	for i := range 128 {
		roots, files = append(roots, noise(2*i, 300)), append(files, noise(2*i+1, 5000))
		packs = append(packs, f.write(pack.WriterOptions{}, files[i], roots[i])...)
	}
	f.wantIntact(f.open(packs...), slices.Concat(roots, files)...)
	if calls := f.reads.Load(); calls != int64(len(packs)) {
		t.Errorf("%d packs took %d calls", len(packs), calls)
	}
}

func TestAFewChunksFetchNoWholePack(t *testing.T) {
	f, packs, chunks := newScatteredPacks(t, 8)
	f.wantIntact(f.open(packs...), chunks[:5]...)
	if got := f.readBytes.Load(); got > 1<<20 {
		t.Errorf("%d bytes were read", got)
	}
}

func TestPacksThatDoNotFitAreFetchedOnlyOnce(t *testing.T) {
	f, packs, chunks := newScatteredPacks(t, 160)
	r := f.open(packs...)
	var readers sync.WaitGroup
	for part := range slices.Chunk(chunks[:2000], 500) {
		readers.Go(func() { f.wantIntact(r, part...) })
	}
	readers.Wait()
	if got := f.readBytes.Load(); got > 2*pack.TotalSize(packs) {
		t.Errorf("%d bytes were read of packs with %d", got, pack.TotalSize(packs))
	}
}

func TestAPackThatCannotBeFetchedCostsOnlyTheChunksThatAreLost(t *testing.T) {
	f, packs, chunks := newScatteredPacks(t, 8)
	r := f.open(packs...)
	check(t, f.memory.Delete(t.Context(), packs[1].Name))
	if damaged := f.countDamaged(r, chunks...); int64(damaged) != packs[1].Chunks {
		t.Errorf("%d chunks are damaged, and the missing pack had %d", damaged, packs[1].Chunks)
	}
}

func TestAFailedFetchIsNoDamage(t *testing.T) {
	f, packs, chunks := newScatteredPacks(t, 8)
	var calls atomic.Int64
	f.hook = func(_ storagetest.Op, _ string, perform func() error) error {
		if isOfTheFetch := calls.Add(1) == int64(len(packs))+2; isOfTheFetch {
			return errors.New("the connection was reset")
		}
		return perform()
	}
	f.readAll(packs, chunks...)
}

// dirCache is a pack.DiskCache with a number of bytes left.
type dirCache struct {
	dir  string
	room atomic.Int64
}

func newDirCache(t *testing.T, room int64) *dirCache {
	c := &dirCache{dir: t.TempDir()}
	c.room.Store(room)
	return c
}

func (c *dirCache) OpenFile(name string, flag int) (*os.File, error) {
	return os.OpenFile(filepath.Join(c.dir, name), flag, 0o600)
}

func (c *dirCache) Reserve(_ string, bytes int64) bool { return c.room.Add(-bytes) >= 0 }

// readAll announces and reads chunks with a new Reader, and returns its calls and their bytes.
func (f *fixture) readAll(packs []pack.Pack, chunks ...[]byte) (calls, bytes int64) {
	f.Helper()
	f.reads.Store(0)
	f.readBytes.Store(0)
	r, err := pack.Open(f.Context(), f.dir(), packs)
	check(f, err)
	defer r.Close()
	check(f, r.Prefetch(f.Context(), func(want func(pack.Digest)) error {
		for _, data := range chunks {
			want(pack.Sum(data))
		}
		return nil
	}))
	f.wantIntact(r, chunks...)
	return f.reads.Load(), f.readBytes.Load()
}

func TestAnnouncedChunksAreFetchedOnceWhateverRoomTheCacheHas(t *testing.T) {
	f, packs, chunks := newScatteredPacks(t, 12)
	stored := pack.TotalSize(packs)
	for _, room := range []int64{0, stored / 2, 2 * stored} {
		f.cache, f.cacheUse = newDirCache(t, room), pack.Prefer
		if calls, bytes := f.readAll(packs, chunks...); calls > 60 || bytes > 2*stored {
			t.Errorf("with room for %d bytes, %d took %d calls for %d", room, stored, calls, bytes)
		}
	}
	if calls, _ := f.readAll(packs, chunks...); calls != 0 {
		t.Errorf("the second reader made %d calls", calls)
	}
}

func TestWhatWasWrittenIsNotFetchedUnlessTheReaderChecksTheStorage(t *testing.T) {
	f := &fixture{TB: t, cache: newDirCache(t, 1<<30), cacheUse: pack.Prefer}
	data := noise(1, 100_000)
	packs := f.write(pack.WriterOptions{}, data)
	check(t, f.memory.Delete(t.Context(), packs[0].Name))
	if calls, _ := f.readAll(packs, data); calls != 0 {
		t.Errorf("the reader made %d calls", calls)
	}
	if f.cacheUse = pack.Refresh; f.countDamaged(f.open(packs...), data) != 1 {
		t.Error("the cache has hidden the loss of a pack")
	}
}

func TestACheckFetchesALargeIndexOnlyForAChunkOfItsPack(t *testing.T) {
	f := &fixture{TB: t, cache: newDirCache(t, 1<<30), cacheUse: pack.Refresh}
	var chunks [][]byte
	for i := range 2000 {
		chunks = append(chunks, noise(i, 50))
	}
	packs := f.write(pack.WriterOptions{}, chunks...)
	if calls, _ := f.readAll(packs); calls != 0 {
		t.Errorf("opening the pack made %d calls", calls)
	}
	name := packs[0].Name
	stored, err := storage.ReadFile(t.Context(), &f.memory, name, packs[0].Size)
	check(t, err)
	stored[len(stored)-pack.Overhead]++ // the last entry's digest
	check(t, errors.Join(f.memory.Delete(t.Context(), name), storage.WriteFile(t.Context(), &f.memory, name, stored)))
	reader, damaged := f.open(packs...), 0
	for _, chunk := range chunks {
		if _, err := reader.Get(t.Context(), pack.Sum(chunk), nil); errors.Is(err, pack.ErrDamaged) {
			damaged++
		}
	}
	if damaged != 1 {
		t.Errorf("%d chunks are damaged, want the one whose entry the storage has lost", damaged)
	}
}

func TestADamagedCacheHealsItself(t *testing.T) {
	f, packs, chunks := newScatteredPacks(t, 4)
	cache := newDirCache(t, 1<<40)
	f.cache, f.cacheUse = cache, pack.Prefer
	f.readAll(packs, chunks...)
	for seed := range uint64(12) {
		random := rand.New(rand.NewPCG(seed, 0))
		p := packs[random.IntN(len(packs))]
		file, err := cache.OpenFile(p.Name, os.O_RDWR)
		check(t, err)
		// Half of the damage is in the index, or in what follows it.
		offset := []int64{random.Int64N(p.Size), p.Size - random.Int64N(p.Chunks*pack.Overhead)}[seed%2]
		if seed%3 == 0 {
			err = file.Truncate(offset)
		} else {
			_, err = file.WriteAt(noise(int(seed), 1+random.IntN(200_000)), offset)
		}
		check(t, errors.Join(err, file.Close()))
		f.readAll(packs, chunks...)
		f.readAll(packs, chunks...)
		if calls, _ := f.readAll(packs, chunks...); calls != 0 {
			t.Fatalf("seed %d: a later reader made %d calls", seed, calls)
		}
	}
}

func TestAPacksNameLeadsNowhereOnTheNode(t *testing.T) {
	f := &fixture{TB: t}
	p := f.write(pack.WriterOptions{}, text(1, 9))[0]
	f.memory.Set("../outside", f.memory.Files()[p.Name])
	p.Name = "../outside"
	parent := t.TempDir()
	cache := newDirCache(t, 1<<20)
	cache.dir, f.cache, f.cacheUse = filepath.Join(parent, "packs"), cache, pack.Prefer
	check(t, os.Mkdir(cache.dir, 0o700))
	f.readAll([]pack.Pack{p}, text(1, 9))
	if files, _ := os.ReadDir(parent); len(files) != 1 {
		t.Errorf("the cache has created %v", files)
	}
}
