package storecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// copyRun is one run of `store copy`.
type copyRun struct {
	repair, noFence bool

	source, target storage.Storage
	selection      selection
	out            io.Writer
}

func newCopy(open BucketOpener) *cobra.Command {
	var c copyRun
	cmd := &cobra.Command{
		Use:   "copy STORE TARGET [NAMESPACE[/NAME]]",
		Short: "Copy a store while it is in use, or restore or repair one from a backup",
		Long: `copy brings TARGET, a directory or a bucket, up to date with STORE. It transfers only new packs, and
verifies them. After an interruption, run it again. Until then, TARGET has the old state or the new
one. A bucket as TARGET must first pass the same probe of conditional writes as a cluster's store.

It leaves a workspace in TARGET as it is if that is newer, or has files that STORE has lost to
damage or a rollback. It then goes on with the others, and exits with 3. It copies a fork together
with its parent, and only lists temporary forks. It warns if TARGET has another directory for a
copied workspace's name and owner, and keeps both.`,
		Example: `  node-mounts store copy s3://my-bucket/store gs://new-bucket/store
  node-mounts store copy /backup/2026-01-31 /store team-a/ada/app
  node-mounts store copy /backup/2026-01-31 /store team-a/ada/app --repair`,
		Args: cmdline.ArgsBetween(2, 3, "a STORE and a TARGET"),
		RunE: withStore(open, func(cmd *cobra.Command, from location, args []string) error {
			to, err := open.locate(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			defer to.close()
			c.out = cmd.OutOrStdout()
			c.selection = parseSelection(args[1:])
			return c.run(cmd.Context(), from, to)
		}),
	}
	cmd.Flags().BoolVar(&c.repair, "repair", false, "only replace the damaged packs of TARGET with their intact copies in STORE")
	c.addFenceFlag(cmd)
	return cmd
}

func (c *copyRun) addFenceFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&c.noFence, "no-fence", false, "write to a bucket that ignores conditional writes; safe only for a backup that nothing else writes meanwhile")
}

func (c *copyRun) run(ctx context.Context, from, to location) error {
	selected, err := c.prepare(ctx, from, to)
	if err != nil {
		return err
	}
	if c.repair {
		return c.repairAll(ctx, selected)
	}
	_, err = c.copyAll(ctx, selected)
	return errors.Join(err, c.reportDuplicates(ctx, selected), from.checkComplete(ctx, c.selection))
}

// prepare checks both locations, sets their storages, and returns the selected directories.
func (c *copyRun) prepare(ctx context.Context, from, to location) (selected []backup.Directory, err error) {
	if c.source, err = from.read(ctx); err != nil {
		return nil, err
	}
	if err := checkTarget(ctx, from, to); err != nil {
		return nil, err
	}
	c.target = to.storage()
	selectedIn := c.source
	if c.repair {
		selectedIn = c.target
	}
	if selected, err = c.selection.require(ctx, selectedIn); err != nil {
		return nil, err
	}
	if c.selection.name != "" && !c.repair {
		selected = backup.WithForks(ctx, c.source, selected)
	}
	return selected, c.prepareTarget(ctx, from, to)
}

// checkTarget returns an error if the target is a shared volume, or if writing to it would change the source.
func checkTarget(ctx context.Context, from, to location) error {
	if !to.isBucket() {
		return errors.Join(from.checkOutside(to.dir), to.checkNotVolume(ctx))
	}
	if err := to.checkNotVolume(ctx); err != nil {
		return err
	}
	return checkBucketsApart(ctx, from, to)
}

// prepareTarget probes a bucket, or creates a directory.
func (c *copyRun) prepareTarget(ctx context.Context, from, to location) error {
	if to.isBucket() {
		return c.probe(ctx, to)
	}
	if err := os.MkdirAll(to.dir, 0o700); err != nil {
		return fmt.Errorf("create the target: %w", err)
	}
	if from.isBucket() {
		return nil
	}
	return to.checkOutside(from.dir)
}

// probe keeps the copy from overwriting a record that a node commits at the same time. No cluster accepts a server that
// cannot fence, but one may use this bucket through another API or address that can.
func (c *copyRun) probe(ctx context.Context, to location) error {
	if c.noFence {
		return nil
	}
	err := to.bucket.Probe(ctx)
	if err == nil {
		return nil
	}
	hint := "a TARGET needs the rights to list, read, create and delete objects"
	if errors.Is(err, storage.ErrCannotFence) {
		hint = "pass --no-fence if this is a backup that no cluster uses, and that only one command writes at a time"
	}
	return cmdline.WithHint(fmt.Errorf("nothing was copied to %s: %w", to, err), hint)
}

// transferred is what has changed in the target's directory with this name.
type transferred struct {
	backup.Result
	name string
}

// copyAll reports whether the target now contains every directory, if only with the damage that it has in the source.
func (c *copyRun) copyAll(ctx context.Context, selected []backup.Directory) (isComplete bool, _ error) {
	copyOne := func(ctx context.Context, d backup.Directory) (transferred, error) {
		result, err := backup.Copy(ctx, c.source, c.target, d)
		if errors.Is(err, backup.ErrGone) {
			return transferred{}, nil
		}
		if wasUpToDate := !result.HasChanged() && err == nil; wasUpToDate && !result.IsFork {
			return transferred{}, nil
		}
		return transferred{Result: result, name: nameIn(ctx, c.source, d)}, err
	}
	failed := directoryErrors{out: c.out}
	isComplete = true
	report := func(copied transferred, err error) (isInTarget bool) {
		if copied.HasChanged() {
			fmt.Fprintf(c.out, "%s: copied %s\n", copied.name, describeTransfer(copied.Result))
		}
		failed.add(copied.name, explainFullTarget(err))
		isInTarget = err == nil || errors.Is(err, pack.ErrDamaged)
		isComplete = isComplete && isInTarget
		return isInTarget
	}
	var forks []backup.Directory
	for d, copied := range eachWithProgress(ctx, "copying", selected, copyOne) {
		switch {
		case ctx.Err() != nil:
			return false, context.Cause(ctx)
		case errors.Is(copied.Err, backup.ErrTemporaryFork):
			fmt.Fprintf(c.out, "%s: skipped, because it is a temporary fork\n", copied.Value.name)
		case report(copied.Value, copied.Err) && copied.Value.IsFork:
			forks = append(forks, d)
		}
	}
	for _, fork := range forks {
		result, err := backup.CopyParent(ctx, c.source, c.target, fork)
		if ctx.Err() != nil {
			return false, context.Cause(ctx)
		}
		if result.HasChanged() || err != nil {
			report(transferred{Result: result, name: "the parent of " + nameIn(ctx, c.source, fork)}, err)
		}
	}
	return isComplete, failed.err("could not be copied intact")
}

func (c *copyRun) repairAll(ctx context.Context, selected []backup.Directory) error {
	repairOne := func(ctx context.Context, d backup.Directory) (transferred, error) {
		result, err := backup.Repair(ctx, c.source, c.target, d)
		return transferred{Result: result, name: nameIn(ctx, c.target, d)}, err
	}
	failed := directoryErrors{out: c.out}
	for _, repaired := range eachWithProgress(ctx, "repairing", selected, repairOne) {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if repaired.Value.Packs > 0 {
			fmt.Fprintf(c.out, "%s: replaced %s\n", repaired.Value.name, describeTransfer(repaired.Value.Result))
		}
		failed.add(repaired.Value.name, explainFullTarget(repaired.Err))
	}
	return failed.err("could not be repaired")
}

// explainFullTarget replaces storage.ErrFull, whose remedies are for the shared volume. The target is usually a backup.
func explainFullTarget(err error) error {
	if errors.Is(err, storage.ErrFull) {
		return errors.New("the volume of the target is full")
	}
	return err
}

// nameIn names a directory in a message, if need be without the name of its object.
func nameIn(ctx context.Context, store storage.Storage, d backup.Directory) string {
	r, _ := backup.BestRecord(ctx, d.Enclosing().In(store))
	return describeDirectory(d, r)
}

func describeTransfer(r backup.Result) string {
	packs := fmt.Sprintf("%s (%s)", cmdline.Plural(int(r.Packs), "pack", "packs"), cmdline.FormatBytes(r.Bytes))
	if r.Record == 0 {
		return packs
	}
	return fmt.Sprintf("record %d and %s", r.Record, packs)
}
