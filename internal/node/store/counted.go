package store

import (
	"context"

	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/telemetry/timing"
)

// counted adds each call of a storage to the operation that makes it.
type counted struct{ storage storage.Storage }

func (c counted) Create(ctx context.Context, name string) (storage.Writer, error) {
	w, err := c.storage.Create(ctx, name)
	if err != nil {
		return nil, err
	}
	return &countedWriter{Writer: w, count: func(bytes int64) { timing.CountRequest(ctx, 0, bytes) }}, nil
}

func (c counted) ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error) {
	n, err := c.storage.ReadAt(ctx, name, p, offset)
	timing.CountRequest(ctx, int64(n), 0)
	return n, err
}

func (c counted) List(ctx context.Context, dir string) ([]storage.Entry, error) {
	timing.CountRequest(ctx, 0, 0)
	return c.storage.List(ctx, dir)
}

func (c counted) ListPrefix(ctx context.Context, dir, prefix string) ([]storage.Entry, error) {
	timing.CountRequest(ctx, 0, 0)
	return c.storage.ListPrefix(ctx, dir, prefix)
}

func (c counted) ListAll(ctx context.Context, dir string) ([]storage.Entry, error) {
	timing.CountRequest(ctx, 0, 0)
	return c.storage.ListAll(ctx, dir)
}

func (c counted) Copy(ctx context.Context, from, to string) error {
	timing.CountRequest(ctx, 0, 0)
	return c.storage.Copy(ctx, from, to)
}

func (c counted) Delete(ctx context.Context, name string) error {
	timing.CountRequest(ctx, 0, 0)
	return c.storage.Delete(ctx, name)
}

// countedWriter counts a whole file as one call, as a bucket does.
type countedWriter struct {
	storage.Writer
	count   func(bytes int64)
	written int64
}

func (w *countedWriter) Write(p []byte) (int, error) {
	n, err := w.Writer.Write(p)
	w.written += int64(n)
	return n, err
}

func (w *countedWriter) Commit() error {
	w.count(w.written)
	return w.Writer.Commit()
}
