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
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
)

func newRetainedCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "retained",
		Short: "List and purge the files of deleted workspaces and snapshots",
		Long: `The files of a Workspace or a MountSnapshot that is deleted with kubectl are retained for some
days. A new Workspace with the same name, owner and base adopts them. Until they are purged, they
count against their owner's limits.stored. Those of a deleted namespace stay until an administrator
purges them.`,
		Args: cobra.NoArgs,
	}
	cmd.AddCommand(newRetainedList(), newRetainedPurge(), newRetainedAllow(), newRetainedChoose())
	return cmd
}

func (s *session) retained() *client.Retained { return client.NewRetained(s.core.RESTClient()) }

func newRetainedList() *cobra.Command {
	var f operationFlags
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List retained data",
		Long: `list shows the retained data of a namespace. That of a deleted namespace or of another cluster
is in the release's namespace, where only administrators see it.`,
		Example: `  node-mounts retained list
  node-mounts retained list -A -o wide`,
		Args: cmdline.ArgsBetween(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return f.operate(cmd.Context(), cmd, noPod, func(ctx context.Context, o *operation) error {
				all, err := o.retained().List(ctx, o.namespace)
				if err != nil {
					return err
				}
				return o.printRetained(all)
			})
		},
	}
	f.addFlags(cmd)
	cmd.Flags().BoolVarP(&f.allNamespaces, "all-namespaces", "A", false, "list the data of all namespaces")
	return cmd
}

func (o *operation) printRetained(all []v1alpha1.RetainedData) error {
	directories := make([]v1alpha1.RetainedDirectory, len(all))
	for i := range all {
		directories[i] = all[i].Data
	}
	slices.SortStableFunc(directories, func(a, b v1alpha1.RetainedDirectory) int {
		return strings.Compare(a.Namespace+" "+a.Name, b.Namespace+" "+b.Name)
	})
	if o.format.IsStructured() {
		return printer.WriteDocument(o.out, o.format, directories)
	}
	if len(directories) == 0 {
		fmt.Fprintln(o.errOut, "no data is retained")
		return nil
	}
	head := []string{"NAMESPACE", "KIND", "NAME", "OWNER", "SIZE", "REASON", "PURGE", "ID", "FORKS", "BASE", "NAMESPACE-UID", "CLUSTER"}
	var rows [][]string
	for _, d := range directories {
		owner := cmp.Or(d.Owner.User, "policy "+d.Owner.Policy)
		purge := "on request"
		if d.PurgeAt != nil {
			purge = d.PurgeAt.UTC().Format(time.RFC3339)
		}
		reason := string(d.Reason)
		if d.SetAside {
			reason = "SetAside"
		}
		rows = append(rows, []string{
			d.Namespace, string(d.Kind), client.PlainName(d.Name), owner, cmdline.FormatBytes(d.Bytes), reason, purge, d.StoreID,
			objectname.PlainText(abbreviate(d.Forks)), objectname.PlainText(d.Base), string(d.NamespaceUID), string(d.Cluster),
		})
	}
	hasOthers := slices.ContainsFunc(directories, func(d v1alpha1.RetainedDirectory) bool { return d.Namespace != o.namespace })
	hasForks := slices.ContainsFunc(directories, func(d v1alpha1.RetainedDirectory) bool { return len(d.Forks) > 0 })
	return printer.WriteColumns(o.out, head, rows,
		printer.ShownIf(hasForks, "FORKS"), printer.ShownIf(hasOthers, "NAMESPACE"), printer.ShownIf(o.format == printer.Wide, "BASE", "NAMESPACE-UID", "CLUSTER"))
}

func newRetainedPurge() *cobra.Command {
	var f operationFlags
	var deletedNamespace string
	cmd := &cobra.Command{
		Use:   "purge (NAME | ID | --deleted-namespace NAMESPACE)",
		Short: "Delete retained data now",
		Long: `purge deletes the files of a deleted workspace or snapshot, which cannot be undone. It is for
their owner or an administrator. If several have the NAME, it needs the ID that list shows.
It is refused while the workspace has forks.

With --deleted-namespace, a cluster administrator purges all that deleted namespaces of that name
have left. The data of a namespace that has the name now is not affected.`,
		Example: `  node-mounts retained purge ada
  node-mounts retained purge --deleted-namespace team-red`,
		Args: cmdline.ArgsBetween(0, 1, "a NAME or an ID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case (len(args) == 0) == (deletedNamespace == ""):
				return cmdline.Usage(errors.New("purge needs either a NAME, an ID or --deleted-namespace"), "")
			case deletedNamespace != "" && f.forUser != "":
				return cmdline.Usage(errors.New("--deleted-namespace purges the data of all users, and excludes --user"), "`node-mounts delete-user -A` purges one user's data")
			}
			return f.operate(cmd.Context(), cmd, noPod, func(ctx context.Context, o *operation) error {
				if deletedNamespace != "" {
					return o.purgeDeletedNamespace(ctx, deletedNamespace)
				}
				r, err := o.findRetained(ctx, args[0])
				if err != nil {
					return err
				}
				o.progress.Show("purging " + describeRetained(r))
				if err := o.retained().Purge(ctx, r); err != nil {
					return err
				}
				fmt.Fprintf(o.out, "%s: its files are purged\n", describeRetained(r))
				return nil
			})
		},
	}
	cmd.Flags().StringVar(&deletedNamespace, "deleted-namespace", "", "purge all workspaces and snapshots of the deleted `NAMESPACE`")
	f.addUserFlags(cmd)
	f.clusterFlags.addFlags(cmd)
	f.addTimeoutFlag(cmd, defaultDeleteWait)
	return cmd
}

func (o *operation) purgeDeletedNamespace(ctx context.Context, name string) error {
	all, err := o.retained().List(ctx, metav1.NamespaceAll)
	if err != nil {
		return err
	}
	left := slices.DeleteFunc(all, func(r v1alpha1.RetainedData) bool { return r.Data.Namespace != name || !r.Data.IsOfDeletedNamespace() })
	if len(left) == 0 {
		return cmdline.WithHint(fmt.Errorf("no data of a deleted namespace %.80q is retained", name), "`node-mounts retained list -A"+o.clusterArgs+"` shows what is")
	}
	o.progress.Show("purging " + cmdline.Plural(len(left), "directory", "directories"))
	if err := o.retained().PurgeAll(ctx, left); err != nil {
		return err
	}
	for i := range left {
		fmt.Fprintf(o.out, "%s: its files are purged\n", describeRetained(&left[i]))
	}
	return nil
}

func (s *session) findRetained(ctx context.Context, nameOrID string) (*v1alpha1.RetainedData, error) {
	all, err := s.retained().List(ctx, s.namespace)
	if err != nil {
		return nil, err
	}
	found := slices.DeleteFunc(all, func(r v1alpha1.RetainedData) bool {
		isNamed := r.Name == nameOrID || r.Data.StoreID == nameOrID || r.Data.Name == s.objectName(nameOrID)
		return !isNamed || s.checkOwner(r.Data.Name, r.Data.Owner.Access()) != nil
	})
	list := "`node-mounts retained list -n " + s.namespace + s.clusterArgs + "`"
	switch len(found) {
	case 0:
		return nil, cmdline.WithHint(fmt.Errorf("the namespace %s has no retained data %.80q", s.namespace, nameOrID),
			list+" shows what it has; for a service's user, pass the ID or add --user")
	case 1:
		return &found[0], nil
	}
	return nil, cmdline.WithHint(fmt.Errorf("%d retained directories have the name %.80q", len(found), nameOrID), "pass one of the IDs that "+list+" shows")
}

func describeRetained(r *v1alpha1.RetainedData) string {
	return cmdline.Sanitize(strings.ToLower(string(r.Data.Kind)) + "/" + client.PlainName(r.Data.Name))
}

func newRetainedAllow() *cobra.Command {
	var f operationFlags
	var from, stoppedCluster string
	cmd := &cobra.Command{
		Use:   "allow NAMESPACE",
		Short: "Let a namespace adopt the data of an earlier one with its name, or of a stopped cluster",
		Long: `allow is for a cluster administrator, after a namespace was recreated or restored. Run it only
if the same team has the namespace now. Each workspace and snapshot then goes to the object with its
name and owner, whenever that is created, and stays until then.

It leaves another cluster's data alone. With --stopped-cluster, you state that the cluster is gone for
good, or that this store is a copy which it does not use. A cluster that still uses the store would
lose all workspaces and snapshots of the namespace.`,
		Example: `  node-mounts retained allow team-red`,
		Args:    cmdline.ArgsBetween(1, 1, "a NAMESPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.operate(cmd.Context(), cmd, noPod, func(ctx context.Context, o *operation) error {
				return o.allowAdoption(ctx, args[0], from, types.UID(stoppedCluster))
			})
		},
	}
	cmd.Flags().StringVar(&from, "from", "", "`UID` of the earlier namespace, if there were several")
	cmd.Flags().StringVar(&stoppedCluster, "stopped-cluster", "", "take the data of the cluster with this `UID`, which will never use this store again")
	f.addServerFlags(cmd)
	f.addTimeoutFlag(cmd, defaultDeleteWait)
	return cmd
}

func (o *operation) allowAdoption(ctx context.Context, name, from string, stoppedCluster types.UID) error {
	namespace, err := o.core.Namespaces().Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return fmt.Errorf("read the namespace, which must exist first: %w", err)
	}
	earlier, err := o.findEarlierData(ctx, name, from, stoppedCluster)
	if err != nil {
		return err
	}
	for i := range earlier {
		if err := o.retained().AllowAdoption(ctx, &earlier[i], namespace.UID, stoppedCluster); err != nil {
			return err
		}
	}
	for i := range earlier {
		o.progress.Show("waiting for " + describeRetained(&earlier[i]))
		if err := o.retained().WaitGone(ctx, &earlier[i]); err != nil {
			return err
		}
		fmt.Fprintf(o.out, "%s can be adopted in %s\n", describeRetained(&earlier[i]), name)
	}
	return nil
}

// findEarlierData returns the data of one earlier namespace with this name. from is its UID, or "" if there is only one.
// The namespace was in stoppedCluster, or in this cluster if that is "".
func (s *session) findEarlierData(ctx context.Context, name, from string, stoppedCluster types.UID) ([]v1alpha1.RetainedData, error) {
	all, err := s.retained().List(ctx, metav1.NamespaceAll)
	if err != nil {
		return nil, err
	}
	reasons := []v1alpha1.RetainedReason{v1alpha1.RetainedNamespaceGone, v1alpha1.RetainedOtherNamespace, v1alpha1.RetainedOtherCluster}
	var earlier []v1alpha1.RetainedData
	uids := map[string]bool{}
	hasOtherCluster := false
	for _, r := range all {
		uid := string(r.Data.NamespaceUID)
		isSelected := from == "" || from == uid
		isEarlier := r.Data.Namespace == name && slices.Contains(reasons, r.Data.Reason)
		switch {
		case !isSelected, !isEarlier:
		case r.Data.Cluster != stoppedCluster:
			hasOtherCluster = true
		default:
			earlier = append(earlier, r)
			uids[uid] = true
		}
	}
	if len(earlier) == 0 && hasOtherCluster && stoppedCluster == "" {
		return nil, cmdline.WithHint(fmt.Errorf("the data of %s belongs to another cluster, which may still use it", name),
			"give this cluster a store of its own; if it replaces the other cluster, see `node-mounts retained allow --help`")
	}
	list := "`node-mounts retained list -A -o wide" + s.clusterArgs + "`"
	switch len(uids) {
	case 0:
		return nil, cmdline.WithHint(fmt.Errorf("no data of an earlier namespace %s waits for adoption", name), list+" shows what is retained")
	case 1:
		return earlier, nil
	}
	return nil, cmdline.WithHint(fmt.Errorf("%d earlier namespaces had the name %s, perhaps for different teams", len(uids), name),
		"pass --from with a NAMESPACE-UID that "+list+" shows")
}
