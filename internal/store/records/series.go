// Package records keeps the numbered records of a workspace or a snapshot, which are also its lock.
// docs/design/store.md#the-lock gives the reasons for this design. A directory of the store (package storedir)
// contains:
//
//	records/N.json        the record with the number N; the highest is the head
//	packs/N-RANDOM.pack   a pack that was written on top of the record N-1
//	incoming/             the packs of a copy from another store, until it has written their record
//	recovered/WRITER/     the same directories, for what a superseded writer has saved
//
// Every change is a commit: the creation of the next record, which only one of two committers can do. The workspace
// controller commits the first record, and a directory without a record does not exist. Only the holder of the lock
// adds or deletes packs, until the directory is purged. The lock holder is a node's writer, or the controller while no
// node holds the lock.
package records

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/storage"
	"github.com/datalayer/node-mounts/internal/store/table"
)

var (
	// ErrConflict means that the head has changed. The caller starts again from the new one, which may include its change.
	ErrConflict = errors.New("the workspace has changed meanwhile")
	// ErrDamaged means that the head cannot be determined.
	ErrDamaged = errors.New("a record in the store is damaged")
	// ErrNewer means that the head has a format that this release does not know.
	ErrNewer = pack.ErrNewer
	// ErrPurged means that the head is a tombstone, on top of which nothing can be committed.
	ErrPurged = errors.New("the data has been purged from the store")
	// ErrUnchanged is returned by the function of [Series.Update] if the head needs no change.
	ErrUnchanged = errors.New("the record needs no change")
)

const (
	recordsDir   = "records"
	packsDir     = "packs"
	incomingDir  = "incoming"
	recoveredDir = "recovered"
)

// MaxAttempts limits how often a read or a commit is repeated because of another's commit. The controller can commit once
// for each fork that is created or deleted, and a slower writer loses against every commit of such a burst.
const MaxAttempts = 2 * MaxForks

// Series is the records of one directory, or those of a writer's recovered changes.
type Series struct {
	Storage storage.Storage
	Dir     string
	// Tables and Cache are those of the pack.Dir of its packs.
	Tables table.Space
	Cache  pack.DiskCache
	// Session may be nil, which is as safe, but takes more requests.
	Session *Session

	expected int64 // see Expecting
}

func recordName(number int64) string { return fmt.Sprint(number, ".json") }

func (s Series) recordPath(name string) string { return path.Join(s.Dir, recordsDir, name) }

// numberOf returns the number that the name of a record or a pack starts with, or 0.
func numberOf(name string) int64 {
	end := strings.IndexAny(name, ".-")
	number, err := strconv.ParseInt(name[:max(end, 0)], 10, 62)
	if err != nil {
		return 0
	}
	return number
}

func isRecord(file storage.Entry) bool {
	number := numberOf(file.Name)
	return number > 0 && file.Name == recordName(number)
}

// listRecords returns all files in the directory of records, and the highest record. That is the zero value if there is
// none.
func (s Series) listRecords(ctx context.Context) (files []storage.Entry, highest storage.Entry, _ error) {
	files, err := s.Storage.List(ctx, path.Join(s.Dir, recordsDir))
	if err != nil {
		return nil, highest, fmt.Errorf("listing the records: %w", err)
	}
	return files, highestOf(files), nil
}

func highestOf(files []storage.Entry) (highest storage.Entry) {
	for _, file := range files {
		if isRecord(file) && numberOf(file.Name) > numberOf(highest.Name) {
			highest = file
		}
	}
	return highest
}

// Number returns the number of the head without reading it, or 0 if there is no record.
func (s Series) Number(ctx context.Context) (int64, error) {
	_, highest, err := s.listRecords(ctx)
	return numberOf(highest.Name), err
}

// NewestReadable returns the newest record that is intact, for getting data out of a directory whose Head is
// ErrDamaged. Nothing may be committed on top of it, because it can lack later saves. Errors: ErrDamaged, ErrNewer.
func (s Series) NewestReadable(ctx context.Context) (Record, error) {
	files, _, err := s.listRecords(ctx)
	if err != nil {
		return Record{}, err
	}
	files = slices.DeleteFunc(files, func(file storage.Entry) bool { return !isRecord(file) })
	slices.SortFunc(files, func(a, b storage.Entry) int { return int(numberOf(b.Name) - numberOf(a.Name)) })
	for _, file := range files {
		content, err := s.readFile(ctx, file)
		if err != nil {
			return Record{}, err
		}
		r, err := decode(content, numberOf(file.Name))
		if !errors.Is(err, ErrDamaged) {
			return r, err
		}
	}
	return Record{}, fmt.Errorf("%w: none is intact", ErrDamaged)
}

// Update commits a changed head, and returns the new one. It calls change again after another's commit, which may
// already include this change. If change returns ErrUnchanged, Update returns the head. After any other error, the
// record may have been committed all the same, or be so later. Errors: ErrPurged, those of Head and those of change.
func (s Series) Update(ctx context.Context, change func(*Record) error) (Record, error) {
	for range MaxAttempts {
		head, err := s.Head(ctx)
		if err != nil {
			return Record{}, err
		}
		if head.Purged {
			return Record{}, ErrPurged
		}
		err = change(&head)
		switch {
		case err == nil:
			head, err = s.Commit(ctx, head)
		case !errors.Is(err, ErrUnchanged):
			return Record{}, err
		case s.Session != nil:
			return head, nil
		default: // no commit proves that it is the head; see readHighest
			err = s.checkIsHead(ctx, head.Number)
		}
		if err == nil {
			return head, nil
		}
		if !errors.Is(err, ErrConflict) {
			return Record{}, err
		}
	}
	return Record{}, ErrConflict
}

// Commit makes one attempt to commit r, a changed copy of a head that is not a tombstone. With the number 0, it creates
// the directory. After an error, also ErrConflict, the record may have been committed all the same.
func (s Series) Commit(ctx context.Context, r Record) (Record, error) {
	r.Number++
	r.Time = time.Now().UTC()
	r.Listing = Listing{}
	content, err := encode(r)
	if err != nil {
		return Record{}, fmt.Errorf("encoding a record: %w", err)
	}
	succeed := s.startAttempt()
	err = storage.WriteFile(ctx, s.Storage, s.recordPath(recordName(r.Number)), content)
	// Another commit has taken the name, or has deleted the partial file.
	if errors.Is(err, fs.ErrExist) || errors.Is(err, fs.ErrNotExist) {
		return Record{}, ErrConflict
	}
	if err != nil {
		return Record{}, fmt.Errorf("writing a record: %w", err)
	}
	// The name is also free if it has been deleted since the caller read the head. The real head is higher then.
	files, highest, err := s.listAfterWrite(ctx, r)
	if err != nil {
		return Record{}, err
	}
	if numberOf(highest.Name) != r.Number {
		return Record{}, ErrConflict
	}
	succeed()
	s.remember(highest, content)
	s.deleteOldRecords(ctx, files, r)
	return r, nil
}

// listAfterWrite lists the records after one was written, and meanwhile deletes the record that it has displaced from the
// newest two. That deletion need not wait for the listing: if written is not the head, the head is newer still. The result
// omits the displaced record, so a usual commit has nothing else to delete, and takes two round trips.
func (s Series) listAfterWrite(ctx context.Context, written Record) (files []storage.Entry, highest storage.Entry, _ error) {
	displaced := storage.Entry{Name: recordName(written.Number - 2)}
	var deletion sync.WaitGroup
	defer deletion.Wait()
	deletion.Go(func() { s.deleteOldRecords(ctx, []storage.Entry{displaced}, written) })
	files, highest, err := s.listRecords(ctx)
	isDisplaced := func(file storage.Entry) bool { return file.Name == displaced.Name }
	return slices.DeleteFunc(files, isDisplaced), highest, err
}

// deleteOldRecords deletes only what is older than head, so it is safe however late it runs. The first record after a
// takeover stays: it has the name that the superseded writer would commit next.
func (s Series) deleteOldRecords(ctx context.Context, files []storage.Entry, head Record) {
	keep := map[string]bool{recordName(head.Number): true, recordName(head.Number - 1): true}
	for _, t := range head.Takeovers {
		keep[recordName(t.Number)] = true
	}
	for _, file := range files {
		number := numberOf(file.Name)
		isOld := number > 0 && number <= head.Number
		if isOld && !keep[file.Name] {
			_ = s.Storage.Delete(ctx, s.recordPath(file.Name)) // or the next commit does
		}
	}
}

// Usage is the space that the records of a series take.
type Usage struct {
	// Bytes is the size of all their files, partial ones included, and HeadBytes that of the head's.
	Bytes, HeadBytes int64
}

// Usage measures the records.
func (s Series) Usage(ctx context.Context) (Usage, error) {
	files, _, err := s.listRecords(ctx)
	return usageOf(files), err
}

func usageOf(files []storage.Entry) Usage {
	usage := Usage{HeadBytes: highestOf(files).Size}
	for _, file := range files {
		usage.Bytes += file.Size
	}
	return usage
}

// Release lets others open the directory, if the writer with this ID has locked it. Afterwards no commit of that writer can
// take effect, not even one that was abandoned after a timeout. It can be repeated. Errors: those of Head.
func (s Series) Release(ctx context.Context, writer string) error {
	_, err := s.Update(ctx, func(r *Record) error { return r.Release(writer) })
	if errors.Is(err, ErrPurged) {
		return nil
	}
	return err
}

// Sibling returns the series of another directory in the same namespace, for a reader. s must be a directory's own.
func (s Series) Sibling(id string) Series {
	return Series{Storage: s.Storage, Dir: path.Join(path.Dir(s.Dir), id), Tables: s.Tables, Cache: s.Cache}
}

// Recovered returns the series of what the writer with this ID has saved since it was superseded. That writer commits
// the first record itself.
func (s Series) Recovered(writer string) Series {
	s.Dir = path.Join(s.Dir, recoveredDir, writer)
	s.expected = 0
	return s
}

// RecoveredWriters returns the IDs of the writers that may have recovered changes, sorted.
func (s Series) RecoveredWriters(ctx context.Context) ([]string, error) {
	entries, err := s.Storage.List(ctx, path.Join(s.Dir, recoveredDir))
	if err != nil {
		return nil, fmt.Errorf("listing the recovered changes: %w", err)
	}
	var writers []string
	for _, entry := range entries {
		if entry.IsDir {
			writers = append(writers, entry.Name)
		}
	}
	return writers, nil
}
