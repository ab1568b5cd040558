package cli

import (
	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cmdline"
)

func newReset() *cobra.Command {
	var c clusterFlags
	var format outputFormat
	var wait waitFlags
	cmd := &cobra.Command{
		Use:   "reset POD TARGET",
		Short: "Discard the changes in a copy-on-write mount",
		Long: `reset discards all changes in a mount with the mode cow, which then shows its base and
snapshot again. This also works for a mount of a PodMounts, and resolves HAS_CHANGES.

A process that is in the directory gets I/O errors until it changes directory again,
and the status reports HELD until then.`,
		Example: `  node-mounts reset sandbox app`,
		Args:    argsBetween(2, 2, "a POD and a TARGET"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := wait.validate(cmd); err != nil {
				return err
			}
			s, pod, err := c.connectToPod(args[0])
			if err != nil {
				return err
			}
			ctx, cancel := wait.withTimeout(cmd.Context())
			defer cancel()
			if err := s.refusePendingSnapshots(ctx, pod, args[1:]); err != nil {
				return err
			}
			req, err := s.grants.Reset(ctx, pod, args[1])
			if s.isWriteRefused(err) {
				return cmdline.WithHint(err, "reset needs the right to write grants: for a mount of your own, repeat its `node-mounts grant` with --reset")
			}
			if err != nil {
				return s.wrapTimeout(cmd.Context(), ctx, pod, wait.timeout, s.withTargetHint(pod, err))
			}
			w := expectation{request: req, timeout: wait.timeout, mounted: args[1:], reset: args[1:]}
			return s.printOrWait(ctx, cmd, format, wait, w, "reset "+args[1])
		},
	}
	wait.addFlagsWaiting(cmd, "the mount is reset", defaultWait)
	c.addFlags(cmd)
	format.addFlag(cmd, formatTable, formatWide, formatJSON, formatYAML)
	cmd.ValidArgsFunction = c.completeCopyOnWriteTarget()
	return cmd
}
