package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// defaultSandboxWait is the default --timeout for a sandbox, whose workspaces may have to be restored or saved.
const defaultSandboxWait = 10 * time.Minute

func newSandboxCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "sandbox",
		Short: "Create, list, wake, suspend and delete sandboxes",
		Long: `A sandbox is a Pod from a warm pool of agent-sandbox, with a user's mounts. While it sleeps, it
has no Pod, and keeps its workspaces and its list of mounts. These commands also act on the
sandboxes of the Python and Go clients.

SANDBOX is a name that "node-mounts sandbox list" shows, or the name of its workdir's workspace.`,
		Args: cobra.NoArgs,
	}
	cmd.AddCommand(newSandboxCreate(), newSandboxList(), newSandboxWake(), newSandboxSuspend(), newSandboxRevoke(), newSandboxDelete())
	return cmd
}

func (s *session) sandboxes() *client.Sandboxes { return client.NewSandboxes(s.core.RESTClient()) }

func (f *operationFlags) addSandboxFlags(cmd *cobra.Command) {
	f.clusterFlags.addFlags(cmd)
	f.format.AddFlag(cmd, printer.Table, printer.Wide, printer.JSON, printer.YAML)
	f.addTimeoutFlag(cmd, defaultSandboxWait)
	f.addUserFlags(cmd)
}

// withSandbox runs a command for the sandbox that an argument names.
func (f *operationFlags) withSandbox(cmd *cobra.Command, arg string, do func(context.Context, *operation, *v1alpha1.MountBinding) error) error {
	return f.operate(cmd.Context(), cmd, noPod, func(ctx context.Context, op *operation) error {
		sandbox, err := op.findSandbox(ctx, arg)
		if err != nil {
			return err
		}
		op.progress.Show("waiting for the sandbox " + sandbox.Name)
		return do(ctx, op, sandbox)
	})
}

func (o *operation) findSandbox(ctx context.Context, arg string) (*v1alpha1.MountBinding, error) {
	if err := checkPlainName(arg); err != nil {
		return nil, cmdline.Usage(err, "")
	}
	sandbox, err := o.sandboxes().Get(ctx, o.namespace, arg)
	if apierrors.IsNotFound(err) {
		var w *v1alpha1.Workspace
		if w, err = o.workspaces().Get(ctx, o.namespace, o.objectName(arg)); err == nil {
			sandbox, err = o.sandboxes().Get(ctx, o.namespace, v1alpha1.SandboxName(w.Spec.Access, w.Name))
		}
	}
	if apierrors.IsNotFound(err) {
		err = fmt.Errorf("the namespace %s has no sandbox %s, and none with such a workdir", o.namespace, arg)
		return nil, cmdline.WithHint(err, "`node-mounts sandbox list` shows the names; the workspace of a service's user needs --user")
	}
	if err != nil {
		return nil, err
	}
	return sandbox, o.checkOwner(arg, sandbox.Spec.Access)
}

// addSelectorFlag adds --selector. An empty value is refused, so that an unset variable does not select everything.
func addSelectorFlag(cmd *cobra.Command, selector *labels.Selector) {
	*selector = labels.Everything()
	cmd.Flags().StringP("selector", "l", "", "`labels` that the sandboxes must have, such as run=7")
	cmdline.CheckFlag(cmd, "selector", func(text string) (err error) {
		if *selector, err = labels.Parse(text); err == nil && (*selector).Empty() {
			return errors.New("the selector is empty")
		}
		return err
	})
}

func (o *operation) listSandboxes(ctx context.Context, selector labels.Selector) ([]v1alpha1.MountBinding, error) {
	user := o.actsFor
	if user.Name == "" {
		user.Policy = o.policy
	}
	return o.sandboxes().List(ctx, o.namespace, user, selector)
}

func newSandboxList() *cobra.Command {
	var f operationFlags
	var selector labels.Selector
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List sandboxes, awake or asleep",
		Long:    `list shows the sandboxes of a namespace, with their users, their phase and their workdir's workspace.`,
		Example: `  node-mounts sandbox list --user ada`,
		Args:    cmdline.ArgsBetween(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return f.operate(cmd.Context(), cmd, noPod, func(ctx context.Context, op *operation) error {
				found, err := op.listSandboxes(ctx, selector)
				switch {
				case err != nil:
					return err
				case op.format.IsStructured():
					return printer.WriteDocument(op.out, op.format, append([]v1alpha1.MountBinding{}, found...))
				case len(found) == 0:
					fmt.Fprintln(op.errOut, "no sandboxes")
					return nil
				}
				return op.printSandboxes(found...)
			})
		},
	}
	addSelectorFlag(cmd, &selector)
	f.addSandboxFlags(cmd)
	return cmd
}

func (o *operation) printSandbox(sandbox *v1alpha1.MountBinding) error {
	if problem := client.BindingProblem(sandbox); problem != nil {
		warn(o.errOut, problem)
	}
	if o.format.IsStructured() {
		sandbox.ManagedFields = nil
		return printer.WriteDocument(o.out, o.format, sandbox)
	}
	return o.printSandboxes(*sandbox)
}

func (o *operation) printSandboxes(all ...v1alpha1.MountBinding) error {
	head := []string{"NAME", "USER", "WORKSPACE", "PHASE", "REASON", "POD", "AWAKE-FOR", "POOL", "NODE", "POLICY"}
	var rows [][]string
	for i := range all {
		sandbox := &all[i]
		state := sandbox.Status.Sandbox
		var pod, node, awakeFor string
		if sandbox.IsAwake() {
			pod, node = state.PodName, state.NodeName
			awakeFor = duration.HumanDuration(max(time.Until(sandbox.Spec.Sandbox.AwakeUntil.Time), 0))
		}
		reason := sandbox.ReadyCondition().Reason
		if sandbox.Labels[v1alpha1.AsleepLabel] != "" { // no controller reports on a later edit
			state.Phase, reason = v1alpha1.SandboxAsleep, cmp.Or(state.Failure.Reason, v1alpha1.ReasonAsleep)
		}
		rows = append(rows, []string{
			sandbox.Name, sandbox.Spec.UserName(), client.PlainName(sandbox.Workdir()), string(state.Phase), reason, pod, awakeFor,
			sandbox.Spec.Sandbox.Pool, node, sandbox.Spec.PolicyName(),
		})
	}
	return printer.WriteColumns(o.out, head, rows, printer.ShownIf(o.format == printer.Wide, "POOL", "NODE", "POLICY"))
}

func newSandboxWake() *cobra.Command {
	var f operationFlags
	var awakeFor time.Duration
	cmd := &cobra.Command{
		Use:     "wake SANDBOX",
		Short:   "Give a sleeping sandbox a Pod, or keep one awake",
		Long:    `wake gives a sandbox a Pod from its pool unless it has one, and waits until that has all mounts.`,
		Example: `  node-mounts sandbox wake chat-7 --user ada --for 1h`,
		Args:    cmdline.ArgsBetween(1, 1, "a SANDBOX"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.withSandbox(cmd, args[0], func(ctx context.Context, op *operation, sandbox *v1alpha1.MountBinding) error {
				woken, err := op.sandboxes().Wake(ctx, sandbox, awakeFor)
				if err != nil {
					return err
				}
				return op.printSandbox(woken)
			})
		},
	}
	cmd.Flags().DurationVar(&awakeFor, "for", 0, "keep it awake for at least so long (default: its idle timeout, or 8h)")
	checkDuration(cmd, "for", time.Second, maxAPIDuration)
	f.addSandboxFlags(cmd)
	return cmd
}

func newSandboxSuspend() *cobra.Command {
	var f operationFlags
	cmd := &cobra.Command{
		Use:   "suspend SANDBOX",
		Short: "Put a sandbox to sleep",
		Long: `suspend ends the Pod of a sandbox and its processes, and waits until its workspaces are saved.
It refuses a sandbox whose workdir is no workspace, or that mounts a plain copy.`,
		Example: `  node-mounts sandbox suspend chat-7 --user ada`,
		Args:    cmdline.ArgsBetween(1, 1, "a SANDBOX"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.withSandbox(cmd, args[0], func(ctx context.Context, op *operation, sandbox *v1alpha1.MountBinding) error {
				if err := op.sandboxes().Suspend(ctx, sandbox); err != nil {
					return err
				}
				return op.printCurrentSandbox(ctx, sandbox)
			})
		},
	}
	f.addSandboxFlags(cmd)
	return cmd
}

func (o *operation) printCurrentSandbox(ctx context.Context, sandbox *v1alpha1.MountBinding) error {
	current, err := o.sandboxes().Get(ctx, sandbox.Namespace, sandbox.Name)
	if err != nil {
		return err
	}
	return o.printSandbox(current)
}

func newSandboxRevoke() *cobra.Command {
	var f operationFlags
	cmd := &cobra.Command{
		Use:   "revoke SANDBOX TARGET...",
		Short: "Remove mounts from a sandbox, awake or asleep",
		Long: `revoke removes mounts from a sandbox without waking it, and no later wake brings them back.
A running process keeps the keys that it has read from a Secret: suspend the sandbox to end it.`,
		Example: `  node-mounts sandbox revoke chat-7 keys --user ada`,
		Args:    cmdline.ArgsBetween(2, 33, "a SANDBOX and at least one TARGET"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.withSandbox(cmd, args[0], func(ctx context.Context, op *operation, sandbox *v1alpha1.MountBinding) error {
				targets := targetsOf(mountsOf(*sandbox))
				for _, target := range args[1:] {
					if !slices.Contains(targets, target) {
						return cmdline.WithHint(fmt.Errorf("the sandbox has no mount at %q", target), "its targets are: "+strings.Join(targets, ", "))
					}
				}
				if err := op.bindings.Unmount(ctx, sandbox, args[1:]...); err != nil {
					return err
				}
				return op.printCurrentSandbox(ctx, sandbox)
			})
		},
	}
	f.addSandboxFlags(cmd)
	return cmd
}

func newSandboxDelete() *cobra.Command {
	var f operationFlags
	var selector labels.Selector
	cmd := &cobra.Command{
		Use:   "delete (SANDBOX | --selector LABELS)",
		Short: "End sandboxes, and purge their temporary workspaces",
		Long: `delete ends a sandbox, or all with certain labels, and waits until their workspaces are saved.
It purges their temporary workspaces, such as forks. Other workspaces stay, and the next sandbox
continues them. A fork has the labels of the sandbox that it was forked from.`,
		Example: `  node-mounts sandbox delete chat-7 --user ada
  node-mounts sandbox delete --selector run=7`,
		Args: cmdline.ArgsBetween(0, 1, "a SANDBOX"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if selector.Empty() == (len(args) == 0) {
				return cmdline.Usage(errors.New("pass either a SANDBOX or --selector"), "")
			}
			if len(args) == 1 {
				return f.withSandbox(cmd, args[0], func(ctx context.Context, op *operation, sandbox *v1alpha1.MountBinding) error {
					return op.deleteSandboxes(ctx, *sandbox)
				})
			}
			return f.operate(cmd.Context(), cmd, noPod, func(ctx context.Context, op *operation) error {
				found, err := op.listSandboxes(ctx, selector)
				if err != nil {
					return err
				}
				return op.deleteSandboxes(ctx, found...)
			})
		},
	}
	addSelectorFlag(cmd, &selector)
	f.addSandboxFlags(cmd)
	return cmd
}

func (o *operation) deleteSandboxes(ctx context.Context, sandboxes ...v1alpha1.MountBinding) error {
	if len(sandboxes) == 0 {
		warn(o.errOut, cmdline.WithHint(errors.New("nothing was deleted"), "check --selector, --user and the namespace"))
	}
	if err := o.sandboxes().Delete(ctx, sandboxes...); err != nil {
		return err
	}
	names := []string{}
	for _, sandbox := range sandboxes {
		names = append(names, sandbox.Name)
	}
	if o.format.IsStructured() {
		return printer.WriteDocument(o.out, o.format, names)
	}
	for _, name := range names {
		fmt.Fprintf(o.out, "sandbox/%s deleted\n", name)
	}
	return nil
}
