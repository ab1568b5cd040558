package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// account is whom the limits count for. They count a user's objects under all policies together.
type account struct {
	Namespace string `json:"namespace"`
	User      string `json:"user"`
	IsAuthor  bool   `json:"author"`
}

// totals sums the objects of one account.
type totals struct {
	Objects    int64 `json:"objects"`
	Workspaces int   `json:"workspaces"`
	Snapshots  int   `json:"snapshots"`
	// Retained is a number of deleted workspaces and snapshots.
	Retained     int64 `json:"retained"`
	FileBytes    int64 `json:"file_bytes"`
	ChargedBytes int64 `json:"charged_bytes"`

	policies map[string]v1alpha1.Access
}

// usageRow compares an account's totals with the limits of one policy that it uses.
type usageRow struct {
	account
	totals
	Policy string         `json:"policy"`
	Limits policy.Amounts `json:"limits"`
	// FreeObjects and FreeSize limit the number and the total size of further empty workspaces.
	FreeObjects int64 `json:"free_objects"`
	FreeSize    int64 `json:"free_size"`
}

func newUsage() *cobra.Command {
	var f operationFlags
	var user, author string
	cmd := &cobra.Command{
		Use:   "usage",
		Short: "Show what each user stores, is charged, and may still create",
		Long: `usage shows the users of a namespace with the limits of their MountPolicy, most charged first.

FILES is the disk space that their workspaces used at the last save, plus their snapshots. CHARGED
counts against limits.stored: it is the most that those and the retained data can take, with history.
ROOM is the total size of the empty workspaces that they may still create. A user with objects under
several policies has a row for each, with the same totals. Objects without a user have no limits,
and are not shown.`,
		Example: `  node-mounts usage -n datalayer-runtimes
  node-mounts usage --user ada -o json`,
		Args: cmdline.ArgsBetween(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if user != "" && author != "" {
				return cmdline.Usage(errors.New("--user and --author select different users: pass one of them"), "")
			}
			return f.operate(cmd.Context(), cmd, noPod, func(ctx context.Context, o *operation) error {
				return o.showUsage(ctx, client.User{Name: cmp.Or(user, author), IsAuthor: author != ""})
			})
		},
	}
	f.addFlags(cmd)
	cmd.Flags().BoolVarP(&f.allNamespaces, "all-namespaces", "A", false, "show the users of all namespaces")
	cmd.Flags().StringVar(&user, "user", "", "show only the service's user with this `name`")
	cmd.Flags().StringVar(&author, "author", "", "show only the account with this `name`")
	cmdline.CheckFlag(cmd, "user", checkUserName)
	cmdline.CheckFlag(cmd, "author", checkUserName)
	return cmd
}

func (o *operation) showUsage(ctx context.Context, only client.User) error {
	objects, err := client.NewUsers(o.core.RESTClient()).Objects(ctx, o.namespace)
	if err != nil {
		return err
	}
	if only.Name != "" {
		objects = objects.Of(only)
	}
	policies, err := listCustom[v1alpha1.MountPolicy](ctx, o.session, "", "mountpolicies")
	if err != nil {
		return fmt.Errorf("list the MountPolicies, which have the limits: %w", err)
	}
	rows := usageRows(objects, policies)
	if o.format.IsStructured() {
		return printer.WriteDocument(o.out, o.format, rows)
	}
	if len(rows) == 0 {
		fmt.Fprintf(o.errOut, "no objects of users%s\n", inNamespace(o.namespace))
		return nil
	}
	head := []string{"NAMESPACE", "USER", "AUTHOR", "POLICY", "WORKSPACES", "SNAPSHOTS", "RETAINED", "OBJECTS", "FILES", "CHARGED", "ROOM"}
	size := cmdline.FormatBytes[int64]
	var table [][]string
	for _, r := range rows {
		table = append(table, []string{
			r.Namespace, r.User, yesNo(&r.IsAuthor), r.Policy, strconv.Itoa(r.Workspaces), strconv.Itoa(r.Snapshots), fmt.Sprint(r.Retained),
			fmt.Sprintf("%d of %d", r.Objects, r.Limits.Objects), size(r.FileBytes), size(r.ChargedBytes) + " of " + size(r.Limits.Stored), size(r.FreeSize),
		})
	}
	hasAuthors := slices.ContainsFunc(rows, func(r usageRow) bool { return r.IsAuthor })
	return printer.WriteColumns(o.out, head, table, printer.ShownIf(o.allNamespaces, "NAMESPACE"), printer.ShownIf(hasAuthors, "AUTHOR"))
}

func usageRows(objects client.Objects, policies []v1alpha1.MountPolicy) []usageRow {
	byName := map[string]*v1alpha1.MountPolicy{}
	for i := range policies {
		byName[policies[i].Name] = &policies[i]
	}
	rows := []usageRow{}
	for who, t := range sumByAccount(objects) {
		for _, name := range slices.Sorted(maps.Keys(t.policies)) {
			row := usageRow{account: who, totals: *t, Policy: name, Limits: policy.Limits(byName[name], t.policies[name])}
			// As much retained data as the limit on objects blocks new workspaces too.
			if t.Objects < row.Limits.Objects && t.Retained < row.Limits.Objects {
				row.FreeObjects = row.Limits.Objects - t.Objects
				row.FreeSize = max(row.Limits.Stored-t.ChargedBytes, 0) / (grant.StoreFactor + grant.DefaultHistoryFactor)
			}
			rows = append(rows, row)
		}
	}
	slices.SortStableFunc(rows, func(a, b usageRow) int {
		return cmp.Or(cmp.Compare(b.ChargedBytes, a.ChargedBytes), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.User, b.User))
	})
	return rows
}

// sumByAccount charges what the workspace controller's ledger does, as far as the objects show it.
func sumByAccount(objects client.Objects) map[account]*totals {
	all := map[account]*totals{}
	totalsOf := func(namespace string, a v1alpha1.Access) *totals {
		who := account{Namespace: namespace, User: a.UserName(), IsAuthor: a.Author != nil}
		if all[who] == nil {
			all[who] = &totals{policies: map[string]v1alpha1.Access{}}
		}
		all[who].policies[a.PolicyName()] = a
		return all[who]
	}
	for _, b := range objects.Bindings {
		totalsOf(b.Namespace, b.Spec.Access).Objects++
	}
	for _, w := range objects.Workspaces {
		t := totalsOf(w.Namespace, w.Spec.Access)
		t.Objects++
		t.Workspaces++
		t.ChargedBytes += w.StoredBytes()
		if w.Status.Used != nil {
			t.FileBytes += w.Status.Used.Value()
		}
	}
	for _, s := range objects.Snapshots {
		t := totalsOf(s.Namespace, s.Spec.Access)
		t.Objects++
		t.Snapshots++
		t.ChargedBytes += s.StoredBytes()
		t.FileBytes += s.StoredBytes()
	}
	for _, r := range objects.Retained {
		if r.IsInOwnNamespace() {
			t := totalsOf(r.Namespace, r.Data.Owner.Access())
			t.Retained++
			t.ChargedBytes += r.Data.Bytes
		}
	}
	maps.DeleteFunc(all, func(who account, _ *totals) bool { return who.User == "" })
	return all
}
