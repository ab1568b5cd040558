package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/controller/access"
	"github.com/datalayer/node-mounts/internal/controller/indexmemory"
	"github.com/datalayer/node-mounts/internal/controller/workers"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// This file changes the pins that forks hold on their parent (docs/design/store.md#forks).

// pinChange is one caller's change of a record's pins. After an error, apply must have changed nothing.
type pinChange struct {
	apply  func(*records.Record) error
	result chan error
	// expected is the number of the head that the caller has read, or 0.
	expected int64
}

// pinChanges collects the changes that wait for a commit to their directory. Many forks of one workspace start and end
// together, and their own commits would conflict with each other, and with the saves of the parent.
type pinChanges struct {
	mu sync.Mutex // guards waiting
	// waiting contains the path of each directory for which a goroutine is committing.
	waiting map[string][]pinChange
}

// add queues a change, and reports whether the caller must start the goroutine for its directory.
func (p *pinChanges) add(dir string, change pinChange) (isFirst bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.waiting == nil {
		p.waiting = map[string][]pinChange{}
	}
	others, isRunning := p.waiting[dir]
	p.waiting[dir] = append(others, change)
	return !isRunning
}

// take returns the changes for the next commit. If there are none, the goroutine must end.
func (p *pinChanges) take(dir string) []pinChange {
	p.mu.Lock()
	defer p.mu.Unlock()
	batch := p.waiting[dir]
	p.waiting[dir] = nil
	if len(batch) == 0 {
		delete(p.waiting, dir)
	}
	return batch
}

// changePins commits a change of the pins of a fork's parent, together with those of concurrent calls.
func (c *Catalog) changePins(ctx context.Context, namespace string, parent records.Parent, expected int64, apply func(*records.Record) error) error {
	series := c.Series(namespace, parent.ID)
	change := pinChange{apply: apply, result: make(chan error, 1), expected: expected}
	if isFirst := c.pinChanges.add(series.Dir, change); isFirst {
		go func() {
			for batch := c.pinChanges.take(series.Dir); len(batch) > 0; batch = c.pinChanges.take(series.Dir) {
				c.commitPins(context.WithoutCancel(ctx), namespace, parent, batch) // later batches outlive this call
			}
		}()
	}
	return <-change.result
}

func (c *Catalog) commitPins(ctx context.Context, namespace string, parent records.Parent, batch []pinChange) {
	refusals := make([]error, len(batch))
	hasChanged := false
	_, commitErr := c.Series(namespace, parent.ID).Expecting(batch[len(batch)-1].expected).Update(ctx, func(head *records.Record) error {
		before := head.Forks()
		for i, change := range batch {
			refusals[i] = change.apply(head)
		}
		if maps.Equal(before, head.Forks()) {
			return records.ErrUnchanged
		}
		hasChanged = true
		return nil
	})
	// The parent lists its forks, and its deletion or its purge may be waiting for them.
	switch {
	case !hasChanged:
	case c.Summary(records.KindWorkspace, namespace, parent.Name).StoreID == parent.ID:
		c.RequestWorkspace(workers.Request(namespace, parent.Name))
	default:
		c.RequestRetention(namespace, parent.ID)
	}
	for i, change := range batch {
		if commitErr != nil {
			refusals[i] = commitErr
		}
		change.result <- refusals[i]
	}
}

// PinForFork makes a parent keep its checkpoint until the fork is purged. The fork's directory must exist, or else
// [Catalog.EndedForks] would end the pin. It can be repeated. expected is the number of the parent's head, or 0 if the caller
// has not read that. Errors are those of [PinProblem].
func (c *Catalog) PinForFork(ctx context.Context, fork *v1alpha1.Workspace, parent records.Parent, expected int64) error {
	pin := records.Pin{Checkpoint: parent.Checkpoint, Forks: map[string]string{fork.Status.StoreID: fork.Name}}
	err := c.changePins(ctx, fork.Namespace, parent, expected, func(head *records.Record) error {
		if head.Generation != c.StoreGeneration { // see records.Record.ContinueFrom
			c.RequestWorkspace(workers.Request(fork.Namespace, parent.Name))
			return access.Problemf(v1alpha1.ReasonInProgress, "waiting for the Workspace %s to continue in the replaced store", parent.Name)
		}
		return c.AddPin(ctx, c.Series(fork.Namespace, parent.ID), head, pin, parent.Root)
	})
	return PinProblem(parent.Name, err)
}

// UnpinForFork ends the pin of a purged directory, if that was a fork. It can be repeated.
func (c *Catalog) UnpinForFork(ctx context.Context, purged Directory) error {
	if !purged.Head.IsFork() {
		return nil
	}
	err := c.changePins(ctx, purged.Namespace, purged.Head.Object.Parent, 0, func(head *records.Record) error {
		head.RemoveFork(purged.ID)
		return nil
	})
	if err != nil && !IsLost(err) && !IsUnreadable(err) { // EndedForks covers a parent that is restored later
		return fmt.Errorf("unpinning the checkpoint of the fork's parent: %w", err)
	}
	return nil
}

// EndedForks returns the IDs of the forks that a head lists although their directories are purged or absent, as after the
// restore of a backup. A fork that only lacks its object keeps its pin. It makes no request for a fork whose object exists.
func (c *Catalog) EndedForks(ctx context.Context, namespace string, head records.Record) (ended []string, _ error) {
	for id, name := range head.Forks() {
		if fork := c.Summary(records.KindWorkspace, namespace, name); fork.StoreID == id || NewID(fork) == id {
			continue
		}
		dir, err := c.Read(ctx, namespace, id)
		if err != nil {
			return nil, err
		}
		if dir.State == Absent || dir.State == Purged {
			ended = append(ended, id)
		}
	}
	return ended, nil
}

// AddPin adds a pin to head, unless that would exceed a limit. root is zero, or must be that of the checkpoint. After an
// error, head is unchanged.
func (c *Catalog) AddPin(ctx context.Context, series records.Series, head *records.Record, pin records.Pin, root pack.Digest) error {
	next := *head
	if err := next.AddPin(pin, root); err != nil {
		return err
	}
	if isNewlyPinned := len(next.Pins) > len(head.Pins); isNewlyPinned {
		if err := c.CheckPins(ctx, series, next); err != nil {
			return err
		}
	}
	*head = next
	return nil
}

// CheckPins returns records.ErrPinLimit unless the pinned checkpoints of a record fit its history's budget.
func (c *Catalog) CheckPins(ctx context.Context, series records.Series, proposed records.Record) error {
	if !checkpoints.MustMeasurePins(proposed) { // the usual fork waits for no other reader's memory
		return nil
	}
	release, err := c.IndexMemory.Acquire(proposed)
	if err != nil {
		return err
	}
	defer release()
	return checkpoints.CheckPins(ctx, series, proposed)
}

// PinProblem converts an error of finding, pinning or copying a checkpoint of the named workspace to an *access.Problem. It
// returns nil and records.ErrConflict unchanged.
func PinProblem(workspace string, err error) error {
	var reason string
	switch {
	case errors.Is(err, records.ErrNoCheckpoint):
		reason = v1alpha1.ReasonCheckpointNotFound
	case errors.Is(err, records.ErrPinLimit), errors.Is(err, indexmemory.ErrTooLarge):
		reason = v1alpha1.ReasonLimitExceeded
	case errors.Is(err, indexmemory.ErrBusy):
		reason = v1alpha1.ReasonInProgress
	case errors.Is(err, pack.ErrDamaged):
		reason = v1alpha1.ReasonDamaged
	case IsLost(err):
		reason = v1alpha1.ReasonWorkspaceRefused
	default:
		return StoreProblem("keeping a checkpoint of the Workspace "+workspace, err)
	}
	return access.Problemf(reason, "in the Workspace %s, %v", workspace, err)
}

// ForkNames returns the sorted names of a head's forks, within the limits of a status.
func ForkNames(head records.Record) (names []string) {
	for id, name := range head.Forks() {
		names = append(names, Truncate(cmp.Or(name, id)))
	}
	slices.Sort(names)
	return names[:min(len(names), records.MaxForks)]
}
