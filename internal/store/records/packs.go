package records

import (
	"context"
	"crypto/rand"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

var packName = regexp.MustCompile(`\A[1-9][0-9]{0,17}-[a-z0-9]{1,32}\.pack\z`)

// Packs returns the directory of the series' packs.
func (s Series) Packs() pack.Dir {
	return pack.Dir{Storage: s.Storage, Path: path.Join(s.Dir, packsDir), Tables: s.Tables, Cache: s.Cache}
}

// NewPackName returns a name that no pack has had, for one that is written on top of r. The number in it keeps an
// earlier holder of the lock from deleting the pack.
func (r Record) NewPackName() string {
	return fmt.Sprintf("%d-%s.pack", r.Number+1, strings.ToLower(rand.Text()[:16]))
}

func (s Series) listPacks(ctx context.Context) ([]storage.Entry, error) {
	files, err := s.Storage.List(ctx, s.Packs().Path)
	if err != nil {
		return nil, fmt.Errorf("listing the packs: %w", err)
	}
	return files, nil
}

func missingPacks(r Record, files []storage.Entry) (missing []string) {
	sizes := map[string]int64{}
	for _, file := range files {
		sizes[file.Name] = file.Size
	}
	for _, p := range r.AllPacks() {
		if size, exists := sizes[p.Name]; !exists || size != p.Size {
			missing = append(missing, p.Name)
		}
	}
	return missing
}

// Incoming returns the directory into which a copy from another store fetches packs. Each stays there until its record is
// written, also after it has been placed among the packs. That tells it from the pack of a lost record.
func (s Series) Incoming() pack.Dir {
	return pack.Dir{Storage: s.Storage, Path: path.Join(s.Dir, incomingDir)}
}

// isAhead reports whether a file is a pack that was written on top of a record after r.
func isAhead(file storage.Entry, r Record) bool {
	return numberOf(file.Name)-1 > r.Number && packName.MatchString(file.Name)
}

func hasAhead(files []storage.Entry, r Record) bool {
	return slices.ContainsFunc(files, func(file storage.Entry) bool { return isAhead(file, r) })
}

func (s Series) listIncoming(ctx context.Context) ([]storage.Entry, error) {
	files, err := s.Storage.List(ctx, s.Incoming().Path)
	if err != nil {
		return nil, fmt.Errorf("listing the incoming packs: %w", err)
	}
	return files, nil
}

// lostRecord returns the number of a record after head that one of these packs was written on top of, or 0 if there is
// none. Incoming packs do not count, because their record has never been here.
func (s Series) lostRecord(ctx context.Context, head Record, packs []storage.Entry) (int64, error) {
	if !hasAhead(packs, head) {
		return 0, nil
	}
	incoming, err := s.listIncoming(ctx)
	if err != nil {
		return 0, err
	}
	for _, file := range packs {
		isIncoming := slices.ContainsFunc(incoming, func(other storage.Entry) bool { return other.Name == file.Name })
		if isAhead(file, head) && !isIncoming {
			return numberOf(file.Name) - 1, nil
		}
	}
	return 0, nil
}

// LostAfter returns the number of a record after r that one of the series' packs was written on top of, or 0.
func (s Series) LostAfter(ctx context.Context, r Record) (int64, error) {
	files, err := s.listPacks(ctx)
	if err != nil {
		return 0, err
	}
	return s.lostRecord(ctx, r, files)
}

// DeleteIncoming deletes the incoming packs. It first takes back those that an interrupted copy has placed for a record
// after head, which would otherwise look like the packs of a lost one.
func (s Series) DeleteIncoming(ctx context.Context, head Record) error {
	incoming, err := s.listIncoming(ctx)
	if err != nil {
		return err
	}
	var placed []string
	for _, file := range incoming {
		if isAhead(file, head) {
			placed = append(placed, file.Name)
		}
	}
	if err := s.deletePacks(ctx, placed); err != nil {
		return err
	}
	return storage.DeleteAll(ctx, s.Storage, s.Incoming().Path)
}

// DeleteOldIncoming deletes the incoming packs that an interrupted copy or repair has left of head or of earlier records.
// It spares the names in keep, and is safe however late it runs.
func (s Series) DeleteOldIncoming(ctx context.Context, head Record, keep ...string) error {
	incoming, err := s.listIncoming(ctx)
	if err != nil {
		return err
	}
	for _, file := range incoming {
		if numberOf(file.Name) > head.Number || slices.Contains(keep, file.Name) {
			continue
		}
		if err := s.Storage.Delete(ctx, path.Join(s.Incoming().Path, file.Name)); err != nil {
			return fmt.Errorf("deleting an incoming pack: %w", err)
		}
	}
	return nil
}

func (s Series) unusedPacks(ctx context.Context, r Record, maxNumber int64) ([]string, error) {
	files, err := s.listPacks(ctx)
	return unlisted(files, r, maxNumber), err
}

// unlisted returns the names of the files among the packs that r does not list, up to those with this number.
func unlisted(files []storage.Entry, r Record, maxNumber int64) []string {
	listed := map[string]bool{}
	for _, p := range r.AllPacks() {
		listed[p.Name] = true
	}
	var unused []string
	for _, file := range files {
		number := numberOf(file.Name)
		isInRange := number > 0 && number <= maxNumber
		if isInRange && !listed[file.Name] {
			unused = append(unused, file.Name)
		}
	}
	return unused
}

func (s Series) deletePacks(ctx context.Context, names []string) error {
	err := storage.ForEach(names, func(name string) error { return s.Storage.Delete(ctx, path.Join(s.Packs().Path, name)) })
	if err != nil {
		return fmt.Errorf("deleting a pack: %w", err)
	}
	return nil
}

// DeleteUnused deletes the packs that a record has dropped or never got. The caller must have committed that record
// itself, with the lock, and must not be writing packs. That commit has ruled out the caller's earlier, abandoned ones,
// and a later holder's packs have higher numbers, so this is safe however late it runs.
func (s Series) DeleteUnused(ctx context.Context, committed Record) error {
	unused, err := s.unusedPacks(ctx, committed, committed.Number)
	if err != nil {
		return err
	}
	return s.deletePacks(ctx, unused)
}

// DeleteLeftovers deletes the packs of an interrupted save or prune, and returns the head afterwards. The caller must
// hold the lock of head, and must not be writing packs. Errors: ErrConflict.
//
// An abandoned commit may still arrive and list those packs, so it first commits an unchanged record in its place. It does
// so even if the session's last commit has succeeded, because the packs show that the session has missed something.
func (s Series) DeleteLeftovers(ctx context.Context, head Record) (Record, error) {
	unused, err := s.unusedPacks(ctx, head, head.Number+1)
	if err != nil || len(unused) == 0 {
		return head, err
	}
	next, err := s.fence(ctx, head)
	if err != nil {
		return head, err
	}
	return next, s.deletePacks(ctx, unused)
}
