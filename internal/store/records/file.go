package records

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/storage"
)

// File is a record with its original text, for a backup. Encoding it again would drop the fields of newer releases.
type File struct {
	Record
	body []byte
}

// Equal reports whether two files have the same text.
func (f File) Equal(other File) bool { return bytes.Equal(f.body, other.body) }

// HighestFile returns the record with the highest number. Unlike Head, it does not look at the packs. Errors:
// fs.ErrNotExist if there is none, ErrDamaged, ErrNewer.
func (s Series) HighestFile(ctx context.Context) (File, error) {
	for range maxAttempts {
		_, highest, err := s.listRecords(ctx)
		if err != nil {
			return File{}, err
		}
		if highest.Name == "" {
			return File{}, fmt.Errorf("the store has no record in %s: %w", s.Dir, fs.ErrNotExist)
		}
		content, err := storage.ReadFile(ctx, s.Storage, s.recordPath(highest.Name), min(highest.Size, maxFile))
		if errors.Is(err, fs.ErrNotExist) { // a later commit has deleted it
			continue
		}
		if err != nil {
			return File{}, fmt.Errorf("reading a record: %w", err)
		}
		r, err := decode(content, numberOf(highest.Name))
		body, _ := intactBody(content)
		return File{Record: r, body: body}, err
	}
	return File{}, ErrConflict
}

// Install makes a record of another store the head, and deletes the records and packs that it replaces. Its packs must
// be there already. It replaces a head with the same number only if that is damaged. Errors: ErrConflict if the head has
// this or a higher number.
func (s Series) Install(ctx context.Context, f File) error {
	name := s.recordPath(recordName(f.Number))
	head, err := s.HighestFile(ctx)
	if errors.Is(err, ErrDamaged) {
		err = s.deleteIfHighest(ctx, f.Number)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if head.Number >= f.Number {
		return ErrConflict
	}
	if err := storage.WriteFile(ctx, s.Storage, name, bytes.Repeat(withChecksum(f.body), 2)); err != nil {
		return fmt.Errorf("writing a record: %w", err)
	}
	return s.finishInstall(ctx, f.Record)
}

// copiedName is the name of an empty file beside a record. The next commit deletes it, like any old file there.
func copiedName(number int64) string { return fmt.Sprint(number, ".copied") }

// MarkCopied notes that the head, which has this number, is a copy of another store's.
func (s Series) MarkCopied(ctx context.Context, number int64) error {
	if isCopied, err := s.IsCopied(ctx); isCopied || err != nil {
		return err
	}
	if err := storage.WriteFile(ctx, s.Storage, s.recordPath(copiedName(number)), nil); err != nil {
		return fmt.Errorf("marking the record as a copy: %w", err)
	}
	return nil
}

// IsCopied reports whether nothing has been committed since MarkCopied.
func (s Series) IsCopied(ctx context.Context) (bool, error) {
	files, highest, err := s.listRecords(ctx)
	mark := copiedName(numberOf(highest.Name))
	return slices.ContainsFunc(files, func(file storage.Entry) bool { return file.Name == mark }), err
}

func (s Series) deleteIfHighest(ctx context.Context, number int64) error {
	highest, err := s.Number(ctx)
	switch {
	case err != nil, highest < number:
		return err
	case highest > number:
		return ErrConflict
	}
	return s.Storage.Delete(ctx, s.recordPath(recordName(number)))
}

// finishInstall deletes what r replaces, unless another record has become the head.
func (s Series) finishInstall(ctx context.Context, r Record) error {
	files, highest, err := s.listRecords(ctx)
	if err != nil {
		return err
	}
	if numberOf(highest.Name) != r.Number {
		return ErrConflict
	}
	s.deleteOldRecords(ctx, files, r)
	return s.DeleteUnused(ctx, r)
}
