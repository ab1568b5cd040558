package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/rand"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

// defaultSnapshotWait is enough to write tens of gigabytes to a network filesystem.
const defaultSnapshotWait = 30 * time.Minute

// snapshotOptions holds the flags of the snapshot command.
type snapshotOptions struct {
	operationFlags
	of  v1alpha1.WorkspaceRef
	ttl time.Duration
}

func newSnapshot() *cobra.Command {
	var o snapshotOptions
	cmd := &cobra.Command{
		Use:   "snapshot (POD TARGET | --workspace WORKSPACE) [NAME]",
		Short: "Copy a checkpoint of a workspace under its own name, to share it or to keep it",
		Long: `snapshot saves a workspace, and copies that checkpoint into a MountSnapshot. Name the
workspace, which need not be mounted, or a Pod and its target there. Without a NAME, one is
generated.

Any Pod of the namespace can then start from it with grant --snapshot, and so read all of it.
Under a MountPolicy, only its author may, unless a rule lists the snapshot. It outlives the
workspace. List snapshots with kubectl, as mountsnapshots.`,
		Example: `  node-mounts snapshot sandbox app deps-installed
  node-mounts snapshot sandbox app --ttl 24h -o json
  node-mounts snapshot --workspace ada before-upgrade
  node-mounts snapshot --workspace ada --checkpoint 12 tests-pass`,
		Args: func(cmd *cobra.Command, args []string) error {
			if o.of.Name != "" {
				return cmdline.ArgsBetween(0, 1, "at most a NAME with --workspace")(cmd, args)
			}
			return cmdline.ArgsBetween(2, 3, "a POD, a TARGET and optionally a NAME")(cmd, args)
		},
		RunE: o.run,
	}
	cmd.Flags().DurationVar(&o.ttl, "ttl", 0, "delete and purge the snapshot this long after its creation, such as 24h (default: keep it)")
	checkDuration(cmd, "ttl", time.Second, math.MaxInt32*time.Second)
	cmd.Flags().StringVar(&o.of.Name, "workspace", "", "name of a Workspace, in place of POD and TARGET")
	cmd.Flags().StringVar(&o.of.Recovered, "recovered", "", "a writer in the workspace's status.recovered, to take the changes that a takeover has lost")
	addCheckpointNumberFlag(cmd, &o.of.Checkpoint, "checkpoint", "`number` of one of the workspace's checkpoints (default: its present state)")
	o.addUserFlags(cmd)
	cmd.Flags().BoolVar(&o.wait, "wait", true, "wait until the snapshot is stored; --wait=false returns after the save")
	o.addTimeoutFlag(cmd, defaultSnapshotWait)
	o.clusterFlags.addFlags(cmd)
	o.format.AddFlag(cmd, printer.Text, printer.JSON, printer.YAML)
	cmd.ValidArgsFunction = o.completeCopyOnWriteTarget()
	return cmd
}

func (o *snapshotOptions) run(cmd *cobra.Command, args []string) error {
	switch {
	case o.of.Recovered != "" && o.of.Checkpoint != 0:
		return cmdline.Usage(errors.New("--recovered cannot be combined with --checkpoint"), "")
	case o.of.Name != "":
		args = append([]string{noPod, "TARGET"}, args...)
	case o.of.Recovered != "":
		return cmdline.Usage(errors.New("--recovered requires --workspace"), "")
	}
	name := ""
	if len(args) > 2 {
		name = args[2]
		if err := checkPlainName(name); err != nil {
			return cmdline.Usage(err, "")
		}
	}
	return o.operate(cmd.Context(), cmd, args[0], func(ctx context.Context, op *operation) error {
		o.of.Name = op.objectName(o.of.Name)
		if o.of.Name == "" {
			workspace, err := op.workspaceAt(ctx, args[1])
			if err != nil {
				return err
			}
			o.of.Name = workspace
		}
		snapshot, err := o.take(ctx, op, name)
		if err != nil {
			return err
		}
		return op.printSnapshot(snapshot, args[1])
	})
}

func (o *snapshotOptions) take(ctx context.Context, op *operation, name string) (*v1alpha1.MountSnapshot, error) {
	access, err := op.readAccess(ctx, "", o.of.Name, o.policy)
	if err != nil {
		return nil, err
	}
	if isOfPresentState := o.of.Checkpoint == 0 && o.of.Recovered == ""; isOfPresentState {
		if _, err := op.saveBeforeRead(ctx, o.of.Name); err != nil {
			return nil, err
		}
	}
	// The API server's generateName would truncate a derived name.
	userPrefix, workspace := objectname.Split(o.of.Name)
	name = objectname.Escape(cmp.Or(name, client.NewBinding(client.PodRef{Name: workspace}, access).GenerateName+rand.String(5)))
	if userPrefix != "" || op.actsFor.Name != "" {
		name = client.ObjectName(access, name)
	}
	object := metav1.ObjectMeta{Namespace: op.ref.Namespace, Name: name}
	created, err := op.snapshots().Create(ctx, object, v1alpha1.MountSnapshotSpec{Access: access, Workspace: &o.of, TTLSeconds: wholeSeconds(o.ttl)})
	if err != nil || !o.wait {
		return created, op.explainSnapshotError(name, err)
	}
	stored, err := op.snapshots().Wait(ctx, created, op.saveProgress("snapshot", created.Name))
	return stored, op.explainSnapshotError(created.Name, err)
}

// readAccess returns the access under which the caller may read the snapshot or else the workspace: their own, or as a
// delegate that of the user for whom a service has created it.
func (s *session) readAccess(ctx context.Context, snapshot, workspace, policyName string) (access v1alpha1.Access, err error) {
	who, err := s.identify(ctx, policyName)
	if err != nil {
		return access, err
	}
	stored, access, err := s.findStored(ctx, snapshot, workspace)
	if err != nil {
		return access, err
	}
	policies, err := who.candidates(access.Policy)
	if err != nil {
		return access, err
	}
	isDelegate := policies[0].Name == access.Policy && policies[0].access.Author == nil
	if isDelegate && access.Author == nil {
		return access, s.checkOwner(cmp.Or(snapshot, workspace), access)
	}
	i := slices.IndexFunc(policies, func(p usablePolicy) bool {
		return stored != nil && policy.CheckUse(p.MountPolicy, p.access, stored) == nil
	})
	return policies[max(i, 0)].access, nil // the controller explains a refusal
}

// findStored returns the snapshot or else the workspace, and for whom it was created. stored is nil for a workspace
// that has no base yet.
func (s *session) findStored(ctx context.Context, snapshot, workspace string) (stored any, owner v1alpha1.Access, _ error) {
	if snapshot != "" {
		o, err := s.snapshots().Stored(ctx, s.namespace, snapshot, nil)
		if err != nil {
			return nil, owner, err
		}
		return o, o.Spec.Access, nil
	}
	w, err := s.workspaces().Require(ctx, s.namespace, workspace)
	if err != nil {
		return nil, owner, err
	}
	if !w.Prepared() {
		return nil, w.Spec.Access, nil
	}
	return w, w.Spec.Access, nil
}

// printSnapshot prints the result, and the command that mounts a copy of the snapshot at target.
func (o *operation) printSnapshot(snapshot *v1alpha1.MountSnapshot, target string) error {
	if o.format.IsStructured() {
		snapshot.ManagedFields = nil
		return printer.WriteDocument(o.out, o.format, snapshot)
	}
	result := "requested"
	if st := snapshot.Status; st.Base != nil {
		result = fmt.Sprintf("stored: %s, base %s", cmdline.FormatBytes(st.TotalBytes), cmdline.Sanitize(st.Base.Summary))
	}
	name, userFlags := o.nameArgs(snapshot.Name)
	_, err := fmt.Fprintf(o.out, "mountsnapshot/%s %s\nMount a copy of it in a Pod of the namespace:\n  %s grant %s --snapshot %[1]s --target %[5]s --wait\n",
		name, result, programName, o.podArgs(client.PodRef{Namespace: snapshot.Namespace, Name: "POD"})+userFlags, target)
	return err
}

func (s *session) snapshots() *client.Snapshots { return client.NewSnapshots(s.core.RESTClient()) }

// explainSnapshotError adds the hint to an error of client.Snapshots.
func (o *operation) explainSnapshotError(name string, err error) error {
	object := "mountsnapshot " + o.kubectlArgs(client.PodRef{Namespace: o.ref.Namespace, Name: name})
	state, ok := errors.AsType[*client.MountError](err)
	switch {
	case ok && state.Reason == v1alpha1.ReasonWaitingForController:
		return cmdline.WithHint(err, "the chart must serve this namespace; `node-mounts verify` checks the Deployment with the label "+
			agentclient.WorkspaceControllerLabel+". The snapshot is taken when that starts, unless you run `kubectl delete "+object+"`")
	case ok && state.Reason == v1alpha1.ReasonInProgress:
		return cmdline.WithHint(err, "the snapshot may still be in progress: `kubectl get "+object+" -o wide` shows its state")
	case apierrors.IsAlreadyExists(err):
		return cmdline.WithHint(err, "a snapshot is never overwritten: choose another name, or run `kubectl delete "+object+"` first")
	}
	return err
}
