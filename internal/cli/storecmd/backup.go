package storecmd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cli/progress"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/store/backup"
)

const defaultKeep = 7

// backupRun is one run of `store backup`.
type backupRun struct {
	copyRun
	keep int
	open BucketOpener
}

func newBackup(open BucketOpener) *cobra.Command {
	b := backupRun{open: open}
	cmd := &cobra.Command{
		Use:   "backup STORE BACKUPS",
		Short: "Copy a store to today's backup, and delete the oldest backups",
		Long: `backup copies STORE to BACKUPS/YYYY-MM-DD, with today's date in UTC. Each day's backup is a whole
store. Later runs on the same day bring it up to date, and no run changes that of an earlier day.

Only a run that has copied everything intact deletes old backups. It exits with 3 if it finds damage.`,
		Example: `  node-mounts store backup /store /backup
  node-mounts store backup s3://my-bucket/store gs://my-backups/daily --keep 3`,
		Args: cmdline.ArgsBetween(2, 2, "a STORE and the location of its BACKUPS"),
		RunE: withStore(open, func(cmd *cobra.Command, from location, args []string) error {
			if b.keep < 1 {
				return cmdline.Usage(errors.New("--keep must be at least 1"), "today's backup follows every change of the store, including a harmful one")
			}
			backups, err := open.locate(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			defer backups.close()
			b.out = cmd.OutOrStdout()
			return b.rotate(cmd.Context(), from, backups)
		}),
	}
	cmd.Flags().IntVar(&b.keep, "keep", defaultKeep, "`number` of complete backups to keep besides today's")
	b.addFenceFlag(cmd)
	return cmd
}

// rotate brings today's backup up to date. It deletes the expired backups only if everything was copied intact.
func (b *backupRun) rotate(ctx context.Context, from, backups location) error {
	selected, err := b.prepare(ctx, from, backups)
	if err != nil {
		return err
	}
	if err := from.checkComplete(ctx, b.selection); err != nil {
		return err
	}
	isStore, err := backup.HasRecord(ctx, backups.storage())
	if err != nil {
		return err
	}
	if isStore {
		return cmdline.Usage(fmt.Errorf("%s is a store", backups), "BACKUPS is a directory or a prefix of its own, which gets one store for each day")
	}
	today := backup.DayOf(time.Now())
	if err := b.copyToDay(ctx, selected, backups, today); err != nil {
		return err
	}
	days := backup.Days{Storage: backups.storage()}
	expired, err := days.Expired(ctx, today, b.keep)
	if err != nil {
		return err
	}
	for _, day := range expired {
		progress.From(ctx).Show("deleting the backup of " + day)
		if err := days.Delete(ctx, day); err != nil {
			return fmt.Errorf("delete the backup of %s: %w", day, err)
		}
		fmt.Fprintf(b.out, "deleted the backup of %s\n", day)
	}
	return nil
}

// copyToDay marks the day's backup as complete once it contains every directory. Damaged packs do not prevent that, but
// are still returned as an error, so that no earlier backup with their intact copies expires.
func (b *backupRun) copyToDay(ctx context.Context, selected []backup.Directory, backups location, day string) error {
	days := backup.Days{Storage: backups.storage()}
	if err := days.Begin(ctx, day); err != nil {
		return explainFullTarget(err)
	}
	to, err := b.open.locate(ctx, backups.join(day))
	if err != nil {
		return err
	}
	defer to.close()
	b.target = to.storage()
	isComplete, copyErr := b.copyAll(ctx, selected)
	if !isComplete {
		return copyErr
	}
	// The directories of a store that is lost during the copy look as if they had been purged.
	hasRecord, err := backup.HasRecord(ctx, b.source)
	if err != nil {
		return err
	}
	if !hasRecord {
		return errors.New("the store has become empty during the backup: check its volume or bucket")
	}
	if err := days.Finish(ctx, day); err != nil {
		return err
	}
	fmt.Fprintf(b.out, "the backup %s is complete\n", to)
	return copyErr
}
