package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/bridge/admin"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

// revokeTimeout limits the wait for a Pod to unmount a shared folder, including the flush of its
// writes.
const revokeTimeout = 30 * time.Second

// podShare mounts a shared folder into a running Pod by granting it.
type podShare struct {
	clusterFlags
	name, target, policy string
	// refusal is why the caller may not write the Pod's grant, or nil. uid sets it.
	refusal error
}

func (p *podShare) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&p.name, "pod", "", "mount the folder in this running Pod, and unmount it on exit")
	cmd.Flags().StringVar(&p.target, "target", "", "name of the folder in the Pod (default: the base name of FOLDER)")
	addPolicyFlag(cmd, &p.policy)
	p.clusterFlags.addFlags(cmd)
	pods := p.completePod(anyPod, nil)
	_ = cmd.RegisterFlagCompletionFunc("pod", func(cmd *cobra.Command, _ []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
		return pods(cmd, nil, prefix)
	})
}

// bridgeSecretName returns the name of a bridge's Secret. removeStaleShare relies on the owner in
// it.
func bridgeSecretName(b admin.Bridge) string { return "bridge-" + b.Owner + "-" + b.UID }

func bridgeSecretData(b admin.CreateResponse) map[string][]byte {
	return map[string][]byte{admin.KeyMountToken: []byte(b.MountToken), admin.KeyRelayURL: []byte(b.RelayURL)}
}

// uid returns the Pod's UID, to which the bridge is restricted.
func (p *podShare) uid(ctx context.Context) (string, error) {
	s, pod, err := p.connectToPod(p.name)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, defaultWait)
	defer cancel()
	if p.policy == "" {
		// The dry run also returns the Pod. A real write would come too late: the Secret precedes it.
		current, err := s.tryWrite(ctx, pod)
		if err == nil {
			return string(current.UID), nil
		}
		if s.isWriteRefused(err) {
			p.refusal = err
		}
	}
	current, err := s.getPod(ctx, pod)
	if err != nil {
		return "", err
	}
	return string(current.UID), nil
}

// mount creates the bridge's Secret, grants the bridge and waits for the mount. unmount undoes
// both.
func (p *podShare) mount(cmd *cobra.Command, relay admin.Client, b admin.CreateResponse) (unmount func() error, err error) {
	m, err := grant.Clean(grant.Mount{
		UID:  "share/" + b.UID,
		Kind: grant.KindLocalBridge, Source: b.UID, Target: cmp.Or(p.target, b.Folder), Mode: grant.Mode(b.Mode), AllowExec: true, Secret: bridgeSecretName(b.Bridge),
	})
	if err != nil {
		return nil, cmdline.Usage(err, "name the folder in the Pod with --target")
	}
	s, pod, err := p.connectToPod(p.name)
	if err != nil {
		return nil, err
	}
	wait := waitFlags{wait: true, timeout: defaultWait}
	ctx, cancel := wait.withTimeout(cmd.Context())
	defer cancel()
	if p.policy != "" || p.refusal != nil {
		u, err := s.newSelfService(ctx, pod, p.policy, p.refusal)
		if err != nil {
			return nil, err
		}
		return u.share(ctx, cmd, relay, b, m)
	}
	current, err := s.getPod(ctx, pod)
	if err != nil {
		return nil, err
	}
	pod.UID = current.UID
	if err := s.removeStaleShare(ctx, relay, pod, current.Annotations[s.names.Mounts], m.Target, b.Owner); err != nil {
		return nil, err
	}
	if err := client.EnsureSecret(ctx, s.core, pod, m.Secret, bridgeSecretData(b)); err != nil {
		return nil, err
	}
	unmount = func() error { return s.revokeShare(context.WithoutCancel(cmd.Context()), pod, m) }
	req, err := s.grants.ReplaceOwned(ctx, pod, matchUID(m), m)
	if err == nil && !slices.ContainsFunc(grant.Decode(req.Annotation).Mounts, func(entry grant.Mount) bool { return entry.UID == m.UID }) {
		err = cmdline.Usage(fmt.Errorf("the Pod already has a mount named %q", m.Target), "choose another name with --target")
	}
	if err == nil {
		err = s.waitAndPrint(ctx, cmd, formatTable, expectation{request: req, timeout: wait.timeout, mounted: []string{m.Target}, revokesOnFailure: true})
	}
	if err != nil {
		return nil, errors.Join(s.withReplaceHint(pod, err), unmount())
	}
	return unmount, nil
}

// removeStaleShare revokes a mount at target that the same owner left behind, because the computer
// was shut down or the command was killed.
func (s *session) removeStaleShare(ctx context.Context, relay admin.Client, pod client.PodRef, granted, target, owner string) error {
	for _, m := range grant.Decode(granted).Mounts {
		if m.Target == target && isStaleShare(ctx, relay, m.Source, m.Secret, owner) {
			_ = relay.Revoke(ctx, m.Source) // it may have expired
			return s.revokeShare(ctx, pod, m)
		}
	}
	return nil
}

// isStaleShare reports whether a mount is a bridge of owner that no share command serves any more.
func isStaleShare(ctx context.Context, relay admin.Client, source, secret, owner string) bool {
	if secret != bridgeSecretName(admin.Bridge{UID: source, Owner: owner}) {
		return false
	}
	state, err := relay.State(ctx, source)
	return err != nil || state.Clients == 0
}

// share is podShare.mount through an object of the caller's. It replaces a stale share.
func (u *selfService) share(ctx context.Context, cmd *cobra.Command, relay admin.Client, b admin.CreateResponse, m grant.Mount) (unmount func() error, err error) {
	if o := u.ownAt(m.Target); o != nil {
		old := o.Spec.Mounts[0]
		if !isStaleShare(ctx, relay, old.Source, old.Secret, b.Owner) {
			return nil, cmdline.Usage(fmt.Errorf("the Pod already has a mount named %q", m.Target), "choose another name with --target")
		}
		_ = relay.Revoke(ctx, old.Source) // it may have expired
	}
	plan, err := u.plan(ctx, ownGrant{mounts: []grant.Mount{m}})
	if err != nil {
		return nil, err
	}
	if err := client.EnsureSecret(ctx, u.core, u.ref, m.Secret, bridgeSecretData(b)); err != nil {
		return nil, err
	}
	unmount = func() error { return u.unshare(context.WithoutCancel(cmd.Context()), m) }
	req, err := u.apply(ctx, plan)
	if err == nil {
		err = u.waitAndPrint(ctx, cmd, formatTable, expectation{request: req, timeout: defaultWait, mounted: []string{m.Target}, revokesOnFailure: true})
	}
	if err != nil {
		return nil, errors.Join(err, unmount())
	}
	return unmount, nil
}

// unshare is revokeShare for selfService.share. Users may not delete Secrets, so theirs usually stays until the Pod
// is deleted. Its token ends with the bridge.
func (u *selfService) unshare(ctx context.Context, m grant.Mount) error {
	ctx, cancel := context.WithTimeout(ctx, revokeTimeout)
	defer cancel()
	objects, err := u.objects.List(ctx, u.ref, u.access(""))
	if objects = slices.DeleteFunc(objects, func(o v1alpha1.PodMounts) bool { return o.Spec.Mounts[0].Secret != m.Secret }); len(objects) > 0 {
		var req client.Request
		if req, err = u.remove(ctx, objects); err == nil {
			_, _, err = u.waitForStatus(ctx, req, []string{m.Target})
		}
	}
	_ = u.core.Secrets(u.namespace).Delete(ctx, m.Secret, metav1.DeleteOptions{})
	if isUnmountedAnyway(err) {
		return nil
	}
	return err
}

func isUnmountedAnyway(err error) bool {
	return errors.Is(err, client.ErrPodNotFound) || errors.Is(err, client.ErrPodTerminating) || errors.Is(err, client.ErrNoGrant)
}

// matchUID returns a predicate that selects m's entry in the grant.
func matchUID(m grant.Mount) func(uid string) bool {
	return func(uid string) bool { return uid == m.UID }
}

// revokeShare revokes m, waits until it is unmounted, and deletes its Secret. It succeeds if the
// Pod, the grant or the Secret was already deleted.
func (s *session) revokeShare(ctx context.Context, pod client.PodRef, m grant.Mount) error {
	ctx, cancel := context.WithTimeout(ctx, revokeTimeout)
	defer cancel()
	req, err := s.grants.ReplaceOwned(ctx, pod, matchUID(m))
	if err == nil && !slices.Contains(grant.Decode(req.Annotation).Targets(), m.Target) {
		_, _, err = s.waitForStatus(ctx, req, []string{m.Target})
	}
	if isUnmountedAnyway(err) {
		err = nil
	}
	deleteErr := s.core.Secrets(pod.Namespace).Delete(ctx, m.Secret, metav1.DeleteOptions{})
	if apierrors.IsNotFound(deleteErr) {
		deleteErr = nil
	}
	return errors.Join(err, deleteErr)
}
