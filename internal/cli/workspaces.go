package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// workspacesOptions holds the flags of the workspaces command.
type workspacesOptions struct {
	operationFlags
	user, author string
}

func newWorkspaces() *cobra.Command {
	var o workspacesOptions
	cmd := &cobra.Command{
		Use:   "workspaces",
		Short: "List workspaces, of all users or of one",
		Long: `workspaces lists the workspaces of a namespace, with their users and the time of their last use.
It also shows which are temporary, the parent of each fork, and how many forks each parent has.
Only -o wide lists the workspaces that keep the $HOME of sandboxes.

--user selects those that a service has created for that user, and --author those that someone
has created with their own account. The two are different users, even with the same name.`,
		Example: `  node-mounts workspaces --user ada
  node-mounts workspaces --author oidc:bob -A -o wide`,
		Args: cmdline.ArgsBetween(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.user != "" && o.author != "" {
				return cmdline.Usage(errors.New("--user and --author select different users: pass one of them"), "")
			}
			return o.operate(cmd.Context(), cmd, noPod, o.run)
		},
	}
	o.addFlags(cmd)
	cmd.Flags().BoolVarP(&o.allNamespaces, "all-namespaces", "A", false, "list the workspaces of all namespaces")
	cmd.Flags().StringVar(&o.user, "user", "", "`name` of the user for whom a service has created them")
	cmd.Flags().StringVar(&o.author, "author", "", "`name` of the account that has created them")
	cmd.Flags().StringVar(&o.policy, "policy", "", "`name` of their MountPolicy (default: any)")
	cmdline.CheckFlag(cmd, "user", checkUserName)
	cmdline.CheckFlag(cmd, "author", checkUserName)
	return cmd
}

// checkUserName keeps an unset variable from selecting the objects of other users.
func checkUserName(name string) error {
	if name == "" {
		return errors.New("the name is empty")
	}
	return nil
}

func (o *workspacesOptions) run(ctx context.Context, op *operation) error {
	found, err := o.list(ctx, op)
	if err != nil {
		return err
	}
	if o.policy != "" {
		found = slices.DeleteFunc(found, func(w v1alpha1.Workspace) bool { return w.Spec.PolicyName() != o.policy })
	}
	if op.format != printer.Wide {
		found = slices.DeleteFunc(found, func(w v1alpha1.Workspace) bool { return w.IsHome() })
	}
	if op.format.IsStructured() {
		return printer.WriteDocument(op.out, op.format, append([]v1alpha1.Workspace{}, found...))
	}
	if len(found) > 0 {
		return op.printWorkspaces(found)
	}
	fmt.Fprintln(op.errOut, "no workspaces")
	if o.user != "" {
		fmt.Fprintln(op.errOut, "hint: --user selects a service's user; for those that an account has created itself, pass --author")
	}
	return nil
}

func (o *workspacesOptions) list(ctx context.Context, op *operation) ([]v1alpha1.Workspace, error) {
	user := client.User{Name: cmp.Or(o.author, o.user), IsAuthor: o.author != ""}
	if user.Name == "" {
		return op.workspaces().List(ctx, op.namespace)
	}
	return op.workspaces().ListOf(ctx, op.namespace, user)
}

func (o *operation) printWorkspaces(all []v1alpha1.Workspace) error {
	head := []string{"NAMESPACE", "NAME", "USER", "REASON", "SIZE", "USED", "POD", "SAVED", "LAST-USED", "IDLE-TTL", "TEMPORARY", "PARENT", "FORKS", "POLICY", "BASE", "OBJECT"}
	var rows [][]string
	for i := range all {
		w := &all[i]
		var saved, ttl, base string
		if c := meta.FindStatusCondition(w.Status.Conditions, v1alpha1.ConditionSaved); c != nil {
			saved = string(c.Status)
		}
		if w.Spec.IdleTTL() > 0 {
			ttl = duration.HumanDuration(w.Spec.IdleTTL())
		}
		if w.Status.Base != nil {
			base = w.Status.Base.Summary
		}
		rows = append(rows, []string{
			w.Namespace, client.PlainName(w.Name), w.Spec.UserName(), w.ReadyCondition().Reason, optionalSize(w.Status.Size), optionalSize(w.Status.Used),
			w.Status.PodName, saved, describeLastUse(w), ttl, yesNo(new(w.Spec.IsTemporary())), client.PlainName(w.Status.Parent.Name), fmt.Sprint(len(w.Status.Forks)),
			w.Spec.PolicyName(), base, w.Name,
		})
	}
	hasTTL := slices.ContainsFunc(all, func(w v1alpha1.Workspace) bool { return w.Spec.IdleTTL() > 0 })
	hasTemporary := slices.ContainsFunc(all, func(w v1alpha1.Workspace) bool { return w.Spec.IsTemporary() })
	hasForks := slices.ContainsFunc(all, func(w v1alpha1.Workspace) bool { return w.Spec.Fork != nil || len(w.Status.Forks) > 0 })
	return printer.WriteColumns(o.out, head, rows,
		printer.ShownIf(hasTemporary, "TEMPORARY"), printer.ShownIf(hasForks, "PARENT", "FORKS"),
		printer.ShownIf(o.allNamespaces, "NAMESPACE"), printer.ShownIf(hasTTL, "IDLE-TTL"), printer.ShownIf(o.format == printer.Wide, "POLICY", "BASE", "OBJECT"))
}

func optionalSize(size *resource.Quantity) string {
	if size == nil {
		return ""
	}
	return size.String()
}

func describeLastUse(w *v1alpha1.Workspace) string {
	switch {
	case w.Status.PodName != "":
		return "now"
	case w.Status.LastUsedAt == nil:
		return "never"
	}
	return duration.HumanDuration(max(time.Since(w.Status.LastUsedAt.Time), 0)) + " ago"
}
