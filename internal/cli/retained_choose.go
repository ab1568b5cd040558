package cli

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

func newRetainedChoose() *cobra.Command {
	var f operationFlags
	var force bool
	cmd := &cobra.Command{
		Use:   "choose ID",
		Short: "Choose which of a workspace's directories it continues with",
		Long: `A workspace that was created before its backup was restored has two directories in the store, and
reports DuplicateData with their IDs. choose continues the workspace with one of them. The other
is set aside and stays until it is purged, so you can choose again.

To switch directories, choose recreates the Workspace object. That needs its owner, or an
administrator who may restore it, and --force while the workspace is mounted.`,
		Example: `  node-mounts retained choose "$ID" -n team-red`,
		Args:    cmdline.ArgsBetween(1, 1, "an ID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.operate(cmd.Context(), cmd, noPod, func(ctx context.Context, o *operation) error {
				return o.chooseDirectory(ctx, strings.TrimSpace(args[0]), force)
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "switch even if the workspace is mounted: end its sandbox, or wait for the unmount")
	f.clusterFlags.addFlags(cmd)
	f.addTimeoutFlag(cmd, defaultDeleteWait)
	return cmd
}

// chooseDirectory also accepts NAMESPACE/ID, as `store copy` prints a directory.
func (o *operation) chooseDirectory(ctx context.Context, directory string, force bool) error {
	namespace, id := o.namespace, path.Base(directory)
	if parent := path.Dir(path.Clean(directory)); parent != "." {
		namespace = parent
	}
	caller, err := client.WhoAmI(ctx, o.client.AuthenticationV1())
	if err != nil {
		return err
	}
	o.progress.Show("choosing the directory " + cmdline.Sanitize(id))
	w, err := o.workspaces().Choose(ctx, namespace, client.Choice{StoreID: id, Force: force, Caller: caller})
	refusal, isRefusal := errors.AsType[*client.MountError](err)
	switch {
	case errors.Is(err, client.ErrNoDirectory):
		return cmdline.WithHint(err, "`node-mounts retained list -A"+o.clusterArgs+"` shows a restored directory within ten minutes; "+
			"that of an earlier namespace or cluster first needs `node-mounts retained allow`")
	case isRefusal && refusal.Reason == v1alpha1.ReasonWorkspaceInUse:
		return cmdline.WithHint(err, "end its sandbox or unmount it first, or pass --force")
	case err != nil:
		return err
	}
	fmt.Fprintf(o.out, "workspace/%s continues with the directory %s; any other is kept until it is purged\n", cmdline.Sanitize(client.PlainName(w.Name)), w.Status.StoreID)
	return nil
}
