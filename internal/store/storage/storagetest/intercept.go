package storagetest

import (
	"context"

	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Op names a method of storage.Storage or storage.Writer.
type Op string

// The operations.
const (
	Create Op = "create"
	Write  Op = "write"
	Commit Op = "commit"
	Abort  Op = "abort"
	Read   Op = "read"
	List   Op = "list"
	Copy   Op = "copy"
	Delete Op = "delete"
)

// Hook runs in place of an operation on the file or directory with this name. It can fail the operation by not calling
// perform, or lose its result by returning an error afterwards. It can also keep perform, to run it late.
// The store makes requests in parallel, so a hook must be safe for concurrent use.
type Hook func(op Op, name string, perform func() error) error

// Intercept returns a storage whose operations go through hook.
func Intercept(s storage.Storage, hook Hook) storage.Storage { return intercepted{s, hook} }

type intercepted struct {
	next storage.Storage
	hook Hook
}

func (s intercepted) Create(ctx context.Context, name string) (storage.Writer, error) {
	var w storage.Writer
	err := s.hook(Create, name, func() (err error) {
		w, err = s.next.Create(ctx, name)
		return err
	})
	if err != nil {
		return nil, err
	}
	return interceptedWriter{next: w, hook: s.hook, name: name}, nil
}

func (s intercepted) ReadAt(ctx context.Context, name string, p []byte, offset int64) (n int, _ error) {
	err := s.hook(Read, name, func() (err error) {
		n, err = s.next.ReadAt(ctx, name, p, offset)
		return err
	})
	return n, err
}

func (s intercepted) List(ctx context.Context, dir string) (entries []storage.Entry, _ error) {
	err := s.hook(List, dir, func() (err error) {
		entries, err = s.next.List(ctx, dir)
		return err
	})
	return entries, err
}

func (s intercepted) ListPrefix(ctx context.Context, dir, prefix string) (entries []storage.Entry, _ error) {
	err := s.hook(List, dir, func() (err error) {
		entries, err = s.next.ListPrefix(ctx, dir, prefix)
		return err
	})
	return entries, err
}

func (s intercepted) ListAll(ctx context.Context, dir string) (files []storage.Entry, _ error) {
	err := s.hook(List, dir, func() (err error) {
		files, err = s.next.ListAll(ctx, dir)
		return err
	})
	return files, err
}

func (s intercepted) Copy(ctx context.Context, from, to string) error {
	return s.hook(Copy, to, func() error { return s.next.Copy(ctx, from, to) })
}

func (s intercepted) Delete(ctx context.Context, name string) error {
	return s.hook(Delete, name, func() error { return s.next.Delete(ctx, name) })
}

type interceptedWriter struct {
	next storage.Writer
	hook Hook
	name string
}

func (w interceptedWriter) Write(p []byte) (n int, _ error) {
	err := w.hook(Write, w.name, func() (err error) {
		n, err = w.next.Write(p)
		return err
	})
	return n, err
}

func (w interceptedWriter) Commit() error { return w.hook(Commit, w.name, w.next.Commit) }

func (w interceptedWriter) Abort() {
	_ = w.hook(Abort, w.name, func() error {
		w.next.Abort()
		return nil
	})
}
