package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"time"

	"github.com/datalayer/node-mounts/internal/store/storage"
)

// incompleteName is an empty file in the root of a backup that may lack directories. It is the first file that a day's
// backup gets, and the last that it loses when it expires. No namespace can have this name.
const incompleteName = "INCOMPLETE"

// Days is a storage with one store for each day, in a directory such as 2026-01-31.
type Days struct{ Storage storage.Storage }

// DayOf returns the name of the backup for a time.
func DayOf(t time.Time) string { return t.UTC().Format(time.DateOnly) }

// IsIncomplete reports whether the store in dir is a backup that was never finished, or that is being deleted.
func IsIncomplete(ctx context.Context, s storage.Storage, dir string) (bool, error) {
	entries, err := s.List(ctx, dir)
	if err != nil {
		return false, fmt.Errorf("listing the backup: %w", err)
	}
	isMark := func(entry storage.Entry) bool { return entry.Name == incompleteName }
	isNamespace := func(entry storage.Entry) bool { return entry.IsDir }
	return slices.ContainsFunc(entries, isMark) || !slices.ContainsFunc(entries, isNamespace), nil
}

// Begin marks a new day as incomplete. A complete one stays so, because an interrupted [Copy] leaves the old state.
func (d Days) Begin(ctx context.Context, day string) error {
	isIncomplete, err := IsIncomplete(ctx, d.Storage, day)
	if err != nil || !isIncomplete {
		return err
	}
	return d.markIncomplete(ctx, day)
}

func (d Days) markIncomplete(ctx context.Context, day string) error {
	err := storage.WriteFile(ctx, d.Storage, path.Join(day, incompleteName), nil)
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("marking the backup of %s as incomplete: %w", day, err)
	}
	return nil
}

// Finish records that every directory of the source has been copied.
func (d Days) Finish(ctx context.Context, day string) error {
	if err := d.Storage.Delete(ctx, path.Join(day, incompleteName)); err != nil {
		return fmt.Errorf("marking the backup of %s as complete: %w", day, err)
	}
	return nil
}

// Expired returns the days that are older than the last keep complete ones before today, the oldest first. It counts
// backups instead of measuring their age, so neither a long outage nor a wrong clock expires them all.
func (d Days) Expired(ctx context.Context, today string, keep int) ([]string, error) {
	names, err := subdirectories(ctx, d.Storage, ".")
	if err != nil {
		return nil, err
	}
	earlier := slices.DeleteFunc(names, func(name string) bool {
		_, err := time.Parse(time.DateOnly, name)
		return err != nil || name >= today
	})
	complete := 0
	for i, day := range slices.Backward(earlier) {
		isIncomplete, err := IsIncomplete(ctx, d.Storage, day)
		if err != nil {
			return nil, err
		}
		if !isIncomplete {
			complete++
		}
		if complete == keep {
			return earlier[:i], nil
		}
	}
	return nil, nil
}

// Delete deletes the backup of a day. If it is interrupted, the rest is marked as incomplete.
func (d Days) Delete(ctx context.Context, day string) error {
	if err := d.markIncomplete(ctx, day); err != nil {
		return err
	}
	namespaces, err := subdirectories(ctx, d.Storage, day)
	if err != nil {
		return err
	}
	for _, namespace := range namespaces {
		if err := storage.DeleteAll(ctx, d.Storage, path.Join(day, namespace)); err != nil {
			return err
		}
	}
	return storage.DeleteAll(ctx, d.Storage, day)
}
