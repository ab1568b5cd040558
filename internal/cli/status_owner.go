package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/internal/cli/printer"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// ownerStatus is the document of the status command for a user or a workspace.
type ownerStatus struct {
	Workspaces []v1alpha1.Workspace `json:"workspaces"`
	Pods       []podSummary         `json:"pods"`
}

// showUser does not call operate, which would need to know the user's policy. A grant names no policy, so --policy
// selects only among the workspaces.
func (s *statusOptions) showUser(cmd *cobra.Command) error {
	ctx := cmd.Context()
	c, err := s.connect()
	if err != nil {
		return err
	}
	o := &operation{session: c, operationFlags: &s.operationFlags, out: cmd.OutOrStdout(), errOut: cmd.ErrOrStderr()}
	workspaces, err := c.workspaces().ListOf(ctx, c.namespace, client.User{Name: s.forUser, Policy: s.policy})
	if err != nil {
		return err
	}
	pods, err := c.summaries(ctx)
	if err != nil {
		return fmt.Errorf("list the Pods%s: %w", inNamespace(c.namespace), err)
	}
	id := v1alpha1.Access{User: s.forUser}.UserID()
	pods = slices.DeleteFunc(pods, func(p podSummary) bool { return !slices.Contains(p.userIDs, id) })
	s.addAgentViews(ctx, o.errOut, c, pods)
	switch {
	case s.format.IsStructured():
		return printer.WriteDocument(o.out, s.format, ownerStatus{Workspaces: append([]v1alpha1.Workspace{}, workspaces...), Pods: pods})
	case len(workspaces) == 0 && len(pods) == 0:
		fmt.Fprintf(o.errOut, "The user %q has no workspaces and no mounts%s.\n", s.forUser, inNamespace(c.namespace))
		return nil
	}
	if len(workspaces) > 0 {
		if err := o.printWorkspacesWithProblems(workspaces); err != nil {
			return err
		}
	}
	if len(pods) == 0 {
		return nil
	}
	if len(workspaces) > 0 {
		fmt.Fprintln(o.out)
	}
	return writePods(o.out, pods, s.format == printer.Wide, s.allNamespaces)
}

func (s *statusOptions) showWorkspace(ctx context.Context, o *operation) error {
	w, err := o.workspaces().Get(ctx, o.namespace, o.objectName(s.workspace))
	if err != nil {
		return cmdline.WithHint(err, "`node-mounts workspaces -n "+o.namespace+o.clusterArgs+"` lists the workspaces; for a service's user, add --user")
	}
	status := ownerStatus{Workspaces: []v1alpha1.Workspace{*w}, Pods: []podSummary{}}
	var starting map[string]string
	if w.Status.PodName != "" {
		p, err := o.getPod(ctx, client.PodRef{Namespace: w.Namespace, Name: w.Status.PodName})
		switch {
		case errors.Is(err, client.ErrPodNotFound): // the final save outlasts the Pod
		case err != nil:
			warn(o.errOut, err)
		default:
			var pod podSummary
			pod, starting = s.describePod(ctx, o.errOut, o.session, p)
			status.Pods = append(status.Pods, pod)
		}
	}
	if s.format.IsStructured() {
		return printer.WriteDocument(o.out, s.format, status)
	}
	if err := o.printWorkspacesWithProblems(status.Workspaces); err != nil || len(status.Pods) == 0 {
		return err
	}
	fmt.Fprintln(o.out)
	return s.writePodTables(o.out, status.Pods[0], starting)
}

// printWorkspacesWithProblems follows the table with the reasons why workspaces are not ready or not saved.
func (o *operation) printWorkspacesWithProblems(all []v1alpha1.Workspace) error {
	if err := o.printWorkspaces(all); err != nil {
		return err
	}
	for _, w := range all {
		for _, c := range w.Status.Conditions {
			healthy := metav1.ConditionFalse // as for ChangesLost and Damaged
			if c.Type == v1alpha1.ConditionReady || c.Type == v1alpha1.ConditionSaved {
				healthy = metav1.ConditionTrue
			}
			if c.Status != healthy {
				fmt.Fprintln(o.out, cmdline.Sanitize(fmt.Sprintf("%s: %s: %s", client.PlainName(w.Name), c.Reason, c.Message)))
			}
		}
	}
	return nil
}
