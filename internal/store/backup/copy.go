package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

var (
	// ErrWouldLose means that the target was left as it is, because it may have files that the source has lost.
	ErrWouldLose = errors.New("the target was left as it is, because it may have files that the source lacks")
	// ErrGone means that the source has no such directory, or has purged it. The target was left as it is.
	ErrGone = errors.New("the source no longer has it")
	// ErrTemporaryFork means that the directory belongs to a temporary fork, and was not copied.
	ErrTemporaryFork = errors.New("temporary forks are not copied")

	errPruned = errors.New("the source keeps pruning packs before they are copied")
)

// maxAttempts limits how often Copy starts again because of a prune, or of a late record in the target.
// It keeps what it has copied.
const maxAttempts = 20

// Result is what has been changed in the target.
type Result struct {
	// Record is the number of the target's new head, or 0 if that has not changed.
	Record       int64
	Packs, Bytes int64
	// IsFork is true if the directory is that of a fork, even if nothing has changed.
	IsFork bool
}

// HasChanged reports whether anything was written to the target.
func (r Result) HasChanged() bool { return r.Record > 0 || r.Packs > 0 }

// Copy gives the target the head that a directory has in the source, with its packs. It verifies each pack that it
// copies, writes the record last, and only then deletes the packs that the record no longer lists. So the target has
// the old state or the new one, whenever it is interrupted. It never changes the source, where saves may be running. The
// copy of a fork is usable only after [CopyParent].
//
// Errors: ErrWouldLose; ErrGone; ErrTemporaryFork; pack.ErrDamaged if it has copied as much as is intact; those of
// records.Series.Head for the source; and those of the storages.
func Copy(ctx context.Context, source, target storage.Storage, d Directory) (Result, error) {
	source = ReadOnly(source)
	if d.Recovered != "" {
		workspace, _ := BestRecord(ctx, d.Enclosing().In(source)) // its own copy reports the error
		if isTemporaryFork(workspace) {
			return Result{}, ErrTemporaryFork
		}
	}
	c := copier{
		transfer:  transfer{source: d.In(source), target: d.In(target)},
		targetRef: checkpoints.Ref{Series: d.Enclosing().In(target), Recovered: d.Recovered},
		sourceRef: checkpoints.Ref{Series: d.Enclosing().In(source), Recovered: d.Recovered},
		intact:    map[string]bool{},
	}
	var err error
	for range maxAttempts {
		err = c.try(ctx)
		if !errors.Is(err, errPruned) && !errors.Is(err, records.ErrConflict) {
			break
		}
	}
	return c.result, err
}

type copier struct {
	transfer
	sourceRef, targetRef checkpoints.Ref
	intact               map[string]bool // the names of the packs that were fetched and verified
}

func (c *copier) try(ctx context.Context) error {
	next, err := c.readSource(ctx)
	if err != nil {
		return err
	}
	old, isCurrent, err := c.readTarget(ctx, next)
	if err != nil {
		return err
	}
	if err := c.checkNoLaterSaves(ctx, next.Record); err != nil {
		return err
	}
	fetched, damaged, err := c.fetchMissing(ctx, next.Record)
	if err != nil {
		return err
	}
	dropsPacks := slices.ContainsFunc(old.AllPacks(), func(p pack.Pack) bool { return !hasPack(next.AllPacks(), p.Name) })
	isSuspect := len(damaged) > 0 || next.Damage.Exists()
	hasMuchToLose := dropsPacks || len(damaged) > 0
	replacesState := old.Number > 0 && !isCurrent
	if replacesState && isSuspect && hasMuchToLose {
		if err := c.checkNewest(ctx); err != nil {
			return err
		}
	}
	if err := storage.ForEach(fetched, func(p pack.Pack) error { return c.place(ctx, p) }); err != nil {
		return err
	}
	if isCurrent { // an earlier run may have been interrupted, or a request of it may have come late
		err = c.target.DeleteReplaced(ctx, next.Record)
	} else {
		err = c.install(ctx, next)
	}
	if err != nil {
		return err
	}
	if err := c.deleteIncoming(ctx, next.Record, damaged); err != nil {
		return err
	}
	return describeDamage(next.Record, damaged)
}

// deleteIncoming keeps the damaged packs among the incoming ones. The next copy then verifies them again, and so reports
// the damage until it is repaired, even if no record lists it.
func (c *copier) deleteIncoming(ctx context.Context, head records.Record, damaged []string) error {
	if len(damaged) == 0 {
		return c.target.DeleteIncoming(ctx, head)
	}
	return c.target.DeleteOldIncoming(ctx, head, damaged...)
}

func (c *copier) install(ctx context.Context, next records.File) error {
	if err := c.target.Install(ctx, next); err != nil {
		return err
	}
	c.result.Record = next.Number
	return nil
}

func (c *copier) readSource(ctx context.Context) (records.File, error) {
	head, err := BestRecord(ctx, c.source) // which also notices that the highest record is lost
	c.result.IsFork = head.IsFork()
	if isTemporaryFork(head) && !head.Purged {
		return records.File{}, ErrTemporaryFork
	}
	var next records.File
	if err == nil {
		next, err = c.source.HighestFile(ctx)
	}
	if errors.Is(err, fs.ErrNotExist) || next.Purged {
		return records.File{}, ErrGone
	}
	return next, err
}

// readTarget returns the target's newest intact record, if next may replace it, and reports whether that is next.
func (c *copier) readTarget(ctx context.Context, next records.File) (_ records.Record, isCurrent bool, _ error) {
	highest, err := c.target.HighestFile(ctx)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return records.Record{}, false, nil
	case errors.Is(err, records.ErrDamaged):
		old, err := c.readDamagedTarget(ctx, next.Record)
		return old, false, err
	case err != nil:
		return records.Record{}, false, fmt.Errorf("reading the target: %w", err)
	case highest.Equal(next):
		return highest.Record, true, nil
	}
	return highest.Record, false, checkSuccession(highest.Record, next.Record)
}

func (c *copier) readDamagedTarget(ctx context.Context, next records.Record) (records.Record, error) {
	number, err := c.target.Number(ctx)
	if err != nil {
		return records.Record{}, err
	}
	if number > next.Number {
		return records.Record{}, fmt.Errorf("%w: its damaged record %d is newer than the source's record %d", ErrWouldLose, number, next.Number)
	}
	old, err := c.target.NewestReadable(ctx)
	if errors.Is(err, records.ErrDamaged) {
		return records.Record{}, nil
	}
	if err != nil {
		return records.Record{}, fmt.Errorf("reading the target: %w", err)
	}
	return old, checkSuccession(old, next)
}

// checkSuccession returns ErrWouldLose unless next has followed old by saves, thinning and drops, as far as the two show.
func checkSuccession(old, next records.Record) error {
	if old.Purged {
		return fmt.Errorf("%w: it has purged the directory", ErrWouldLose)
	}
	if old.Number >= next.Number {
		return fmt.Errorf("%w: its record %d is not older than the source's record %d", ErrWouldLose, old.Number, next.Number)
	}
	for _, c := range next.Checkpoints {
		isSame := func(other records.Checkpoint) bool { return other.Number == c.Number && other.Root == c.Root }
		if c.Number <= old.Number && !slices.ContainsFunc(old.Checkpoints, isSame) {
			return fmt.Errorf("%w: the source has been rolled back, and has saved another checkpoint %d", ErrWouldLose, c.Number)
		}
	}
	if old.Newest().Number > next.Newest().Number {
		return fmt.Errorf("%w: the source has been rolled back to before the checkpoint %d", ErrWouldLose, old.Newest().Number)
	}
	if skips(next, old) {
		return fmt.Errorf("%w: the source has been rolled back, and has continued without the checkpoint %d", ErrWouldLose, old.Newest().Number)
	}
	for _, t := range next.Takeovers {
		if t.Number > old.Number && t.Damage.Exists() {
			return fmt.Errorf("%w: the source has continued without %d damaged files", ErrWouldLose, t.Damage.Count)
		}
	}
	return nil
}

// skips reports whether next has a checkpoint that was added after old, but on top of an earlier state than that of old.
// That next lacks a checkpoint of old means nothing, because any of them can be thinned out or dropped.
func skips(next, old records.Record) bool {
	return slices.ContainsFunc(next.Checkpoints, func(c records.Checkpoint) bool {
		isFirstAfterOld := c.Number > old.Number && c.Previous <= old.Number
		return isFirstAfterOld && c.Previous != old.Newest().Number
	})
}

// checkNoLaterSaves returns ErrWouldLose if the target has the packs of saves after next, and has lost their records.
// Beside those, next would be no valid head.
func (c *copier) checkNoLaterSaves(ctx context.Context, next records.Record) error {
	lost, err := c.target.LostAfter(ctx, next)
	if err != nil {
		return fmt.Errorf("reading the target: %w", err)
	}
	if lost > 0 {
		return fmt.Errorf("%w: its lost record %d is newer than the source's record %d", ErrWouldLose, lost, next.Number)
	}
	return nil
}

// fetchMissing fetches the packs of r that the target lacks. It returns those to place, and the names of those that are
// damaged or missing in the source. A damaged pack still has intact chunks, but never replaces one of the target.
func (c *copier) fetchMissing(ctx context.Context, r records.Record) (fetched []pack.Pack, damaged []string, _ error) {
	present, err := sizesIn(ctx, c.target.Packs())
	if err != nil {
		return nil, nil, err
	}
	missing, err := c.findMissing(ctx, r, present)
	if err != nil {
		return nil, nil, err
	}
	if err := c.fetchAll(ctx, missing); err != nil {
		return nil, nil, err
	}
	for _, p := range missing {
		if c.intact[p.Name] {
			fetched = append(fetched, p)
			continue
		}
		if err := c.checkIsListed(ctx, p); err != nil {
			return nil, nil, err
		}
		damaged = append(damaged, p.Name)
		incoming, err := sizesIn(ctx, c.target.Incoming())
		if err != nil {
			return nil, nil, err
		}
		_, isPresent := present[p.Name]
		if _, exists := incoming[p.Name]; exists && !isPresent {
			fetched = append(fetched, p)
		}
	}
	return fetched, damaged, nil
}

// findMissing returns the packs of r of which the target has no good copy. present has the sizes of its files.
func (c *copier) findMissing(ctx context.Context, r records.Record, present map[string]int64) (missing []pack.Pack, _ error) {
	incoming, err := sizesIn(ctx, c.target.Incoming())
	if err != nil {
		return nil, err
	}
	for _, p := range r.AllPacks() {
		size, isPresent := present[p.Name]
		isGood := isPresent && size == p.Size
		_, isIncoming := incoming[p.Name]
		mayBeDamaged := p.Damaged || isIncoming // an earlier run may have copied the damage
		if isGood && mayBeDamaged {
			if isGood, err = verify(ctx, c.target.Packs(), p); err != nil {
				return nil, err
			}
		}
		if !isGood {
			missing = append(missing, p)
		}
	}
	return missing, nil
}

// fetchAll fetches the packs that no earlier attempt has found intact, and adds the results to c.intact.
func (c *copier) fetchAll(ctx context.Context, packs []pack.Pack) error {
	needed := slices.DeleteFunc(slices.Clone(packs), func(p pack.Pack) bool { return c.intact[p.Name] })
	return storage.ForEach(needed, func(p pack.Pack) error {
		isIntact, err := c.fetch(ctx, p)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.intact[p.Name] = isIntact
		return err
	})
}

// checkIsListed returns errPruned if the source no longer needs a pack, so that its absence is no damage.
func (c *copier) checkIsListed(ctx context.Context, p pack.Pack) error {
	head, err := c.readSource(ctx)
	if err == nil && !hasPack(head.AllPacks(), p.Name) {
		return errPruned
	}
	return err
}

// checkNewest returns ErrWouldLose if the source's newest checkpoint has more damaged files than the target's. Other
// damage must not keep new work out of the target.
func (c *copier) checkNewest(ctx context.Context) error {
	source, err := checkpoints.Check(ctx, c.sourceRef)
	if err != nil {
		return fmt.Errorf("checking the source: %w", err)
	}
	if source.Newest().Count == 0 {
		return nil
	}
	target, err := checkpoints.Check(ctx, c.targetRef)
	if err != nil {
		return fmt.Errorf("checking the target: %w", err)
	}
	if source.Newest().Count > target.Newest().Count {
		return fmt.Errorf("%w: %w", ErrWouldLose, pack.ErrDamaged)
	}
	return nil
}

func describeDamage(r records.Record, damagedPacks []string) error {
	switch {
	case len(damagedPacks) > 0:
		return fmt.Errorf("%w: the source has no intact copy of %s", pack.ErrDamaged, describePacks(damagedPacks))
	case r.Damage.Exists():
		return fmt.Errorf("%w: the source's record says so", pack.ErrDamaged)
	}
	return nil
}
