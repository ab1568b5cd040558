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
	name, target string
}

func (p *podShare) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&p.name, "pod", "", "mount the folder in this running Pod, and unmount it on exit")
	cmd.Flags().StringVar(&p.target, "target", "", "name of the folder in the Pod (default: the base name of FOLDER)")
	p.clusterFlags.addFlags(cmd)
	pods := p.completePod(anyPod, nil)
	_ = cmd.RegisterFlagCompletionFunc("pod", func(cmd *cobra.Command, _ []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
		return pods(cmd, nil, prefix)
	})
}

// bridgeSecretName returns the name of a bridge's Secret. removeStaleShare relies on the owner in
// it.
func bridgeSecretName(b admin.Bridge) string { return "bridge-" + b.Owner + "-" + b.UID }

// uid returns the Pod's UID, to which the bridge is restricted.
func (p *podShare) uid(ctx context.Context) (string, error) {
	s, pod, err := p.connectToPod(p.name)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, defaultWait)
	defer cancel()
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
	current, err := s.getPod(ctx, pod)
	if err != nil {
		return nil, err
	}
	pod.UID = current.UID
	if err := s.removeStaleShare(ctx, relay, pod, current.Annotations[s.names.Mounts], m.Target, b.Owner); err != nil {
		return nil, err
	}
	if err := client.EnsureSecret(ctx, s.core, pod, m.Secret, map[string][]byte{
		admin.KeyMountToken: []byte(b.MountToken), admin.KeyRelayURL: []byte(b.RelayURL),
	}); err != nil {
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
		if m.Target != target || m.Secret != bridgeSecretName(admin.Bridge{UID: m.Source, Owner: owner}) {
			continue
		}
		if state, err := relay.State(ctx, m.Source); err == nil && state.Clients > 0 {
			continue // another share command is still serving it
		}
		_ = relay.Revoke(ctx, m.Source) // it may have expired
		return s.revokeShare(ctx, pod, m)
	}
	return nil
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
	if errors.Is(err, client.ErrPodNotFound) || errors.Is(err, client.ErrPodTerminating) || errors.Is(err, client.ErrNoGrant) {
		err = nil
	}
	deleteErr := s.core.Secrets(pod.Namespace).Delete(ctx, m.Secret, metav1.DeleteOptions{})
	if apierrors.IsNotFound(deleteErr) {
		deleteErr = nil
	}
	return errors.Join(err, deleteErr)
}
