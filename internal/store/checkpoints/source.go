package checkpoints

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// source implements pack.Source for a tree whose chunks can move to other packs.
type source struct {
	series records.Series
	// packsOf returns the tree's packs according to a newer record.
	packsOf func(records.Record) []pack.Pack
	// followed is the last head that a failed read has looked at, or nil.
	followed atomic.Pointer[records.Record]

	mu       sync.Mutex // guards the fields below
	packs    []pack.Pack
	number   int64        // of a record that lists packs, or 0
	reader   *pack.Reader // of packs, or nil before the next read
	cacheUse pack.CacheUse
}

func (s *source) Get(ctx context.Context, d pack.Digest, buf []byte) ([]byte, error) {
	for range maxAttempts {
		reader, err := s.open(ctx)
		if err != nil {
			return nil, err
		}
		chunk, readErr := reader.Get(ctx, d, buf)
		if !errors.Is(readErr, pack.ErrDamaged) {
			return chunk, readErr
		}
		mayRetry, err := s.replace(ctx, reader)
		if err != nil {
			return nil, err
		}
		if !mayRetry {
			return nil, readErr
		}
	}
	return nil, fmt.Errorf("reading a chunk that keeps moving: %w", records.ErrConflict)
}

// Prefetch implements pack.Prefetcher.
func (s *source) Prefetch(ctx context.Context, list pack.ListFunc) error {
	reader, err := s.open(ctx)
	if err != nil {
		return err
	}
	return reader.Prefetch(ctx, list)
}

func (s *source) open(ctx context.Context) (*pack.Reader, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.reader == nil {
		dir := s.series.Packs()
		dir.CacheUse = s.cacheUse
		reader, err := pack.Open(ctx, dir, s.packs)
		if err != nil {
			return nil, fmt.Errorf("reading the packs' indexes: %w", err)
		}
		s.reader = reader
	}
	return s.reader, nil
}

// replace closes a reader that has met damage, if another one may succeed.
func (s *source) replace(ctx context.Context, failed *pack.Reader) (isReplaced bool, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.reader != failed { // by another call
		return true, nil
	}
	hasMoved, err := s.followLocked(ctx)
	if err != nil {
		return false, err
	}
	if !hasMoved {
		if mayHaveOldIndex := s.cacheUse == pack.Prefer && s.series.Cache != nil; !mayHaveOldIndex {
			return false, nil
		}
		s.cacheUse = pack.PreferChunks // the store's index may have been repaired
	}
	s.closeLocked()
	return true, nil
}

// followLocked finds out whether a record has dropped one of the packs, and adopts that record's.
func (s *source) followLocked(ctx context.Context) (hasMoved bool, _ error) {
	number, err := s.series.Number(ctx)
	if err != nil {
		return false, err
	}
	if isUnchanged := number != 0 && number == s.number; isUnchanged {
		return false, nil
	}
	head, err := liveHead(ctx, s.series)
	if errors.Is(err, records.ErrDamaged) { // no writer can prune then
		return false, nil
	}
	if err != nil {
		return false, err
	}
	s.followed.Store(&head)
	packs := s.packsOf(head)
	s.number = head.Number
	if !hasDropped(s.packs, packs) {
		return false, nil
	}
	s.packs = packs
	return true, nil
}

func (s *source) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closeLocked()
}

func (s *source) closeLocked() {
	if s.reader != nil {
		s.reader.Close()
		s.reader = nil
	}
}
