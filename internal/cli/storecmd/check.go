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

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/store/backup"
	"github.com/datalayer/node-mounts/internal/store/checkpoints"
	"github.com/datalayer/node-mounts/internal/store/pack"
	"github.com/datalayer/node-mounts/internal/store/records"
	"github.com/datalayer/node-mounts/internal/store/storage"
)

func newCheck(open BucketOpener) *cobra.Command {
	return &cobra.Command{
		Use:   "check STORE [NAMESPACE[/NAME]]",
		Short: "Read all stored data, and name the damaged files",
		Long: `check verifies every chunk, and prints each damaged pack and each damaged file, with the
checkpoint or base that has it. A path that ends with a slash is a directory whose listing is
damaged. It exits with 3 if it finds damage, and with 1 if it could not read something. With a
fork, it also checks its parent.`,
		Example: `  node-mounts store check /backup/2026-01-31
  node-mounts store check s3://my-bucket/store team-a/ada/app`,
		Args: cmdline.ArgsBetween(1, 2, "a STORE"),
		RunE: withStore(open, func(cmd *cobra.Command, from location, args []string) error {
			return checkStore(cmd.Context(), cmd.OutOrStdout(), from, parseSelection(args))
		}),
	}
}

func checkStore(ctx context.Context, out io.Writer, from location, s selection) error {
	store, err := from.read(ctx)
	if err != nil {
		return err
	}
	selected, err := s.require(ctx, store)
	if err != nil {
		return err
	}
	if s.name != "" {
		selected = withParents(ctx, store, selected)
	}
	check := func(ctx context.Context, d backup.Directory) (findings, error) { return checkDirectory(ctx, store, d) }
	failed := directoryErrors{out: out}
	for _, checked := range eachWithProgress(ctx, "checking", selected, check) {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		fmt.Fprint(out, checked.Value.lines)
		switch {
		case errors.Is(checked.Err, records.ErrPurged), errors.Is(checked.Err, fs.ErrNotExist):
		case checked.Err == nil:
			fmt.Fprintf(out, "%s: intact\n", checked.Value.name)
		default:
			failed.add(checked.Value.name, checked.Err)
		}
	}
	return errors.Join(failed.err("did not pass the check"), from.checkComplete(ctx, s))
}

// withParents adds the parent of each fork, which contains the files that the fork has inherited.
func withParents(ctx context.Context, store storage.Storage, selected []backup.Directory) []backup.Directory {
	all := slices.Clone(selected)
	for _, d := range selected {
		r, _ := backup.BestRecord(ctx, d.In(store)) // its check reports the error
		parent := backup.Directory{Namespace: d.Namespace, ID: r.Object.Parent.ID}
		if r.IsFork() && !r.Purged && !slices.Contains(all, parent) {
			all = append(all, parent)
		}
	}
	return all
}

// findings contains a line for each damaged path and pack of the directory with this name.
type findings struct{ name, lines string }

func checkDirectory(ctx context.Context, store storage.Storage, d backup.Directory) (findings, error) {
	r, err := backup.BestRecord(ctx, d.In(store))
	name := describeDirectory(d, r)
	switch {
	case r.Purged:
		return findings{name: name}, records.ErrPurged
	case r.Number == 0:
		return findings{name: name}, err
	}
	var lines strings.Builder
	if checkErr := checkContent(ctx, &lines, name, checkpoints.Ref{Series: d.In(store), Head: &r}); err == nil {
		err = checkErr
	}
	if err == nil {
		err = checkPin(ctx, d.In(store), r)
	}
	return findings{name: name, lines: lines.String()}, err
}

// checkPin returns an error if the directory is a fork whose checkpoints lack their base layers.
func checkPin(ctx context.Context, series records.Series, r records.Record) error {
	if !r.Newest().Exists() { // a new fork gets its pin only after its directory
		return nil
	}
	_, pinErr := backup.FindBases(ctx, series, r)
	if pinErr == nil {
		return nil
	}
	if head, err := series.Head(ctx); err == nil && head.Purged { // which has ended the pin since r was read
		return records.ErrPurged
	}
	return pinErr
}

func checkContent(ctx context.Context, out io.Writer, name string, ref checkpoints.Ref) error {
	files := 0
	report, err := checkpoints.CheckPaths(ctx, ref, func(tree, path string) {
		files++
		fmt.Fprintf(out, "%s: %s: %s\n", name, tree, cmdline.QuotePath(path))
	})
	if err != nil || report.IsIntact() {
		return err
	}
	for _, damaged := range report.Packs {
		fmt.Fprintf(out, "%s: pack %s\n", name, damaged)
	}
	return fmt.Errorf("%w: %s, %s", pack.ErrDamaged, cmdline.Plural(len(report.Packs), "pack", "packs"), cmdline.Plural(files, "path", "paths"))
}
