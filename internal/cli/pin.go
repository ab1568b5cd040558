package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

// pinReport is the output of pin and unpin as JSON or YAML.
type pinReport struct {
	Workspace string `json:"workspace"`
	Number    int64  `json:"number"`
	Pinned    bool   `json:"pinned"`
}

func newPin() *cobra.Command {
	var f operationFlags
	cmd := &cobra.Command{
		Use:   "pin WORKSPACE [CHECKPOINT]",
		Short: "Keep a checkpoint until it is unpinned",
		Long: `pin keeps a checkpoint, whatever is saved later. Without a CHECKPOINT, it saves the workspace and
pins that state. The pinned checkpoints and those that forks start from must fit the workspace's
history budget, and be at most 16.`,
		Example: `  node-mounts pin ada
  node-mounts pin ada 12`,
		Args: cmdline.ArgsBetween(1, 2, "a WORKSPACE, and optionally the number of a CHECKPOINT"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			var number int64
			if len(args) > 1 {
				if number, err = parseCheckpointNumber(args[1]); err != nil {
					return err
				}
			}
			return f.changeWorkspace(cmd, args[0], func(ctx context.Context, c workspaceChange) error {
				checkpoint, err := c.checkpointOrSave(ctx, number)
				if err != nil {
					return err
				}
				if err := c.requests.Pin(ctx, checkpoint, c.caller); err != nil {
					return err
				}
				return c.print(pinReport{Workspace: c.name, Number: checkpoint.Number, Pinned: true}, fmt.Sprintf("pinned: checkpoint %d", checkpoint.Number))
			})
		},
	}
	f.addWorkspaceChangeFlags(cmd)
	return cmd
}

func newUnpin() *cobra.Command {
	var f operationFlags
	cmd := &cobra.Command{
		Use:     "unpin WORKSPACE CHECKPOINT",
		Short:   "Let a pinned checkpoint be dropped like any other",
		Long:    `unpin undoes pin. A checkpoint that forks start from is kept until they are deleted too.`,
		Example: `  node-mounts unpin ada 12`,
		Args:    cmdline.ArgsBetween(2, 2, "a WORKSPACE and the number of a CHECKPOINT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			number, err := parseCheckpointNumber(args[1])
			if err != nil {
				return err
			}
			return f.changeWorkspace(cmd, args[0], func(ctx context.Context, c workspaceChange) error {
				if err := c.requests.Unpin(ctx, c.checkpoint(number), c.caller); err != nil {
					return err
				}
				return c.print(pinReport{Workspace: c.name, Number: number}, fmt.Sprintf("unpinned: checkpoint %d", number))
			})
		},
	}
	f.addWorkspaceChangeFlags(cmd)
	return cmd
}
