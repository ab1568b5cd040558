package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/storedir"
	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

func newStoreCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "store",
		Short: "List, check, extract and copy saved workspaces and snapshots, without a cluster",
		Long: `These commands read a STORE: the directory ` + storedir.Root + ` of the shared volume, or a copy
of it. They may run while workspaces are being saved, and only copy changes a store: its TARGET.
NAMESPACE selects the directories of one namespace, and NAMESPACE/NAME those of one name or ID.`,
		Args: cobra.NoArgs,
	}
	cmd.AddCommand(newStoreList(), newStoreCheck(), newStoreExtract(), newStoreCopy())
	for _, sub := range cmd.Commands() {
		sub.ValidArgsFunction = cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs)
	}
	return cmd
}

// openStore returns a read-only view of the store in a directory.
func openStore(dir string) (storage.Storage, error) {
	// A storage would take a missing directory for an empty store.
	if _, err := os.ReadDir(dir); err != nil {
		return nil, fmt.Errorf("open the store: %w", err)
	}
	if err := checkNotVolume(dir); err != nil {
		return nil, err
	}
	return backup.ReadOnly(storage.Local(dir)), nil
}

// checkNotVolume keeps the users' own directories on a shared volume from being taken for namespaces.
func checkNotVolume(dir string) error {
	if _, err := os.Lstat(filepath.Join(dir, storedir.Reserved)); err == nil {
		return cmdline.Usage(fmt.Errorf("%s is a shared volume, not a store", dir), "pass "+filepath.Join(dir, storedir.Root))
	}
	return nil
}

// checkOutside returns an error if writing to output would change the store.
func checkOutside(store, output string) error {
	storeInfo, err := os.Stat(store)
	if err != nil {
		return fmt.Errorf("open the store: %w", err)
	}
	path, err := filepath.Abs(output)
	if err != nil {
		return err
	}
	for {
		if resolved, err := filepath.EvalSymlinks(path); err == nil {
			path = resolved
		}
		if info, err := os.Stat(path); err == nil && os.SameFile(info, storeInfo) {
			return cmdline.Usage(fmt.Errorf("%s is inside the store %s", output, store), "")
		}
		if path == filepath.Dir(path) {
			return nil
		}
		path = filepath.Dir(path)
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
	var selected []backup.Directory
	for _, d := range all {
		if s.namespace != "" && d.Namespace != s.namespace {
			continue
		}
		if s.name != "" && s.name != d.ID {
			r, err := backup.BestRecord(ctx, d.Parent().In(store))
			if isStorageError(err) {
				return nil, fmt.Errorf("read %s: %w", quotePath(d.String()), err)
			}
			if r.Object.Name != s.name {
				continue
			}
		}
		selected = append(selected, d)
	}
	return selected, nil
}

// require is find for a command that must not succeed because it was given the wrong directory.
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
	return nil, cmdline.WithHint(errors.New("the store has no such workspace or snapshot"), "`node-mounts store list STORE` shows what it has")
}

// isStorageError reports whether reading a head has failed for another reason than the state of its records.
func isStorageError(err error) bool {
	known := []error{nil, fs.ErrNotExist, records.ErrDamaged, records.ErrNewer}
	return !slices.ContainsFunc(known, func(target error) bool { return errors.Is(err, target) })
}

func isDamage(err error) bool {
	return errors.Is(err, pack.ErrDamaged) || errors.Is(err, records.ErrDamaged)
}

// describeDirectory names a directory in a message.
func describeDirectory(d backup.Directory, r records.Record) string {
	if r.Object.Name == "" {
		return quotePath(d.String())
	}
	return fmt.Sprintf("%s (%s)", quotePath(d.String()), quotePath(r.Object.Name))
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
		return cmdline.CheckFailed(err, "docs/tasks/backup-and-restore.md has the remedies")
	}
	return err
}

func newStoreCheck() *cobra.Command {
	return &cobra.Command{
		Use:   "check STORE [NAMESPACE[/NAME]]",
		Short: "Read all stored data, and name the damaged files",
		Long: `check verifies every chunk, and prints each damaged pack and each damaged file, with the
checkpoint or base that has it. A path that ends with a slash is a directory whose listing is
damaged. It exits with 3 if it finds damage, and with 1 if it could not read something.`,
		Example: `  node-mounts store check /backup/store
  node-mounts store check /backup/store team-a/ada-app`,
		Args: argsBetween(1, 2, "a STORE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return checkStore(cmd.Context(), cmd.OutOrStdout(), args[0], parseSelection(args[1:]))
		},
	}
}

func checkStore(ctx context.Context, out io.Writer, dir string, s selection) error {
	store, err := openStore(dir)
	if err != nil {
		return err
	}
	selected, err := s.require(ctx, store)
	if err != nil {
		return err
	}
	failed := directoryErrors{out: out}
	for _, d := range selected {
		r, err := backup.BestRecord(ctx, d.In(store))
		name := describeDirectory(d, r)
		if r.Number > 0 && !r.Purged {
			if checkErr := checkDirectory(ctx, out, name, checkpoints.Ref{Series: d.In(store), Head: &r}); err == nil {
				err = checkErr
			}
		}
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case r.Purged, errors.Is(err, records.ErrPurged), errors.Is(err, fs.ErrNotExist):
		case err == nil:
			fmt.Fprintf(out, "%s: intact\n", name)
		default:
			failed.add(name, err)
		}
	}
	return failed.err("did not pass the check")
}

func checkDirectory(ctx context.Context, out io.Writer, name string, ref checkpoints.Ref) error {
	files := 0
	report, err := checkpoints.CheckPaths(ctx, ref, func(tree, path string) {
		files++
		fmt.Fprintf(out, "%s: %s: %s\n", name, tree, quotePath(path))
	})
	if err != nil || report.IsIntact() {
		return err
	}
	for _, damaged := range report.Packs {
		fmt.Fprintf(out, "%s: pack %s\n", name, damaged)
	}
	return fmt.Errorf("%w: %s, %s", pack.ErrDamaged, cmdline.Plural(len(report.Packs), "pack", "packs"), cmdline.Plural(files, "path", "paths"))
}
