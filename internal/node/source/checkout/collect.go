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

// loadExisting is the store's first act: rubbish of work that was killed goes, and so does
// what cannot be believed. What was published in another boot may have lost its last
// bytes with the power; to publish without waiting for the disk is worth a clone
// after a reboot. Here all of it is only put aside: after a reboot it may be millions of
// files, and the agent serves nobody until the store is open.
func (s *Store) loadExisting() error {
	jobs, err := os.Open(filepath.Join(s.config.Root, jobsDir))
	if err != nil {
		return storageError("look for unfinished checkouts", err)
	}
	defer jobs.Close()
	garbage, err := jobs.Readdirnames(-1)
	if err != nil {
		return storageError("look for unfinished checkouts", err)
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
			s.config.Log.Info("removing a checkout of another boot, or one that cannot be read", "key", f.Name())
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

// removeGarbage removes what sweep has put aside. What cannot be removed is tried again at the
// next start.
func (s *Store) removeGarbage(garbage []string) {
	for _, name := range garbage {
		if s.ctx.Err() != nil {
			return
		}
		s.config.Log.Info("removing an unfinished checkout, or an outdated one", "folder", name)
		if err := panics.CatchAndLog(s.config.Log, func() error { return s.removeJob(name) }); err != nil {
			s.config.Log.Error("what is left of a checkout cannot be removed", "folder", name, "error", err)
		}
	}
}

// Recover tells the store after a start which uses stand: the key of the checkout of
// each. It returns the uses whose checkout is not there any more, in order. From now
// on checkouts that nobody uses may go.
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

// CollectGarbage removes the checkouts that nobody uses and that were used longest ago,
// until those that are left fit the budget. It returns the bytes it has freed.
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

// evictOldest removes the checkout that should go next, and returns it. It is nil when none
// should.
func (s *Store) evictOldest(budget int64) *published {
	p, garbage, err := s.withdrawOldestIdle(budget)
	if p == nil {
		return nil
	}
	if err == nil {
		err = s.removeJob(garbage)
	}
	if err != nil {
		s.config.Log.Error("a checkout cannot be removed", "key", p.key, "error", err)
	} else {
		s.config.Log.Info("removed a checkout that nobody uses", "key", p.key, "bytes", p.record.Bytes)
	}
	return p
}

// withdrawOldestIdle takes the checkout out of the store that should go next: nobody finds it
// from then on, and its name is free for another clone. It is nil when none should.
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

// withdraw takes a checkout out of the store in one step; what it returns is rubbish
// among the jobs, which the next start removes if nobody does before.
func (s *Store) withdraw(key string) (garbage string, err error) {
	garbage = "gone-" + rand.Text()
	err = os.Rename(s.readyPath(key), filepath.Join(s.config.Root, jobsDir, garbage))
	if errors.Is(err, fs.ErrNotExist) {
		return garbage, nil
	}
	return garbage, err
}

// Progress is one clone that is under way.
type Progress struct {
	URL       string
	Revision  string
	Phase     string // one of the Phase constants
	Bytes     int64  // on disk so far
	StartedAt time.Time
	Waiters   int // callers
}

// Progress lists the clones that are under way, the oldest first.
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
