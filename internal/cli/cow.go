package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

func newReset() *cobra.Command {
	f := operationFlags{wait: true}
	cmd := &cobra.Command{
		Use:   "reset POD TARGET",
		Short: "Discard the changes in a copy-on-write mount",
		Long: `reset discards all changes in a mount with the mode cow, which then shows its base and
snapshot again. It works for your own mounts, and for a delegate also for those of a service.

A process that is in the directory gets I/O errors until it changes directory again,
and the status reports HELD until then.`,
		Example: `  node-mounts reset sandbox app`,
		Args:    cmdline.ArgsBetween(2, 2, "a POD and a TARGET"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.operate(cmd.Context(), cmd, args[0], func(ctx context.Context, o *operation) error {
				if err := o.discardAt(ctx, args[1], o.mountedCopy); err != nil {
					return err
				}
				return o.report(ctx, expectation{mounted: args[1:], reset: args[1:]}, "")
			})
		},
	}
	f.addFlags(cmd)
	cmd.ValidArgsFunction = f.completeCopyOnWriteTarget()
	return cmd
}

func newDiscard() *cobra.Command {
	var f operationFlags
	cmd := &cobra.Command{
		Use:   "discard POD TARGET",
		Short: "Delete the changes in copies that are no longer mounted",
		Long: `discard deletes your unmounted copies of a target, and frees their space on the node. A copy
is kept when it is revoked, or when its target is granted with another base. "node-mounts
status POD" lists them. A copy that is mounted stays as it is.`,
		Example: `  node-mounts discard sandbox app`,
		Args:    cmdline.ArgsBetween(2, 2, "a POD and a TARGET"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.operate(cmd.Context(), cmd, args[0], func(ctx context.Context, o *operation) error {
				if err := o.discardAt(ctx, args[1], o.unmountedCopies); err != nil {
					return err
				}
				fmt.Fprintf(o.out, "pod/%s discarded %s\n", o.ref.Name, args[1])
				return nil
			})
		},
	}
	f.clusterFlags.addFlags(cmd)
	f.addTimeoutFlag(cmd, defaultWait)
	cmd.ValidArgsFunction = f.completePod(func(p podSummary) bool { return len(p.Copies) > 0 }, func(p podSummary) (targets []string) {
		for _, c := range p.Copies {
			targets = append(targets, c.Target)
		}
		return targets
	})
	return cmd
}

// discardAt discards the copies of a target that find returns, which are at least one.
func (o *operation) discardAt(ctx context.Context, target string, find func(ctx context.Context, target string) ([]grant.Copy, error)) error {
	b, err := o.newBinder(ctx, "")
	if err != nil {
		return err
	}
	copies, err := find(ctx, target)
	if err != nil {
		return err
	}
	b.others = o.serviceAccess(ctx, target)
	discarded, err := b.discard(ctx, copies)
	if err != nil {
		return err
	}
	if len(discarded) == 0 {
		return cmdline.WithHint(fmt.Errorf("the copy of %s %w", target, errOtherUser),
			"a writer of grants can unmount and discard it: `node-mounts revoke "+o.podArgs(o.ref)+" "+target+" --force --discard`")
	}
	return nil
}

// mountedCopy returns the copy that reset discards, or an error if there is none.
func (o *operation) mountedCopy(ctx context.Context, target string) ([]grant.Copy, error) {
	copies, err := o.copies(ctx, func(c grant.Copy) bool { return c.Target == target && c.Mounted })
	if err != nil || len(copies) > 0 {
		return copies, err
	}
	return nil, o.noCopyError(target, cmdline.WithHint(fmt.Errorf("%s: %w", target, client.ErrNoCopy), o.statusCommand()+" shows which mounts have the mode cow"))
}

// unmountedCopies returns the copies that discard deletes, or an error if there are none.
func (o *operation) unmountedCopies(ctx context.Context, target string) ([]grant.Copy, error) {
	copies, err := o.copies(ctx, func(c grant.Copy) bool { return c.Target == target && !c.Mounted })
	if err != nil || len(copies) > 0 {
		return copies, err
	}
	hint := o.statusCommand() + " lists the copies; `node-mounts reset` discards one that is mounted"
	return nil, o.noCopyError(target, cmdline.WithHint(fmt.Errorf("%s has no unmounted copy", target), hint))
}

// noCopyError returns err, unless the target has a workspace, which explains more.
func (o *operation) noCopyError(target string, err error) error {
	if o.entryAt(target).Workspace != "" {
		return fmt.Errorf("%s %w", target, client.ErrWorkspace)
	}
	return err
}

var errOtherUser = errors.New("belongs to another user")

// serviceAccess returns the access of the binding at target, if a service has written that for a user. Every delegate of
// its policy may act for the same user.
func (o *operation) serviceAccess(ctx context.Context, target string) []v1alpha1.Access {
	name := v1alpha1.OriginName(o.entryAt(target).UID)
	if name == "" {
		return nil
	}
	binding, err := o.bindings.Get(ctx, o.ref.Namespace, name)
	if err != nil || binding.Spec.Author != nil || binding.Spec.User == "" {
		return nil
	}
	return []v1alpha1.Access{binding.Spec.Access}
}

// copies returns the Pod's copies that match, to discard them, and so refuses a workspace. After a change of the grant,
// it waits until the agent lists them again.
func (o *operation) copies(ctx context.Context, match func(grant.Copy) bool) ([]grant.Copy, error) {
	st, err := grant.DecodeStatus(o.pod.Annotations[o.names.Ready])
	if err != nil && terminalState(o.pod) == "" {
		_, st, err = o.waitForStatus(ctx, client.Request{}, []string{grant.WholeSet})
		if err != nil && !errors.Is(err, client.ErrNoGrant) {
			return nil, fmt.Errorf("wait for the agent to list the copies: %w", err)
		}
	}
	if i := slices.IndexFunc(st.Copies, func(c grant.Copy) bool { return c.Workspace != "" && match(c) }); i >= 0 {
		return nil, fmt.Errorf("%s %w", st.Copies[i].Target, client.ErrWorkspace)
	}
	return slices.DeleteFunc(st.Copies, func(c grant.Copy) bool { return !match(c) }), nil
}

// discard deletes those of copies that are the caller's, waits until they are gone, and returns them.
func (b *binder) discard(ctx context.Context, copies []grant.Copy) (discarded []grant.Copy, err error) {
	ids := map[string][]string{} // by user
	for _, c := range copies {
		if _, isOwn := b.ownerOf(c); isOwn {
			ids[c.User] = append(ids[c.User], c.ID)
			discarded = append(discarded, c)
		}
	}
	for _, user := range slices.Sorted(maps.Keys(ids)) {
		access, _ := b.ownerOf(grant.Copy{User: user})
		if err := b.bindings.Discard(ctx, client.NewBinding(b.ref, access), ids[user]...); err != nil {
			return nil, err
		}
	}
	return discarded, nil
}

func isCopyOnWrite(m grant.Mount) bool { return m.Mode == grant.CopyOnWrite }

// copyOnWriteTargets returns the targets of a Pod's copy-on-write mounts.
func copyOnWriteTargets(s podSummary) []string {
	var names []string
	for _, t := range s.Targets {
		if t.Mode == string(grant.CopyOnWrite) {
			names = append(names, t.Target)
		}
	}
	return names
}

// noteKept tells the user that the copy of an entry, if it has one, outlives its mount.
func (o *operation) noteKept(m grant.Mount) {
	if m.Workspace != "" && !o.wait {
		fmt.Fprintf(o.errOut, "%s: its final save follows: `node-mounts save %s` waits for it\n", m.Target, o.workspaceArgs(refName(m.Workspace)))
	} else if m.Workspace == "" && isCopyOnWrite(m) {
		fmt.Fprintf(o.errOut, "%s: its changes are kept: the same grant brings them back, and `node-mounts discard %s %[1]s` deletes them\n", m.Target, o.podArgs(o.ref))
	}
}

// noteHeldResets explains HELD for targets that were just reset.
func noteHeldResets(errOut io.Writer, targets []string, st grant.Status) {
	for _, target := range targets {
		if st.Failed[target] == grant.CodeHeld {
			fmt.Fprintf(errOut, "warning: %s was reset, but a process is still in the old directory: it gets I/O errors until it changes directory again and reopens its files\n", target)
		}
	}
}
