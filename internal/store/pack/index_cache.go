package pack

import (
	"bytes"
	"context"
	"crypto/sha256"
	"io"
	"os"
	"path/filepath"
)

// IndexCache keeps the indexes of one directory's packs on the node. A save needs them all, and would otherwise make one
// request for each pack. The zero value keeps nothing.
//
// A pack's name is never reused, so a cached index cannot be outdated. But it does not show that the pack still exists,
// or that the store's own index is intact: a listing and a check do that.
type IndexCache struct {
	// Dir is a directory that has no other use. It is created if its parent exists.
	Dir string
}

// Open returns a Reader for the packs, and fetches only the indexes that are not cached. Afterwards the cache contains
// the indexes of these packs and no others, as far as the disk has room.
func (c IndexCache) Open(ctx context.Context, dir Dir, packs []Pack) (*Reader, error) {
	r, err := open(ctx, dir, packs, c)
	if err != nil || c.Dir == "" {
		return r, err
	}
	files, _ := os.ReadDir(c.Dir) // the next call tries again
	for _, file := range files {
		if _, isListed := r.byName[file.Name()]; !isListed {
			_ = os.Remove(filepath.Join(c.Dir, file.Name()))
		}
	}
	return r, nil
}

// path returns the file of a pack's index, or false if there is to be none. The name comes from the store.
func (c IndexCache) path(pack string) (_ string, isCached bool) {
	isPlainName := filepath.IsLocal(pack) && filepath.Base(pack) == pack
	return filepath.Join(c.Dir, pack), c.Dir != "" && isPlainName
}

// read fills index, if the cache has it intact.
func (c IndexCache) read(pack string, index []byte) (isFilled bool) {
	path, isCached := c.path(pack)
	if !isCached {
		return false
	}
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer file.Close()
	if _, err := io.ReadFull(file, index); err != nil {
		return false
	}
	recorded, err := io.ReadAll(file)
	sum := sha256.Sum256(index)
	return err == nil && bytes.Equal(recorded, sum[:])
}

// write stores an index, followed by its SHA-256. It syncs nothing and ignores errors, because an incomplete file does
// not match that.
func (c IndexCache) write(pack string, index []byte) {
	path, isCached := c.path(pack)
	if !isCached {
		return
	}
	_ = os.Mkdir(c.Dir, 0o700)
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return
	}
	defer file.Close()
	sum := sha256.Sum256(index)
	_, _ = file.Write(index)
	_, _ = file.Write(sum[:])
}
