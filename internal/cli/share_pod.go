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

// revokeTimeout is how long a Pod may take to give a folder back: what a program there has written
// is stored first.
const revokeTimeout = 30 * time.Second

// podShare has the agent of a running Pod mount what is shared.
type podShare struct {
	clusterFlags
	name, target string
}

func (p *podShare) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&p.name, "pod", "", "mount the folder in this running Pod, and take it away at the end")
	cmd.Flags().StringVar(&p.target, "target", "", "name of the folder in the Pod; without it, that of FOLDER")
	p.clusterFlags.addFlags(cmd)
	pods := p.completePod(anyPod, nil)
	_ = cmd.RegisterFlagCompletionFunc("pod", func(cmd *cobra.Command, _ []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
		return pods(cmd, nil, prefix)
	})
}

// bridgeSecretName is the name of a bridge's Secret. It says whose the bridge is.
func bridgeSecretName(b admin.Bridge) string { return "bridge-" + b.Owner + "-" + b.UID }

// uid returns the Pod's uid, to bind the bridge to.
func (p *podShare) uid(ctx context.Context) (string, error) {
	s, pod, err := p.connectToPod(p.name)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, defaultWait)
	defer cancel()
	is, err := s.getPod(ctx, pod)
	if err != nil {
		return "", err
	}
	return string(is.UID), nil
}

// mount grants a bridge, with a Secret of its own. What it returns takes both away.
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
	is, err := s.getPod(ctx, pod)
	if err != nil {
		return nil, err
	}
	pod.UID = is.UID
	if err := s.removeStaleShare(ctx, relay, pod, is.Annotations[s.names.Mounts], m.Target, b.Owner); err != nil {
		return nil, err
	}
	if err := client.EnsureSecret(ctx, s.core, pod, m.Secret, map[string][]byte{
		admin.KeyMountToken: []byte(b.MountToken), admin.KeyRelayURL: []byte(b.RelayURL),
	}); err != nil {
		return nil, err
	}
	unmount = func() error { return s.revokeShare(context.WithoutCancel(cmd.Context()), pod, m) }
	asked, err := s.grants.ReplaceOwned(ctx, pod, matchUID(m), m)
	if err == nil && !slices.ContainsFunc(grant.Decode(asked.Annotation).Mounts, func(is grant.Mount) bool { return is.UID == m.UID }) {
		err = cmdline.Usage(fmt.Errorf("the Pod has a folder %q already", m.Target), "choose another name with --target")
	}
	if err == nil {
		err = s.waitAndPrint(ctx, cmd, formatTable, expectation{request: asked, timeout: wait.timeout, mounted: []string{m.Target}, revokesOnFailure: true})
	}
	if err != nil {
		return nil, errors.Join(s.withReplaceHint(pod, err), unmount())
	}
	return unmount, nil
}

// removeStaleShare takes back the folder of this name that this computer has shared before, if it was switched
// off meanwhile, or the command was killed.
func (s *session) removeStaleShare(ctx context.Context, relay admin.Client, pod client.PodRef, granted, target, owner string) error {
	for _, m := range grant.Decode(granted).Mounts {
		if m.Target != target || m.Secret != bridgeSecretName(admin.Bridge{UID: m.Source, Owner: owner}) {
			continue
		}
		if now, err := relay.State(ctx, m.Source); err == nil && now.Clients > 0 {
			continue // another command shares it
		}
		_ = relay.Revoke(ctx, m.Source) // it may have expired
		return s.revokeShare(ctx, pod, m)
	}
	return nil
}

// matchUID tells the entry of a folder that is shared from those of others.
func matchUID(m grant.Mount) func(uid string) bool {
	return func(uid string) bool { return uid == m.UID }
}

// revokeShare waits until a Pod has a folder no more, and removes its Secret. Nothing is left to do
// where the Pod has gone, or somebody was faster.
func (s *session) revokeShare(ctx context.Context, pod client.PodRef, m grant.Mount) error {
	ctx, cancel := context.WithTimeout(ctx, revokeTimeout)
	defer cancel()
	asked, err := s.grants.ReplaceOwned(ctx, pod, matchUID(m))
	if err == nil && !slices.Contains(grant.Decode(asked.Annotation).Targets(), m.Target) {
		_, _, err = s.waitForStatus(ctx, asked, []string{m.Target})
	}
	if errors.Is(err, client.ErrPodNotFound) || errors.Is(err, client.ErrPodTerminating) || errors.Is(err, client.ErrNoGrant) {
		err = nil
	}
	gone := s.core.Secrets(pod.Namespace).Delete(ctx, m.Secret, metav1.DeleteOptions{})
	if apierrors.IsNotFound(gone) {
		gone = nil
	}
	return errors.Join(err, gone)
}
