package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cli/sizeflag"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// forkOptions holds the flags of the fork command.
type forkOptions struct {
	operationFlags
	checkpoint   int64
	name, target string
	owner        string
	noExec       bool
	temporary    bool
	size         sizeflag.Flag
	keep         historyFlags
	idleTTL      time.Duration
}

func newFork() *cobra.Command {
	o := forkOptions{size: sizeflag.Flag{Least: "16Mi", Most: "4Ti"}}
	cmd := &cobra.Command{
		Use:   "fork WORKSPACE POD",
		Short: "Mount a new workspace that starts from another one",
		Long: `fork saves your workspace, mounts a fork of that checkpoint into a running Pod, and prints the
fork's name. The workspace is not affected, and need not be mounted.

A fork is saved, outlives its Pod, and can be rewound, read and forked. "node-mounts promote" gives
its files to the workspace. A fork with a --name stays until you delete it. Any other fork is
temporary: it is purged after a day without use, and is in no backup.`,
		Example: `  node-mounts fork ada other-sandbox
  node-mounts fork ada sandbox --checkpoint 12 --name before --target before`,
		Args: cmdline.ArgsBetween(2, 2, "a WORKSPACE and a POD"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return o.operate(cmd.Context(), cmd, args[1], func(ctx context.Context, op *operation) error {
				return op.change(ctx, op.objectName(args[0]), func(ctx context.Context, c workspaceChange) error {
					return o.run(ctx, c, o.keep.history(cmd))
				})
			})
		},
	}
	f := cmd.Flags()
	addCheckpointNumberFlag(cmd, &o.checkpoint, "checkpoint", "`number` of the checkpoint to start from (default: the present state)")
	f.StringVar(&o.name, "name", "", "name of the fork's new Workspace (default: a generated one)")
	cmdline.CheckFlag(cmd, "name", checkPlainName)
	f.BoolVar(&o.temporary, "temporary", false, "make the fork temporary, although it has a --name")
	f.StringVar(&o.target, "target", "", "name of the directory in the Pod (default: the workspace's last one)")
	f.StringVar(&o.owner, "owner", "", "UID:GID of the fork's files (default: the Pod's user and group)")
	f.BoolVar(&o.noExec, "no-exec", false, "mount with noexec")
	f.Var(&o.size, "size", "disk space for the fork's own changes, such as 1.5Gi (default: the workspace's size)")
	f.DurationVar(&o.idleTTL, "idle-ttl", 0, "delete the fork once it has been unused for so long (default: 24h if it is temporary, otherwise never)")
	checkDuration(cmd, "idle-ttl", time.Second, math.MaxInt32*time.Second)
	o.keep.addFlags(cmd)
	o.addWorkspaceChangeFlags(cmd)
	return cmd
}

func (o *forkOptions) run(ctx context.Context, c workspaceChange, history v1alpha1.History) error {
	target, err := o.freeTarget(ctx, c)
	if err != nil {
		return err
	}
	of, err := c.checkpointOrSave(ctx, o.checkpoint)
	if err != nil {
		return err
	}
	options := client.ForkOptions{Name: o.name, Temporary: o.temporary, Target: target, Owner: o.owner, Size: o.size.Size, History: history, IdleTTLSeconds: wholeSeconds(o.idleTTL)}
	if o.noExec {
		options.AllowExec = new(false)
	}
	stopProgress := c.printProgress(ctx)
	fork, err := c.requests.Fork(ctx, of, c.ref, options, c.caller)
	stopProgress()
	if apierrors.IsAlreadyExists(err) {
		return cmdline.WithHint(err, "choose another --name, or continue that workspace with `node-mounts grant --workspace`")
	}
	if err != nil {
		return err
	}
	name := fork.Workspace.Name
	fork.Workspace.ManagedFields = nil
	return c.printFor(name, fork.Workspace, fmt.Sprintf("forked from checkpoint %d of %s, and mounted at %s\nTo give its files to the workspace:\n  %s promote %s",
		of.Number, client.PlainName(c.name), target, programName, c.workspaceArgs(name)))
}

// freeTarget returns the fork's target, unless the Pod cannot get a mount there. Unlike grant, fork replaces no mount,
// because the one at the default target is likely to be the workspace itself.
func (o *forkOptions) freeTarget(ctx context.Context, c workspaceChange) (string, error) {
	w, err := c.requests.Require(ctx, c.namespace, c.name)
	if err != nil {
		return "", err
	}
	target := cmp.Or(o.target, w.Status.Target)
	if target == "" {
		return "", cmdline.Usage(errors.New("--target is missing, and the workspace has no last one"), "")
	}
	if c.entryAt(target).Target != "" {
		taken := &client.MountError{Target: target, Reason: v1alpha1.ReasonTargetTaken, Message: "the Pod has another mount there"}
		return "", cmdline.WithHint(taken, "pass another --target, or choose another Pod")
	}
	return target, c.checkPod(ctx)
}

func newPromote() *cobra.Command {
	var f operationFlags
	var number int64
	var into string
	var force, overwriteIgnored bool
	cmd := &cobra.Command{
		Use:   "promote FORK",
		Short: "Give a workspace the files of one of its forks",
		Long: `promote saves a fork, and makes its content a new checkpoint of the workspace that it was forked
from. That replaces the workspace's files, and merges none. They are saved first, and promote
prints the rewind that brings them back. The fork stays until you delete it.

If the workspace's files or Git refs have changed since the fork, or since the fork's last
promotion, promote names them and changes nothing. Logs, caches and build output that Git ignores
do not stop it, nor do files outside a root filesystem's WORKDIR: it replaces them, and lists them.

A promotion is a rewind, so no process may use the workspace meanwhile: see "node-mounts rewind".`,
		Example: `  node-mounts promote ada-fork-x7k2p
  node-mounts promote fork-of-a-fork --into ada`,
		Args: cmdline.ArgsBetween(1, 1, "a FORK"),
		RunE: func(cmd *cobra.Command, args []string) error {
			var options []client.Option
			if force {
				options = append(options, client.Force)
			}
			if overwriteIgnored {
				options = append(options, client.OverwriteIgnored)
			}
			return f.changeWorkspace(cmd, args[0], func(ctx context.Context, c workspaceChange) error { return c.promote(ctx, number, into, options) })
		},
	}
	addCheckpointNumberFlag(cmd, &number, "checkpoint", "`number` of one of the fork's checkpoints (default: its present state)")
	cmd.Flags().StringVar(&into, "into", "", "`name` of the fork's parent, or of another fork of the same checkpoint (default: the workspace that was forked)")
	cmd.Flags().BoolVar(&force, "force", false, "drop what has changed in the workspace since the fork")
	cmd.Flags().BoolVar(&overwriteIgnored, "overwrite-ignored", false, "drop only the workspace's changes to files that Git ignores")
	f.addWorkspaceChangeFlags(cmd)
	return cmd
}

func (c workspaceChange) promote(ctx context.Context, number int64, into string, options []client.Option) error {
	fork, err := c.requests.Require(ctx, c.namespace, c.name)
	if err != nil {
		return err
	}
	if fork.Spec.Fork == nil {
		return cmdline.WithHint(fmt.Errorf("the workspace %s is not a fork", c.name), "`node-mounts workspaces` lists the forks with their parents")
	}
	into = cmp.Or(c.objectName(into), fork.Spec.Fork.Workspace)
	of, err := c.checkpointOrSave(ctx, number)
	if err != nil {
		return err
	}
	promoted, err := c.requests.Promote(ctx, of, into, c.caller, options...)
	if err != nil {
		return c.explainUnknownResult(err, into, "rewind")
	}
	return c.printRewound(promoted, "promoted", client.PlainName(c.name))
}
