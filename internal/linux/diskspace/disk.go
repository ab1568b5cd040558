package diskspace

import (
	"context"
	"errors"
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

// allCaches returns the caches, and the bytes that evicting all their idle content would free.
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
	ticks := time.Tick(TrimInterval)
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
			d.trim(ctx)
		}
	}
}

// trim evicts until the whole margin is free again, or nothing is left to evict.
func (d *Disk) trim(ctx context.Context) {
	caches, _ := d.allCaches()
	d.evictMu.Lock()
	defer d.evictMu.Unlock()
	for ctx.Err() == nil && !d.HasRoom(0) {
		if !evictOne(caches) {
			return
		}
	}
}

// HasRoom reports whether a cache may take that many more bytes without evicting anything.
func (d *Disk) HasRoom(bytes int64) bool {
	a := d.NewAllocation("")
	defer a.Release()
	return a.trySet(Admission, 0, Amount{Bytes: bytes}) == nil
}

// evictOne evicts one entry from the first cache that has an idle one. It returns false if none has.
func evictOne(caches []Cache) bool {
	for _, cache := range caches {
		if cache.EvictOldest() {
			return true
		}
	}
	return false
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

// Set makes need the size of the allocation. need is what the caller has yet to write, and written is how many
// bytes it has written under this allocation so far. Set evicts from the caches if that makes need fit. Otherwise
// the error is a *FullError, and the allocation is unchanged.
func (a *Allocation) Set(class Class, written int64, need Amount) error {
	if err := a.trySet(class, written, need); err == nil {
		return nil
	}
	a.disk.evictMu.Lock()
	defer a.disk.evictMu.Unlock()
	for {
		err := a.trySet(class, written, need)
		full, isFull := errors.AsType[*FullError](err)
		if !isFull {
			return err
		}
		// A request that cannot fit must not empty the caches at each of its retries.
		caches, idle := a.disk.allCaches()
		fitsAfterEviction := full.state.Room().Bytes+idle >= need.Bytes
		if !fitsAfterEviction {
			return err
		}
		if !evictOne(caches) {
			return err
		}
	}
}

// trySet resizes the allocation to need, without evicting anything. It draws from the Pod's reservation first, and
// takes only the rest from the free space.
func (a *Allocation) trySet(class Class, written int64, need Amount) error {
	d := a.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	var draw int64   // the bytes to take from the reservation
	var credit int64 // the bytes to count as free because of that
	if a.from != nil {
		lacking := max(0, written+need.Bytes-a.drawn)
		draw = min(lacking, a.from.balance)
		credit = draw
		if draw == lacking {
			// The reservation covers all bytes. Only inodes, which are not reserved, can be short.
			class = Writes
			credit = unlimited
		}
	}
	state, err := d.Threshold.Stat(d.Dir, class)
	if err != nil {
		return err
	}
	pendingOfOthers := d.pending.minus(a.amount)
	state.Free = state.Free.minus(pendingOfOthers).plus(Amount{Bytes: credit})
	if err := state.Check(need); err != nil {
		return err
	}
	a.setLocked(need)
	if draw == 0 {
		return nil
	}
	a.drawn += draw
	a.from.lent += draw
	return a.from.resize(a.from.balance - draw)
}

func (a *Allocation) setLocked(amount Amount) {
	a.disk.pending = a.disk.pending.minus(a.amount).plus(amount)
	a.amount = amount
}

// endLocked empties the allocation. The freed bytes refill the Pod's reservation, up to its size.
func (a *Allocation) endLocked(freed int64) {
	a.setLocked(Amount{})
	r := a.from
	if r == nil {
		return
	}
	r.lent -= a.drawn
	a.drawn = 0
	refill := min(max(0, freed), r.missing())
	_ = r.resize(r.balance + refill) // after an error, the next Reserve admits it again
}

// usedByCopies returns the bytes of the Pod's copies, or 0 if the Pod has no reservation.
func (a *Allocation) usedByCopies() int64 {
	if a.from == nil {
		return 0
	}
	return a.from.used()
}

// Commit calls allocate, which may be nil, and empties the allocation in one step, so that no other writer counts
// the space twice. All of them wait for allocate. Unless that fails, the space stays in use.
func (a *Allocation) Commit(allocate func() error) (err error) {
	a.disk.mu.Lock()
	defer a.disk.mu.Unlock()
	usedBefore := a.usedByCopies()
	if allocate != nil {
		err = allocate()
	}
	freed := usedBefore - a.usedByCopies() // a reset can make a copy smaller
	if err != nil {
		freed += a.drawn
	}
	a.endLocked(freed)
	return err
}

// Free calls remove and empties the allocation. remove must delete what the caller has written, and may delete
// other files of the Pod, whose size is further. The space that returns to the Pod's reservation stays allocated
// meanwhile, so that no other writer can take it.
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
