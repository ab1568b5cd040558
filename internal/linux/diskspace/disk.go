package diskspace

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// TrimInterval is how often caches check the disk. kubelet checks its thresholds every 10 s.
const TrimInterval = time.Second

// Cache is content that can be fetched again.
type Cache interface {
	// Usage returns the bytes that are in use, and those that can be evicted.
	Usage() (inUse, idle int64)
	// EvictOldest returns false if nothing can be evicted.
	EvictOldest() bool
}

// Disk admits the concurrent writers of one process, and evicts its caches to make room. It is safe for
// concurrent use.
type Disk struct {
	Dir       string // any directory of the filesystem
	Threshold Threshold

	evictMu sync.Mutex // serializes evictions, which take seconds; taken before mu
	mu      sync.Mutex // guards the fields below, and Reservation.amount
	pending Amount     // the sum of all reservations
	caches  []Cache
}

// AddCache lets the disk evict from c.
func (d *Disk) AddCache(c Cache) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.caches = append(d.caches, c)
}

func (d *Disk) allCaches() (caches []Cache, idleBytes int64) {
	d.mu.Lock()
	caches = d.caches
	d.mu.Unlock()
	for _, c := range caches {
		_, idle := c.Usage()
		idleBytes += idle
	}
	return caches, idleBytes
}

// Available returns the bytes that a new mount could get, if all caches were evicted.
func (d *Disk) Available() int64 {
	_, idle := d.allCaches()
	state, _ := d.Threshold.Stat(d.Dir, Admission)
	return max(0, state.Room().Bytes+idle)
}

// Run evicts from the caches whenever others have filled the disk, until ctx is canceled.
func (d *Disk) Run(ctx context.Context) {
	for ticks := time.Tick(TrimInterval); ; {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
		}
		caches, _ := d.allCaches()
		d.evictMu.Lock()
		for ctx.Err() == nil && d.NewReservation().trySet(Admission, Amount{}) != nil && slices.ContainsFunc(caches, Cache.EvictOldest) {
		}
		d.evictMu.Unlock()
	}
}

// Reservation is space that a writer is about to use. Other writers count it as used, because statfs
// does not show it yet.
type Reservation struct {
	disk   *Disk
	amount Amount
}

// NewReservation returns an empty reservation. The caller must release it.
func (d *Disk) NewReservation() *Reservation { return &Reservation{disk: d} }

// Set replaces the reservation by what the caller has yet to write, and evicts from the caches if that
// makes it fit. Otherwise the error is a *FullError, and the reservation is unchanged.
func (r *Reservation) Set(class Class, need Amount) error {
	if r.trySet(class, need) == nil {
		return nil
	}
	r.disk.evictMu.Lock()
	defer r.disk.evictMu.Unlock()
	for {
		err := r.trySet(class, need)
		full, ok := errors.AsType[*FullError](err)
		// A request that cannot fit must not empty the caches at each of its retries.
		if caches, idle := r.disk.allCaches(); !ok || full.state.Room().Bytes+idle < need.Bytes || !slices.ContainsFunc(caches, Cache.EvictOldest) {
			return err
		}
	}
}

func (r *Reservation) trySet(class Class, need Amount) error {
	d := r.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	state, err := d.Threshold.Stat(d.Dir, class)
	if err != nil {
		return err
	}
	state.Free = state.Free.minus(d.pending.minus(r.amount))
	if err := state.Check(need); err != nil {
		return err
	}
	r.setLocked(need)
	return nil
}

func (r *Reservation) setLocked(a Amount) {
	r.disk.pending, r.amount = r.disk.pending.minus(r.amount).plus(a), a
}

// Commit calls allocate and releases the reservation in one step, so that no other writer counts the
// space twice. All of them wait for allocate.
func (r *Reservation) Commit(allocate func() error) error {
	r.disk.mu.Lock()
	defer r.disk.mu.Unlock()
	r.setLocked(Amount{})
	return allocate()
}

// Release empties the reservation.
func (r *Reservation) Release() { _ = r.Commit(func() error { return nil }) }
