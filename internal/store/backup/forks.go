package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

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

// purgeFork deletes the target's copy of a fork that the source has purged. The next copy of the parent ends the pin, so
// the fork could not be read any more.
func purgeFork(ctx context.Context, target records.Series, tombstone records.File) error {
	old, err := target.HighestFile(ctx)
	switch {
	case errors.Is(err, fs.ErrNotExist), old.Number > tombstone.Number:
		return nil
	case err != nil:
		return fmt.Errorf("reading the target: %w", err)
	case !old.Equal(tombstone): // so that an interruption leaves no record without its packs
		if err := target.Install(ctx, tombstone); err != nil {
			return err
		}
	}
	return target.Delete(ctx)
}
