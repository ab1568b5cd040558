package cli

import (
	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/dev/demo"
)

func newDemo() *cobra.Command {
	var form outputFormat
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Show folders appear in a running sandbox, on this machine and without a cluster",
		Long: `demo needs root and no cluster. It starts a small node in namespaces of its own,
runs the agent there, and mounts folders into a sandbox that is already running.
What it prints is what the sandbox sees. It leaves nothing behind.`,
		Args: argsBetween(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return demo.Run(cmd.Context(), cmd.OutOrStdout(), demo.Format(form))
		},
	}
	form.addFlag(cmd, formatText, formatJSON)
	return cmd
}
