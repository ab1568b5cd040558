// Package generations stores a workspace in its directory (package snapshotdir), which is also its lock.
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
	"cmp"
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

func (s Store) prefix() string {
	if s.Recovered == "" {
		return ""
	}
	return "recovered-" + s.Recovered + "."
}

func (s Store) name(number int64, suffix string) string {
	return fmt.Sprintf("%s%d.%s", s.prefix(), number, suffix)
}

// list returns the store's files with their generations, and the highest that has a record.
func (s Store) list() (files map[string]int64, head int64, err error) {
	names, err := s.Files.List()
	files = map[string]int64{}
	for _, name := range names {
		rest, ok := strings.CutPrefix(name, s.prefix())
		first, _, _ := strings.Cut(rest, ".")
		if number, err := strconv.ParseInt(first, 10, 64); ok && err == nil {
			files[name] = number
			if name == s.name(number, "json") {
				head = max(head, number)
			}
		}
	}
	return files, head, err
}

// Head returns the latest record. It may be outdated, which Commit detects. Errors: ErrDamaged, ErrNewer,
// ErrConflict.
func (s Store) Head() (head Record, err error) {
	const maxRecord = 16 << 20
	files, number, err := s.list()
	for name, n := range files {
		if n > number+1 && strings.HasSuffix(name, ".layer") {
			return head, fmt.Errorf("%w: %s is missing", ErrDamaged, s.name(n-1, "json"))
		}
	}
	if err != nil || number == 0 {
		return head, err
	}
	f, closeFile, err := s.Files.Open(s.name(number, "json"))
	var content []byte
	if err == nil {
		defer closeFile()
		content, err = io.ReadAll(io.NewSectionReader(f, 0, min(f.Size, maxRecord)))
	}
	if isGone(err) {
		return head, ErrConflict
	} else if err != nil {
		return head, err
	}
	body, _, _ := bytes.Cut(content, []byte("\n"))
	valid := bytes.Equal(content, withChecksum(body)) && json.Unmarshal(body, &head) == nil
	if head.Format != 0 { // Unmarshal sets it even if another field has a new type
		return Record{}, ErrNewer
	}
	if !valid || head.Number != number {
		return Record{}, fmt.Errorf("%w: %s does not match its checksum", ErrDamaged, s.name(number, "json"))
	}
	head.Incomplete = slices.ContainsFunc(head.Chain, func(a Archive) bool { return files[a.Name] == 0 })
	return head, nil
}

func isGone(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ESTALE) }

func withChecksum(body []byte) []byte {
	return fmt.Appendf(nil, "%s\n\"sha256:%x\"\n", body, sha256.Sum256(body))
}

// Commit makes r, a changed copy of the head, the next generation. After an error, it may have become that all the same.
func (s Store) Commit(r Record) (Record, error) {
	r.Number, r.Time = r.Number+1, time.Now().UTC()
	body, _ := json.Marshal(r) // cannot fail
	err := s.Files.Create(s.name(r.Number, rand.Text()+"."+r.Writer.ID+".partial"), func(w io.Writer) (string, error) {
		_, err := w.Write(withChecksum(body))
		return s.name(r.Number, "json"), err
	})
	if errors.Is(err, fs.ErrExist) || isGone(err) {
		return r, ErrConflict
	} else if err != nil {
		return r, err
	}
	// The name is also free if it has been pruned since the caller read the head. The real head is higher then.
	files, head, err := s.list()
	if err != nil || head != r.Number {
		return r, cmp.Or(err, ErrConflict)
	}
	s.prune(files, r)
	return r, nil
}

// prune deletes what neither head nor a later generation can need, so it is safe however late it runs. The first
// record after a takeover stays: it has the name that the superseded writer would commit next.
func (s Store) prune(files map[string]int64, head Record) {
	keep := map[string]bool{s.name(head.Number, "json"): true, s.name(head.Number-1, "json"): true}
	for _, a := range slices.Concat(head.Chain, head.Previous) {
		keep[a.Name] = true
	}
	for _, t := range head.Takeovers {
		keep[s.name(t.Number, "json")] = true
	}
	for name, number := range files {
		if !keep[name] && (number <= head.Number || number == head.Number+1 && strings.HasSuffix(name, ".layer.partial")) {
			_ = s.Files.Delete(name) // or the next commit does
		}
	}
}

// Save commits the archive that write writes, on top of head. write may describe it in the new record. If it writes
// nothing, Save returns head.
func (s Store) Save(head Record, write func(io.Writer, *Record) (layer.Result, error)) (Record, error) {
	files, _, err := s.list()
	if err != nil {
		return head, err
	}
	s.prune(files, head) // an interrupted save may have filled the claim
	next, name, started := head, s.name(head.Number+1, strings.ToLower(rand.Text()[:12])+".layer"), time.Now().UTC()
	var result layer.Result
	err = s.Files.Create(name+".partial", func(w io.Writer) (_ string, err error) {
		result, err = write(w, &next)
		return name, err
	})
	if err != nil || result.Digest == "" {
		return head, err
	}
	next.Previous = nil
	if result.Header.Parent == "" {
		next.Chain, next.Previous = nil, head.Chain
	}
	next.Chain = append(slices.Clip(next.Chain), Archive{Name: name, Digest: result.Digest, Size: result.Size, SavedAt: started})
	return s.Commit(next)
}

// Release lets others open the workspace, if the writer with this ID has it. That writer can commit nothing afterwards.
func (s Store) Release(writer string) error {
	files, _, err := s.list()
	for name := range files {
		if strings.HasSuffix(name, "."+writer+".partial") { // of a commit that was abandoned, and could still complete
			if failed := s.Files.Delete(name); !isGone(failed) {
				err = cmp.Or(err, failed)
			}
		}
	}
	if err != nil {
		return err
	}
	head, err := s.Head()
	if err == nil && head.IsOpen() && head.Writer.ID == writer {
		head.Released = true
		_, err = s.Commit(head)
	}
	return err
}

// OpenChain opens archives. closeAll is never nil. A missing one is layer.ErrDamaged, unless the head has changed.
func (s Store) OpenChain(archives []Archive) (chain []layer.File, closeAll func(), err error) {
	closeAll = func() {}
	for _, a := range archives {
		f, closeFile, err := s.Files.Open(a.Name)
		if isGone(err) {
			err = fmt.Errorf("%w: %s is missing", layer.ErrDamaged, a.Name)
		}
		if err != nil {
			return nil, closeAll, err
		}
		closeOthers := closeAll
		f.Digest, closeAll = a.Digest, func() { closeFile(); closeOthers() }
		chain = append(chain, f)
	}
	return chain, closeAll, nil
}
