package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/objectname"
	"github.com/datalayer/node-mounts/internal/k8s/policy"
)

func (s *session) workspaces() *client.Workspaces { return client.NewWorkspaces(s.core.RESTClient()) }

// workspaceArgs returns the arguments that name a workspace in a suggested command.
func (o *operation) workspaceArgs(object string) string {
	name, userFlags := o.nameArgs(object)
	return o.podArgs(client.PodRef{Namespace: o.ref.Namespace, Name: name}) + userFlags
}

// workspaceAt returns the name of the workspace that is granted at a target of the Pod.
func (o *operation) workspaceAt(ctx context.Context, target string) (string, error) {
	m := o.entryAt(target)
	if m.Workspace != "" {
		return refName(m.Workspace), nil
	}
	// Without the controller or a store, the hints below would not help.
	if _, err := o.identify(ctx, ""); err != nil {
		return "", err
	}
	if err := o.workspaces().CheckStore(ctx, o.namespace); err != nil {
		return "", err
	}
	if m.Target == "" {
		return "", cmdline.WithHint(fmt.Errorf("not granted: %s", target), o.statusCommand()+" shows the mounts")
	}
	hint := "a workspace starts from a repository, an image, a snapshot or nothing: see --workspace and --temporary in `node-mounts grant --help`"
	if info, _ := m.Kind.Info(); info.Snapshots {
		hint = "mount it as a temporary workspace: add `--workspace NAME --temporary` to its `node-mounts grant`. That starts without the present changes"
	}
	return "", cmdline.WithHint(&client.MountError{Target: target, Reason: v1alpha1.ReasonWorkspaceRequired}, hint)
}

// saveBeforeRead saves a workspace, and returns the checkpoint with its present state, or nil if there is none. A user with
// whom the workspace is only shared may read it but not save it, and gets a warning instead.
func (o *operation) saveBeforeRead(ctx context.Context, name string) (*client.Checkpoint, error) {
	var saved client.Checkpoint
	err := o.change(ctx, name, func(ctx context.Context, c workspaceChange) (err error) {
		saved, err = c.requests.Save(ctx, c.namespace, name, "", c.caller)
		return err
	})
	if apierrors.IsForbidden(err) {
		fmt.Fprintf(o.errOut, "warning: you may not save the workspace %s, so any changes since its last save are missing\n", name)
		return nil, nil
	}
	if err != nil || saved.Number == 0 {
		return nil, err
	}
	return &saved, nil
}

// warn prints err, unless it is nil, with its remedy.
func warn(errOut io.Writer, err error) {
	if err == nil {
		return
	}
	message := cmdline.Sanitize(strings.ReplaceAll(objectname.PlainText(err.Error()), "\n", "; "))
	hint := cmp.Or(hintOf(err, ""), "`kubectl get workspaces` shows its state")
	fmt.Fprintf(errOut, "warning: %s\nhint: %s\n", message, hint)
}

// workspaceTemplate returns the template for --workspace, or nil if the flags have only its name. base is a writable
// copy of what the flags name, which is empty by default.
func (g *grantOptions) workspaceTemplate(cmd *cobra.Command, base v1alpha1.Mount) *v1alpha1.WorkspaceTemplate {
	t := &v1alpha1.WorkspaceTemplate{Git: base.Git, Image: base.Image, Snapshot: base.Snapshot, Temporary: g.temporary, History: g.keep.history(cmd)}
	if cmd.Flags().Changed("kind") {
		t.Empty = base.Empty
	}
	if base.CopyOnWrite != nil {
		t.Size = base.CopyOnWrite.Size
	}
	t.IdleTTLSeconds = wholeSeconds(g.idleTTL)
	hasSettings := t.IdleTTLSeconds > 0 || t.History != v1alpha1.History{}
	if !t.CanCreate() && !hasSettings {
		return nil
	}
	return t
}

// grantWorkspace mounts the workspace in --workspace. The controller creates or continues it.
func (g *grantOptions) grantWorkspace(ctx context.Context, b *binder, base v1alpha1.Mount, t *v1alpha1.WorkspaceTemplate) error {
	before, err := b.existingWorkspace(ctx, g.entry.Workspace, t)
	if err != nil {
		return err
	}
	m := v1alpha1.Mount{Target: base.Target, Owner: base.Owner, AllowExec: base.AllowExec, Workspace: &v1alpha1.WorkspaceSource{Name: g.entry.Workspace, Template: t}}
	binding, err := g.workspaceBinding(ctx, b, m, base, before)
	if err != nil {
		return err
	}
	if acceptsLoss := g.takeover != "" || g.acceptDamage != ""; acceptsLoss && before != nil {
		if err := g.acceptLosses(ctx, b, binding, before); err != nil {
			return err
		}
	}
	if before != nil && !g.wait { // the binding reports it only once the workspace is mounted
		warn(b.errOut, client.WorkspaceProblem(before))
	}
	if err := g.write(ctx, b, binding); err != nil {
		return err
	}
	b.noteCreated(ctx, g.entry.Workspace, before)
	return nil
}

// existingWorkspace returns a workspace, or nil if it is missing and the template t can create it. Apply refuses a
// mistyped name and a missing store too, but other mounts may have been revoked by then to make room.
func (b *binder) existingWorkspace(ctx context.Context, name string, t *v1alpha1.WorkspaceTemplate) (*v1alpha1.Workspace, error) {
	if t == nil || !t.CanCreate() {
		return b.workspaces().Require(ctx, b.ref.Namespace, name)
	}
	w, err := b.workspaces().Get(ctx, b.ref.Namespace, name)
	if apierrors.IsNotFound(err) {
		return nil, b.workspaces().CheckStore(ctx, b.ref.Namespace)
	}
	return w, err
}

// workspaceBinding returns the binding for m under a policy that allows the workspace's base. existing is nil if there
// is no such workspace.
func (g *grantOptions) workspaceBinding(ctx context.Context, b *binder, m, base v1alpha1.Mount, existing *v1alpha1.Workspace) (*v1alpha1.MountBinding, error) {
	t := m.Workspace.Template
	if existing != nil {
		b.policies = withFirst(b.policies, existing.Spec.Policy)
		isContinued := t != nil && t.Continues(existing.EffectiveSpec())
		if isContinued {
			existing = existing.DeepCopy()
			t.Relocate(&existing.Spec)
		}
		keepsBase := t == nil || existing.Opened() || isContinued
		if existing.Prepared() && keepsBase {
			return b.prepare(ctx, m, existing)
		}
	}
	if t == nil || !t.CanCreate() {
		return b.prepare(ctx, m, nil)
	}
	if base.Git != nil { // the policy does not depend on the commit, so a name need not be resolved for it
		base.Git = &v1alpha1.GitSource{URL: base.Git.URL, Commit: anyCommit, SecretName: base.Git.SecretName}
	}
	binding, err := g.binding(ctx, b, base)
	if err != nil {
		return nil, err
	}
	binding.Spec.Mounts[0] = m
	return binding, nil
}

// acceptLosses applies --accept-damage and --takeover, unless the controller is going to refuse the binding.
func (g *grantOptions) acceptLosses(ctx context.Context, b *binder, binding *v1alpha1.MountBinding, w *v1alpha1.Workspace) error {
	if !policy.IsSameOwner(binding.Spec.Access, w.Spec.Access) {
		return &client.MountError{Reason: v1alpha1.ReasonPolicyDenied, Message: "the workspace " + w.Name + " belongs to another user"}
	}
	if t := binding.Spec.Mounts[0].Workspace.Template; t != nil && !t.Continues(w.EffectiveSpec()) {
		return nil
	}
	if g.acceptDamage != "" {
		if err := b.workspaces().AcceptDamage(ctx, w.Namespace, w.Name, g.acceptDamage, b.author); err != nil {
			return err
		}
	}
	if g.takeover == "" {
		return nil
	}
	return b.workspaces().TakeOver(ctx, w.Namespace, w.Name, g.takeover, b.author)
}

// noteCreated prints a line if the workspace is new. before is the one that had its name earlier, or nil.
func (o *operation) noteCreated(ctx context.Context, name string, before *v1alpha1.Workspace) {
	w, err := o.workspaces().Get(ctx, o.ref.Namespace, name)
	if err != nil || w.Status.Base == nil {
		return
	}
	if before == nil || before.UID != w.UID || !before.Prepared() {
		result := "created"
		if w.Status.Adopted {
			result = "created with its retained files"
		}
		fmt.Fprintf(o.errOut, "workspace/%s %s: base %s, size %s\n", client.PlainName(name), result, cmdline.Sanitize(w.Status.Base.Summary), w.Status.Size)
	}
}

// waitForRemovedWorkspaces waits until a binding confirms the final saves of the workspaces that were removed from it.
func (o *operation) waitForRemovedWorkspaces(ctx context.Context, r removal) error {
	if r.cleared == nil {
		return o.waitForUnboundSaves(ctx, targetsOf(r.mounts))
	}
	defer o.printProgress(ctx)()
	for _, m := range r.mounts {
		if m.Workspace == nil {
			continue
		}
		_, err := o.bindings.WaitUnmounted(ctx, r.cleared, m.Target)
		if state, ok := errors.AsType[*client.MountError](err); ok && state.Reason == v1alpha1.ReasonHeld {
			continue // report describes it
		}
		if err != nil {
			return o.unsavedError(m.Target, m.Workspace.Name, err)
		}
		o.warnOfLoss(ctx, m.Workspace.Name)
	}
	return nil
}

// warnOfLoss follows the wait for a final save. A takeover ends that wait too, and only the Workspace reports it.
func (o *operation) warnOfLoss(ctx context.Context, name string) {
	if w, err := o.workspaces().Get(ctx, o.ref.Namespace, name); err == nil {
		warn(o.errOut, client.WorkspaceProblem(w))
	}
}

// waitForUnboundSaves waits for the final saves that no MountBinding reports, as after revoke --force. It covers the
// workspaces that the Pod no longer mounts at the targets, or anywhere if there are none.
func (o *operation) waitForUnboundSaves(ctx context.Context, targets []string) error {
	copies := workspaceCopies(o.pod, o.names)
	if current, err := o.getPod(ctx, o.ref); err == nil { // the Pod may have had no status when the command started
		copies = append(copies, workspaceCopies(current, o.names)...)
	}
	for _, c := range copies {
		if len(targets) > 0 && !slices.Contains(targets, c.Target) {
			continue
		}
		if err := o.waitForFinalSave(ctx, c); err != nil {
			return o.unsavedError(c.Target, refName(c.Workspace), err)
		}
	}
	return nil
}

// waitForFinalSave returns at once if the Pod is still granted the workspace of c.
func (o *operation) waitForFinalSave(ctx context.Context, c grant.Copy) error {
	if p, err := o.getPod(ctx, o.ref); err == nil && entryAt(p, o.names, c.Target).Workspace == c.Workspace {
		return nil
	}
	defer o.printProgress(ctx)()
	mount := v1alpha1.WorkspaceMountStatus{Name: refName(c.Workspace), Writer: c.ID}
	report := grant.DecodeWorkspaceReports(o.pod.Annotations[o.names.WorkspaceReports])[c.ID]
	if report.Failure.Code != grant.CodeSuperseded { // a superseded copy reports the records of its recovered changes
		mount.AwaitedRecord = report.Record
	}
	if err := o.workspaces().WaitReleased(ctx, o.ref.Namespace, mount); err != nil {
		return err
	}
	o.warnOfLoss(ctx, refName(c.Workspace))
	// The Workspace's status may not have had this writer yet, so the agent must have dropped the copy too.
	return wait.PollUntilContextCancel(ctx, progressInterval, true, func(ctx context.Context) (bool, error) {
		p, err := o.getPod(ctx, o.ref)
		if err != nil {
			return errors.Is(err, client.ErrPodNotFound), nil
		}
		return !slices.ContainsFunc(workspaceCopies(p, o.names), func(other grant.Copy) bool { return other.ID == c.ID }), nil
	})
}

func (o *operation) unsavedError(target, workspace string, cause error) error {
	save := "`node-mounts save " + o.workspaceArgs(workspace) + "`"
	return cmdline.WithHint(fmt.Errorf("%s is unmounted, but its final save is not confirmed: %w", target, cause),
		"the node keeps the changes and retries: keep it until "+save+" succeeds")
}

// workspaceCopies returns the workspaces that p has, until their final saves are stored.
func workspaceCopies(p *corev1.Pod, names grant.Names) []grant.Copy {
	st, _ := grant.DecodeStatus(p.Annotations[names.Ready])
	return slices.DeleteFunc(st.Copies, func(c grant.Copy) bool { return c.Workspace == "" })
}

// workspaceProgress describes, by target, what the workspaces of p wait for.
func workspaceProgress(p *corev1.Pod, names grant.Names) map[string]string {
	found := map[string]string{}
	reports := grant.DecodeWorkspaceReports(p.Annotations[names.WorkspaceReports])
	describe := func(what string, r grant.WorkspaceReport) string {
		if r.Progress.Total > 0 {
			what += ": " + cmdline.FormatBytes(r.Progress.Written) + " of " + cmdline.FormatBytes(r.Progress.Total)
		}
		return cmdline.Sanitize(strings.TrimSuffix(what+": "+r.Failure.Message, ": "))
	}
	st, _ := grant.DecodeStatus(p.Annotations[names.Ready])
	for _, c := range st.Copies {
		if c.Workspace != "" && !c.Mounted {
			found[c.Target] = describe("waiting for the final save of the workspace "+plainRefName(c.Workspace), reports[c.ID])
		}
	}
	for _, m := range grant.Decode(p.Annotations[names.Mounts]).Mounts {
		if code := st.Failed[m.Target]; code == grant.CodeWorkspaceInUse || code == grant.CodeStoreUnavailable {
			found[m.Target] = cmdline.Sanitize(st.Messages[m.Target])
		}
		for _, r := range reports {
			if r.Workspace == m.Workspace && r.Progress.Restoring {
				found[m.Target] = describe("restoring the workspace "+plainRefName(m.Workspace), r)
			}
		}
	}
	return found
}

// plainRefName returns the name in "NAME@ID", without a user's prefix.
func plainRefName(ref string) string { return client.PlainName(refName(ref)) }

// refName returns the name in "NAME@ID".
func refName(ref string) string {
	name, _, _ := strings.Cut(ref, "@")
	return name
}
