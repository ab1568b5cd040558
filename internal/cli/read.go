package cli

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	corev1client "k8s.io/client-go/kubernetes/typed/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// sourceUsage is the syntax of what a command reads.
const sourceUsage = "(POD TARGET | --workspace NAME | --snapshot NAME)"

// readOptions holds the flags that select what a command reads through the workspace controller.
type readOptions struct {
	operationFlags
	spec              v1alpha1.MountExportSpec
	checkpoint, since checkpointFlag
}

// checkpointFlag is a flag with the number of a checkpoint.
type checkpointFlag struct {
	selected *client.Checkpoint // nil without the flag
	// mayBeOfAncestor also accepts WORKSPACE:NUMBER.
	mayBeOfAncestor bool
}

func (f *checkpointFlag) Type() string { return "number" }

func (f *checkpointFlag) String() string {
	if f.selected == nil {
		return ""
	}
	return fmt.Sprint(f.selected.Number)
}

func (f *checkpointFlag) Set(text string) error {
	var workspace string
	if before, after, hasWorkspace := strings.Cut(text, ":"); hasWorkspace && f.mayBeOfAncestor {
		if err := checkPlainName(before); err != nil {
			return err
		}
		workspace, text = before, after
	}
	number, err := strconv.ParseInt(text, 10, 64)
	switch {
	case workspace != "" && number < 1:
		return errors.New("must be WORKSPACE:NUMBER, with a number that `node-mounts checkpoints` lists for that workspace")
	case err != nil, number < 0:
		return errors.New("must be a number that `node-mounts checkpoints` lists, or 0")
	}
	f.selected = &client.Checkpoint{Workspace: workspace, Number: number}
	return nil
}

// readAction is what a command does with the content that its flags select.
type readAction func(context.Context, *operation, client.Export) error

// addAccessFlags adds the flags that every reading command has.
func (o *readOptions) addAccessFlags(cmd *cobra.Command) {
	o.addUserFlags(cmd)
	o.addTimeoutFlag(cmd, defaultSnapshotWait)
	o.clusterFlags.addFlags(cmd)
}

// addSource adds the flags and the leading arguments that select a snapshot, or a checkpoint of a workspace. The command
// takes from minPaths to maxPaths further arguments.
func (o *readOptions) addSource(cmd *cobra.Command, minPaths, maxPaths int) {
	cmd.Long += `

It reads a snapshot or a workspace that you may mount. With POD and TARGET, it first saves the
workspace there. With --workspace, it reads what is saved already.`
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if err := o.checkSourceFlags(); err != nil {
			return err
		}
		_, usage, _ := strings.Cut(cmd.Use, " ")
		return cmdline.ArgsBetween(o.sourceArgs()+minPaths, o.sourceArgs()+maxPaths, usage)(cmd, args)
	}
	cmd.ValidArgsFunction = o.completeCopyOnWriteTarget()
	cmd.Flags().StringVar(&o.spec.SnapshotName, "snapshot", "", "name of a MountSnapshot")
	cmd.Flags().StringVar(&o.spec.WorkspaceName, "workspace", "", "name of a Workspace")
	cmd.Flags().Var(&o.checkpoint, "checkpoint", "the workspace's checkpoint to read, or 0 for what it has started from (default: the newest)")
	completeWith(cmd, "snapshot", o.objectNames(v1alpha1.GroupVersion, "mountsnapshots"))
	completeWith(cmd, "workspace", o.objectNames(v1alpha1.GroupVersion, "workspaces"))
	o.addAccessFlags(cmd)
}

// namesStored reports whether the flags name a snapshot or a workspace.
func (o *readOptions) namesStored() bool {
	return o.spec.SnapshotName != "" || o.spec.WorkspaceName != ""
}

// sourceArgs returns how many of the leading arguments select what is read: none, or POD and TARGET.
func (o *readOptions) sourceArgs() int {
	if o.namesStored() {
		return 0
	}
	return 2
}

func (o *readOptions) checkSourceFlags() error {
	switch {
	case o.spec.SnapshotName == "":
		return nil
	case o.spec.WorkspaceName != "":
		return errors.New("pass either --snapshot or --workspace")
	case o.checkpoint.selected != nil, o.since.selected != nil:
		return errors.New("only a workspace has checkpoints: pass --workspace")
	}
	return nil
}

// addChangesSource adds the flags and arguments that select two states to compare, including --since.
func (o *readOptions) addChangesSource(cmd *cobra.Command) {
	o.addSource(cmd, 0, 0)
	cmd.Long += `

Without --since, the changes of a fork are those since it was forked. Anything else is compared
with the commit, the image or the empty directory beneath it.`
	o.since.mayBeOfAncestor = true
	cmd.Flags().Var(&o.since, "since", "the checkpoint to compare with: a number, 0 for what the workspace has started from, or WORKSPACE:NUMBER for a fork's ancestor")
}

// read runs action on the snapshot or the workspace that the flags or the arguments select.
func (o *readOptions) read(cmd *cobra.Command, args []string, action readAction) error {
	pod := noPod
	if !o.namesStored() {
		pod = args[0]
	}
	return o.operate(cmd.Context(), cmd, pod, func(ctx context.Context, op *operation) error {
		o.spec.SnapshotName = op.objectName(o.spec.SnapshotName)
		o.spec.WorkspaceName = op.objectName(o.spec.WorkspaceName)
		if pod != noPod {
			if err := o.selectMounted(ctx, op, args[1]); err != nil {
				return err
			}
		}
		access, err := op.readAccess(ctx, o.spec.SnapshotName, o.spec.WorkspaceName, o.policy)
		if err != nil {
			return err
		}
		o.spec.Access = access
		return o.transfer(ctx, op, action)
	})
}

// selectMounted selects the workspace at a target, and saves it unless the flags name a checkpoint.
func (o *readOptions) selectMounted(ctx context.Context, op *operation, target string) error {
	name, err := op.workspaceAt(ctx, target)
	if err != nil {
		return err
	}
	o.spec.WorkspaceName = name
	if o.checkpoint.selected != nil {
		return nil
	}
	o.checkpoint.selected, err = op.saveBeforeRead(ctx, name)
	return err
}

// transfer runs action on what o.spec names. It uses its own client, because --request-timeout would end a long download.
func (o *readOptions) transfer(ctx context.Context, op *operation, action readAction) error {
	config := *op.config
	config.Timeout = 0
	core, err := corev1client.NewForConfig(&config)
	if err != nil {
		return fmt.Errorf("create the client for the download: %w", err)
	}
	if since := o.since.selected; since != nil && since.Workspace != "" {
		since.Workspace = op.objectName(since.Workspace)
	}
	op.progress.Show("reading from the store")
	return action(ctx, op, client.Export{
		API: core.RESTClient(), Namespace: op.namespace, Spec: o.spec,
		Checkpoint: o.checkpoint.selected, Since: o.since.selected,
		Warn: func(message string) { fmt.Fprintln(op.errOut, "warning:", cmdline.Sanitize(message)) },
	})
}
