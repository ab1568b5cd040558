package checkout

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/internal/panics"
)

// loadExisting indexes the checkouts on disk when the store is opened. It discards the directories
// of interrupted jobs, unreadable checkouts, and checkouts from an earlier boot. The latter may be
// incomplete after a power loss, because publishing does not fsync; that saving is worth one clone
// per reboot.
//
// Deletion happens in the background: there may be millions of files, and the agent cannot handle
// any Pod until the store is open.
func (s *Store) loadExisting() error {
	jobs, err := os.Open(filepath.Join(s.config.Root, jobsDir))
	if err != nil {
		return storageError("list unfinished checkouts", err)
	}
	defer jobs.Close()
	garbage, err := jobs.Readdirnames(-1)
	if err != nil {
		return storageError("list unfinished checkouts", err)
	}
	found, err := os.ReadDir(filepath.Join(s.config.Root, readyDir))
	if err != nil {
		return storageError("read the checkouts", err)
	}
	for _, f := range found {
		dir := s.readyPath(f.Name())
		r, err := readRecord(dir)
		info, statErr := os.Lstat(dir)
		if err != nil || statErr != nil || r.BootID != s.config.BootID {
			s.config.Log.Info("removing a checkout that is unreadable or from an earlier boot", "key", f.Name())
			name, err := s.withdraw(f.Name())
			if err != nil {
				return storageError("remove a checkout", err)
			}
			garbage = append(garbage, name)
			continue
		}
		s.ready[f.Name()] = &published{key: f.Name(), record: *r, idleSince: info.ModTime(), verifiedUntil: map[string]time.Time{}}
	}
	s.workers.Go(func() { s.removeGarbage(garbage) })
	return nil
}

// removeGarbage deletes the named directories in jobs/. Failures are retried the next time the
// store is opened.
func (s *Store) removeGarbage(garbage []string) {
	for _, name := range garbage {
		if s.ctx.Err() != nil {
			return
		}
		s.config.Log.Info("removing an unfinished or outdated checkout", "dir", name)
		if err := panics.CatchAndLog(s.config.Log, func() error { return s.removeJob(name) }); err != nil {
			s.config.Log.Error("failed to remove the remains of a checkout", "dir", name, "error", err)
		}
	}
}

// Recover registers the consumers that existed before a restart; uses maps each consumer to its
// Checkout.Key. It returns, sorted, the consumers whose checkout no longer exists. No checkout is
// evicted until Recover has been called.
func (s *Store) Recover(uses map[string]string) (missing []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, consumer := range slices.Sorted(maps.Keys(uses)) {
		if key := uses[consumer]; s.ready[key] != nil {
			s.registerLocked(consumer, key)
		} else {
			missing = append(missing, consumer)
		}
	}
	s.recovered = true
	return missing
}

// CollectGarbage evicts unused checkouts, least recently used first, until the remaining unused
// ones fit in Limits.IdleBytes. It returns the number of bytes freed.
func (s *Store) CollectGarbage(ctx context.Context) int64 {
	return s.evictIdle(ctx, s.config.Limits.IdleBytes)
}

func (s *Store) evictIdle(ctx context.Context, budget int64) (freed int64) {
	for ctx.Err() == nil {
		p := s.evictOldest(budget)
		if p == nil {
			break
		}
		freed += p.record.Bytes
	}
	return freed
}

// evictOldest deletes and returns the least recently used idle checkout. It returns nil if the idle
// checkouts fit in budget bytes.
func (s *Store) evictOldest(budget int64) *published {
	p, garbage, err := s.withdrawOldestIdle(budget)
	if p == nil {
		return nil
	}
	if err == nil {
		err = s.removeJob(garbage)
	}
	if err != nil {
		s.config.Log.Error("failed to remove a checkout", "key", p.key, "error", err)
	} else {
		s.config.Log.Info("removed an unused checkout", "key", p.key, "bytes", p.record.Bytes)
	}
	return p
}

// withdrawOldestIdle removes the least recently used idle checkout from the index and from ready/,
// which frees its key for a new clone. The caller deletes the garbage directory. oldest is nil if
// the idle checkouts fit in budget bytes.
func (s *Store) withdrawOldestIdle(budget int64) (oldest *published, garbage string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.recovered {
		return nil, "", nil
	}
	var total int64
	for _, p := range s.ready {
		if p.waiters > 0 || s.inUseLocked(p.key) {
			continue
		}
		total += p.record.Bytes
		if oldest == nil || p.idleSince.Before(oldest.idleSince) || p.idleSince.Equal(oldest.idleSince) && p.key < oldest.key {
			oldest = p
		}
	}
	if total <= budget {
		return nil, "", nil
	}
	delete(s.ready, oldest.key)
	garbage, err = s.withdraw(oldest.key)
	return oldest, garbage, err
}

// withdraw atomically moves a checkout from ready/ to jobs/ and returns its name there. If the
// caller does not delete it, the next Open does.
func (s *Store) withdraw(key string) (garbage string, err error) {
	garbage = "garbage-" + rand.Text()
	err = os.Rename(s.readyPath(key), filepath.Join(s.config.Root, jobsDir, garbage))
	if errors.Is(err, fs.ErrNotExist) {
		return garbage, nil
	}
	return garbage, err
}

// Progress describes a clone in progress.
type Progress struct {
	URL       string
	Revision  string
	Phase     string // one of the Phase constants
	Bytes     int64  // on disk so far
	StartedAt time.Time
	Waiters   int // number of Get calls waiting for it
}

// Progress returns the clones in progress, oldest first.
func (s *Store) Progress() []Progress {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []Progress
	for _, f := range s.flights {
		all = append(all, Progress{
			URL: f.job.remote.url, Revision: f.job.revision, Phase: *f.job.phase.Load(), Bytes: f.job.bytes.Load(),
			StartedAt: f.startedAt, Waiters: f.waiters,
		})
	}
	slices.SortFunc(all, func(a, b Progress) int {
		return cmp.Or(a.StartedAt.Compare(b.StartedAt), strings.Compare(a.URL, b.URL), strings.Compare(a.Revision, b.Revision))
	})
	return all
}
