package cli

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/internal/cli/install"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

func newUninstall() *cobra.Command {
	var r releasing
	var force bool
	cmd := &cobra.Command{
		Use:   "uninstall",
		Short: "Take the agents away from a cluster",
		Long: `uninstall turns the operator's half off, where --operator names it, and then takes
away what install made. It asks every agent first, and refuses while Pods have mounts
or an agent does not say whether they have, and while an operator's half is on that it
was not told to turn off: without agents nobody takes a mount away, and nobody makes
one that is asked for.

On the nodes the agents' own folder stays: their records, and an empty tmpfs for each
living Pod that had mounts. In the cluster the namespace, the shared claim and the
CRD of PodMounts stay.`,
		Example: `  node-mounts uninstall
  node-mounts uninstall --operator datalayer/datalayer-operator`,
		Args: argsBetween(0, 0, ""),
		RunE: func(cmd *cobra.Command, _ []string) error {
			half, err := r.half()
			if err != nil {
				return err
			}
			c, _, err := r.open(cmd)
			if err != nil {
				return err
			}
			done, err := c.Uninstall(cmd.Context(), install.UninstallRequest{Force: force, Timeout: r.timeout, Operator: half})
			if err != nil {
				return err
			}
			return r.writeRemoved(cmd, done)
		},
	}
	r.bind(cmd, "NAMESPACE/DEPLOYMENT[/CONTAINER] to turn off first")
	cmd.Flags().BoolVar(&force, "force", false, "also when Pods have mounts or may have, or the operator's half is on")
	return cmd
}

func (r *releasing) writeRemoved(cmd *cobra.Command, done install.UninstallReport) error {
	out := cmd.OutOrStdout()
	if r.form == formatJSON {
		return writeDocument(out, r.form, done)
	}
	var errs []error
	say := func(format string, args ...any) {
		_, err := fmt.Fprintf(out, format, args...)
		errs = append(errs, err)
	}
	if done.Operator != "" {
		say("The operator's half is off: %s.\n", done.Operator)
	}
	say("Uninstalled: %s in %s. Its history is gone too.\n", done.Release, done.Namespace)
	if n := len(done.PodsWithMounts); n > 0 {
		say("%s: %s. When one is deleted it hangs in Terminating until its mounts are taken down on its node (`node-mounts-agent recover POD`).\n",
			cmdline.Plural(n, "Pod keeps its mounts", "Pods keep their mounts"), cmdline.Sanitize(strings.Join(done.PodsWithMounts, ", ")))
	}
	if len(done.UnreachableNodes) > 0 {
		say("What is still mounted is not known where no agent answered: %s.\n", cmdline.Sanitize(strings.Join(done.UnreachableNodes, ", ")))
	}
	say("What stays on the nodes is %[1]s: the agents' records, and a tmpfs in %[1]s/pods for each living Pod that had mounts. Agents that are installed again take it over. To remove it for good, once those Pods are gone: `umount %[1]s/pods/*` and `rm -r --one-file-system %[1]s` on the node.\n", done.StateDir)
	return errors.Join(errs...)
}
