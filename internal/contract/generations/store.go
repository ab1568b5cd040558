// Package generations stores a workspace in its directory (package storedir), which is also its lock.
// docs/adr/0046 gives the reasons for this design. The files are:
//
//	N.json               the record of generation N; the highest is the head
//	N.RANDOM.layer       an archive that was written for generation N
//	N.*.partial          a file that is being written
//	recovered-WRITER.*   the same files for what a superseded writer has saved
//	sha256-HEX.layer     the base snapshot, if there is one
//
// Agents write them, and the snapshot controller reads them.
package generations

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/datalayer/node-mounts/internal/layer"
)

var (
	// ErrConflict means that the head has changed. The caller starts again from the new one, which may be its own.
	ErrConflict = errors.New("the workspace has changed meanwhile")
	// ErrDamaged means that the head cannot be determined.
	ErrDamaged = errors.New("the workspace's record on the shared volume is damaged")
	// ErrNewer means that the head has a format that this release does not know.
	ErrNewer = errors.New("a newer release of Node Mounts has saved the workspace, which is intact: upgrade to that release")
)

// Store is the generations of one workspace. Its methods return fs.ErrNotExist if the directory is missing.
type Store struct {
	Files Files
	// Recovered, unless it is "", selects the generations of the superseded writer with this ID.
	Recovered string
}

// prefix starts the name of each of the store's files.
func (s Store) prefix() string {
	if s.Recovered == "" {
		return ""
	}
	return recoveredPrefix + s.Recovered + "."
}

func (s Store) name(number int64, suffix string) string {
	return fmt.Sprintf("%s%d.%s", s.prefix(), number, suffix)
}

func (s Store) recordName(number int64) string { return s.name(number, "json") }

func (s Store) listNames() ([]string, error) {
	names, err := s.Files.List()
	if err != nil {
		return nil, fmt.Errorf("listing the workspace's files: %w", err)
	}
	return names, nil
}

// listing is the files of a Store at one time.
type listing struct {
	// generation has the number that each file's name starts with.
	generation map[string]int64
	// head is the highest generation that has a record, or 0.
	head int64
}

func (s Store) list() (listing, error) {
	names, err := s.listNames()
	if err != nil {
		return listing{}, err
	}
	files := listing{generation: map[string]int64{}}
	for _, name := range names {
		rest, ok := strings.CutPrefix(name, s.prefix())
		if !ok {
			continue
		}
		first, _, _ := strings.Cut(rest, ".")
		number, err := strconv.ParseInt(first, 10, 64)
		if err != nil {
			continue
		}
		files.generation[name] = number
		if name == s.recordName(number) {
			files.head = max(files.head, number)
		}
	}
	return files, nil
}

// Head returns the latest record. It may be outdated, which Commit detects. Errors: ErrDamaged, ErrNewer,
// ErrConflict.
func (s Store) Head() (Record, error) {
	files, err := s.list()
	if err != nil {
		return Record{}, err
	}
	// An archive is written for the generation after the head. A later one proves that a record has been lost.
	for name, number := range files.generation {
		if number > files.head+1 && strings.HasSuffix(name, ".layer") {
			return Record{}, fmt.Errorf("%w: %s is missing", ErrDamaged, s.recordName(number-1))
		}
	}
	if files.head == 0 {
		return Record{}, nil
	}
	head, err := s.read(files.head)
	if err != nil {
		return Record{}, err
	}
	head.Incomplete = slices.ContainsFunc(head.Chain, func(a Archive) bool { return files.generation[a.Name] == 0 })
	return head, nil
}

// read reads the record of a generation that a listing has shown.
func (s Store) read(number int64) (Record, error) {
	name := s.recordName(number)
	content, err := s.readFile(name)
	if isGone(err) { // a later commit has pruned it
		return Record{}, ErrConflict
	}
	if err != nil {
		return Record{}, fmt.Errorf("reading the workspace's record: %w", err)
	}
	mismatch := fmt.Errorf("%w: %s does not match its checksum", ErrDamaged, name)
	body, _, _ := bytes.Cut(content, []byte("\n"))
	if !bytes.Equal(content, withChecksum(body)) {
		return Record{}, mismatch
	}
	var r Record
	err = json.Unmarshal(body, &r)
	if r.Format != 0 { // Unmarshal sets it even if another field has a new type
		return Record{}, ErrNewer
	}
	if err != nil || r.Number != number {
		return Record{}, mismatch
	}
	return r, nil
}

func (s Store) readFile(name string) ([]byte, error) {
	const maxRecord = 16 << 20
	file, closeFile, err := s.Files.Open(name)
	if err != nil {
		return nil, err
	}
	defer closeFile()
	return io.ReadAll(io.NewSectionReader(file, 0, min(file.Size, maxRecord)))
}

// isGone reports whether a file has been deleted. NFS returns ESTALE if another client has done that.
func isGone(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ESTALE) }

// withChecksum returns the content of a record's file: a line of JSON, and a line with its digest.
func withChecksum(body []byte) []byte {
	return fmt.Appendf(nil, "%s\n\"sha256:%x\"\n", body, sha256.Sum256(body))
}

// partialSuffix ends the name of each record that a writer is committing.
func partialSuffix(writer string) string { return writer + ".partial" }

// Commit makes r, a changed copy of the head, the next generation. After an error, it may have become that all the same.
func (s Store) Commit(r Record) (Record, error) {
	r.Number++
	r.Time = time.Now().UTC()
	body, _ := json.Marshal(r) // cannot fail
	temp := s.name(r.Number, rand.Text()+"."+partialSuffix(r.Writer.ID))
	err := s.Files.Create(temp, func(w io.Writer) (string, error) {
		_, err := w.Write(withChecksum(body))
		return s.recordName(r.Number), err
	})
	// Another commit has taken the name, or has pruned the temporary file.
	if errors.Is(err, fs.ErrExist) || isGone(err) {
		return r, ErrConflict
	}
	if err != nil {
		return r, fmt.Errorf("writing the workspace's record: %w", err)
	}
	// The name is also free if it has been pruned since the caller read the head. The real head is higher then.
	files, err := s.list()
	if err != nil {
		return r, err
	}
	if files.head != r.Number {
		return r, ErrConflict
	}
	s.prune(files, r)
	return r, nil
}

// prune deletes what neither head nor a later generation can need, so it is safe however late it runs. The first
// record after a takeover stays: it has the name that the superseded writer would commit next.
func (s Store) prune(files listing, head Record) {
	keep := map[string]bool{s.recordName(head.Number): true, s.recordName(head.Number - 1): true}
	for _, a := range slices.Concat(head.Chain, head.Previous) {
		keep[a.Name] = true
	}
	for _, t := range head.Takeovers {
		keep[s.recordName(t.Number)] = true
	}
	for name, number := range files.generation {
		obsolete := number <= head.Number && !keep[name]
		interruptedSave := number == head.Number+1 && strings.HasSuffix(name, ".layer.partial")
		if obsolete || interruptedSave {
			_ = s.Files.Delete(name) // or the next commit does
		}
	}
}

// Save commits the archive that write writes, on top of head. write may describe it in the new record. If it writes
// nothing, Save returns head.
func (s Store) Save(head Record, write func(io.Writer, *Record) (layer.Result, error)) (Record, error) {
	files, err := s.list()
	if err != nil {
		return head, err
	}
	s.prune(files, head) // an interrupted save may have filled the volume
	next := head
	name := s.name(head.Number+1, strings.ToLower(rand.Text()[:12])+".layer")
	started := time.Now().UTC()
	var result layer.Result
	err = s.Files.Create(name+".partial", func(w io.Writer) (_ string, err error) {
		result, err = write(w, &next)
		return name, err
	})
	if err != nil {
		return head, fmt.Errorf("writing the workspace's changes: %w", err)
	}
	if result.Digest == "" {
		return head, nil
	}
	archive := Archive{Name: name, Digest: result.Digest, Size: result.Size, SavedAt: started}
	if isFull := result.Header.Parent == ""; isFull {
		next.Chain = []Archive{archive}
		next.Previous = head.Chain
	} else {
		next.Chain = append(slices.Clip(head.Chain), archive)
		next.Previous = nil
	}
	return s.Commit(next)
}

// Release lets others open the workspace, if the writer with this ID has it. That writer can commit nothing afterwards.
func (s Store) Release(writer string) error {
	// A commit that was abandoned after a timeout could still complete, as long as its temporary file exists.
	err := s.deleteMatching(func(name string) bool { return strings.HasSuffix(name, "."+partialSuffix(writer)) })
	if err != nil {
		return err
	}
	head, err := s.Head()
	if err != nil {
		return err
	}
	if hasLock := head.IsOpen() && head.Writer.ID == writer; !hasLock {
		return nil
	}
	head.Released = true
	_, err = s.Commit(head)
	return err
}

// deleteMatching deletes as many of the store's files whose names match as it can.
func (s Store) deleteMatching(match func(name string) bool) error {
	files, err := s.list()
	if err != nil {
		return err
	}
	var errs []error
	for name := range files.generation {
		if !match(name) {
			continue
		}
		if err := s.Files.Delete(name); err != nil && !isGone(err) {
			errs = append(errs, fmt.Errorf("deleting a file of the workspace: %w", err))
		}
	}
	return errors.Join(errs...)
}

// OpenChain opens archives. The caller calls closeAll also after an error. A missing archive is layer.ErrDamaged, although
// it may only mean that the head has changed.
func (s Store) OpenChain(archives []Archive) (chain []layer.File, closeAll func(), err error) {
	var closers []func()
	closeAll = func() {
		for _, closeFile := range closers {
			closeFile()
		}
	}
	for _, a := range archives {
		file, closeFile, err := s.Files.Open(a.Name)
		if isGone(err) {
			return nil, closeAll, fmt.Errorf("%w: %s is missing", layer.ErrDamaged, a.Name)
		}
		if err != nil {
			return nil, closeAll, fmt.Errorf("opening an archive: %w", err)
		}
		closers = append(closers, closeFile)
		file.Digest = a.Digest
		chain = append(chain, file)
	}
	return chain, closeAll, nil
}
