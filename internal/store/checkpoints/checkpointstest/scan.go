package checkpointstest

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Everything returns all that can be learned from the directory of a series: the bytes of every file beneath it, and the
// plain bytes of every chunk in the head's packs, whether a tree uses it or not. It fails if the head does not list a
// pack, because it could not decompress that.
func Everything(ctx context.Context, series records.Series) ([]byte, error) {
	head, err := series.Head(ctx)
	if err != nil {
		return nil, err
	}
	all, err := readFiles(ctx, series.Storage, series.Dir)
	if err != nil {
		return nil, err
	}
	files, err := series.Storage.List(ctx, series.Packs().Path)
	if err != nil {
		return nil, err
	}
	packs := head.AllPacks()
	for _, file := range files {
		i := slices.IndexFunc(packs, func(p pack.Pack) bool { return p.Name == file.Name })
		if i < 0 {
			return nil, fmt.Errorf("the head does not list the pack %s", file.Name)
		}
		chunks, err := readChunks(ctx, series.Packs(), packs[i])
		if err != nil {
			return nil, err
		}
		all = append(all, chunks...)
	}
	return all, nil
}

func readFiles(ctx context.Context, s storage.Storage, dir string) (all []byte, _ error) {
	entries, err := s.List(ctx, dir)
	if err != nil {
		return nil, err
	}
	for _, entry := range entries {
		var content []byte
		if entry.IsDir {
			content, err = readFiles(ctx, s, path.Join(dir, entry.Name))
		} else {
			content, err = storage.ReadFile(ctx, s, path.Join(dir, entry.Name), entry.Size)
		}
		if err != nil {
			return nil, err
		}
		all = append(all, content...)
	}
	return all, nil
}

// readChunks returns the intact chunks of a pack. Each entry of its index starts with a digest.
func readChunks(ctx context.Context, dir pack.Dir, p pack.Pack) (all []byte, _ error) {
	content, err := storage.ReadFile(ctx, dir.Storage, path.Join(dir.Path, p.Name), p.Size)
	if err != nil {
		return nil, err
	}
	reader, err := pack.Open(ctx, dir, []pack.Pack{p})
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	for entry := range slices.Chunk(content[p.Size-p.Chunks*pack.Overhead:], pack.Overhead) {
		chunk, err := reader.Get(ctx, pack.Digest(entry), nil)
		if err != nil && !errors.Is(err, pack.ErrDamaged) {
			return nil, err
		}
		all = append(all, chunk...)
	}
	return all, nil
}
