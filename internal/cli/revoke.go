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
		Long: `revoke unmounts what grant, share, or the Go or Python client has mounted, by removing it from
its MountBinding. It deletes no files: a mount with the mode cow keeps its changes, unless you
pass --discard. If one of the targets is not granted, nothing is changed.

--force is for emergencies: it removes the entries from the Pod's grant annotation, whoever
wrote them. It needs no controller, but the right to write grants. An Operator may grant them
again, and so does a MountBinding unless you have changed or deleted it first.

With --wait it waits until the directories are unmounted and no process uses them, and for
the final save of a workspace.`,
		Example: `  node-mounts revoke sandbox penguins --wait
  node-mounts revoke sandbox app --discard
  node-mounts revoke sandbox --all --force --wait`,
		Args: cmdline.ArgsBetween(1, -1, "a POD and what to revoke"),
		RunE: func(cmd *cobra.Command, args []string) error {
			r.targets = args[1:]
			r.wait = r.wait || r.discard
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
	r.addUserFlags(cmd)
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

// revocation is what the command has changed.
type revocation struct {
	targets   []string
	discarded []grant.Copy
	request   client.Request // only with --force
}

func (r *revokeOptions) run(ctx context.Context, o *operation) error {
	revoke := r.editBindings
	if r.force {
		revoke = r.editGrant
	}
	done, err := revoke(ctx, o)
	if err != nil {
		return err
	}
	for _, c := range done.discarded {
		fmt.Fprintf(o.errOut, "%s: its changes are discarded\n", cmdline.Sanitize(c.Target))
	}
	if !r.discard {
		for _, target := range done.targets {
			o.noteKept(o.entryAt(target))
		}
	}
	w := expectation{request: done.request}
	if expectsEmptyGrant := r.all && r.force; !expectsEmptyGrant {
		w.revoked = slices.Concat(done.targets, r.targets, []string{grant.WholeSet}) // not empty, so other mounts do not count
	}
	summary := "unchanged"
	if len(done.targets) > 0 {
		summary = "revoked " + cmdline.Sanitize(strings.Join(done.targets, ", "))
	}
	if err := o.report(ctx, w, summary); err != nil {
		return err
	}
	// The final save has no binding to report it after --force, or if an earlier command has revoked the target.
	isUnbound := r.force || r.ignoreMissing
	if r.wait && isUnbound {
		return o.waitForUnboundSaves(ctx, w.targets())
	}
	return nil
}

// copiesToDiscard returns the copies that --discard asks for. Those of a Pod that is ending are left to end with it.
func (r *revokeOptions) copiesToDiscard(ctx context.Context, o *operation) ([]grant.Copy, error) {
	if !r.discard || terminalState(o.pod) != "" {
		return nil, nil
	}
	return o.copies(ctx, func(c grant.Copy) bool {
		if r.all { // a workspace is refused only if it is named
			return c.Workspace == ""
		}
		return slices.Contains(r.targets, c.Target)
	})
}

// checkGranted returns an error if a target is not in granted and has no copy to discard.
func (r *revokeOptions) checkGranted(o *operation, granted []string, copies []grant.Copy) error {
	if r.ignoreMissing {
		return nil
	}
	for _, target := range r.targets {
		hasCopy := slices.ContainsFunc(copies, func(c grant.Copy) bool { return c.Target == target })
		if !slices.Contains(granted, target) && !hasCopy {
			return cmdline.WithHint(&client.NotGrantedError{Targets: []string{target}}, o.statusCommand()+" shows what is granted; nothing was changed")
		}
	}
	return nil
}

// editBindings revokes mounts and discards copies through MountBindings.
func (r *revokeOptions) editBindings(ctx context.Context, o *operation) (done revocation, _ error) {
	b, err := o.newBinder(ctx, "")
	if err != nil {
		return done, err
	}
	copies, err := r.copiesToDiscard(ctx, o)
	if err != nil {
		return done, err
	}
	mounts := r.selectMounts(b)
	done.targets = slices.Compact(slices.Sorted(slices.Values(targetsOf(mounts))))
	if err := r.checkOtherWriters(b, done.targets); err != nil {
		return done, err
	}
	if err := r.checkGranted(o, done.targets, copies); err != nil {
		return done, err
	}
	if err := b.remove(ctx, mounts); err != nil {
		return done, err
	}
	// Discarding a copy that stays mounted would reset it.
	unmounted := slices.DeleteFunc(slices.Clone(copies), func(c grant.Copy) bool { return c.Mounted && !slices.Contains(done.targets, c.Target) })
	done.discarded, err = b.discard(ctx, unmounted)
	if err != nil {
		return done, err
	}
	if len(done.discarded) < len(copies) {
		fmt.Fprintf(b.errOut, "warning: the copies of other users, and of mounts that stay, are kept: %s lists them, and --force discards them\n", b.statusCommand())
	}
	return done, nil
}

// selectMounts returns the caller's selected mounts, and those of other users at the named targets where the caller has
// none. Admission decides whether the caller may remove those.
func (r *revokeOptions) selectMounts(b *binder) []boundMount {
	mounts := b.own(r.selects)
	ownTargets := targetsOf(mounts)
	for _, m := range mountsOf(b.existing...) {
		if slices.Contains(r.targets, m.Target) && !slices.Contains(ownTargets, m.Target) {
			mounts = append(mounts, m)
		}
	}
	return mounts
}

// checkOtherWriters returns an error if the Pod has a selected target that is not among those that the command can
// revoke. With --all, it only warns.
func (r *revokeOptions) checkOtherWriters(b *binder, revocable []string) error {
	for _, target := range grant.Decode(b.pod.Annotations[b.names.Mounts]).Targets() {
		if !r.selects(target) || slices.Contains(revocable, target) {
			continue
		}
		origin := "an Operator, or by hand"
		hint := "a writer of grants can add --force"
		if name := v1alpha1.OriginName(b.entryAt(target).UID); name != "" {
			origin = "the MountBinding " + name
			hint = "change or delete it: `kubectl edit mountbinding " + b.kubectlArgs(client.PodRef{Namespace: b.ref.Namespace, Name: name}) + "`"
		}
		if !r.all {
			return cmdline.WithHint(fmt.Errorf("%s was granted by %s; nothing was changed", target, origin), cmdline.Sanitize(hint))
		}
		fmt.Fprintln(b.errOut, cmdline.Sanitize(fmt.Sprintf("warning: %s stays: it was granted by %s; %s", target, origin, hint)))
	}
	return nil
}

// editGrant revokes entries and discards copies in the Pod's annotations.
func (r *revokeOptions) editGrant(ctx context.Context, o *operation) (done revocation, err error) {
	done.discarded, err = r.copiesToDiscard(ctx, o)
	if err != nil {
		return done, err
	}
	granted := grant.Decode(o.pod.Annotations[o.names.Mounts]).Targets()
	done.targets = slices.DeleteFunc(granted, func(target string) bool { return !r.selects(target) })
	done.request, err = r.removeEntries(ctx, o, done)
	if err != nil {
		return done, err
	}
	if len(done.discarded) > 0 {
		done.request, err = o.grants.Discard(ctx, o.ref, done.discarded...)
		if err != nil {
			return done, err
		}
	}
	for _, target := range done.targets {
		if name := v1alpha1.OriginName(o.entryAt(target).UID); name != "" {
			fmt.Fprintf(o.errOut, "warning: %s: the MountBinding %s mounts it again, unless you change or delete that\n", target, cmdline.Sanitize(name))
		}
	}
	return done, nil
}

// removeEntries writes the grant without the planned targets. The request is the zero value if there is nothing to write.
func (r *revokeOptions) removeEntries(ctx context.Context, o *operation, planned revocation) (client.Request, error) {
	text, hasGrant := o.pod.Annotations[o.names.Mounts]
	if r.all && hasGrant {
		return o.grants.Grant(ctx, o.ref)
	}
	isUnreadable := hasGrant && grant.Decode(text).Invalid != nil
	if isUnreadable || slices.ContainsFunc(r.targets, isIndex) {
		err := errors.New("an invalid grant annotation, or an entry without a valid target, cannot be revoked by name; nothing was changed")
		return client.Request{}, cmdline.WithHint(err, o.clearHint())
	}
	if err := r.checkGranted(o, planned.targets, planned.discarded); err != nil {
		return client.Request{}, err
	}
	if len(planned.targets) == 0 {
		return client.Request{}, nil
	}
	return o.grants.Remove(ctx, o.ref, planned.targets...)
}

// isIndex reports whether key is that of an entry without a valid target.
func isIndex(key string) bool { return strings.HasPrefix(key, "#") }

func (o *operation) clearHint() string {
	return "`node-mounts revoke " + o.podArgs(o.ref) + " --all --force` removes all entries, also invalid ones."
}
