package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// revokeOptions holds the flags and the targets of the revoke command.
type revokeOptions struct {
	operationFlags
	all, force, discard bool
	ignoreMissing       bool
	targets             []string
}

func newRevoke() *cobra.Command {
	var r revokeOptions
	cmd := &cobra.Command{
		Use:   "revoke POD (TARGET... | --all)",
		Short: "Unmount directories from a running Pod",
		Long: `revoke unmounts what grant or share has mounted, by deleting its MountBinding. It deletes no
files: a mount with the mode cow keeps its changes, unless you pass --discard. If one of the
targets is not granted, nothing is changed.

--force is for emergencies: it removes the entries from the Pod's grant annotation, whoever
wrote them. It needs no controller, but the right to write grants. An Operator may grant them
again, and so does a MountBinding unless you have changed or deleted it first.

With --wait it waits until the directories are unmounted and no process uses them, and for
the final save of a workspace.`,
		Example: `  node-mounts revoke sandbox penguins --wait
  node-mounts revoke sandbox app --discard
  node-mounts revoke sandbox --all --force --wait`,
		Args: argsBetween(1, -1, "a POD and what to revoke"),
		RunE: func(cmd *cobra.Command, args []string) error {
			r.targets, r.wait = args[1:], r.wait || r.discard
			if r.all == (len(r.targets) > 0) {
				return cmdline.Usage(errors.New("specify either TARGET... or --all"), "")
			}
			return r.operate(cmd.Context(), cmd, args[0], r.run)
		},
	}
	f := cmd.Flags()
	f.BoolVar(&r.all, "all", false, "revoke all your mounts; with --force, everyone's")
	f.BoolVar(&r.discard, "discard", false, "also delete the changes in the targets' copies; implies --wait")
	f.BoolVar(&r.force, "force", false, "edit the Pod's grant annotation, to revoke what an Operator has granted")
	f.BoolVar(&r.ignoreMissing, "ignore-not-found", false, "do not fail if a target is not granted")
	f.BoolVar(&r.wait, "wait", false, "wait for the agent to report the status")
	r.addFlags(cmd)
	cmd.ValidArgsFunction = r.completePod(grantedPod, grantedTargets)
	return cmd
}

// grantedTargets returns the targets in a Pod's grant.
func grantedTargets(s podSummary) []string {
	var names []string
	for _, t := range s.Targets {
		if t.Kind != "" {
			names = append(names, t.Target)
		}
	}
	return names
}

func (r *revokeOptions) selects(target string) bool {
	return r.all || slices.Contains(r.targets, target)
}

func (r *revokeOptions) run(ctx context.Context, o *operation) (err error) {
	var b *binder
	var copies []grant.Copy
	if !r.force {
		b, err = o.newBinder(ctx, "")
	}
	if err == nil && r.discard && terminalState(o.pod) == "" { // or else they end with the Pod
		copies, err = o.copies(ctx, func(c grant.Copy) bool { return r.selects(c.Target) && (c.Workspace == "" || !r.all) })
	}
	if err != nil {
		return err
	}
	var revoked []string
	var w expectation
	if r.force {
		revoked, w.request, err = r.editGrant(ctx, o, copies)
	} else {
		revoked, copies, err = r.deleteBindings(ctx, b, copies)
	}
	if err != nil {
		return err
	}
	for _, c := range copies {
		fmt.Fprintf(o.errOut, "%s: its changes are discarded\n", cmdline.Sanitize(c.Target))
	}
	for _, target := range revoked {
		if !r.discard {
			o.noteKept(o.entryAt(target))
		}
	}
	if !r.all || !r.force { // or else the whole grant must be empty
		w.revoked = slices.Concat(revoked, r.targets, []string{grant.WholeSet}) // not empty, so other mounts do not count
	}
	if len(revoked) == 0 {
		return o.report(ctx, w, "unchanged")
	}
	return o.report(ctx, w, "revoked "+cmdline.Sanitize(strings.Join(revoked, ", ")))
}

// checkGranted returns an error if a target is not in granted and has no copy to discard.
func (r *revokeOptions) checkGranted(o *operation, granted []string, copies []grant.Copy) error {
	for _, target := range r.targets {
		if !r.ignoreMissing && !slices.Contains(granted, target) && !slices.ContainsFunc(copies, func(c grant.Copy) bool { return c.Target == target }) {
			return cmdline.WithHint(&client.NotGrantedError{Targets: []string{target}}, o.statusCommand()+" shows what is granted; nothing was changed")
		}
	}
	return nil
}

// deleteBindings revokes the caller's mounts, and returns their targets and the copies that it has discarded.
func (r *revokeOptions) deleteBindings(ctx context.Context, b *binder, copies []grant.Copy) (revoked []string, discarded []grant.Copy, err error) {
	bindings := b.own(r.selects)
	for _, o := range b.existing { // admission decides whether the caller may delete another user's
		if slices.Contains(r.targets, targetOf(o)) && b.ownAt(targetOf(o)) == nil {
			bindings = append(bindings, o)
		}
	}
	for _, o := range bindings {
		revoked = append(revoked, targetOf(o))
	}
	slices.Sort(revoked)
	revoked = slices.Compact(revoked)
	for _, target := range grant.Decode(b.pod.Annotations[b.names.Mounts]).Targets() {
		if !r.selects(target) || slices.Contains(revoked, target) {
			continue
		}
		origin, hint := "an Operator, or by hand", "a writer of grants can add --force"
		if name := v1alpha1.OriginName(b.entryAt(target).UID); name != "" {
			origin, hint = "the MountBinding "+name, "change or delete it: `kubectl edit mountbinding "+b.kubectlArgs(client.PodRef{Namespace: b.ref.Namespace, Name: name})+"`"
		}
		if !r.all {
			return nil, nil, cmdline.WithHint(fmt.Errorf("%s was granted by %s; nothing was changed", target, origin), cmdline.Sanitize(hint))
		}
		fmt.Fprintln(b.errOut, cmdline.Sanitize(fmt.Sprintf("warning: %s stays: it was granted by %s; %s", target, origin, hint)))
	}
	if err := r.checkGranted(b.operation, revoked, copies); err != nil {
		return nil, nil, err
	}
	if err := b.remove(ctx, bindings); err != nil {
		return nil, nil, err
	}
	// Discarding a copy that stays mounted would reset it.
	discarded, err = b.discard(ctx, slices.DeleteFunc(slices.Clone(copies), func(c grant.Copy) bool { return c.Mounted && !slices.Contains(revoked, c.Target) }))
	if err == nil && len(discarded) < len(copies) {
		fmt.Fprintf(b.errOut, "warning: the copies of other users, and of mounts that stay, are kept: %s lists them, and --force discards them\n", b.statusCommand())
	}
	return revoked, discarded, err
}

// editGrant revokes entries and discards copies in the Pod's annotations, and returns the entries' targets.
func (r *revokeOptions) editGrant(ctx context.Context, o *operation, copies []grant.Copy) (revoked []string, req client.Request, err error) {
	text, hasGrant := o.pod.Annotations[o.names.Mounts]
	revoked = slices.DeleteFunc(grant.Decode(text).Targets(), func(target string) bool { return !r.selects(target) })
	switch err = r.checkGranted(o, revoked, copies); {
	case r.all && hasGrant:
		req, err = o.grants.Grant(ctx, o.ref)
	case len(r.targets) > 0 && hasGrant && grant.Decode(text).Invalid != nil, slices.ContainsFunc(r.targets, isIndex):
		err = cmdline.WithHint(errors.New("an invalid grant annotation, or an entry without a valid target, cannot be revoked by name; nothing was changed"), o.clearHint())
	case err == nil && len(revoked) > 0:
		req, err = o.grants.Remove(ctx, o.ref, revoked...)
	}
	if err == nil && len(copies) > 0 {
		req, err = o.grants.Discard(ctx, o.ref, copies...)
	}
	for _, target := range revoked {
		if name := v1alpha1.OriginName(o.entryAt(target).UID); name != "" && err == nil {
			fmt.Fprintf(o.errOut, "warning: %s: the MountBinding %s mounts it again, unless you change or delete that\n", target, cmdline.Sanitize(name))
		}
	}
	return revoked, req, err
}

// isIndex reports whether key is that of an entry without a valid target.
func isIndex(key string) bool { return strings.HasPrefix(key, "#") }

func (o *operation) clearHint() string {
	return "`node-mounts revoke " + o.podArgs(o.ref) + " --all --force` removes all entries, also invalid ones."
}
