package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/agentclient"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// defaultSnapshotWait is enough to write tens of gigabytes to a network filesystem.
const defaultSnapshotWait = 30 * time.Minute

// snapshotOptions holds the flags of the snapshot command.
type snapshotOptions struct {
	clusterFlags
	format outputFormat
	policy string
	ttl    time.Duration
	wait   waitFlags
}

func newSnapshot() *cobra.Command {
	var o snapshotOptions
	cmd := &cobra.Command{
		Use:   "snapshot POD TARGET [NAME]",
		Short: "Save the changes in a copy-on-write mount, so that other Pods can start from them",
		Long: `snapshot creates a MountSnapshot: a crash-consistent copy of the changes in a mount with
the mode cow and the kind git, image or empty, stored on the shared claim. The Pod keeps
running, and its writes pause briefly. Without a NAME, one is generated.

Any Pod of the namespace can then start from it with grant --snapshot, and so read all of it.
Under a MountPolicy, only its author may, unless a rule lists the snapshot. It outlives the Pod.
List and delete snapshots with kubectl, as mountsnapshots.`,
		Example: `  node-mounts snapshot sandbox app deps-installed
  node-mounts snapshot sandbox app --ttl 24h -o json`,
		Args: argsBetween(2, 3, "a POD, a TARGET and optionally a NAME"),
		RunE: o.run,
	}
	cmd.Flags().DurationVar(&o.ttl, "ttl", 0, "delete the snapshot this long after its creation, such as 24h (default: keep it)")
	addPolicyFlag(cmd, &o.policy)
	o.wait.addFlagsWaiting(cmd, "the snapshot is stored", defaultSnapshotWait)
	o.addFlags(cmd)
	o.format.addFlag(cmd, formatText, formatJSON, formatYAML)
	cmd.ValidArgsFunction = o.completeCopyOnWriteTarget()
	return cmd
}

func (o *snapshotOptions) validate(cmd *cobra.Command, args []string) error {
	if cmd.Flags().Changed("ttl") && o.ttl <= 0 {
		return cmdline.Usage(fmt.Errorf("--ttl %s must be positive", o.ttl), "omit it to keep the snapshot")
	}
	if len(args) > 2 && len(validation.IsDNS1123Subdomain(args[2])) > 0 {
		return cmdline.Usage(fmt.Errorf("%.80q is not a valid snapshot name", args[2]), "use lower-case letters, digits, '-' and '.'")
	}
	return o.wait.validate(cmd)
}

func (o *snapshotOptions) run(cmd *cobra.Command, args []string) error {
	if err := o.validate(cmd, args); err != nil {
		return err
	}
	s, pod, err := o.connectToPod(args[0])
	if err != nil {
		return err
	}
	ctx, cancel := o.wait.withTimeout(cmd.Context())
	defer cancel()
	m, err := s.snapshotSource(ctx, pod, args[1])
	if err != nil {
		return s.wrapTimeout(cmd.Context(), ctx, pod, o.wait.timeout, err)
	}
	// The API server truncates the prefix, which must not leave a dot before a dash.
	object := metav1.ObjectMeta{Namespace: pod.Namespace, GenerateName: strings.ReplaceAll(fmt.Sprintf("%.57s-", pod.Name), ".", "-")}
	if len(args) > 2 {
		object.Name, object.GenerateName = args[2], ""
	}
	spec := v1alpha1.MountSnapshotSpec{Pod: pod.Name, Target: m.Target}
	if o.ttl > 0 {
		spec.TTL = &metav1.Duration{Duration: o.ttl}
	}
	snapshot, err := o.create(ctx, s, pod, object, spec)
	if err == nil && o.wait.wait {
		object.Name = snapshot.Name
		progress := newProgressBar(cmd.ErrOrStderr(), "snapshot", snapshot.Name)
		snapshot, err = s.snapshots().Wait(ctx, snapshot, progress.showBytes)
		progress.clear()
	}
	if err != nil {
		return s.explainSnapshotError(ctx, object.Name, err)
	}
	if o.format.structured() {
		snapshot.ManagedFields = nil
		return writeDocument(cmd.OutOrStdout(), o.format, snapshot)
	}
	s.printSnapshot(cmd.OutOrStdout(), snapshot, m)
	return nil
}

// create requests the snapshot as a delegate of the default policy, which the named writers are, or else in the
// caller's own name. Unlike a mount's object, it is not owned by the Pod: a snapshot is taken to outlive it.
func (o *snapshotOptions) create(ctx context.Context, s *session, pod client.PodRef, object metav1.ObjectMeta, spec v1alpha1.MountSnapshotSpec) (*v1alpha1.MountSnapshot, error) {
	var refusal error
	if o.policy == "" {
		snapshot, err := s.snapshots().Create(ctx, object, spec)
		if err == nil || !strings.Contains(err.Error(), "ValidatingAdmissionPolicy") {
			return snapshot, err
		}
		refusal = err
	}
	u, err := s.newSelfService(ctx, pod, o.policy, refusal)
	if err != nil {
		return nil, err
	}
	policies, err := u.candidates(ctx)
	if err != nil {
		return nil, err
	}
	m, err := client.CopyOnWriteMount(u.pod.Annotations[s.names.Mounts], spec.Target)
	if err != nil {
		return nil, err
	}
	m.Secret, m.Snapshot = "", "" // the entry may name a copy of the Secret, and neither is read again
	name, err := u.choose(ctx, policies, m)
	if err != nil {
		return nil, err
	}
	spec.Access, spec.PodUID = u.access(name), u.ref.UID
	return s.snapshots().Create(ctx, object, spec)
}

// snapshotSource returns the Pod's entry for target, if it can have snapshots. The controller
// checks that too, but would leave a failed object behind.
func (s *session) snapshotSource(ctx context.Context, pod client.PodRef, target string) (grant.Mount, error) {
	p, err := s.getPod(ctx, pod)
	if err != nil {
		return grant.Mount{}, err
	}
	m, err := client.CopyOnWriteMount(p.Annotations[s.names.Mounts], target)
	if err != nil {
		return m, s.withTargetHint(pod, err)
	}
	if info, _ := m.Kind.Info(); !info.Snapshots {
		return m, cmdline.WithHint(fmt.Errorf("%s is a %s, which has no snapshots, because nothing identifies its content", target, m.Kind),
			"snapshots need the kind git, image or empty")
	}
	return m, nil
}

// printSnapshot prints the result, and the command that forks the snapshot of m.
func (s *session) printSnapshot(out io.Writer, snapshot *v1alpha1.MountSnapshot, m grant.Mount) {
	result := "requested"
	if st := snapshot.Status; st.Base != nil {
		result = fmt.Sprintf("stored: %s, base %s", cmdline.FormatBytes(st.TotalBytes), cmdline.Sanitize(st.Base.Summary))
		if st.Paused != nil {
			result += fmt.Sprintf(", writes paused for %s", st.Paused.Duration)
		}
	}
	options := ""
	if m.Size != grant.DefaultSize {
		options = flagArg("size", grant.FormatSize(m.Size))
	}
	if m.Secret != "" { // each Pod needs its own
		options += " --secret SECRET"
	}
	fmt.Fprintf(out, "mountsnapshot/%s %s\nFork it into a Pod of the namespace:\n  %s grant %s --snapshot %[1]s --target %[5]s%[6]s --wait\n",
		snapshot.Name, result, programName, s.podArgs(client.PodRef{Namespace: snapshot.Namespace, Name: "POD"}), m.Target, options)
}

func (s *session) snapshots() *client.Snapshots { return client.NewSnapshots(s.core.RESTClient()) }

// explainSnapshotError adds the hint and the exit status to an error of client.Snapshots.
func (s *session) explainSnapshotError(ctx context.Context, name string, err error) error {
	const enable = "snapshots need a shared claim, the controller, and the Helm value " + grant.CopyOnWriteValue + "=true"
	object := "mountsnapshot " + s.kubectlArgs(client.PodRef{Namespace: s.namespace, Name: name})
	hint := ""
	switch {
	case err == nil:
		return nil
	case errors.Is(err, client.ErrSnapshotsDisabled):
		hint = enable
	case errors.Is(err, client.ErrSnapshotNotStarted):
		hint = enable + "; `node-mounts verify` checks the Deployment with the label " + agentclient.SnapshotControllerLabel +
			". The snapshot is taken when that starts, unless you run `kubectl delete " + object + "`"
	case apierrors.IsAlreadyExists(err):
		hint = "a snapshot is never overwritten: choose another name, or run `kubectl delete " + object + "` first"
	case ctx.Err() != nil && name != "":
		hint = "the snapshot may still be in progress: `kubectl get " + object + " -o wide` shows its state"
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return cmdline.Timeout(err, hint)
	}
	return cmdline.WithHint(err, hint)
}

// snapshotNames lists the snapshots for shell completion.
func (c *clusterFlags) snapshotNames(ctx context.Context) []string {
	s, err := c.connect()
	if err != nil {
		return nil
	}
	var all v1alpha1.MountSnapshotList
	_ = s.listCustom(ctx, s.namespace, "mountsnapshots", &all) // completion cannot show errors
	var names []string
	for _, snapshot := range all.Items {
		names = append(names, snapshot.Name)
	}
	return names
}
