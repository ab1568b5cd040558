package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/k8s/notfound"
)

// statusOptions holds the flags of the status command.
type statusOptions struct {
	operationFlags
	workspace    string
	nodes        bool
	noAgents     bool
	wantNone     bool
	watchChanges bool
}

func newStatus() *cobra.Command {
	var s statusOptions
	cmd := &cobra.Command{
		Use:   "status [POD|CLAIM]",
		Short: "Show the desired and actual mounts of Pods",
		Long: `status lists the Pods that have mounts or can receive them; for a user who may not list
Pods, those that their roles name. Given a Pod, it shows each mount, the digest of an image, the
reason for any failure, and the unmounted copies. A stale status is for an earlier grant, or was
written before the node went down or the containers stopped. In place of a Pod it takes a
SandboxClaim, as NAME or sandboxclaim/NAME. If the Pod does not run, it shows why.

It also queries the agents on the Pods' nodes, which requires create on pods/exec in their
namespace. Unavailable values are shown as -, with the reason on standard error.

With --user it shows the workspaces of a service's user, and the Pods that have their mounts. With
--workspace it shows one workspace, why it is not ready or not saved, and the Pod that mounts it.

With --watch it prints each mount, and then a line for every change until you press Ctrl-C.

With --nodes it shows every node that has an agent, and the mounts of
each Pod on it.`,
		Example: `  node-mounts status -A
  node-mounts status sandbox -n datalayer-runtimes -o wide
  node-mounts status --user ada --workspace app
  node-mounts status --watch
  node-mounts status --nodes`,
		Args: cmdline.ArgsBetween(0, 1, "at most a POD"),
		RunE: s.run,
	}
	s.clusterFlags.addFlags(cmd)
	s.addUserFlags(cmd)
	cmd.Flags().StringVar(&s.workspace, "workspace", "", "show the workspace with this `name`")
	cmdline.CheckFlag(cmd, "workspace", checkUserName)
	cmd.Flags().BoolVarP(&s.allNamespaces, "all-namespaces", "A", false, "list Pods in all namespaces")
	s.addAgentNamespaceFlag(cmd)
	cmd.Flags().BoolVar(&s.noAgents, "no-agents", false, "do not query the agents; their columns show -")
	cmd.Flags().BoolVar(&s.nodes, "nodes", false, "show the nodes, as reported by their agents")
	cmd.Flags().BoolVar(&s.wantNone, "expect-none", false, "print nothing, and fail if any Pod still has mounts or copies, and so needs its agent")
	cmd.Flags().BoolVarP(&s.watchChanges, "watch", "w", false, "watch for changes")
	s.format.AddFlag(cmd, printer.Table, printer.Wide, printer.JSON, printer.YAML)
	cmd.ValidArgsFunction = s.completePod(anyPod, nil)
	return cmd
}

func (s *statusOptions) run(cmd *cobra.Command, args []string) error {
	hasOwner := s.forUser != "" || s.workspace != ""
	hasOtherMode := s.wantNone || s.nodes || s.watchChanges
	switch {
	case hasOwner && hasOtherMode, hasOwner && len(args) > 0:
		return cmdline.Usage(errors.New("--user and --workspace cannot be combined with POD, --nodes, --watch or --expect-none"), "")
	case s.policy != "" && s.forUser == "":
		return cmdline.Usage(errors.New("--policy needs --user"), "")
	case s.workspace != "" && s.allNamespaces:
		return cmdline.Usage(errors.New("--workspace cannot be combined with -A: use -n"), "")
	case s.workspace != "":
		s.timeout = defaultWait
		return s.operate(cmd.Context(), cmd, noPod, s.showWorkspace)
	case hasOwner:
		return s.showUser(cmd)
	case s.wantNone && s.nodes, s.wantNone && len(args) > 0:
		return cmdline.Usage(fmt.Errorf("--expect-none cannot be combined with POD or --nodes"), "")
	case s.nodes && len(args) > 0:
		return cmdline.Usage(fmt.Errorf("--nodes cannot be combined with POD"), "")
	case s.nodes && s.noAgents:
		return cmdline.Usage(fmt.Errorf("--nodes cannot be combined with --no-agents"), "")
	case len(args) > 0 && s.allNamespaces:
		return cmdline.Usage(fmt.Errorf("POD cannot be combined with -A: use -n"), "")
	case s.wantNone:
		return s.expectNone(cmd.Context())
	case s.watchChanges:
		return s.watch(cmd, args)
	}
	ctx := cmd.Context()
	out := cmd.OutOrStdout()
	errOut := cmd.ErrOrStderr()
	if s.nodes {
		c, err := s.connect()
		if err != nil {
			return err
		}
		return s.withAgentsHint(listNodes(ctx, out, errOut, c.agents, s.format))
	}
	if len(args) == 0 {
		return s.list(ctx, out, errOut)
	}
	return s.showPod(ctx, out, errOut, args[0])
}

func (s *statusOptions) list(ctx context.Context, out, errOut io.Writer) error {
	c, err := s.connect()
	if err != nil {
		return err
	}
	pods, err := c.summaries(ctx)
	if err != nil {
		err = fmt.Errorf("list the Pods%s: %w", inNamespace(c.namespace), err)
		if s.allNamespaces && apierrors.IsForbidden(err) {
			err = cmdline.WithHint(err, "-A needs list on pods in all namespaces: select one with -n")
		}
		return err
	}
	s.addAgentViews(ctx, errOut, c, pods)
	if s.format.IsStructured() {
		return printer.WriteDocument(out, s.format, map[string]any{"pods": pods})
	}
	if len(pods) == 0 {
		fmt.Fprintf(errOut, "No Pods with grants%s.\n", inNamespace(c.namespace))
		return nil
	}
	return writePods(out, pods, s.format == printer.Wide, s.allNamespaces)
}

// addAgentViews merges the agents' views into pods and prints a warning for those that are
// unavailable.
func (s *statusOptions) addAgentViews(ctx context.Context, errOut io.Writer, c *session, pods []podSummary) {
	nodes := nodesOf(pods)
	if s.noAgents || len(nodes) == 0 {
		return
	}
	views := queryAgents(ctx, c.agents, nodes)
	if views.forbidden {
		views.warnings = []string{"the agents' columns are for administrators: " + s.agentsHint()}
	}
	for i := range pods {
		views.mergeInto(&pods[i])
	}
	for _, line := range views.warnings {
		fmt.Fprintln(errOut, cmdline.Sanitize(line))
	}
}

func inNamespace(namespace string) string {
	if namespace == metav1.NamespaceAll {
		return " in any namespace"
	}
	return " in namespace " + namespace
}

func (s *statusOptions) showPod(ctx context.Context, out, errOut io.Writer, arg string) error {
	c, p, err := s.connectAndFindPod(ctx, arg)
	if err != nil {
		return err
	}
	pod, starting := s.describePod(ctx, errOut, c, p)
	if s.format.IsStructured() {
		return printer.WriteDocument(out, s.format, pod)
	}
	return s.writePodTables(out, pod, starting)
}

// describePod returns all that is known about a Pod's mounts, and the results of waitingTargets.
func (s *statusOptions) describePod(ctx context.Context, errOut io.Writer, c *session, p *corev1.Pod) (podSummary, map[string]string) {
	sums := []podSummary{summarize(p, c.names)}
	s.addAgentViews(ctx, errOut, c, sums)
	starting := c.waitingTargets(ctx, p)
	for i, t := range sums[0].Targets {
		if t.State == targetPending {
			sums[0].Targets[i].Reason = cmp.Or(starting[t.Target], t.Reason)
		}
	}
	bindings, _ := c.podBindings(ctx, p) // they need the controller, and a permission
	sums[0].Targets = withBindings(sums[0].Targets, bindings)
	for _, kept := range workspaceCopies(p, c.names) {
		if w, err := c.workspaces().Get(ctx, p.Namespace, refName(kept.Workspace)); err == nil { // it needs a permission
			warn(errOut, client.WorkspaceProblem(w))
			addWorkspace(sums[0].Targets, w)
		}
	}
	return sums[0], starting
}

// writePodTables writes the tables of one Pod: the Pod itself, its targets, and its unmounted copies. waiting has
// the results of waitingTargets.
func (s *statusOptions) writePodTables(out io.Writer, pod podSummary, waiting map[string]string) error {
	wide := s.format == printer.Wide
	if err := writePods(out, []podSummary{pod}, wide, false); err != nil {
		return err
	}
	if pod.Problem != "" {
		fmt.Fprintf(out, "\nProblem: %s\n", pod.Problem)
	}
	if len(pod.Targets) > 0 {
		fmt.Fprintln(out)
		if err := writeTargets(out, pod.Targets, wide, true); err != nil {
			return err
		}
	}
	if len(pod.Copies) == 0 {
		return nil
	}
	var rows [][]string
	for _, kept := range pod.Copies {
		if kept.Workspace != "" {
			kept.Base = waiting[kept.Target]
		}
		rows = append(rows, []string{kept.ID, kept.Target, kept.Base, grant.FormatSize(kept.Size)})
	}
	fmt.Fprintln(out)
	return cmdline.WriteTable(out, []string{"UNMOUNTED COPY", "TARGET", "BASE", "SIZE"}, rows)
}

func (s *session) getPod(ctx context.Context, pod client.PodRef) (*corev1.Pod, error) {
	p, err := notfound.GetPod(ctx, s.core, pod.Namespace, pod.Name)
	if notfound.IsPodConfirmed(err, pod.Name) {
		err = fmt.Errorf("%w: %w", client.ErrPodNotFound, err)
	}
	if err != nil {
		return nil, fmt.Errorf("read Pod %s/%s: %w", pod.Namespace, pod.Name, err)
	}
	return p, nil
}

// writePods writes one row per Pod.
func writePods(w io.Writer, pods []podSummary, wide, namespaces bool) error {
	head := []string{"NAMESPACE", "NAME", "STATE", "DESIRED", "MOUNTED", "FAILED", "HELD", "PUBLISHED", "LEAKED", "STATUS", "AGE", "UID", "HASH", "NODE", "PHASE"}
	var rows [][]string
	for _, p := range pods {
		rows = append(rows, []string{
			p.Namespace, p.Name, p.State, strconv.Itoa(p.Desired), strconv.Itoa(p.Mounted), strconv.Itoa(p.Failed), strconv.Itoa(p.Held),
			yesNo(p.Published), optional(p.Leaked), p.Status, duration.HumanDuration(time.Since(p.Created)), p.UID, p.Hash, p.Node, p.Phase,
		})
	}
	return printer.WriteColumns(w, head, rows, printer.ShownIf(namespaces, "NAMESPACE"), printer.ShownIf(wide, "UID", "HASH", "NODE", "PHASE"))
}

// writeTargets writes one row per target. detailed adds the columns that only the status command
// fills in.
func writeTargets(w io.Writer, targets []targetSummary, wide, detailed bool) error {
	head := []string{"TARGET", "KIND", "SOURCE", "MODE", "SIZE", "SNAPSHOT", "WORKSPACE", "EXEC", "REVISION", "SECRET", "OWNER", "BINDING", "HOLDER", "STATE", "FLAGS", "CODE", "REASON"}
	var rows [][]string
	var copies, workspaces, holders bool
	for _, t := range targets {
		copies = copies || t.Size != ""
		workspaces = workspaces || t.Workspace != ""
		holders = holders || t.Holder != ""
		rows = append(rows, []string{
			t.Target, t.Kind, t.Source, t.Mode, t.Size, plainRefName(t.Snapshot), describeWorkspace(t), optional(t.AllowExec), t.Revision,
			t.Secret, t.Owner, t.MountBinding, t.Holder, t.State, t.Flags, shortCode(t.Code), t.Reason,
		})
	}
	return printer.WriteColumns(w, head, rows,
		printer.ShownIf(copies, "SIZE", "SNAPSHOT"),
		printer.ShownIf(workspaces, "WORKSPACE"),
		printer.ShownIf(holders, "HOLDER"),
		printer.ShownIf(wide, "EXEC", "REVISION", "SECRET", "OWNER"),
		printer.ShownIf(wide && detailed, "BINDING"),
		printer.ShownIf(detailed, "FLAGS"),
	)
}

// describeWorkspace returns the name of a target's workspace, and in brackets what limits or extends its life.
func describeWorkspace(t targetSummary) string {
	var details []string
	if t.Parent != "" {
		details = append(details, "fork of "+t.Parent)
	} else if t.Temporary {
		details = append(details, "temporary")
	}
	if t.Forks > 0 {
		details = append(details, cmdline.Plural(t.Forks, "fork", "forks"))
	}
	if len(details) == 0 {
		return plainRefName(t.Workspace)
	}
	return plainRefName(t.Workspace) + " (" + strings.Join(details, ", ") + ")"
}

// optional formats *value, or returns "" if value is nil.
func optional[T any](value *T) string {
	if value == nil {
		return ""
	}
	return fmt.Sprint(*value)
}

// yesNo formats *value, or returns "" if value is nil.
func yesNo(value *bool) string {
	switch {
	case value == nil:
		return ""
	case *value:
		return "yes"
	}
	return "no"
}
