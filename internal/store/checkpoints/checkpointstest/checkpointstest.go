// Package checkpointstest saves and damages checkpoints, for tests that have no agent.
package checkpointstest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/linux/beneath"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/upperdir"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Used is the records.Checkpoint.Used of each save. It also uses 30 of 4,096 inodes.
const Used = 3 << 20

// Incompressible returns content that takes its size in the store, and is the same for the same size.
func Incompressible(size int) string {
	content := make([]byte, size)
	_, _ = rand.NewChaCha8(pack.Sum(fmt.Append(nil, size))).Read(content) // it never fails
	return string(content)
}

// Save commits a checkpoint with these files, by path, on an empty base, and returns the new head. It creates the series
// if necessary, ignores the lock, and stores all chunks in new packs.
func Save(ctx context.Context, series records.Series, files map[string]string) (records.Record, error) {
	head, err := series.Head(ctx)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return head, err
	}
	result, packs, err := saveTree(ctx, series, head, tree{upper: files, base: grant.Base{Kind: grant.KindEmpty}})
	if err != nil {
		return head, err
	}
	head.Base = result.Header.Base
	head.Packs = append(head.Packs, packs...)
	head.AddCheckpoint(records.Checkpoint{
		Root: result.Root, SavedAt: time.Now(), DiskBytes: result.Header.DiskBytes, Used: Used, UsedInodes: 30, Inodes: 4096,
	})
	return series.Commit(ctx, head)
}

// tree is the files of an upper directory and of the base beneath it, by path.
type tree struct {
	upper, lower map[string]string
	base         grant.Base
}

// Write returns the function with which checkpoints.Writer.Save stores these files on an empty base.
func Write(ctx context.Context, files map[string]string) func(pack.Sink, pack.Digest) (records.Checkpoint, error) {
	return func(to pack.Sink, _ pack.Digest) (records.Checkpoint, error) {
		result, err := writeTree(ctx, to, tree{upper: files, base: grant.Base{Kind: grant.KindEmpty}})
		return records.Checkpoint{Root: result.Root, DiskBytes: result.Header.DiskBytes}, err
	}
}

// saveTree stores all chunks of a tree in new packs, on top of head.
func saveTree(ctx context.Context, series records.Series, head records.Record, t tree) (layer.Result, []pack.Pack, error) {
	w := pack.NewWriter(series.Packs(), pack.WriterOptions{NewName: head.NewPackName, MaxBytes: pack.NoLimit})
	result, err := writeTree(ctx, w, t)
	if err != nil {
		return layer.Result{}, nil, err
	}
	packs, err := w.Finish(ctx)
	return result, packs, err
}

func writeTree(ctx context.Context, to pack.Sink, t tree) (layer.Result, error) {
	dir, err := os.MkdirTemp("", "checkpoint")
	if err != nil {
		return layer.Result{}, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	upper, err := writeFiles(filepath.Join(dir, "upper"), t.upper)
	if err != nil {
		return layer.Result{}, err
	}
	defer upper.Close()
	lower, err := writeFiles(filepath.Join(dir, "lower"), t.lower)
	if err != nil {
		return layer.Result{}, err
	}
	defer lower.Close()
	return upperdir.Save(ctx, to, upperdir.Stack{Upper: upper, Base: lower}, upperdir.SaveOptions{Header: layer.Header{Base: t.base}})
}

// writeFiles creates a directory with these files, and opens it.
func writeFiles(dir string, files map[string]string) (*beneath.Dir, error) {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return nil, err
	}
	for name, text := range files {
		file := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			return nil, err
		}
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			return nil, err
		}
	}
	return beneath.OpenRoot(dir)
}

// Flip changes the byte at an offset of a pack. A second call repairs it.
func Flip(ctx context.Context, series records.Series, p pack.Pack, offset int64) error {
	name := path.Join(series.Packs().Path, p.Name)
	content, err := storage.ReadFile(ctx, series.Storage, name, p.Size)
	if err != nil {
		return err
	}
	content[offset] ^= 0xff
	if err := series.Storage.Delete(ctx, name); err != nil {
		return err
	}
	return storage.WriteFile(ctx, series.Storage, name, content)
}
