package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/metadata"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// deleteUserOptions holds the flags of the delete-user command.
type deleteUserOptions struct {
	operationFlags
	user                client.User
	dryRun, allPolicies bool
}

func newDeleteUser() *cobra.Command {
	var o deleteUserOptions
	cmd := &cobra.Command{
		Use:   "delete-user NAME",
		Short: "Delete a user's sandboxes, mounts, forks, workspaces, snapshots, retained data and Secrets",
		Long: `delete-user ends the sandboxes that Python's SandboxClient has created for a user. It deletes the
user's MountBindings, Workspaces and MountSnapshots, and purges their files and the user's retained
data, which cannot be undone. It also deletes the mountable Secrets that name the user as their
owner. It prints those objects first, and then what remains. It waits until they are gone, and can
be repeated. It never deletes a home folder.

NAME is a user for whom a service acts, or with --author an account that creates its own objects.
First end the user's access and their other Pods, or the objects come back.`,
		Example: `  node-mounts delete-user ada -A --dry-run
  node-mounts delete-user oidc:bob --author -A`,
		Args: cmdline.ArgsBetween(1, 1, "a NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.user.Name = args[0]
			if err := checkUserName(o.user.Name); err != nil {
				return cmdline.Usage(err, "")
			}
			return o.operate(cmd.Context(), cmd, noPod, o.run)
		},
	}
	f := cmd.Flags()
	f.BoolVar(&o.user.IsAuthor, "author", false, "NAME is an account that has created its own objects, and not a service's user")
	f.StringVar(&o.user.Policy, "policy", "", "delete only the user of the service with this MountPolicy")
	f.BoolVar(&o.allPolicies, "all-policies", false, "NAME is the same person under every MountPolicy")
	f.BoolVar(&o.dryRun, "dry-run", false, "only print what would be deleted")
	f.BoolVarP(&o.allNamespaces, "all-namespaces", "A", false, "delete the user in all namespaces, including the retained data of deleted ones")
	o.format.AddFlag(cmd, printer.Text, printer.JSON, printer.YAML)
	o.addTimeoutFlag(cmd, defaultDeleteWait)
	o.clusterFlags.addFlags(cmd)
	return cmd
}

// userDeletion is the output of delete-user.
type userDeletion struct {
	// Folder is the value of $(user) in a path.
	Folder  string          `json:"folder"`
	Objects []deletedObject `json:"objects"`
	Remains []string        `json:"remains"`
}

type deletedObject struct {
	Kind      string `json:"kind"`
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Detail    string `json:"detail,omitempty"`
}

func (o *deleteUserOptions) run(ctx context.Context, op *operation) error {
	users := client.NewUsers(op.core.RESTClient())
	all, err := users.Objects(ctx, op.namespace)
	if err != nil {
		return err
	}
	secrets, secretsErr := op.findUserSecrets(ctx, o.user)
	if secretsErr != nil && !apierrors.IsForbidden(secretsErr) {
		return secretsErr
	}
	if err := o.checkOnePolicy(all.Of(o.user), secrets); err != nil {
		return err
	}
	result := userDeletion{Folder: policy.EscapeUser(o.user.Name), Objects: listDeleted(all.Of(o.user), secrets), Remains: o.describeRemains(all)}
	if secretsErr != nil {
		result.Remains = append(result.Remains, "their Secrets, which you may not look for: "+secretsErr.Error())
	}
	if !op.format.IsStructured() {
		if err := op.printDeletedObjects(result.Objects); err != nil {
			return err
		}
	}
	if !o.dryRun {
		op.progress.Show("deleting " + cmdline.Plural(len(result.Objects), "object", "objects"))
		if err := o.delete(ctx, op, users, secrets); err != nil {
			return err
		}
		if len(result.Objects) == 0 {
			warn(op.errOut, cmdline.WithHint(errors.New("nothing was deleted"), "check the name, --author, --policy and the namespace"))
		}
	}
	if op.format.IsStructured() {
		return printer.WriteDocument(op.out, op.format, result)
	}
	o.printOutcome(op, result)
	return nil
}

// checkOnePolicy refuses to purge the files of several services' users, who may be different people with one name.
func (o *deleteUserOptions) checkOnePolicy(owned client.Objects, secrets []metav1.PartialObjectMetadata) error {
	if o.user.IsAuthor || o.allPolicies || o.dryRun {
		return nil
	}
	policies := sets.New[string]()
	for _, b := range owned.Bindings {
		policies.Insert(b.Spec.PolicyName())
	}
	for _, w := range owned.Workspaces {
		policies.Insert(w.Spec.PolicyName())
	}
	for _, s := range owned.Snapshots {
		policies.Insert(s.Spec.PolicyName())
	}
	for _, r := range owned.Retained {
		policies.Insert(r.Data.Owner.Policy)
	}
	for _, s := range secrets {
		policies.Insert(policy.SecretPolicies(&s)...)
	}
	if policies.Len() <= 1 {
		return nil
	}
	return cmdline.Usage(fmt.Errorf("several MountPolicies have a user with this name: %s", strings.Join(sets.List(policies), ", ")),
		"pass --policy with one of them, or --all-policies if it is the same person")
}

// delete starts with the Secrets, so that no credential waits for a workspace on a lost node.
func (o *deleteUserOptions) delete(ctx context.Context, op *operation, users *client.Users, secrets []metav1.PartialObjectMetadata) error {
	var errs []error
	for _, s := range secrets {
		err := op.core.Secrets(s.Namespace).Delete(ctx, s.Name, *metav1.NewPreconditionDeleteOptions(string(s.UID)))
		if err != nil && !apierrors.IsNotFound(err) {
			errs = append(errs, fmt.Errorf("delete the Secret %s/%s: %w", s.Namespace, s.Name, err))
		}
	}
	users.Progress = func(w *v1alpha1.Workspace) {
		fmt.Fprintf(op.errOut, "waiting for the Pod %s to unmount the workspace %s\n", cmdline.Sanitize(w.Status.PodName), w.Name)
	}
	_, err := users.Delete(ctx, op.namespace, o.user)
	return errors.Join(append(errs, err)...)
}

func listDeleted(owned client.Objects, secrets []metav1.PartialObjectMetadata) []deletedObject {
	objects := []deletedObject{}
	add := func(kind string, o metav1.ObjectMeta, detail string) {
		objects = append(objects, deletedObject{Kind: kind, Namespace: o.Namespace, Name: o.Name, Detail: detail})
	}
	for _, b := range owned.Bindings {
		add("MountBinding", b.ObjectMeta, "policy "+b.Spec.PolicyName())
	}
	for _, w := range owned.Workspaces {
		add("Workspace", w.ObjectMeta, "policy "+w.Spec.PolicyName())
	}
	for _, s := range owned.Snapshots {
		add("MountSnapshot", s.ObjectMeta, "policy "+s.Spec.PolicyName())
	}
	for _, r := range owned.Retained {
		add("RetainedData", r.ObjectMeta, fmt.Sprintf("of the %s %s/%s (%s)", r.Data.Kind, r.Data.Namespace, r.Data.Name, r.Data.Reason))
	}
	for _, s := range secrets {
		add("Secret", s.ObjectMeta, "")
	}
	return objects
}

func (o *operation) printDeletedObjects(objects []deletedObject) error {
	if len(objects) == 0 {
		return nil
	}
	var rows [][]string
	for _, d := range objects {
		rows = append(rows, []string{d.Namespace, d.Kind, objectname.Plain(d.Name), objectname.PlainText(d.Detail)})
	}
	return cmdline.WriteTable(o.out, []string{"NAMESPACE", "KIND", "NAME", "DETAIL"}, rows)
}

func (o *deleteUserOptions) printOutcome(op *operation, result userDeletion) {
	count := cmdline.Plural(len(result.Objects), "object", "objects")
	switch {
	case len(result.Objects) == 0:
		fmt.Fprintf(op.out, "%q has no objects\n", o.user.Name)
	case o.dryRun:
		fmt.Fprintf(op.out, "%s of %q would be deleted, and their files purged (dry run)\n", count, o.user.Name)
	default:
		fmt.Fprintf(op.out, "%s of %q deleted, and their files purged\n", count, o.user.Name)
	}
	fmt.Fprintln(op.out, "What remains:")
	for _, remainder := range result.Remains {
		fmt.Fprintln(op.out, "  - "+cmdline.Sanitize(remainder))
	}
}

// describeRemains returns where the user's files can still be after the deletion.
func (o *deleteUserOptions) describeRemains(all client.Objects) []string {
	owned := all.Of(o.user)
	remains := []string{
		"their home folder, and their files in shared folders, volumes and buckets",
		"backups of the store, and what nodes have cached",
		"the writable copies in Pods that still run, including other users' copies of their snapshots",
	}
	if !o.allNamespaces {
		remains = append(remains, "what they have in other namespaces, and in deleted ones: pass -A")
	}
	namesake := client.User{Name: o.user.Name, IsAuthor: !o.user.IsAuthor}
	if count := all.Of(namesake).Len(); count > 0 {
		whose := "the account with that name: pass --author"
		if o.user.IsAuthor {
			whose = "a service's user with that name: omit --author"
		}
		remains = append(remains, cmdline.Plural(count, "object", "objects")+" of "+whose+" if that is the same person")
	}
	for i := range all.Workspaces {
		w := &all.Workspaces[i]
		isOwned := o.user.Owns(w.Spec.Access)
		writerIsLost := w.Status.Writer != "" && w.Status.Takeover == w.Status.Writer
		nodeMayBeLost := writerIsLost || w.Spec.Takeover != "" || meta.IsStatusConditionTrue(w.Status.Conditions, v1alpha1.ConditionChangesLost)
		switch {
		case isOwned && nodeMayBeLost:
			remains = append(remains, fmt.Sprintf("a lost node's copy of the workspace %s/%s, until that node returns", w.Namespace, w.Name))
		case !isOwned && startsFromSnapshot(w, owned):
			remains = append(remains, fmt.Sprintf("another user's workspace %s/%s, which has the files of one of their snapshots", w.Namespace, w.Name))
		}
	}
	for _, r := range all.Retained {
		if o.user.Owns(r.Data.Owner.Access()) && r.Data.Reason == v1alpha1.RetainedOtherCluster {
			remains = append(remains, fmt.Sprintf("another cluster's data of %s/%s: delete the user there too", r.Data.Namespace, r.Data.Name))
		}
	}
	return remains
}

// startsFromSnapshot reports whether a workspace has started from one of the snapshots, or from one that is retained.
func startsFromSnapshot(w *v1alpha1.Workspace, owned client.Objects) bool {
	base, err := grant.ParseObjectRef(w.Status.Snapshot.Ref)
	if err != nil {
		return false
	}
	isSnapshot := func(s v1alpha1.MountSnapshot) bool { return s.Namespace == w.Namespace && s.Status.StoreID == base.ID }
	isRetained := func(r v1alpha1.RetainedData) bool {
		return r.Data.Namespace == w.Namespace && r.Data.StoreID == base.ID
	}
	return slices.ContainsFunc(owned.Snapshots, isSnapshot) || slices.ContainsFunc(owned.Retained, isRetained)
}

// findUserSecrets returns the mountable Secrets that name the user as their owner. It reads none of their data.
func (s *session) findUserSecrets(ctx context.Context, user client.User) ([]metav1.PartialObjectMetadata, error) {
	api, err := metadata.NewForConfig(s.config)
	if err != nil {
		return nil, fmt.Errorf("create the client for Secrets: %w", err)
	}
	selector := metav1.ListOptions{LabelSelector: v1alpha1.MountableLabel + "=true"}
	mountable, err := api.Resource(corev1.SchemeGroupVersion.WithResource("secrets")).Namespace(s.namespace).List(ctx, selector)
	if err != nil {
		return nil, fmt.Errorf("list the Secrets: %w", err)
	}
	var found []metav1.PartialObjectMetadata
	for _, secret := range mountable.Items {
		// With --policy, a Secret that another service uses too stays.
		hasPolicy := user.Policy == "" || slices.Equal(policy.SecretPolicies(&secret), []string{user.Policy})
		if hasPolicy && policy.IsUsersSecret(&secret, user.Name, user.IsAuthor) {
			found = append(found, secret)
		}
	}
	return found, nil
}
