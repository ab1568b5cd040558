package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

func newCat() *cobra.Command {
	var o readOptions
	cmd := &cobra.Command{
		Use:   "cat " + sourceUsage + " PATH",
		Short: "Print a file of a workspace or a snapshot",
		Long: `cat prints a regular file as a mount would show it, also one of a Git base. PATH is relative to
the mount, and no symlink in it is followed. On a terminal, control characters are escaped.`,
		Example: `  node-mounts cat README.md --workspace ada
  node-mounts cat src/main.py --workspace ada --checkpoint 12 >main.py`,
		RunE: func(cmd *cobra.Command, args []string) error {
			path := args[o.sourceArgs()]
			return o.read(cmd, args, func(ctx context.Context, op *operation, e client.Export) error {
				file := download(func(w io.Writer) error { return e.File(ctx, w, path) })
				return file.print(op)
			})
		},
	}
	o.addSource(cmd, 1, 1)
	return cmd
}

// diffOptions holds the flags of the diff command.
type diffOptions struct {
	readOptions
	patch, ignored bool
}

func newDiff() *cobra.Command {
	var o diffOptions
	cmd := &cobra.Command{
		Use:   "diff " + sourceUsage,
		Short: "List the changes in a workspace or a snapshot, or print them as a patch",
		Long: `diff lists the paths that were added (A), modified (M), deleted (D) or renamed (R), and the
directories with changes that you could not read in the mount (!). A directory ends with a
slash. Names with special characters are quoted. Like git add -A, it leaves out .git and the
untracked files that the ignore rules exclude. It names what it has left out.`,
		Example: `  node-mounts diff --workspace ada
  node-mounts diff --workspace ada --since 12 --patch >turn.patch
  node-mounts diff sandbox app --ignored -o json`,
		RunE: o.run,
	}
	o.addChangesSource(cmd)
	cmd.Flags().BoolVar(&o.patch, "patch", false, "print a patch for git apply; on a terminal, control characters are escaped")
	cmd.Flags().BoolVar(&o.ignored, "ignored", false, "include what Git ignores, and .git")
	o.format.AddFlag(cmd, printer.Text, printer.JSON, printer.YAML)
	return cmd
}

func (o *diffOptions) run(cmd *cobra.Command, args []string) error {
	if o.patch && o.format.IsStructured() {
		return cmdline.Usage(errors.New("a patch has no other format"), "omit -o, and redirect standard output to save it")
	}
	action := o.printChanges
	if o.patch {
		action = o.printPatch
	}
	return o.read(cmd, args, action)
}

func (o *diffOptions) printChanges(ctx context.Context, op *operation, e client.Export) error {
	e.Ignored = o.ignored
	diff, err := e.Diff(ctx)
	if err != nil {
		return err
	}
	if o.format.IsStructured() {
		return printer.WriteDocument(op.out, o.format, diff)
	}
	for _, c := range diff.Changes {
		fields := []string{c.Type, cmp.Or(string(c.RawFrom), c.From), cmp.Or(string(c.RawPath), c.Path), c.Reason}
		for i, field := range fields {
			fields[i] = cmdline.QuotePath(field)
		}
		fmt.Fprintln(op.out, strings.Join(slices.DeleteFunc(fields, func(field string) bool { return field == "" }), "\t"))
	}
	op.printIgnored(diff.IgnoredPaths)
	return nil
}

func (o *diffOptions) printPatch(ctx context.Context, op *operation, e client.Export) error {
	e.Ignored = o.ignored
	e.OnIgnored = op.printIgnored
	patch := download(func(w io.Writer) error { return e.Patch(ctx, w) })
	return patch.print(op)
}

func (o *operation) printIgnored(paths []string) {
	const maxPrinted = 20
	if len(paths) == 0 {
		return
	}
	var printed []string
	for _, path := range paths[:min(len(paths), maxPrinted)] {
		printed = append(printed, cmdline.QuotePath(path))
	}
	if len(paths) > maxPrinted {
		printed = append(printed, fmt.Sprintf("and %d more", len(paths)-maxPrinted))
	}
	fmt.Fprintf(o.errOut, "left out what Git ignores (see --ignored): %s\n", strings.Join(printed, " "))
}

// exportOptions holds the flags of the export command.
type exportOptions struct {
	readOptions
	output outputFile
	path   string
	all    bool
}

func newExport() *cobra.Command {
	var o exportOptions
	cmd := &cobra.Command{
		Use:   "export " + sourceUsage,
		Short: "Download the changes in a workspace or a snapshot",
		Long: `export writes the added and modified files as a tar that is safe to unpack into an empty
directory. Its member .node-mounts-changes.jsonl lists deletions, renamed directories and
omissions. Nothing is written unless the transfer is complete.`,
		Example: `  node-mounts export --workspace ada -o changes.tar
  node-mounts export --workspace ada --since 12 --checkpoint 15 | tar t
  node-mounts export sandbox app --path out/report.md -o report.md`,
		RunE: o.run,
	}
	o.addChangesSource(cmd)
	cmd.Flags().BoolVar(&o.all, "all", false, "include .git and Git's settings and hooks elsewhere, which run the sandbox's code when you use git there")
	cmd.Flags().StringVar(&o.path, "path", "", "write only the content of this file")
	o.output.addFlag(cmd)
	return cmd
}

func (o *exportOptions) run(cmd *cobra.Command, args []string) error {
	if o.path != "" && o.since.selected != nil {
		return cmdline.Usage(errors.New("--path writes a whole file, and takes no --since"), "")
	}
	if err := o.output.check(); err != nil {
		return err
	}
	return o.read(cmd, args, o.export)
}

func (o *exportOptions) export(ctx context.Context, op *operation, e client.Export) error {
	if o.all && o.path == "" {
		fmt.Fprintln(op.errOut, "warning: the tar is untrusted: git runs the sandbox's code wherever you unpack it")
	}
	content := download(func(w io.Writer) error {
		if o.path != "" {
			return e.File(ctx, w, o.path)
		}
		return e.Tar(ctx, w, o.all)
	})
	return o.output.write(op, content)
}

// outputFile is the flag --output of a command that writes a tar.
type outputFile string

func (f *outputFile) addFlag(cmd *cobra.Command) {
	cmd.Flags().StringVarP((*string)(f), "output", "o", "-", "`file` to write, or - for standard output")
	completeFilename(cmd, "output")
}

func (f *outputFile) check() error {
	if *f == "-" && stdoutIsTerminal() {
		return cmdline.Usage(errors.New("the sandbox's files could control your terminal"), "pass -o FILE, or use a pipe")
	}
	return nil
}

func (f *outputFile) write(op *operation, content download) error {
	if *f == "-" {
		return content.print(op)
	}
	return content.save(op, string(*f))
}

func newArchive() *cobra.Command {
	var o readOptions
	var output outputFile
	var ignored bool
	cmd := &cobra.Command{
		Use:   "archive " + sourceUsage + " [DIRECTORY]",
		Short: "Download all files of a workspace or a snapshot",
		Long: `archive writes the files of the whole mount, or of one directory, as a tar that is safe to unpack
into an empty directory. Unlike export, it includes unchanged files, and leaves out what Git
ignores. It never includes .git. Nothing is written unless the transfer is complete.`,
		Example: `  node-mounts archive --workspace ada -o project.tar
  node-mounts archive --workspace ada dist --ignored | tar x`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := output.check(); err != nil {
				return err
			}
			if suffix := strings.ToLower(filepath.Ext(string(output))); slices.Contains([]string{".gz", ".tgz", ".bz2", ".xz", ".zst", ".zip"}, suffix) {
				return cmdline.Usage(fmt.Errorf("an archive is a plain tar, and no %s file", suffix), "name it .tar, or omit -o and pipe it into gzip")
			}
			dir := strings.Join(args[o.sourceArgs():], "")
			return o.read(cmd, args, func(ctx context.Context, op *operation, e client.Export) error {
				e.Ignored, e.OnIgnored = ignored, op.printIgnored
				return output.write(op, func(w io.Writer) error { return e.Archive(ctx, w, dir) })
			})
		},
	}
	o.addSource(cmd, 0, 1)
	output.addFlag(cmd)
	cmd.Flags().BoolVar(&ignored, "ignored", false, "include what Git ignores")
	return cmd
}
