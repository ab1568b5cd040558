package records

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Session is what one process remembers of the directories that it works on (docs/design/store.md#the-fence). The zero
// value is that of a process which has just started, and a nil *Session remembers nothing. It is safe for concurrent
// use.
type Session struct {
	mu    sync.Mutex        // guards byDir
	byDir map[string]memory // by Series.Dir
}

// memory is what a Session remembers of one series.
type memory struct {
	// file is the entry of the last record that was read or committed, and content is what that file contained.
	file    storage.Entry
	content []byte
	// attempts counts the commits that were started, and succeeded is the number of the last one that has ruled out all
	// before it.
	attempts, succeeded int64
}

func (s *Session) get(dir string) memory {
	if s == nil {
		return memory{}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byDir[dir]
}

func (s *Session) change(dir string, change func(*memory)) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byDir == nil {
		s.byDir = map[string]memory{}
	}
	m := s.byDir[dir]
	change(&m)
	s.byDir[dir] = m
}

func (s Series) remember(file storage.Entry, content []byte) {
	s.Session.change(s.Dir, func(m *memory) {
		m.file = file
		m.content = content
	})
}

// recall returns the content of a listed record, if the session remembers it. The name alone does not identify the file,
// because the numbers are used again after the restore of a backup.
func (s Series) recall(file storage.Entry) (content []byte, isKnown bool) {
	m := s.Session.get(s.Dir)
	isSameFile := m.file.Name == file.Name && m.file.ModTime.Equal(file.ModTime)
	return m.content, isSameFile && int64(len(m.content)) == file.Size
}

// startAttempt counts a commit as pending until the returned function is called. A commit that has started later stays
// pending.
func (s Series) startAttempt() (succeed func()) {
	var number int64
	s.Session.change(s.Dir, func(m *memory) {
		m.attempts++
		number = m.attempts
	})
	return func() {
		s.Session.change(s.Dir, func(m *memory) { m.succeeded = max(m.succeeded, number) })
	}
}

// lastCommitSucceeded reports whether the session has seen its last commit succeed. That is false for a new session, because it
// knows nothing of the process before it.
func (s Series) lastCommitSucceeded() bool {
	m := s.Session.get(s.Dir)
	return m.attempts > 0 && m.succeeded == m.attempts
}

// FencePendingCommits returns the head, once no commit that this process or an earlier one has abandoned can take
// effect any more. Unless the session has seen its last commit succeed, that takes a commit. Errors: ErrConflict.
func (s Series) FencePendingCommits(ctx context.Context, head Record) (Record, error) {
	if s.lastCommitSucceeded() {
		return head, nil
	}
	return s.fence(ctx, head)
}

// fence commits an unchanged record. Every commit that is in flight has that name or an older one, and so can no longer
// become the head.
func (s Series) fence(ctx context.Context, head Record) (Record, error) {
	next, err := s.Commit(ctx, head)
	if errors.Is(err, storage.ErrFull) { // the volume may stay full until the caller has deleted something
		return head, s.cancelCommits(ctx, head)
	}
	return next, err
}

// cancelCommits stops the commits in flight on a volume that is too full for a record. It deletes their partial files,
// without which they cannot complete.
func (s Series) cancelCommits(ctx context.Context, head Record) error {
	succeed := s.startAttempt()
	files, _, err := s.listRecords(ctx)
	if err != nil {
		return err
	}
	for _, file := range files {
		if isPartial := numberOf(file.Name) > 0 && strings.HasSuffix(file.Name, storage.PartialSuffix); !isPartial {
			continue
		}
		if err := s.Storage.Delete(ctx, s.recordPath(file.Name)); err != nil {
			return fmt.Errorf("canceling a commit: %w", err)
		}
	}
	if err := s.checkIsHead(ctx, head.Number); err != nil {
		return err
	}
	succeed()
	return nil
}
