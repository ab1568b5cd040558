package records

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"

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
	for range MaxAttempts {
		_, highest, err := s.listRecords(ctx)
		if err != nil {
			return File{}, err
		}
		if highest.Name == "" {
			return File{}, fmt.Errorf("the store has no record in %s: %w", s.Dir, fs.ErrNotExist)
		}
		content, err := s.readFile(ctx, highest)
		if err == nil { // see readHighest
			err = s.checkIsHead(ctx, numberOf(highest.Name))
		}
		if errors.Is(err, ErrConflict) {
			continue
		}
		if err != nil {
			return File{}, err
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
	if err := s.writeInstalled(ctx, f); err != nil {
		return err
	}
	if err := s.deleteReplacedRecords(ctx, f.Record); err != nil {
		return err
	}
	return s.DeleteUnused(ctx, f.Record)
}

func (s Series) writeInstalled(ctx context.Context, f File) error {
	content := bytes.Repeat(withChecksum(f.body), 2)
	head, headErr := s.HighestFile(ctx)
	highest := head.Number
	isDamaged := errors.Is(headErr, ErrDamaged)
	if isDamaged {
		highest, headErr = s.Number(ctx)
	}
	switch {
	case headErr != nil && !errors.Is(headErr, fs.ErrNotExist):
		return headErr
	case isDamaged && highest == f.Number:
		return s.replaceRecord(ctx, f.Number, content)
	case highest >= f.Number:
		return ErrConflict
	}
	err := storage.WriteFile(ctx, s.Storage, s.recordPath(recordName(f.Number)), content)
	if errors.Is(err, fs.ErrExist) {
		return ErrConflict
	}
	if err != nil {
		return fmt.Errorf("writing a record: %w", err)
	}
	return nil
}

// DeleteReplaced repeats the deletions of Install, for a record that is the head already. It leaves the packs to the
// holder of the lock, if there is one, because the store may be in use. Errors: ErrConflict.
func (s Series) DeleteReplaced(ctx context.Context, head Record) error {
	if err := s.deleteReplacedRecords(ctx, head); err != nil {
		return err
	}
	if head.IsOpen() || head.ControllerLock != "" {
		return nil
	}
	return s.DeleteUnused(ctx, head)
}

// deleteReplacedRecords returns ErrConflict unless r is the head.
func (s Series) deleteReplacedRecords(ctx context.Context, r Record) error {
	files, highest, err := s.listRecords(ctx)
	if err != nil {
		return err
	}
	if numberOf(highest.Name) != r.Number {
		return ErrConflict
	}
	if r.Drop.HasSucceeded() { // the record of a takeover can still have dropped notes
		if err := s.EraseOlderRecords(ctx, r); err != nil {
			return err
		}
	}
	s.deleteOldRecords(ctx, files, r)
	return nil
}
