// Package backup works on a whole store without a cluster: it finds its directories, copies them to another store while
// saves and pruning run, and repairs damaged packs from such a copy. docs/operations/backup-and-restore.md is the guide.
package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"

	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Directory is a directory of a store, or the recovered changes in one.
type Directory struct {
	Namespace, ID string
	// Recovered is the ID of a superseded writer, or "" for the directory itself.
	Recovered string
}

// Enclosing returns the directory that recovered changes belong to. For any other, it returns d.
func (d Directory) Enclosing() Directory { return Directory{Namespace: d.Namespace, ID: d.ID} }

// In returns the records that d has in a store.
func (d Directory) In(store storage.Storage) records.Series {
	series := records.Series{Storage: store, Dir: path.Join(d.Namespace, d.ID)}
	if d.Recovered != "" {
		return series.Recovered(d.Recovered)
	}
	return series
}

// String returns the path in the store. In a hostile store, it can have any characters.
func (d Directory) String() string { return d.In(nil).Dir }

// Directories returns the directories of a store, sorted, each followed by its recovered changes. It includes those
// without a record, whose Head is fs.ErrNotExist.
func Directories(ctx context.Context, store storage.Storage) ([]Directory, error) {
	enclosing, err := Enclosing(ctx, store)
	if err != nil {
		return nil, err
	}
	findWriters := func(ctx context.Context, d Directory) ([]string, error) { return d.In(store).RecoveredWriters(ctx) }
	var all []Directory
	for d, writers := range Each(ctx, enclosing, findWriters) {
		if writers.Err != nil {
			return nil, writers.Err
		}
		all = append(all, d)
		for _, writer := range writers.Value {
			all = append(all, Directory{Namespace: d.Namespace, ID: d.ID, Recovered: writer})
		}
	}
	return all, nil
}

// Enclosing returns the directories of a store, sorted, without their recovered changes.
func Enclosing(ctx context.Context, store storage.Storage) ([]Directory, error) {
	namespaces, err := subdirectories(ctx, store, ".")
	if err != nil {
		return nil, err
	}
	var enclosing []Directory
	for _, namespace := range namespaces {
		ids, err := subdirectories(ctx, store, namespace)
		if err != nil {
			return nil, err
		}
		for _, id := range ids {
			enclosing = append(enclosing, Directory{Namespace: namespace, ID: id})
		}
	}
	return enclosing, nil
}

// HasRecord reports whether any directory of a store has a record. It stops at the first.
func HasRecord(ctx context.Context, store storage.Storage) (bool, error) {
	namespaces, err := subdirectories(ctx, store, ".")
	if err != nil {
		return false, err
	}
	for _, namespace := range namespaces {
		ids, err := subdirectories(ctx, store, namespace)
		if err != nil {
			return false, err
		}
		for _, id := range ids {
			number, err := Directory{Namespace: namespace, ID: id}.In(store).Number(ctx)
			if err != nil || number > 0 {
				return number > 0, err
			}
		}
	}
	return false, nil
}

// subdirectories leaves out the directory that a backup has if it is the root of a filesystem. Only root can read it.
func subdirectories(ctx context.Context, store storage.Storage, dir string) (names []string, _ error) {
	entries, err := store.List(ctx, dir)
	if err != nil {
		return nil, fmt.Errorf("listing the store: %w", err)
	}
	for _, entry := range entries {
		if entry.IsDir && entry.Name != "lost+found" {
			names = append(names, entry.Name)
		}
	}
	return names, nil
}

// BestRecord returns the head of a series. If that is damaged, it returns the newest intact record together with
// records.ErrDamaged. After any other error, and if no record is intact, the number of the record is 0.
func BestRecord(ctx context.Context, series records.Series) (records.Record, error) {
	head, headErr := series.Head(ctx)
	if !errors.Is(headErr, records.ErrDamaged) {
		return head, headErr
	}
	older, err := series.NewestReadable(ctx)
	if err != nil && !errors.Is(err, records.ErrDamaged) {
		return records.Record{}, err
	}
	return older, headErr
}

// FindBases locates the base layers of a directory with this head. If the head of a fork's parent is damaged, an older
// record serves as well, because a pinned checkpoint never changes. Errors: those of checkpoints.FindBases.
func FindBases(ctx context.Context, series records.Series, head records.Record) (checkpoints.Bases, error) {
	return checkpoints.FindBasesWith(series, head, func(parent records.Series) (records.Record, error) {
		r, err := BestRecord(ctx, parent)
		if r.Number > 0 {
			return r, nil
		}
		return r, err
	})
}

// ReadOnly returns a view of a storage that refuses every change.
func ReadOnly(s storage.Storage) storage.Storage { return readOnly{s} }

type readOnly struct{ storage.Storage }

func (readOnly) Create(_ context.Context, name string) (storage.Writer, error) {
	return nil, &fs.PathError{Op: "create", Path: name, Err: fs.ErrPermission}
}

func (readOnly) Copy(_ context.Context, _, to string) error {
	return &fs.PathError{Op: "create", Path: to, Err: fs.ErrPermission}
}

func (readOnly) Delete(_ context.Context, name string) error {
	return &fs.PathError{Op: "delete", Path: name, Err: fs.ErrPermission}
}
