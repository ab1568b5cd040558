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

// revokeOptions holds the flags of the revoke command.
type revokeOptions struct {
	clusterFlags
	format        outputFormat
	all, release  bool
	ignoreMissing bool
	policy        string
	wait          waitFlags
}

func newRevoke() *cobra.Command {
	var r revokeOptions
	cmd := &cobra.Command{
		Use:   "revoke POD (TARGET... | --all | --release)",
		Short: "Unmount directories from a running Pod",
		Long: `revoke unmounts directories from a running Pod. It deletes no files of a source, but it
discards the changes in a mount with the mode cow. If one of the targets is not granted,
nothing is changed.

--all revokes every mount. --release also removes the grant annotation, after which
the agent reports no status.

If you may not write grants, or pass --policy, it revokes only the mounts that you
requested with grant or share, by deleting their PodMounts.

With --wait it waits until the directories are unmounted and no process uses them.`,
		Example: `  node-mounts revoke sandbox penguins --wait
  node-mounts revoke sandbox --all --wait`,
		Args: argsBetween(1, -1, "a POD and what to revoke"),
		RunE: func(cmd *cobra.Command, args []string) error { return r.run(cmd, args[0], args[1:]) },
	}
	f := cmd.Flags()
	f.BoolVar(&r.all, "all", false, "revoke everything")
	f.BoolVar(&r.release, "release", false, "revoke everything and remove the annotation")
	f.BoolVar(&r.ignoreMissing, "ignore-not-found", false, "do not fail if a target is not granted")
	f.StringVar(&r.policy, "policy", "", "revoke only your own mounts under this MountPolicy")
	r.wait.addFlags(cmd)
	r.addFlags(cmd)
	r.format.addFlag(cmd, formatTable, formatWide, formatJSON, formatYAML)
	cmd.ValidArgsFunction = r.completePod(grantedPod, grantedTargets)
	return cmd
}

// grantedTargets returns the targets in a Pod's grant.
func grantedTargets(s podSummary) []string {
	var names []string
	for _, t := range s.Targets {
		if t.Kind != nil {
			names = append(names, t.Target)
		}
	}
	return names
}

func (r *revokeOptions) run(cmd *cobra.Command, arg string, targets []string) error {
	given := 0
	for _, set := range []bool{len(targets) > 0, r.all, r.release} {
		if set {
			given++
		}
	}
	if given != 1 {
		return cmdline.Usage(fmt.Errorf("specify exactly one of TARGET..., --all or --release"), "")
	}
	if err := r.wait.validate(cmd); err != nil {
		return err
	}
	if r.release && r.wait.wait {
		return cmdline.Usage(fmt.Errorf("--release cannot be combined with --wait: the agent reports no status after a release"), "--all --wait revokes everything and waits")
	}
	s, pod, err := r.connectToPod(arg)
	if err != nil {
		return err
	}
	ctx, cancel := r.wait.withTimeout(cmd.Context())
	defer cancel()
	err = r.revoke(ctx, cmd, s, pod, targets)
	if cmdline.ExitCode(err) == cmdline.ExitTimeout {
		return err
	}
	return s.wrapTimeout(cmd.Context(), ctx, pod, r.wait.timeout, err)
}

// revoke changes the grant directly, or else deletes the caller's own objects.
func (r *revokeOptions) revoke(ctx context.Context, cmd *cobra.Command, s *session, pod client.PodRef, targets []string) error {
	var refusal error
	if r.policy == "" {
		if refusal = r.revokeDirectly(ctx, cmd, s, pod, slices.Clone(targets)); !s.isWriteRefused(refusal) {
			return refusal
		}
	}
	u, err := s.newSelfService(ctx, pod, r.policy, refusal)
	if err != nil {
		return err
	}
	return r.revokeOwn(ctx, cmd, u, targets)
}

func (r *revokeOptions) revokeDirectly(ctx context.Context, cmd *cobra.Command, s *session, pod client.PodRef, targets []string) error {
	before, err := s.grants.CurrentRequest(ctx, pod)
	noGrant, set := errors.Is(err, client.ErrNoGrant), grant.Decode(before.Annotation)
	// These cases may end without a write, whose refusal would show that the caller has objects to delete.
	if noGrant || err == nil && slices.ContainsFunc(targets, func(target string) bool {
		m, _ := client.CopyOnWriteMount(before.Annotation, target)
		return !slices.Contains(set.Targets(), target) || v1alpha1.OriginUID(m.UID) != ""
	}) {
		if err := s.writeRefusal(ctx, pod); err != nil {
			return err
		}
	}
	switch {
	case len(targets) > 0: // the write reports any error
		if err := s.refuseManagedCopies(ctx, pod, before, targets); err != nil {
			return err
		}
		return r.revokeTargets(ctx, cmd, s, pod, targets)
	case noGrant && r.ignoreMissing:
		return r.printUnchanged(ctx, cmd, s, pod)
	case err != nil:
		return err
	}
	return r.revokeAll(ctx, cmd, s, before)
}

// revokeTargets removes targets from the grant. With --ignore-not-found it drops the missing ones
// and retries in a loop, because the grant may change concurrently.
func (r *revokeOptions) revokeTargets(ctx context.Context, cmd *cobra.Command, s *session, pod client.PodRef, targets []string) error {
	all := slices.Clone(targets)
	for {
		req, err := s.grants.Remove(ctx, pod, targets...)
		missing, ok := errors.AsType[*client.NotGrantedError](err)
		switch {
		case err == nil:
			w := expectation{request: req, timeout: r.wait.timeout, revoked: all}
			return s.printOrWait(ctx, cmd, r.format, r.wait, w, "revoked "+strings.Join(targets, ", "))
		case !ok:
			return s.withReplaceHint(pod, err)
		case slices.ContainsFunc(missing.Targets, func(t string) bool { return strings.HasPrefix(t, "#") }):
			return cmdline.WithHint(err, s.invalidTargetHint(pod)+" Nothing was changed.")
		case !r.ignoreMissing:
			return cmdline.WithHint(err, "`node-mounts status "+s.podArgs(pod)+"` shows what is granted; nothing was changed")
		}
		targets = slices.DeleteFunc(targets, func(t string) bool { return slices.Contains(missing.Targets, t) })
		if len(targets) == 0 {
			return r.printUnchanged(ctx, cmd, s, pod, all...)
		}
	}
}

func (r *revokeOptions) revokeAll(ctx context.Context, cmd *cobra.Command, s *session, before client.Request) error {
	pod := before.PodRef
	if r.all {
		req, err := s.grants.Grant(ctx, pod)
		if err != nil {
			return err
		}
		return s.printOrWait(ctx, cmd, r.format, r.wait, expectation{request: req, timeout: r.wait.timeout}, "revoked all mounts")
	}
	if err := s.grants.Clear(ctx, pod); err != nil {
		return err
	}
	released := client.Request{PodRef: pod, Previous: before.Annotation}
	noteLostChanges(cmd.ErrOrStderr(), released)
	s.warnPodMounts(ctx, cmd, released)
	return r.printNoGrant(cmd, pod, "released")
}

// printUnchanged reports that there was nothing to revoke.
func (r *revokeOptions) printUnchanged(ctx context.Context, cmd *cobra.Command, s *session, pod client.PodRef, targets ...string) error {
	req, err := s.grants.CurrentRequest(ctx, pod)
	if errors.Is(err, client.ErrNoGrant) {
		return r.printNoGrant(cmd, pod, "has no grant")
	}
	if err != nil {
		return err
	}
	return s.printOrWait(ctx, cmd, r.format, r.wait, expectation{request: req, timeout: r.wait.timeout, revoked: targets}, "unchanged")
}

// printNoGrant prints the result for a Pod without a grant annotation.
func (r *revokeOptions) printNoGrant(cmd *cobra.Command, pod client.PodRef, what string) error {
	if r.format.structured() {
		doc := result{Namespace: pod.Namespace, Name: pod.Name, UID: string(pod.UID), State: stateNone, Targets: []targetSummary{}}
		return writeDocument(cmd.OutOrStdout(), r.format, doc)
	}
	_, err := fmt.Fprintf(cmd.OutOrStdout(), "pod/%s %s\n", pod.Name, what)
	return err
}
