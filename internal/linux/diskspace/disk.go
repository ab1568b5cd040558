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

	evictMu      sync.Mutex // serializes evictions, which take seconds; taken before mu
	mu           sync.Mutex // guards the fields below, and those of allocations and reservations
	pending      Amount     // the sum of all allocations
	caches       []Cache
	reservations map[string]*reservation // by Pod UID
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
		for ctx.Err() == nil && d.NewAllocation("").trySet(Admission, 0, Amount{}) != nil && slices.ContainsFunc(caches, Cache.EvictOldest) {
		}
		d.evictMu.Unlock()
	}
}

// Allocation is space that a writer is about to use. Other writers count it as used, because statfs
// does not show it yet.
type Allocation struct {
	disk   *Disk
	amount Amount
	from   *reservation // nil if the Pod has none
	drawn  int64        // the bytes that came from it
}

// NewAllocation returns an empty allocation for a Pod, whose UID may be "". The caller must release it.
func (d *Disk) NewAllocation(podUID string) *Allocation {
	d.mu.Lock()
	defer d.mu.Unlock()
	return &Allocation{disk: d, from: d.reservations[podUID]}
}

// Set replaces the allocation by what the caller has yet to write after the bytes that it has written, and evicts
// from the caches if that makes it fit. Otherwise the error is a *FullError, and the allocation is unchanged.
func (a *Allocation) Set(class Class, written int64, need Amount) error {
	if a.trySet(class, written, need) == nil {
		return nil
	}
	a.disk.evictMu.Lock()
	defer a.disk.evictMu.Unlock()
	for {
		err := a.trySet(class, written, need)
		full, ok := errors.AsType[*FullError](err)
		// A request that cannot fit must not empty the caches at each of its retries.
		if caches, idle := a.disk.allCaches(); !ok || full.state.Room().Bytes+idle < need.Bytes || !slices.ContainsFunc(caches, Cache.EvictOldest) {
			return err
		}
	}
}

func (a *Allocation) trySet(class Class, written int64, need Amount) error {
	d := a.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	var draw, credit int64
	if a.from != nil {
		lacking := max(0, written+need.Bytes-a.drawn)
		draw = min(lacking, a.from.balance)
		credit = draw
		if draw == lacking {
			class, credit = Writes, unlimited // only inodes, which are not reserved, can be short
		}
	}
	state, err := d.Threshold.Stat(d.Dir, class)
	if err != nil {
		return err
	}
	state.Free = state.Free.minus(d.pending.minus(a.amount)).plus(Amount{Bytes: credit})
	if err := state.Check(need); err != nil {
		return err
	}
	a.setLocked(need)
	if draw == 0 {
		return nil
	}
	a.drawn, a.from.lent = a.drawn+draw, a.from.lent+draw
	return a.from.resize(a.from.balance - draw)
}

func (a *Allocation) setLocked(amount Amount) {
	a.disk.pending, a.amount = a.disk.pending.minus(a.amount).plus(amount), amount
}

// endLocked empties the allocation, and returns freed bytes to the Pod's reservation as far as it lacks them.
func (a *Allocation) endLocked(freed int64) {
	a.setLocked(Amount{})
	if r := a.from; r != nil {
		r.lent, a.drawn = r.lent-a.drawn, 0
		_ = r.resize(r.balance + min(max(0, freed), r.missing())) // after an error, the next Reserve admits it again
	}
}

// Commit calls allocate, which may be nil, and empties the allocation in one step, so that no other writer counts
// the space twice. All of them wait for allocate. Unless that fails, the space stays in use.
func (a *Allocation) Commit(allocate func() error) (err error) {
	a.disk.mu.Lock()
	defer a.disk.mu.Unlock()
	used := func() int64 { return 0 }
	if a.from != nil {
		used = a.from.used
	}
	freed := used() // a reset can make a copy smaller
	if allocate != nil {
		err = allocate()
	}
	if err != nil {
		freed += a.drawn
	}
	a.endLocked(freed - used())
	return err
}

// Free calls remove, which deletes what the caller has written and further bytes of the Pod, and empties the
// allocation. What returns to the Pod's reservation is never free for other writers.
func (a *Allocation) Free(further int64, remove func() error) error {
	a.disk.mu.Lock()
	freed := a.drawn + further
	if a.from != nil {
		a.setLocked(Amount{Bytes: freed})
	}
	a.disk.mu.Unlock()
	err := remove()
	a.disk.mu.Lock()
	defer a.disk.mu.Unlock()
	a.endLocked(freed)
	return err
}

// Release empties the allocation. What the caller has written and not committed must be deleted.
func (a *Allocation) Release() { _ = a.Free(0, func() error { return nil }) }
