package storecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/progress"
	"github.com/datalayer/node-mounts/internal/cli/sizeflag"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/layer"
	"github.com/datalayer/node-mounts/internal/store/layer/view"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

// extractRun is one run of `store extract`.
type extractRun struct {
	checkpoint    int64
	recovered     string
	tar, verbatim bool
	maxSize       sizeflag.Flag

	out, errOut io.Writer
	// lost counts the paths that are damaged or could not be created, and unsafe those that --verbatim would keep.
	lost, unsafe int
}

func newExtract(open BucketOpener) *cobra.Command {
	x := extractRun{maxSize: sizeflag.Flag{Least: "0", Most: "1Ei", Size: new(resource.MustParse("100Gi"))}}
	cmd := &cobra.Command{
		Use:   "extract STORE NAMESPACE/NAME OUTPUT",
		Short: "Write all files of a checkpoint to a directory or a tar",
		Long: `extract writes a checkpoint with its base snapshot and its Git base to OUTPUT, a new or empty
directory. That of a fork includes the files that it has inherited.

It omits and lists what could harm you: .git and whatever else Git could take for a repository,
symlinks that may lead outside, and names that are unsafe on some systems. If files are damaged, it
writes all others, lists the damaged ones, and exits with 3.`,
		Example: `  node-mounts store extract /backup/2026-01-31 team-a/ada/app app
  node-mounts store extract /backup/2026-01-31 team-a/ada/app app.tar --tar --checkpoint 12 --verbatim`,
		Args: cmdline.ArgsBetween(3, 3, "a STORE, NAMESPACE/NAME and an OUTPUT"),
		RunE: withStore(open, func(cmd *cobra.Command, from location, args []string) error {
			x.out = cmd.OutOrStdout()
			x.errOut = cmd.ErrOrStderr()
			return x.run(cmd.Context(), from, parseSelection(args), args[1])
		}),
	}
	cmd.Flags().Int64Var(&x.checkpoint, "checkpoint", 0, "`number` of the checkpoint (default: the newest)")
	cmd.Flags().StringVar(&x.recovered, "recovered", "", "extract the recovered changes of this `writer`")
	cmd.Flags().BoolVar(&x.tar, "tar", false, "write a tar to the new file OUTPUT, or to standard output if that is -")
	cmd.Flags().BoolVar(&x.verbatim, "verbatim", false, "also write .git, and all symlinks and names; the result is untrusted, and git runs the sandbox's code there")
	cmd.Flags().Var(&x.maxSize, "max-size", "refuse a checkpoint whose files take more")
	return cmd
}

func (x *extractRun) run(ctx context.Context, from location, s selection, output string) error {
	if isURL(output) {
		return cmdline.Usage(errors.New("OUTPUT must be on this machine"), "pass a new directory, or --tar and a file")
	}
	store, err := from.read(ctx)
	if err != nil {
		return err
	}
	if output != "-" {
		if err := from.checkOutside(output); err != nil {
			return err
		}
	}
	d, err := s.requireOne(ctx, store)
	if err != nil {
		return err
	}
	d.Recovered = x.recovered
	if err := x.extract(ctx, store, d, output); err != nil {
		return explainExtraction(fmt.Errorf("extract %s: %w", nameIn(ctx, store, d), err))
	}
	return nil
}

// requireOne returns the one selected directory that is not purged.
func (s selection) requireOne(ctx context.Context, store storage.Storage) (backup.Directory, error) {
	if s.name == "" {
		return backup.Directory{}, cmdline.Usage(errors.New("name the workspace or snapshot as NAMESPACE/NAME"), "")
	}
	selected, err := s.require(ctx, store)
	if err != nil {
		return backup.Directory{}, err
	}
	chosen := selected[0]
	var ids []string
	for _, d := range selected {
		r, _ := backup.BestRecord(ctx, d.In(store)) // opening it returns the error
		if d.Recovered == "" && !r.Purged {
			chosen = d
			ids = append(ids, cmdline.QuotePath(d.ID))
		}
	}
	if len(ids) > 1 {
		return backup.Directory{}, cmdline.Usage(errors.New("several directories have this name"), "pass NAMESPACE/ID with one of "+strings.Join(ids, ", "))
	}
	return chosen, nil
}

func (x *extractRun) extract(ctx context.Context, store storage.Storage, d backup.Directory, output string) error {
	progress.From(ctx).Show("extracting")
	opened, err := backup.Open(ctx, store, d, x.checkpoint)
	if err != nil {
		return err
	}
	defer opened.Close()
	if x.verbatim {
		fmt.Fprintln(x.errOut, "warning: the result is untrusted: git runs the sandbox's code there, also from an editor or a shell prompt, and symlinks may lead to your own files")
	}
	write := func(to view.Target) error {
		options := view.ExtractOptions{Verbatim: x.verbatim, MaxBytes: x.maxSize.Size.Value(), Omitted: x.report}
		return view.Extract(ctx, to, opened.Content, options)
	}
	if x.tar {
		err = x.writeTar(output, write)
	} else {
		err = writeDirectory(output, write)
	}
	if err != nil {
		return err
	}
	if opened.MissingBase != (grant.Base{}) {
		fmt.Fprintf(x.errOut, "warning: these are only the changes, because the store lacks their base: %s\n", cmdline.QuotePath(opened.MissingBase.String()))
	}
	if x.unsafe > 0 {
		fmt.Fprintf(x.errOut, "%s omitted for your safety; --verbatim keeps them\n", cmdline.Plural(x.unsafe, "path", "paths"))
	}
	switch {
	case x.lost > 0:
		err := fmt.Errorf("%s could not be extracted; all others were", cmdline.Plural(x.lost, "path", "paths"))
		return cmdline.CheckFailed(errors.Join(err, opened.RecordErr, opened.ParentErr), "an older --checkpoint or a backup may have a damaged file, and --tar takes any name")
	case opened.ParentErr != nil:
		err := fmt.Errorf("these are only the fork's own changes: %w", opened.ParentErr)
		return cmdline.CheckFailed(errors.Join(err, opened.RecordErr), "")
	case opened.RecordErr != nil:
		return cmdline.CheckFailed(fmt.Errorf("the files may lack later saves: %w", opened.RecordErr), "")
	}
	return nil
}

func (x *extractRun) report(path string, why layer.Reason) {
	fmt.Fprintf(x.errOut, "omitted %s: %s\n", cmdline.QuotePath(path), why)
	isTooLong := why == layer.PathTooLong && x.verbatim
	switch {
	case why == layer.Damaged, why == layer.Refused, why == layer.TooSparse, isTooLong:
		x.lost++
	case why != layer.SpecialFile: // which has no content
		x.unsafe++
	}
}

func explainExtraction(err error) error {
	switch {
	case errors.Is(err, layer.ErrTooLarge):
		return cmdline.WithHint(err, "raise --max-size if you expect that much")
	case errors.Is(err, checkpoints.ErrNoCheckpoint):
		return cmdline.WithHint(err, "`node-mounts store list STORE --checkpoints` shows what it has")
	case isDamage(err):
		return cmdline.CheckFailed(err, "try an older --checkpoint, or a backup")
	}
	return err
}

func writeDirectory(output string, write func(view.Target) error) error {
	if output == "-" {
		return cmdline.Usage(errors.New("only a tar can be written to standard output"), "pass --tar")
	}
	if err := os.Mkdir(output, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	root, err := os.OpenRoot(output)
	if err != nil {
		return err
	}
	defer root.Close()
	entries, err := fs.ReadDir(root.FS(), ".")
	if err != nil {
		return err
	}
	if len(entries) > 0 {
		return cmdline.Usage(fmt.Errorf("%s is not empty", output), "pass a new directory")
	}
	return write(view.ToDirectory(root))
}

// writeTar leaves no file after an error, because tar can take a truncated one for complete.
func (x *extractRun) writeTar(output string, write func(view.Target) error) error {
	if output == "-" {
		if term.IsTerminal(int(os.Stdout.Fd())) {
			return cmdline.Usage(errors.New("the sandbox's files could control your terminal"), "name a file, or use a pipe")
		}
		return write(view.ToTar(x.out))
	}
	file, err := os.OpenFile(output, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	writeErr := write(view.ToTar(file))
	err = errors.Join(writeErr, file.Close())
	if err != nil {
		_ = os.Remove(output)
	}
	return err
}
