package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
)

// defaultDeleteWait covers a final save and the removal of a large directory.
const defaultDeleteWait = 10 * time.Minute

// deleteOptions holds the flags of the delete command.
type deleteOptions struct {
	operationFlags
	retain, force bool
}

func newDelete() *cobra.Command {
	var o deleteOptions
	cmd := &cobra.Command{
		Use:   "delete (workspace | snapshot) NAME",
		Short: "Delete a workspace or a snapshot, and purge its files at once",
		Long: `delete deletes a Workspace or a MountSnapshot, and purges its files, which cannot be undone.
With --retain, the files are retained for some days instead, as after kubectl delete. That is
refused for a temporary workspace, and a purge is refused while the workspace has forks.

A mounted workspace needs --force. A sandbox whose workdir it is then ends. For any other Pod,
the deletion waits for the unmount. Copies of a snapshot stay mounted.`,
		Example: `  node-mounts delete workspace ada
  node-mounts delete snapshot deps-installed --retain`,
		Args:      cmdline.ArgsBetween(2, 2, "workspace or snapshot, and a NAME"),
		ValidArgs: []string{"workspace", "snapshot"},
		RunE:      o.run,
	}
	cmd.Flags().BoolVar(&o.retain, "retain", false, "retain the files, so that a recreated object adopts them")
	cmd.Flags().BoolVar(&o.force, "force", false, "delete a workspace even if it is mounted, and end its sandbox")
	cmd.Flags().BoolVar(&o.wait, "wait", true, "wait until the object is gone; --wait=false returns at once")
	o.addTimeoutFlag(cmd, defaultDeleteWait)
	o.addUserFlags(cmd)
	o.clusterFlags.addFlags(cmd)
	return cmd
}

func (o *deleteOptions) run(cmd *cobra.Command, args []string) error {
	kind, name := args[0], args[1]
	var remove func(context.Context, *operation, string) error
	switch kind {
	case "workspace":
		remove = o.deleteWorkspace
	case "snapshot":
		remove = o.deleteSnapshot
	default:
		return cmdline.Usage(fmt.Errorf("%.80q is neither workspace nor snapshot", kind), "")
	}
	return o.operate(cmd.Context(), cmd, noPod, func(ctx context.Context, op *operation) error { return remove(ctx, op, op.objectName(name)) })
}

func (o *deleteOptions) deleteWorkspace(ctx context.Context, op *operation, name string) error {
	workspaces := op.workspaces()
	w, err := workspaces.Get(ctx, op.namespace, name)
	if err != nil {
		return err
	}
	if err := op.checkOwner(name, w.Spec.Access); err != nil {
		return err
	}
	op.progress.Show("deleting the workspace " + objectname.Plain(name))
	remove := workspaces.Delete
	if o.retain {
		remove = workspaces.DeleteAndRetain
	}
	var options []client.Option
	if o.force {
		options = append(options, client.Force)
	}
	err = remove(ctx, w, options...)
	if refusal, ok := errors.AsType[*client.MountError](err); ok && refusal.Reason == v1alpha1.ReasonWorkspaceInUse {
		return cmdline.WithHint(err, "end its sandbox or unmount it first, or pass --force")
	}
	if err != nil {
		return err
	}
	if o.wait {
		if w.Status.PodName != "" {
			fmt.Fprintf(op.errOut, "waiting for the Pod %s to unmount the workspace\n", cmdline.Sanitize(w.Status.PodName))
		}
		_, err := workspaces.Wait(ctx, w.Namespace, name, func(current *v1alpha1.Workspace) bool { return current.UID != w.UID })
		if err != nil && !apierrors.IsNotFound(err) {
			return err
		}
	}
	o.printDeleted(op, "workspace/"+objectname.Plain(name), w.Status.StoreID)
	return nil
}

func (o *deleteOptions) deleteSnapshot(ctx context.Context, op *operation, name string) error {
	snapshots := op.snapshots()
	snapshot, err := snapshots.Get(ctx, op.namespace, name)
	if err != nil {
		return err
	}
	if err := op.checkOwner(name, snapshot.Spec.Access); err != nil {
		return err
	}
	op.progress.Show("deleting the snapshot " + objectname.Plain(name))
	remove := snapshots.Delete
	if o.retain {
		remove = snapshots.DeleteAndRetain
	}
	if err := remove(ctx, snapshot); err != nil {
		return err
	}
	if o.wait {
		if err := snapshots.WaitDeleted(ctx, snapshot); err != nil {
			return err
		}
	}
	o.printDeleted(op, "mountsnapshot/"+objectname.Plain(name), snapshot.Status.StoreID)
	return nil
}

func (o *deleteOptions) printDeleted(op *operation, object, storeID string) {
	files := "its files are purged"
	switch {
	case storeID == "":
		files = "it had no files, so nothing is purged"
	case o.retain:
		files = "its files are retained"
	case !o.wait:
		files = "its files will be purged"
	}
	fmt.Fprintf(op.out, "%s deleted: %s\n", object, files)
}
