// Package storecmd implements `node-mounts store`: the commands that read and copy a store without a cluster.
package storecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cli/progress"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// Command returns the command with its subcommands. If open is nil, they accept only directories.
func Command(open BucketOpener) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "store",
		Short: "List, check, extract and copy saved workspaces and snapshots, without a cluster",
		Long: `These commands read a STORE: the directory ` + storedir.Root + ` of the shared volume, a bucket
with its URL as in the Helm value store.url, or a copy of either. They may run while workspaces are
being saved, and none of them changes its STORE. NAMESPACE selects the directories of one
namespace, and NAMESPACE/NAME those of one name or ID. For a service's user, write NAMESPACE/USER/NAME.

For s3://, gs:// and azblob://, they use the same credentials as the cloud's own tools. A STORE needs
only the rights to list and to read.`,
		Args: cobra.NoArgs,
	}
	cmd.AddCommand(newList(open), newCheck(open), newExtract(open), newCopy(open), newBackup(open))
	for _, sub := range cmd.Commands() {
		sub.ValidArgsFunction = cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs)
	}
	return cmd
}

// withStore returns a RunE that opens the first argument, STORE.
func withStore(open BucketOpener, run func(cmd *cobra.Command, from location, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		from, err := open.locate(cmd.Context(), args[0])
		if err != nil {
			return err
		}
		defer from.close()
		progress.From(cmd.Context()).Show("listing the store")
		return run(cmd, from, args[1:])
	}
}

// selection is the optional argument NAMESPACE[/NAME]. The zero value selects all.
type selection struct{ namespace, name string }

func parseSelection(args []string) selection {
	if len(args) == 0 {
		return selection{}
	}
	namespace, name, _ := strings.Cut(args[0], "/")
	return selection{namespace: namespace, name: name}
}

// find returns the selected directories, each followed by its recovered changes.
func (s selection) find(ctx context.Context, store storage.Storage) ([]backup.Directory, error) {
	all, err := backup.Directories(ctx, store)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(d backup.Directory) bool { return s.namespace != "" && d.Namespace != s.namespace })
	hasName := func(ctx context.Context, d backup.Directory) (bool, error) {
		if s.name == "" || s.name == d.ID {
			return true, nil
		}
		r, err := backup.BestRecord(ctx, d.Enclosing().In(store))
		ownersName := r.Object.Owner + "/" + objectname.Plain(r.Object.Name)
		return s.name == r.Object.Name || s.name == ownersName, err
	}
	var selected []backup.Directory
	for d, match := range backup.Each(ctx, all, hasName) {
		if isStorageError(match.Err) {
			return nil, fmt.Errorf("read %s: %w", cmdline.QuotePath(d.String()), match.Err)
		}
		if match.Value {
			selected = append(selected, d)
		}
	}
	return selected, nil
}

// require returns the selected directories, and fails if none contains a record. A command must not succeed because it
// was given the wrong directory.
func (s selection) require(ctx context.Context, store storage.Storage) ([]backup.Directory, error) {
	selected, err := s.find(ctx, store)
	if err != nil {
		return nil, err
	}
	for _, d := range selected {
		if _, err := d.In(store).Head(ctx); !errors.Is(err, fs.ErrNotExist) {
			return selected, nil
		}
	}
	return nil, cmdline.WithHint(errors.New("the store has no such workspace or snapshot"),
		"`node-mounts store list STORE` shows what it has; for a service's user, write NAMESPACE/USER/NAME; a backup is BACKUPS/YYYY-MM-DD")
}

// isStorageError reports whether reading a head has failed for another reason than the state of its records.
func isStorageError(err error) bool {
	known := []error{nil, fs.ErrNotExist, records.ErrDamaged, records.ErrNewer}
	return !slices.ContainsFunc(known, func(target error) bool { return errors.Is(err, target) })
}

func isDamage(err error) bool {
	return errors.Is(err, pack.ErrDamaged) || errors.Is(err, records.ErrDamaged) || errors.Is(err, checkpoints.ErrParentGone)
}

// describeDirectory names a directory in a message.
func describeDirectory(d backup.Directory, r records.Record) string {
	if r.Object.Name == "" {
		return cmdline.QuotePath(d.String())
	}
	return fmt.Sprintf("%s (%s)", cmdline.QuotePath(d.String()), cmdline.QuotePath(objectname.Plain(r.Object.Name)))
}

// directoryErrors collects the errors of a command that goes on with the other directories.
type directoryErrors struct {
	out            io.Writer
	damaged, other int
}

func (f *directoryErrors) add(name string, err error) {
	if err == nil {
		return
	}
	fmt.Fprintf(f.out, "%s: %s\n", name, cmdline.Sanitize(err.Error()))
	if isDamage(err) || errors.Is(err, backup.ErrWouldLose) {
		f.damaged++
	} else {
		f.other++
	}
}

// err returns the command's error. problem completes the phrase "2 directories".
func (f *directoryErrors) err(problem string) error {
	count := f.damaged + f.other
	if count == 0 {
		return nil
	}
	err := fmt.Errorf("%s %s", cmdline.Plural(count, "directory", "directories"), problem)
	if f.damaged > 0 {
		return cmdline.CheckFailed(err, "docs/reference/recovery.md has the remedies")
	}
	return err
}
