package stored

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/node/store"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/records"
)

// The message of a mount has at most 512 bytes. These limits on its lists leave room for the remedies.
const maxFileList, maxPackList = 130, 60

// hasRecordedDamage reports whether a read has found damaged files in the newest checkpoint or in its base layers.
func hasRecordedDamage(r records.Record) bool {
	return r.Damage.Count > 0 && r.Damage.Checkpoint == r.Newest().Number
}

// considerDamage refuses a checkpoint whose recorded damage has not been repaired, unless takeover accepts the loss. A
// Pod that waits for a repair therefore takes no lock, and does not read the whole checkpoint at each attempt.
func (o *Offer) considerDamage(ctx context.Context, takeover string) error {
	if !o.checkpoint.Exists() || !hasRecordedDamage(o.record) {
		return nil
	}
	files, err := checkpoints.DamagedFiles(ctx, o.store.series(o.writer), o.record)
	if err != nil || files.Count == 0 {
		return err
	}
	if takeover != o.record.Damage.Name() {
		return o.refuseDamage(ctx)
	}
	o.takeover = takeover
	o.skipsDamage = true
	o.checkpoint, err = o.newestReadable(ctx)
	return err
}

// newestReadable returns the newest checkpoint whose root directory can be read, or the zero value if there is none.
func (o *Offer) newestReadable(ctx context.Context) (records.Checkpoint, error) {
	opened, err := o.openCheckpoint(ctx, o.record.Newest().Number)
	if err != nil {
		return records.Checkpoint{}, err
	}
	defer opened.Close()
	for _, candidate := range slices.Backward(o.record.Checkpoints) {
		// All checkpoints of a record have their chunks in the same packs.
		err := layer.CheckRoot(ctx, layer.Tree{Chunks: opened.Changes.Chunks, Root: candidate.Root})
		if !errors.Is(err, layer.ErrDamaged) {
			return candidate, err
		}
	}
	return records.Checkpoint{}, nil
}

// recordDamage finds all damaged files after a restore has met one, commits them, and returns the refusal. It requires
// the lock.
func (o *Offer) recordDamage(ctx context.Context, cause error) error {
	series := o.store.series(o.writer)
	report, err := checkpoints.Check(ctx, checkpoints.Ref{Series: series})
	if err != nil {
		return fmt.Errorf("checking the damaged workspace %s: %w", o.writer.Workspace.Name, err)
	}
	recorded, err := checkpoints.RecordCheck(ctx, series, report)
	if err != nil {
		return fmt.Errorf("recording the damage of the workspace %s: %w", o.writer.Workspace.Name, err)
	}
	o.record = recorded
	// Every chunk can have its digest although no save can have written the tree.
	if report.Newest().Count == 0 {
		return refusal("the workspace %s cannot be restored: %v: see \"A damaged workspace\" in the documentation", o.writer.Workspace.Name, cause)
	}
	return o.refuseDamage(ctx)
}

// refuseDamage returns the refusal of the recorded damage, with both remedies.
func (o *Offer) refuseDamage(ctx context.Context) error {
	readable, err := o.newestReadable(ctx)
	if err != nil {
		return err
	}
	damage := o.record.Damage
	what := "damaged files in the store: " + list(damage.Files, damage.Count, maxFileList)
	outcome := "without those files"
	if readable.Number != o.record.Newest().Number {
		what = "a damaged last checkpoint"
		outcome = "from the bare base"
		if readable.Exists() {
			outcome = "from the checkpoint of " + readable.SavedAt.UTC().Format(time.RFC3339)
		}
	}
	packs := "its packs"
	if len(damage.Packs) > 0 {
		packs = list(damage.Packs, int64(len(damage.Packs)), maxPackList)
	}
	return refusal("the workspace %s has %s. Restore %s from a backup, or set spec.acceptDamage to %s to continue %s",
		o.writer.Workspace.Name, what, packs, damage.Name(), outcome)
}

// list joins the first of total names, as far as they fit into about maxBytes.
func list(names []string, total int64, maxBytes int) string {
	var listed []string
	for _, name := range names {
		maxBytes -= len(name) + len(", ")
		if maxBytes < 0 && len(listed) > 0 {
			break
		}
		listed = append(listed, name)
	}
	text := strings.Join(listed, ", ")
	if more := total - int64(len(listed)); more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

func refusal(format string, args ...any) error {
	return errors.Join(store.ErrDamaged, &grant.Refusal{Code: grant.CodeWorkspaceRefused, Message: fmt.Sprintf(format, args...)})
}
