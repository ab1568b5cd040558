package sandbox

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/rootfs"
)

func newRootCommands(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "root",
		Short: "Make the mount " + rootfs.Target + " the container's root filesystem",
		Long: `These commands are for a container of the root image, whose directories are symlinks
into the mount with the target ` + rootfs.Target + `. examples/root/pool.yaml uses them.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmdline.FlagError(cmd, errors.New("a command is required: init, start, check, processes or add"))
		},
	}
	cmd.AddCommand(newRootInit(o), newRootStart(o))
	for _, tool := range []*cobra.Command{newRootCheck(), newRootProcesses(), newRootAdd(), newRootLayOut()} {
		// This replaces the check of --volume, which they do not use.
		tool.PersistentPreRun = func(*cobra.Command, []string) { o.terminationLog = os.DevNull } // the container continues
		cmd.AddCommand(tool)
	}
	return cmd
}

func newRootInit(o *options) *cobra.Command {
	var stateDir string
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "init [flags] [-- COMMAND [ARG...]]",
		Short: "Prepare the Pod, as an init container of the chart's image",
		Long: `Prepare the volume that the root image has at ` + rootStateDir + `, and wait like
wait. Then replace this process with a command, if there is one.`,
		RunE: func(cmd *cobra.Command, argv []string) error {
			if err := replaceSymlink(stateDir, switchName, rootfs.PodDir); err != nil {
				return cmdline.WithHint(fmt.Errorf("prepare the root image's volume: %w", err), "set --state-dir to the mountPath of a writable emptyDir")
			}
			err := waiter{volume: o.volume, timeout: timeout, log: cmd.ErrOrStderr()}.wait(cmd.Context())
			if err != nil || len(argv) == 0 {
				return err
			}
			return execIn("", argv)
		},
	}
	cmd.Flags().StringVar(&stateDir, "state-dir", "/state", "the `directory` at which this container has that volume")
	cmd.Flags().DurationVar(&timeout, "timeout", defaultTimeout, "fail after this long; 0 waits forever")
	return cmd
}

func newRootStart(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "start [-- COMMAND [ARG...]]",
		Short: "Be the container's first process, and complete the root once it is mounted",
		Long: `Refuse a container in which a write could be lost. Otherwise start the command at once, pass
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
		Short: "Report what the mounted root has at its top level, and the root image lacks",
		Long: `Fail if the mount cannot be the root. Otherwise print nothing, or two lines: the top-level
entries that the container's "/" lacks, and the remedy.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, err := openRoot(); err != nil {
				return err
			}
			if unlinked := findUnlinked(); unlinked != nil {
				fmt.Fprintf(cmd.OutOrStdout(), "%s\n%s\n", cmdline.Sanitize(unlinked.Error()), cmdline.Hint(unlinked))
			}
			return nil
		},
	}
}

func newRootProcesses() *cobra.Command {
	return &cobra.Command{
		Use:   "processes",
		Short: "List the processes that run in the root",
		Long: `Print the ID and the name of each process whose program is not one of the root image's own.
These keep the root from being rewound in this Pod.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			processes, err := listRootProcesses()
			for _, p := range processes {
				fmt.Fprintln(cmd.OutOrStdout(), p)
			}
			return err
		},
	}
}

func newRootAdd() *cobra.Command {
	return &cobra.Command{
		Use:     "add NAME...",
		Short:   "Add top-level directories or files, in a Dockerfile that starts FROM the root image",
		Example: "  " + dockerfileLine([]string{"models", "entrypoint.sh"}),
		Args:    cobra.MinimumNArgs(1),
		RunE:    func(_ *cobra.Command, names []string) error { return addToRootImage(names) },
	}
}

func newRootLayOut() *cobra.Command {
	return &cobra.Command{
		Use:    "lay-out DIRECTORY",
		Short:  "Create the directories and symlinks of the root image",
		Hidden: true, // only the image's build needs it
		Args:   cobra.ExactArgs(1),
		RunE:   func(_ *cobra.Command, args []string) error { return layOutRootImage(args[0]) },
	}
}
