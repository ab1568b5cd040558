package sandbox

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
)

func newRootCommands(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "root",
		Short: "Make the mount " + rootfs.Target + " the container's root filesystem",
		Long: `These commands are for a container of the root image, whose root becomes the mount
with the target ` + rootfs.Target + `. The chart's pools with root: true use them.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmdline.FlagError(cmd, errors.New("a command is required: start or check"))
		},
	}
	cmd.AddCommand(newRootStart(o))
	for _, tool := range []*cobra.Command{newRootCheck(), newRootLayOut()} {
		tool.PersistentPreRun = o.runAsTool
		cmd.AddCommand(tool)
	}
	return cmd
}

func newRootStart(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "start [-- COMMAND [ARG...]]",
		Short: "Be the container's first process",
		Long: `Refuse a container that could not get a root. Otherwise start the command at once, pass
signals on to it, reap orphans, and exit with its status. Without a command, run until SIGTERM.

A program of the root does not exist before the mount, so start that through exec.`,
		Example: `  node-mounts-sandbox root start -- node-mounts-sandbox exec -- jupyter lab`,
		RunE: func(cmd *cobra.Command, argv []string) error {
			return launch(cmd.Context(), o.volume, argv, cmd.ErrOrStderr())
		},
	}
}

func newRootCheck() *cobra.Command {
	return &cobra.Command{
		Use:   "check",
		Short: "Fail unless this container runs the root image",
		Args:  cobra.NoArgs,
		RunE:  func(*cobra.Command, []string) error { return checkRootContainer() },
	}
}

func newRootLayOut() *cobra.Command {
	return &cobra.Command{
		Use:    "lay-out DIRECTORY",
		Short:  "Create the directories of the root image",
		Hidden: true, // only the image's build needs it
		Args:   cobra.ExactArgs(1),
		RunE:   func(_ *cobra.Command, args []string) error { return layOutRootImage(args[0]) },
	}
}
