package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// storeCopy is one run of `store copy`.
type storeCopy struct {
	repair, delete bool

	source, target storage.Storage
	selection      selection
	out            io.Writer
}

func newStoreCopy() *cobra.Command {
	var c storeCopy
	cmd := &cobra.Command{
		Use:   "copy STORE TARGET [NAMESPACE[/NAME]]",
		Short: "Back up a store while it is in use, or restore or repair one from a backup",
		Long: `copy brings the directory TARGET up to date with STORE. It transfers only new packs, and verifies
them. After an interruption, run it again. Until then, TARGET has the old state or the new one.

It leaves a workspace in TARGET as it is if that is newer, or has files that STORE has lost to
damage or a rollback. It then goes on with the others, and exits with 3.`,
		Example: `  node-mounts store copy /store /backup/store --delete
  node-mounts store copy /backup/store /store team-a/ada-app
  node-mounts store copy /backup/store /store team-a/ada-app --repair`,
		Args: argsBetween(2, 3, "a STORE and a TARGET"),
		RunE: func(cmd *cobra.Command, args []string) error {
			c.out = cmd.OutOrStdout()
			c.selection = parseSelection(args[2:])
			return c.run(cmd.Context(), args[0], args[1])
		},
	}
	cmd.Flags().BoolVar(&c.repair, "repair", false, "only replace the damaged packs of TARGET with their intact copies in STORE")
	cmd.Flags().BoolVar(&c.delete, "delete", false, "delete the workspaces and snapshots that STORE no longer has, if all others were copied; refused unless they are unchanged copies")
	return cmd
}

func (c *storeCopy) run(ctx context.Context, sourceDir, targetDir string) (err error) {
	if c.repair && c.delete {
		return cmdline.Usage(errors.New("pass only one of --repair and --delete"), "")
	}
	if c.source, err = openStore(sourceDir); err != nil {
		return err
	}
	if err := errors.Join(checkOutside(sourceDir, targetDir), checkNotVolume(targetDir)); err != nil {
		return err
	}
	c.target = storage.Local(targetDir)
	if c.repair {
		return c.repairAll(ctx)
	}
	selected, err := c.selection.require(ctx, c.source)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(targetDir, 0o700); err != nil {
		return fmt.Errorf("create the target: %w", err)
	}
	if err := checkOutside(targetDir, sourceDir); err != nil {
		return err
	}
	if err := c.copyAll(ctx, selected); err != nil {
		return err
	}
	return c.handleGone(ctx, selected)
}

func (c *storeCopy) copyAll(ctx context.Context, selected []backup.Directory) error {
	failed := directoryErrors{out: c.out}
	for _, d := range selected {
		result, err := backup.Copy(ctx, c.source, c.target, d)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		wasUpToDate := result == backup.Result{} && err == nil
		if wasUpToDate || errors.Is(err, backup.ErrGone) {
			continue
		}
		name := nameIn(ctx, c.source, d)
		if result != (backup.Result{}) {
			fmt.Fprintf(c.out, "%s: copied %s\n", name, describeTransfer(result))
		}
		failed.add(name, explainFullTarget(err))
	}
	return failed.err("could not be copied intact")
}

func (c *storeCopy) repairAll(ctx context.Context) error {
	selected, err := c.selection.require(ctx, c.target)
	if err != nil {
		return err
	}
	failed := directoryErrors{out: c.out}
	for _, d := range selected {
		result, err := backup.Repair(ctx, c.source, c.target, d)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		name := nameIn(ctx, c.target, d)
		if result.Packs > 0 {
			fmt.Fprintf(c.out, "%s: replaced %s\n", name, describeTransfer(result))
		}
		failed.add(name, explainFullTarget(err))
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

// handleGone reports or deletes the directories that findGone returns.
func (c *storeCopy) handleGone(ctx context.Context, listed []backup.Directory) error {
	gone, err := c.findGone(ctx, listed)
	if err != nil {
		return err
	}
	if !c.delete {
		for _, d := range gone {
			fmt.Fprintf(c.out, "%s: kept, although the source no longer has it\n", nameIn(ctx, c.target, d))
		}
		return nil
	}
	if err := c.checkAreCopies(ctx, gone); err != nil {
		return err
	}
	for _, d := range slices.Backward(gone) { // recovered changes first, while their workspace has its name
		name := nameIn(ctx, c.target, d)
		if err := d.In(c.target).Delete(ctx); err != nil {
			return err
		}
		fmt.Fprintf(c.out, "%s: deleted, because the source no longer has it\n", name)
	}
	return nil
}

// findGone returns the directories of the target that the source has purged or lacks. listed are those that the source
// had at the start. If one of them has vanished without a tombstone, the volume may have been unmounted.
func (c *storeCopy) findGone(ctx context.Context, listed []backup.Directory) (gone []backup.Directory, _ error) {
	selected, err := c.selection.find(ctx, c.target)
	if err != nil {
		return nil, err
	}
	for _, d := range selected {
		head, err := d.In(c.source).Head(ctx)
		isAbsent := errors.Is(err, fs.ErrNotExist) && !slices.Contains(listed, d)
		if !isAbsent && !head.Purged {
			continue
		}
		number, err := d.In(c.target).Number(ctx)
		if err != nil {
			return nil, err
		}
		if number == 0 { // it is none of a store's
			continue
		}
		if own, _ := d.In(c.target).Head(ctx); !own.Purged { // a tombstone has no files, and a node may need it
			gone = append(gone, d)
		}
	}
	return gone, nil
}

// checkAreCopies returns an error if anything but this command has written one of these directories of the target. That
// is then a store in use, as when the arguments are swapped.
func (c *storeCopy) checkAreCopies(ctx context.Context, directories []backup.Directory) error {
	for _, d := range directories {
		isCopied, err := d.In(c.target).IsCopied(ctx)
		if err != nil {
			return err
		}
		if !isCopied {
			err := fmt.Errorf("nothing was deleted: %s is not an unchanged copy, so the target may be a store in use", nameIn(ctx, c.target, d))
			return cmdline.WithHint(err, "the backup is the second argument; if it is, move that directory out of it")
		}
	}
	return nil
}

// nameIn names a directory in a message, if need be without the name of its object.
func nameIn(ctx context.Context, store storage.Storage, d backup.Directory) string {
	r, _ := backup.BestRecord(ctx, d.Parent().In(store))
	return describeDirectory(d, r)
}

func describeTransfer(r backup.Result) string {
	packs := fmt.Sprintf("%s (%s)", cmdline.Plural(int(r.Packs), "pack", "packs"), cmdline.FormatBytes(r.Bytes))
	if r.Record == 0 {
		return packs
	}
	return fmt.Sprintf("record %d and %s", r.Record, packs)
}
