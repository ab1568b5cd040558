package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// resumeReportTimeout is long enough for the snapshot controller to restart. The mount does not depend on it.
const resumeReportTimeout = 30 * time.Second

func newSave() *cobra.Command {
	var f operationFlags
	cmd := &cobra.Command{
		Use:   "save WORKSPACE",
		Short: "Store a workspace's changes now, and wait",
		Long: `save returns once everything that was written to a workspace is on the shared volume. If its
Pod has ended, it waits for the final save. List and delete workspaces with kubectl.`,
		Example: `  node-mounts save ada`,
		Args:    argsBetween(1, 1, "a WORKSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.operate(cmd.Context(), cmd, noPod, func(ctx context.Context, o *operation) error {
				caller, err := client.WhoAmI(ctx, o.client.AuthenticationV1())
				if err != nil {
					return err
				}
				workspaces, progress := o.workspaces(), newProgressBar(o.errOut, "workspace", args[0])
				workspaces.Progress = func(w *v1alpha1.Workspace) {
					if w.Status.TotalBytes > 0 {
						progress.showBytes(w.Status.WrittenBytes, w.Status.TotalBytes)
					}
				}
				w, err := workspaces.Save(ctx, o.namespace, args[0], caller)
				progress.clear()
				if err == nil {
					fmt.Fprintf(o.out, "workspace/%s saved\n", w.Name)
					warn(o.errOut, client.WorkspaceProblem(w))
				}
				return err
			})
		},
	}
	f.clusterFlags.addFlags(cmd)
	f.addTimeoutFlag(cmd, defaultSnapshotWait)
	return cmd
}

func (s *session) workspaces() *client.Workspaces { return client.NewWorkspaces(s.core.RESTClient()) }

// warn prints err, unless it is nil, with its remedy.
func warn(errOut io.Writer, err error) {
	if err != nil {
		fmt.Fprintf(errOut, "warning: %s\nhint: %s\n", cmdline.Sanitize(strings.ReplaceAll(err.Error(), "\n", "; ")), cmp.Or(hintOf(err, ""), "`kubectl get workspaces` shows its state"))
	}
}

// workspaceBinding creates or reuses the workspace, and returns the binding that mounts it. base is a writable copy of
// what the flags name.
func (g *grantOptions) workspaceBinding(ctx context.Context, b *binder, base v1alpha1.Mount, anyBase bool) (*v1alpha1.MountBinding, error) {
	name := g.entry.Workspace
	m := v1alpha1.Mount{Target: base.Target, Owner: base.Owner, AllowExec: base.AllowExec, Workspace: &v1alpha1.WorkspaceSource{Name: name}}
	spec := v1alpha1.WorkspaceSpec{Git: base.Git, Image: base.Image, Snapshot: base.Snapshot, Size: cmp.Or(base.CopyOnWrite, &v1alpha1.CopyOnWrite{}).Size, Takeover: g.takeover}
	var binding *v1alpha1.MountBinding
	old, err := b.workspaces().Get(ctx, b.ref.Namespace, name)
	exists := err == nil
	if exists && anyBase {
		spec.Git, spec.Image, spec.Snapshot = old.Spec.Git, old.Spec.Image, old.Spec.Snapshot
	}
	switch {
	case exists && old.Prepared():
		binding, err = b.prepare(ctx, m, old)
	case exists || apierrors.IsNotFound(err):
		if base.Git != nil {
			base.Git = &v1alpha1.GitSource{URL: base.Git.URL, Commit: anyCommit, SecretName: base.Git.SecretName}
		}
		binding, err = g.binding(ctx, b, base) // for its policy
	}
	if err != nil {
		return nil, err
	}
	spec.Access, binding.Spec.Mounts[0] = binding.Spec.Access, m
	w, err := b.workspaces().Ensure(ctx, &v1alpha1.Workspace{ObjectMeta: metav1.ObjectMeta{Namespace: b.ref.Namespace, Name: name}, Spec: spec})
	if err != nil {
		return nil, err
	}
	if !exists || !old.Prepared() {
		fmt.Fprintf(b.errOut, "workspace/%s created: base %s, size %s\n", name, cmdline.Sanitize(cmp.Or(w.Status.Base, &v1alpha1.SnapshotBase{}).Summary), w.Status.Size)
	} else if !g.wait {
		warn(b.errOut, client.WorkspaceProblem(w))
	}
	return binding, nil
}

// waitForWorkspaces waits for the final saves at the targets, or at all if there are none. It reports what a resume has
// lost, and failing saves. current lists the Pod's copies after the command's change.
func (o *operation) waitForWorkspaces(ctx context.Context, targets []string, current []grant.Copy) error {
	defer o.printProgress(ctx)()
	for _, c := range workspaceCopies(o.pod, o.names) {
		c.Mounted = false
		if !slices.ContainsFunc(current, func(other grant.Copy) bool { return other.ID == c.ID }) {
			current = append(current, c)
		}
	}
	for _, c := range current {
		if c.Workspace == "" || len(targets) > 0 && !slices.Contains(targets, c.Target) {
			continue
		}
		w, err := o.waitForWorkspace(ctx, c)
		switch {
		case err == nil:
			warn(o.errOut, client.WorkspaceProblem(w))
		case c.Mounted:
			warn(o.errOut, fmt.Errorf("%s is mounted, but it is unknown whether changes were lost: %w", c.Target, err))
		case !apierrors.IsNotFound(err): // a deletion waits for the final save
			return cmdline.WithHint(fmt.Errorf("%s is unmounted, but its final save is not confirmed: %w", c.Target, err),
				"the node keeps the changes and retries: keep it until `node-mounts save "+o.podArgs(client.PodRef{Namespace: o.ref.Namespace, Name: refName(c.Workspace)})+"` succeeds")
		}
	}
	return nil
}

// waitForWorkspace waits until the Workspace's status has the copy c if that is mounted, and otherwise its final save.
func (o *operation) waitForWorkspace(ctx context.Context, c grant.Copy) (*v1alpha1.Workspace, error) {
	if c.Mounted {
		ctx, cancel := context.WithTimeout(ctx, resumeReportTimeout)
		defer cancel()
		return o.workspaces().Wait(ctx, o.ref.Namespace, refName(c.Workspace), func(w *v1alpha1.Workspace) bool { return w.Status.Writer == c.ID })
	}
	return o.workspaces().Wait(ctx, o.ref.Namespace, refName(c.Workspace), func(w *v1alpha1.Workspace) bool {
		p, err := o.getPod(ctx, o.ref) // the Workspace's status may not have had this writer yet
		return w.Status.Writer != c.ID && (errors.Is(err, client.ErrPodNotFound) ||
			err == nil && !slices.ContainsFunc(workspaceCopies(p, o.names), func(other grant.Copy) bool { return other.ID == c.ID }))
	})
}

// workspaceCopies returns the workspaces that p has, until their final saves are stored.
func workspaceCopies(p *corev1.Pod, names grant.Names) []grant.Copy {
	st, _ := grant.DecodeStatus(p.Annotations[names.Ready])
	return slices.DeleteFunc(st.Copies, func(c grant.Copy) bool { return c.Workspace == "" })
}

// workspaceProgress describes, by target, what the workspaces of p wait for.
func workspaceProgress(p *corev1.Pod, names grant.Names) map[string]string {
	found, reports := map[string]string{}, grant.DecodeSnapshotStatuses(p.Annotations[names.SnapshotStatus])
	describe := func(what string, r grant.SnapshotStatus) string {
		if r.Total > 0 {
			what += ": " + cmdline.FormatBytes(r.Written) + " of " + cmdline.FormatBytes(r.Total)
		}
		return cmdline.Sanitize(strings.TrimSuffix(what+": "+r.Message, ": "))
	}
	st, _ := grant.DecodeStatus(p.Annotations[names.Ready])
	for _, c := range st.Copies {
		if c.Workspace != "" && !c.Mounted {
			found[c.Target] = describe("waiting for the final save of the workspace "+refName(c.Workspace), reports[c.Workspace])
		}
	}
	for _, m := range grant.Decode(p.Annotations[names.Mounts]).Mounts {
		if r := reports[m.Workspace]; r.Restoring {
			found[m.Target] = describe("restoring the workspace "+refName(m.Workspace), r)
		} else if st.Failed[m.Target] == grant.CodeWorkspaceInUse {
			found[m.Target] = cmdline.Sanitize(st.Messages[m.Target])
		}
	}
	return found
}

// refName returns the name in "NAME@UID".
func refName(ref string) string {
	name, _, _ := strings.Cut(ref, "@")
	return name
}
