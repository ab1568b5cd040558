package cli

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// checkpointsReport is the output of the checkpoints command as JSON or YAML.
type checkpointsReport struct {
	Checkpoints []client.Checkpoint `json:"checkpoints"`
}

// directoryReport is the output of the ls command as JSON or YAML.
type directoryReport struct {
	Entries []client.Entry `json:"entries"`
}

func newCheckpoints() *cobra.Command {
	var o readOptions
	cmd := &cobra.Command{
		Use:   "checkpoints WORKSPACE",
		Short: "List the checkpoints that a workspace keeps",
		Long: `checkpoints lists the saved states of a workspace that you may mount, oldest first. ADDED is
what each has added to the store. REWOUND-TO and PROMOTED-FROM name the checkpoint or the fork
whose content it got. A checkpoint that is PINNED or has FORKS is never dropped. The command warns
if others were dropped because the history exceeded its budget.`,
		Example: `  node-mounts checkpoints ada
  node-mounts checkpoints ada -o json`,
		Args: cmdline.ArgsBetween(1, 1, "a WORKSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.spec.WorkspaceName = args[0]
			return o.read(cmd, args, printCheckpoints)
		},
		ValidArgsFunction: func(cmd *cobra.Command, args []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			names := o.objectNames(v1alpha1.GroupVersion, "workspaces")(cmd.Context())
			return filterPrefix(names, prefix), cobra.ShellCompDirectiveNoFileComp
		},
	}
	o.addAccessFlags(cmd)
	o.format.AddFlag(cmd, printer.Table, printer.JSON, printer.YAML)
	return cmd
}

func printCheckpoints(ctx context.Context, op *operation, e client.Export) error {
	all, err := e.Checkpoints(ctx)
	if err != nil {
		return err
	}
	op.warnOfDrops(ctx, e.Spec.WorkspaceName, forever)
	if op.format.IsStructured() {
		return printer.WriteDocument(op.out, op.format, checkpointsReport{all})
	}
	if len(all) == 0 {
		fmt.Fprintf(op.errOut, "The workspace %s has no checkpoint yet.\n", e.Spec.WorkspaceName)
		return nil
	}
	var rows [][]string
	var hasAutomatic, hasPins, hasForks, hasPromotions bool
	for _, c := range all {
		hasAutomatic = hasAutomatic || c.Automatic
		hasPins = hasPins || c.Pinned
		hasForks = hasForks || c.Forks > 0
		hasPromotions = hasPromotions || c.PromotedFrom != ""
		rewoundTo := ""
		if c.RewoundTo != 0 {
			rewoundTo = fmt.Sprint(c.RewoundTo)
		}
		rows = append(rows, []string{
			fmt.Sprint(c.Number), c.SavedAt.UTC().Format(time.RFC3339), cmdline.FormatBytes(c.AddedBytes),
			yesNo(&c.Automatic), yesNo(&c.Pinned), fmt.Sprint(c.Forks), rewoundTo, client.PlainName(c.PromotedFrom), c.Note,
		})
	}
	head := []string{"CHECKPOINT", "SAVED", "ADDED", "AUTOMATIC", "PINNED", "FORKS", "REWOUND-TO", "PROMOTED-FROM", "NOTE"}
	return printer.WriteColumns(op.out, head, rows,
		printer.ShownIf(hasAutomatic, "AUTOMATIC"), printer.ShownIf(hasPins, "PINNED"), printer.ShownIf(hasForks, "FORKS"), printer.ShownIf(hasPromotions, "PROMOTED-FROM"))
}

func newLs() *cobra.Command {
	var o readOptions
	cmd := &cobra.Command{
		Use:   "ls " + sourceUsage + " [PATH]",
		Short: "List a directory of a workspace or a snapshot",
		Long: `ls lists a directory as a mount would show it, with the files of a Git base. PATH is relative to
the mount, and no symlink in it is followed. Names with special characters are quoted.`,
		Example: `  node-mounts ls --workspace ada
  node-mounts ls src --workspace ada --checkpoint 12 -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			path := ""
			if len(args) > o.sourceArgs() {
				path = args[o.sourceArgs()]
			}
			return o.read(cmd, args, func(ctx context.Context, op *operation, e client.Export) error {
				entries, err := e.ListDir(ctx, path)
				if err != nil {
					return err
				}
				return op.printEntries(entries)
			})
		},
	}
	o.addSource(cmd, 0, 1)
	o.format.AddFlag(cmd, printer.Table, printer.JSON, printer.YAML)
	return cmd
}

func (o *operation) printEntries(entries []client.Entry) error {
	if o.format.IsStructured() {
		return printer.WriteDocument(o.out, o.format, directoryReport{entries})
	}
	var rows [][]string
	for _, e := range entries {
		name := cmdline.QuotePath(cmp.Or(string(e.RawName), e.Name))
		if e.Target != "" {
			name += " -> " + cmdline.QuotePath(cmp.Or(string(e.RawTarget), e.Target))
		}
		size := ""
		if e.Type == "file" {
			size = fmt.Sprint(e.Size)
		}
		permissions := strings.TrimPrefix(fs.FileMode(e.Mode).Perm().String(), "-")
		rows = append(rows, []string{e.Type, permissions, size, e.ModifiedAt.UTC().Format(time.RFC3339), name})
	}
	return cmdline.WriteTable(o.out, []string{"TYPE", "MODE", "BYTES", "MODIFIED", "NAME"}, rows)
}
