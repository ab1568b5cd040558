// Package storage defines the interface through which all stored data is read and written. It offers only what both a
// shared volume and a bucket support: files that are created once, and never renamed or changed.
package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/datalayer/node-mounts/grant"
)

// PartialSuffix ends the name of a file that is being created, or whose creation was interrupted. Such a name starts
// with the one that the file is to get. Deleting it makes the creation fail, unless that is already complete.
const PartialSuffix = ".partial"

// ErrFull means that the storage has no space left. It does not wrap ENOSPC, which callers take for a full disk of
// the node. Only a storage whose commits all need a partial file may return it, because deleting those is how a writer
// that cannot commit anything cancels its abandoned commits.
var ErrFull error = &grant.Refusal{Code: grant.CodeNoSpace, Message: "the shared volume is full: purge snapshots or retained data, delete other files, or enlarge it"}

// ErrCannotFence means that a storage would let two writers create one file, and so cannot hold a store.
var ErrCannotFence = errors.New("the store's bucket cannot fence")

// UnavailableError means that a storage has not responded, or has failed for a cause that is not in the call. Err has no
// paths of the node, unless it is the error of a system call.
type UnavailableError struct{ Err error }

func (e UnavailableError) Error() string { return e.Err.Error() }

func (e UnavailableError) Unwrap() error { return e.Err }

// Storage holds immutable files. A name is a relative path with slashes, and a directory exists while it has a file.
// Implementations are safe for concurrent use.
//
// A call can be abandoned after a timeout, and then still take effect at any later time. It may also keep using its
// buffer, which must therefore not be reused after an error.
type Storage interface {
	// Create starts a new file, which exists only once its Commit has succeeded. ctx also applies to the Writer.
	Create(ctx context.Context, name string) (Writer, error)
	// ReadAt reads a range of a file, as io.ReaderAt does. Errors: io.EOF, fs.ErrNotExist.
	ReadAt(ctx context.Context, name string, p []byte, offset int64) (int, error)
	// List returns the entries of a directory, sorted by name, or none if it does not exist. The root is ".". The result
	// may be outdated, but is not older than the caller's last change to that directory.
	List(ctx context.Context, dir string) ([]Entry, error)
	// ListPrefix returns the entries of a directory whose names start with prefix, with the guarantees of List. A bucket
	// sends only those entries. A volume reads the names of the others too, but not their attributes.
	ListPrefix(ctx context.Context, dir, prefix string) ([]Entry, error)
	// ListAll returns the files at any depth beneath a directory, and takes a bucket one request for each 1,000. Their
	// names are relative to dir. It gives the guarantees of List, but each subdirectory may be seen at another moment.
	ListAll(ctx context.Context, dir string) ([]Entry, error)
	// Copy durably creates a file with the content of another, which may share its space. If the name is taken, a bucket
	// replaces that file, and a volume refuses; see Replace. Errors: fs.ErrExist, fs.ErrNotExist.
	Copy(ctx context.Context, from, to string) error
	// Delete deletes a file, or what is left of a directory without files. It does nothing if there is neither.
	Delete(ctx context.Context, name string) error
}

// Writer writes a new file.
type Writer interface {
	io.Writer
	// Commit makes the file durable and gives it its name, unless that is taken. Of several writers of one name, at most
	// one succeeds. Errors: fs.ErrExist; fs.ErrNotExist if the partial file was deleted.
	Commit() error
	// Abort discards the file. It does nothing after Commit, so it can be deferred.
	Abort()
}

// Entry is a file or a directory in a listing.
type Entry struct {
	Name  string // relative to the directory that was listed
	IsDir bool
	// Size and ModTime are set for files. The time is on the storage's clock, and changes only if the file is replaced.
	Size    int64
	ModTime time.Time
}

// WriteFile creates a file with this content. Errors: those of Writer.Commit.
func WriteFile(ctx context.Context, s Storage, name string, content []byte) error {
	w, err := s.Create(ctx, name)
	if err != nil {
		return err
	}
	defer w.Abort()
	if _, err := w.Write(content); err != nil {
		return err
	}
	return w.Commit()
}

// ReadFile returns the content of a file, or its first maxSize bytes. It allocates maxSize bytes. Errors: fs.ErrNotExist.
func ReadFile(ctx context.Context, s Storage, name string, maxSize int64) ([]byte, error) {
	content := make([]byte, maxSize)
	n, err := s.ReadAt(ctx, name, content, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return content[:n], nil
}

// Replace copies a file to a name that may be taken. Deleting that name first would let a late duplicate of the deletion
// hit the new file, so only a volume, which repeats no deletion, gets one. Errors: those of Storage.Copy.
func Replace(ctx context.Context, s Storage, from, to string) error {
	err := s.Copy(ctx, from, to)
	if !errors.Is(err, fs.ErrExist) {
		return err
	}
	if err := s.Delete(ctx, to); err != nil {
		return err
	}
	return s.Copy(ctx, from, to)
}

// DeleteAll deletes a directory with everything in it. It stops at the first error.
func DeleteAll(ctx context.Context, s Storage, dir string) error {
	entries, err := s.List(ctx, dir)
	if err != nil {
		return fmt.Errorf("listing a directory to delete it: %w", err)
	}
	var files []string
	for _, entry := range entries {
		name := path.Join(dir, entry.Name)
		if !entry.IsDir {
			files = append(files, name)
			continue
		}
		if err := DeleteAll(ctx, s, name); err != nil {
			return err
		}
	}
	if err := ForEach(files, func(name string) error { return s.Delete(ctx, name) }); err != nil {
		return err
	}
	return s.Delete(ctx, dir)
}

// ParallelCalls is how many independent calls one operation makes at a time. It is half of what a Pod may have in
// progress on the shared volume.
const ParallelCalls = 4

// ForEach calls a storage for each item, ParallelCalls at a time. It starts no further call after the first error, which
// it returns. It cancels none either, because a canceled call can still take effect later.
func ForEach[T any](items []T, call func(T) error) error {
	if len(items) == 1 {
		return call(items[0])
	}
	var hasFailed atomic.Bool
	var group errgroup.Group
	group.SetLimit(ParallelCalls)
	for _, item := range items {
		group.Go(func() error {
			if hasFailed.Load() {
				return nil
			}
			err := call(item)
			if err != nil {
				hasFailed.Store(true)
			}
			return err
		})
	}
	return group.Wait()
}
