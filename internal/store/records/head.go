package records

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"sync"

	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Listing is what the files of a directory have shown when its head was read.
type Listing struct {
	Usage Usage
	// HasLeftovers is true if [Series.DeleteLeftovers] had anything to delete.
	HasLeftovers bool
}

// Exists reports whether the record is a result of [Series.Head].
func (l Listing) Exists() bool { return l.Usage.HeadBytes > 0 }

// Head returns the newest record, which may be a tombstone. It may be outdated, which Commit detects. It usually takes one
// listing, and one read unless the session has that record. Errors: fs.ErrNotExist if there is none, ErrDamaged, ErrNewer.
func (s Series) Head(ctx context.Context) (head Record, err error) {
	for range MaxAttempts {
		head, err = s.tryHead(ctx)
		if !errors.Is(err, ErrConflict) {
			break
		}
	}
	return head, err
}

// Expecting returns a series whose Head reads the record with this number during its listing, which saves a round trip if
// that is the head. Otherwise it costs a read.
func (s Series) Expecting(number int64) Series {
	s.expected = number
	return s
}

// maxExpectedBytes is enough for a record with a few hundred checkpoints. A larger one is read again.
const maxExpectedBytes = 128 << 10

// listAndReadExpected returns the files of the directory, and the start of the expected record if that could be read.
// That counts only if the listing shows it as the highest, with the same size.
func (s Series) listAndReadExpected(ctx context.Context) (files []storage.Entry, expected []byte, err error) {
	var read sync.WaitGroup
	if remembered := numberOf(s.Session.get(s.Dir).file.Name); s.expected > remembered {
		read.Go(func() {
			content, _ := storage.ReadFile(ctx, s.Storage, s.recordPath(recordName(s.expected)), maxExpectedBytes)
			expected = bytes.Clone(content) // a session may keep it
		})
	}
	files, err = s.Storage.ListAll(ctx, path.Clean(s.Dir))
	read.Wait()
	return files, expected, err
}

// tryHead returns ErrConflict if a commit has come between its steps.
func (s Series) tryHead(ctx context.Context) (Record, error) {
	files, expected, err := s.listAndReadExpected(ctx)
	if err != nil {
		return Record{}, fmt.Errorf("listing the records: %w", err)
	}
	recordFiles := filesIn(files, recordsDir)
	var head Record
	if highest := highestOf(recordFiles); highest.Name != "" {
		if head, err = s.readHighest(ctx, highest, expected); err != nil {
			return Record{}, err
		}
	}
	if head.Purged {
		return head, nil
	}
	packs := filesIn(files, packsDir)
	if seemsDamaged := hasAhead(packs, head) || len(missingPacks(head, packs)) > 0; seemsDamaged {
		if packs, err = s.confirmPacks(ctx, head); err != nil {
			return Record{}, err
		}
	}
	if head.Number == 0 {
		return Record{}, fmt.Errorf("the store has no record in %s: %w", s.Dir, fs.ErrNotExist)
	}
	head.Missing = missingPacks(head, packs)
	head.Listing = Listing{Usage: usageOf(recordFiles), HasLeftovers: len(unlisted(packs, head, head.Number+1)) > 0}
	return head, nil
}

// filesIn returns the files of one subdirectory in a result of ListAll, as List would.
func filesIn(all []storage.Entry, subdirectory string) (files []storage.Entry) {
	for _, file := range all {
		if path.Dir(file.Name) == subdirectory {
			file.Name = path.Base(file.Name)
			files = append(files, file)
		}
	}
	return files
}

// confirmPacks lists the packs at a time when head is certain to be the head. One listing can show them from before its
// commit, or from after a later one. Errors: ErrConflict, and ErrDamaged if they prove that a record is lost.
func (s Series) confirmPacks(ctx context.Context, head Record) ([]storage.Entry, error) {
	packs, err := s.listPacks(ctx)
	if err != nil {
		return nil, err
	}
	lost, err := s.lostRecord(ctx, head, packs)
	if err != nil {
		return nil, err
	}
	if err := s.checkIsHead(ctx, head.Number); err != nil {
		return nil, err
	}
	if lost > 0 {
		return nil, fmt.Errorf("%w: %s is missing", ErrDamaged, recordName(lost))
	}
	return packs, nil
}

func (s Series) checkIsHead(ctx context.Context, number int64) error {
	current, err := s.Number(ctx)
	if err == nil && current != number {
		return ErrConflict
	}
	return err
}

// readHighest reads the highest record of a listing, unless expected is all of its content.
//
// Two later commits may have deleted it meanwhile, and a late commit that has lost may have taken its name. That record
// was never the head, which only another listing can rule out. A reader saves that request, because no commit on top of
// such a record succeeds. But a writer acts on what it reads, and anyone does on a tombstone or on damage.
func (s Series) readHighest(ctx context.Context, file storage.Entry, expected []byte) (_ Record, err error) {
	number := numberOf(file.Name)
	if content, isKnown := s.recall(file); isKnown {
		return decode(content, number)
	}
	content := expected
	if number != s.expected || int64(len(expected)) != file.Size {
		if content, err = s.readFile(ctx, file); err != nil {
			return Record{}, err
		}
	}
	r, decodeErr := decode(content, number)
	isWriter := s.Session != nil
	if isWriter || r.Purged || decodeErr != nil {
		if err := s.checkIsHead(ctx, number); err != nil {
			return Record{}, err
		}
	}
	if decodeErr == nil { // the next read may succeed
		s.remember(file, content)
	}
	return r, decodeErr
}

// readFile reads a record that a listing has shown. Errors: ErrConflict if a later commit has deleted it.
func (s Series) readFile(ctx context.Context, file storage.Entry) ([]byte, error) {
	content, err := storage.ReadFile(ctx, s.Storage, s.recordPath(file.Name), min(file.Size, maxFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, ErrConflict
	}
	if err != nil {
		return nil, fmt.Errorf("reading a record: %w", err)
	}
	return content, nil
}
