package pack

import (
	"bytes"
	"crypto/sha256"
	"os"
	"path/filepath"
	"sort"
	"sync"
)

// DiskCache provides the files in which Readers and Writers keep packs on a local disk. Its names are those of the
// Storage. It may delete or truncate a file at any time. It is safe for concurrent use.
//
// A file is a sparse copy of its pack, followed by the SHA-256 of the index, and by a byte for each chunk that is 1 once
// the chunk has been written. A pack's name is never reused, so no file can be outdated. Nothing is synced, because all
// that is read is verified.
type DiskCache interface {
	// OpenFile is like os.OpenFile.
	OpenFile(name string, flag int) (*os.File, error)
	// Reserve reports whether the file may take that many more bytes.
	Reserve(name string, bytes int64) bool
}

// CacheUse is how a Reader uses a DiskCache. Each value includes the previous one.
type CacheUse int

const (
	// Bypass neither reads nor writes it, so that a check of damaged packs overwrites no intact chunk.
	Bypass CacheUse = iota
	// Refresh adds all that is fetched. It takes the index of a large pack from the cache, and fetches that only before the
	// first chunk of the pack, so a Reader's Has can miss damage in the storage, but not its Get.
	Refresh
	// PreferChunks fetches only the indexes, and the chunks that the cache lacks. Damage in the storage can go unnoticed.
	PreferChunks
	// Prefer fetches only what the cache lacks.
	Prefer
)

const (
	// maxOpenFiles limits the descriptors of one Reader.
	maxOpenFiles = 32
	// maxTempBytes limits the temporary files of a Reader that has no DiskCache.
	maxTempBytes = 128 << 20
	// maxEagerChunks is the size of an index that takes about as long as any request.
	maxEagerChunks = 1024
)

func (p Pack) marksOffset() int64 { return p.Size + sha256.Size }

// openCached returns the file of a pack in d.Cache, or nil. The pack's name comes from the store.
func (d Dir) openCached(pack string, flag int) *os.File {
	isPlainName := filepath.IsLocal(pack) && filepath.Base(pack) == pack
	if d.Cache == nil || !isPlainName {
		return nil
	}
	file, _ := d.Cache.OpenFile(d.file(pack), os.O_RDWR|flag) // the storage has the pack
	return file
}

// sealIndex records the checksum of an index that has been written to the file of its pack.
func sealIndex(file *os.File, p Pack, index []byte) {
	sum := sha256.Sum256(index)
	_, _ = file.WriteAt(sum[:], p.Size) // without it, the index is fetched again
}

// markChunks records that the chunks of the entries from first to before end have been written to the file of their pack.
func markChunks(file *os.File, p Pack, first, end int) {
	_, _ = file.WriteAt(bytes.Repeat([]byte{1}, end-first), p.marksOffset()+int64(first)) // or they are fetched again
}

// localPacks is what one Reader has of its packs on the local disk: in Dir.Cache, or in temporary files of Dir.Tables if
// there is no cache, or that has no room.
type localPacks struct {
	dir Dir

	mu       sync.Mutex // guards the fields below, and those of each localPack
	byPack   map[*openPack]*localPack
	open     []*localPack // those with a file, in the order in which they were opened
	isTemp   bool
	isClosed bool
}

type localPack struct {
	pack *openPack
	file *os.File // or nil
	// marks has a byte for each entry, which is 0 unless the Reader may take its chunk from the file.
	marks []byte
}

func newLocalPacks(dir Dir) *localPacks {
	return &localPacks{dir: dir, byPack: map[*openPack]*localPack{}, isTemp: dir.Cache == nil}
}

// openLocked returns a pack with an open file, or nil. flag is 0 or os.O_CREATE.
func (c *localPacks) openLocked(p *openPack, flag int) *localPack {
	local := c.byPack[p]
	if local != nil && local.file != nil {
		return local
	}
	file := c.openFileLocked(p, flag)
	if file == nil {
		return nil
	}
	if local == nil {
		local = &localPack{pack: p, marks: make([]byte, p.Chunks)}
		c.byPack[p] = local
	}
	local.file = file
	c.open = append(c.open, local)
	for c.hasTooManyLocked() {
		c.closeOldestLocked()
	}
	return local
}

func (c *localPacks) openFileLocked(p *openPack, flag int) *os.File {
	switch {
	case c.isClosed:
		return nil
	case !c.isTemp:
		return c.dir.openCached(p.Name, flag)
	case flag == 0, p.Size > maxTempBytes:
		return nil
	}
	file, _ := c.dir.Tables.TempFile(p.Size) // without it, each read goes to the storage
	return file
}

func (c *localPacks) hasTooManyLocked() bool {
	var size int64
	for _, local := range c.open {
		size += local.pack.Size
	}
	takesTooMuch := c.isTemp && size > maxTempBytes
	return takesTooMuch || len(c.open) > maxOpenFiles
}

func (c *localPacks) closeOldestLocked() {
	oldest := c.open[0]
	c.open = c.open[1:]
	oldest.file.Close()
	oldest.file = nil
	if c.isTemp {
		delete(c.byPack, oldest.pack)
	}
}

func (c *localPacks) closeAllLocked() {
	for len(c.open) > 0 {
		c.closeOldestLocked()
	}
	clear(c.byPack)
}

func (c *localPacks) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isClosed = true
	c.closeAllLocked()
}

// readIndex fills index, if the Reader may take it from the cache, and that has it intact. It also learns which of the
// pack's chunks are there.
func (c *localPacks) readIndex(p *openPack, index []byte) (isFilled bool) {
	isDeferred := c.dir.CacheUse == Refresh && p.Chunks > maxEagerChunks
	if c.dir.CacheUse < PreferChunks && !isDeferred {
		return false
	}
	file := c.dir.openCached(p.Name, 0)
	if file == nil {
		return false
	}
	defer file.Close()
	// What is beyond the end of the file stays zero.
	rest := make([]byte, sha256.Size+p.Chunks)
	_, _ = file.ReadAt(rest, p.Size)
	_, _ = file.ReadAt(index, p.indexOffset())
	isIntact := sha256.Sum256(index) == [sha256.Size]byte(rest)
	if isDeferred {
		if isIntact {
			p.unconfirmed = &confirmation{}
		}
		return isIntact
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.byPack[p] = &localPack{pack: p, marks: rest[sha256.Size:]}
	return c.dir.CacheUse == Prefer && isIntact
}

// fileWith returns the file that has the chunk of an entry, or nil.
func (c *localPacks) fileWith(p *openPack, number int) *os.File {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.hasLocked(p, number) {
		return nil
	}
	if local := c.openLocked(p, 0); local != nil {
		return local.file
	}
	delete(c.byPack, p) // it has been evicted
	return nil
}

func (c *localPacks) has(p *openPack, number int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.hasLocked(p, number)
}

func (c *localPacks) hasLocked(p *openPack, number int) bool {
	local := c.byPack[p]
	return local != nil && local.marks[number] != 0
}

// distrust forgets the chunks of a pack whose file has lost one of them.
func (c *localPacks) distrust(p *openPack) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if local := c.byPack[p]; local != nil {
		clear(local.marks)
	}
}

// reserve returns the file of a pack with room for that many more bytes, or nil.
func (c *localPacks) reserve(p *openPack, size int64) *os.File {
	hasRoom := c.dir.Cache != nil && c.dir.Cache.Reserve(c.dir.file(p.Name), size)
	c.mu.Lock()
	defer c.mu.Unlock()
	if !hasRoom && !c.isTemp {
		c.closeAllLocked()
		c.isTemp = true
	}
	if local := c.openLocked(p, os.O_CREATE); local != nil {
		return local.file
	}
	return nil
}

// keep adds a range of a pack that was read from the storage to the DiskCache, if there is one.
func (c *localPacks) keep(p *openPack, offset int64, data []byte) *os.File {
	hasRoom := len(data) > 0 && c.dir.Cache != nil && c.dir.Cache.Reserve(c.dir.file(p.Name), int64(len(data)))
	if !hasRoom {
		return nil
	}
	return c.write(p, offset, data)
}

// write puts a range of a pack into its file, and returns that, or nil.
func (c *localPacks) write(p *openPack, offset int64, data []byte) *os.File {
	first, end := p.entriesIn(offset, offset+int64(len(data)))
	c.mu.Lock()
	local := c.openLocked(p, os.O_CREATE)
	if local == nil {
		c.mu.Unlock()
		return nil
	}
	file := local.file
	c.mu.Unlock()
	if _, err := file.WriteAt(data, offset); err != nil {
		return nil
	}
	markChunks(file, p.Pack, first, end)
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := first; i < end; i++ {
		local.marks[i] = 1
	}
	return file
}

// entriesIn returns the numbers of the entries whose chunks lie within a range. A Writer lists them by offset.
func (p *openPack) entriesIn(start, limit int64) (first, end int) {
	first = sort.Search(p.index.len(), func(i int) bool { return p.index.at(i).offset >= start })
	end = sort.Search(p.index.len(), func(i int) bool { return p.index.at(i).end() > limit })
	return first, max(first, end)
}
