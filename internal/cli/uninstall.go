package cli

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/internal/cli/install"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/snapshotdir"
)

func newUninstall() *cobra.Command {
	var r releaseOptions
	var force bool
	var onlyHolders string
	cmd := &cobra.Command{
		Use:   "uninstall",
		Short: "Remove the agents from a cluster",
		Long: `uninstall disables the gateway in the Operator that --operator names, and then deletes
the release. Without agents, grants are neither mounted nor unmounted. So it queries
every agent first, and refuses if Pods have mounts, if an agent that may have mounts
does not respond, or if the gateway would stay enabled in an Operator. It also deletes
the holders of volumes and images.

The agents' directory stays on the nodes, with their journals and an empty tmpfs for
each running Pod that had mounts. The namespace, the shared claim and the CRDs stay
in the cluster. So do MountSnapshots and their files: delete them first, because only
the release's snapshot controller can complete their deletion.`,
		Example: `  node-mounts uninstall
  node-mounts uninstall --operator datalayer/datalayer-operator`,
		Args: argsBetween(0, 0, ""),
		RunE: func(cmd *cobra.Command, _ []string) error {
			operator, err := r.validate()
			if err != nil {
				return err
			}
			c, _, err := r.open(cmd)
			if err != nil {
				return err
			}
			if cmd.Flags().Changed("only-holders") {
				return c.DeleteHolders(cmd.Context(), strings.Split(onlyHolders, ","))
			}
			report, err := c.Uninstall(cmd.Context(), install.UninstallRequest{Force: force, Timeout: r.timeout, Operator: operator})
			if err != nil {
				return err
			}
			return r.writeUninstallReport(cmd, report)
		},
	}
	r.addFlags(cmd, "NAMESPACE/DEPLOYMENT[/CONTAINER] in which to disable the gateway first")
	cmd.Flags().BoolVar(&force, "force", false, "uninstall even if Pods have or may have mounts, or the gateway is enabled in the Operator")
	cmd.Flags().StringVar(&onlyHolders, "only-holders", "", "only delete the holders of volumes and images in these comma-separated `namespaces` (empty for all), as the chart's post-delete hook does")
	return cmd
}

func (r *releaseOptions) writeUninstallReport(cmd *cobra.Command, report install.UninstallReport) error {
	out := cmd.OutOrStdout()
	if r.format == formatJSON {
		return writeDocument(out, r.format, report)
	}
	var errs []error
	printf := func(format string, args ...any) {
		_, err := fmt.Fprintf(out, format, args...)
		errs = append(errs, err)
	}
	if report.Operator != "" {
		printf("The gateway is disabled in the Operator: %s.\n", report.Operator)
	}
	printf("Uninstalled: %s in %s, including its history.\n", report.Release, report.Namespace)
	if n := len(report.PodsWithMounts); n > 0 {
		printf("%s: %s. If you delete such a Pod, it hangs in Terminating until its mounts are unmounted on the node (`node-mounts-agent recover POD`).\n",
			cmdline.Plural(n, "Pod keeps its mounts", "Pods keep their mounts"), cmdline.Sanitize(strings.Join(report.PodsWithMounts, ", ")))
	}
	if len(report.UnreachableNodes) > 0 {
		printf("Mounts may remain on nodes where no agent responded: %s.\n", cmdline.Sanitize(strings.Join(report.UnreachableNodes, ", ")))
	}
	if n := len(report.Snapshots); n > 0 {
		printf("%s, with files in %s on the shared claim. Deleting one, or its namespace, now waits for the snapshot controller. To delete them, install again and run `kubectl delete mountsnapshots --all -n NAMESPACE`; or remove that directory, and the finalizer %s from each.\n",
			cmdline.Plural(n, "MountSnapshot remains", "MountSnapshots remain"), snapshotdir.Root, v1alpha1.SnapshotFinalizer)
	}
	printf("%[1]s stays on the nodes: it holds the agents' journals, and a tmpfs in %[1]s/pods for each running Pod that had mounts. A new install reuses it. To remove it after those Pods are deleted, run `umount %[1]s/pods/*` and `rm -r --one-file-system %[1]s` on the node.\n", report.StateDir)
	return errors.Join(errs...)
}
