package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// This file keeps the copy of a fork consistent with that of its parent, whose record must list the fork's pin.

func isTemporaryFork(r records.Record) bool { return r.IsFork() && r.Object.Temporary }

// CopyParent follows the [Copy] of a fork, and copies the fork's parent unless the target has the fork's pin. The
// parent may not have been selected, or may have been copied before the fork existed. No other copy of the parent may
// run meanwhile.
//
// Errors: those of Copy and of [FindBases].
func CopyParent(ctx context.Context, source, target storage.Storage, fork Directory) (Result, error) {
	head, err := fork.In(target).Head(ctx)
	if err != nil {
		return Result{}, fmt.Errorf("reading the target: %w", err)
	}
	if _, err := FindBases(ctx, fork.In(target), head); !errors.Is(err, checkpoints.ErrParentGone) {
		return Result{}, err
	}
	// A fork gets its pin after its directory, and loses it after its purge.
	if _, err := FindBases(ctx, fork.In(source), head); err != nil {
		current, _ := fork.In(source).Head(ctx)
		if hasNoFiles := current.Purged || !head.Newest().Exists(); hasNoFiles {
			return Result{}, nil
		}
		return Result{}, err
	}
	result, copyErr := Copy(ctx, source, target, Directory{Namespace: fork.Namespace, ID: head.Object.Parent.ID})
	if copyErr != nil && !errors.Is(copyErr, pack.ErrDamaged) {
		return result, fmt.Errorf("copying the fork's parent %s, without which its copy is unusable: %w", head.Object.Parent.Name, copyErr)
	}
	return result, copyErr
}

// WithForks adds the forks of each directory. A parent that is restored alone would end their pins, and with them the
// forks' files.
func WithForks(ctx context.Context, source storage.Storage, selected []Directory) []Directory {
	all := slices.Clone(selected)
	for _, d := range selected {
		head, _ := d.In(source).Head(ctx) // its copy reports an error
		for _, id := range slices.Sorted(maps.Keys(head.Forks())) {
			if fork := (Directory{Namespace: d.Namespace, ID: id}); !slices.Contains(all, fork) {
				all = append(all, fork)
			}
		}
	}
	return all
}
