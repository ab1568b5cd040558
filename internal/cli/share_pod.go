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

// returnTime is how long a Pod may take to give a folder back: what a program there has written
// is stored first.
const returnTime = 30 * time.Second

// inPod has the agent of a running Pod mount what is shared.
type inPod struct {
	cluster
	pod, target string
}

func (p *inPod) bind(cmd *cobra.Command) {
	cmd.Flags().StringVar(&p.pod, "pod", "", "mount the folder in this running Pod, and take it away at the end")
	cmd.Flags().StringVar(&p.target, "target", "", "name of the folder in the Pod; without it, that of FOLDER")
	p.cluster.bind(cmd)
	pods := p.completePod(anyPod, nil)
	_ = cmd.RegisterFlagCompletionFunc("pod", func(cmd *cobra.Command, _ []string, begun string) ([]cobra.Completion, cobra.ShellCompDirective) {
		return pods(cmd, nil, begun)
	})
}

// secretOf is the name of a bridge's Secret. It says whose the bridge is.
func secretOf(b admin.Bridge) string { return "bridge-" + b.Owner + "-" + b.UID }

// uid returns the Pod's uid, to bind the bridge to.
func (p *inPod) uid(ctx context.Context) (string, error) {
	s, pod, err := p.open(p.pod)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, defaultWait)
	defer cancel()
	is, err := s.read(ctx, pod)
	if err != nil {
		return "", err
	}
	return string(is.UID), nil
}

// mount grants a bridge, with a Secret of its own. What it returns takes both away.
func (p *inPod) mount(cmd *cobra.Command, relay admin.Client, b admin.Made) (unmount func() error, err error) {
	m, err := grant.Clean(grant.Mount{
		UID:  "share/" + b.UID,
		Kind: grant.KindLocalBridge, Source: b.UID, Target: cmp.Or(p.target, b.Folder), Mode: grant.Mode(b.Mode), AllowExec: true, Secret: secretOf(b.Bridge),
	})
	if err != nil {
		return nil, cmdline.Usage(err, "name the folder in the Pod with --target")
	}
	s, pod, err := p.open(p.pod)
	if err != nil {
		return nil, err
	}
	wait := waiting{wait: true, timeout: defaultWait}
	ctx, cancel := wait.bound(cmd.Context())
	defer cancel()
	is, err := s.read(ctx, pod)
	if err != nil {
		return nil, err
	}
	pod.UID = is.UID
	if err := s.clearLeft(ctx, relay, pod, is.Annotations[s.names.Mounts], m.Target, b.Owner); err != nil {
		return nil, err
	}
	if err := client.OwnSecret(ctx, s.api, pod, m.Secret, map[string][]byte{
		admin.KeyMountToken: []byte(b.MountToken), admin.KeyRelayURL: []byte(b.RelayURL),
	}); err != nil {
		return nil, err
	}
	unmount = func() error { return s.takeBack(context.WithoutCancel(cmd.Context()), pod, m) }
	asked, err := s.operator.Own(ctx, pod, isEntryOf(m), m)
	if err == nil && !slices.ContainsFunc(grant.Decode(asked.Annotation).Mounts, func(is grant.Mount) bool { return is.UID == m.UID }) {
		err = cmdline.Usage(fmt.Errorf("the Pod has a folder %q already", m.Target), "choose another name with --target")
	}
	if err == nil {
		err = s.await(ctx, cmd, table, wanted{asked: asked, timeout: wait.timeout, mounted: []string{m.Target}, returns: true})
	}
	if err != nil {
		return nil, errors.Join(s.mendable(pod, err), unmount())
	}
	return unmount, nil
}

// clearLeft takes back the folder of this name that this computer has shared before, if it was switched
// off meanwhile, or the command was killed.
func (s *session) clearLeft(ctx context.Context, relay admin.Client, pod client.Pod, granted, target, owner string) error {
	for _, m := range grant.Decode(granted).Mounts {
		if m.Target != target || m.Secret != secretOf(admin.Bridge{UID: m.Source, Owner: owner}) {
			continue
		}
		if now, err := relay.State(ctx, m.Source); err == nil && now.Clients > 0 {
			continue // another command shares it
		}
		_ = relay.Revoke(ctx, m.Source) // it may have expired
		return s.takeBack(ctx, pod, m)
	}
	return nil
}

// isEntryOf tells the entry of a folder that is shared from those of others.
func isEntryOf(m grant.Mount) func(uid string) bool {
	return func(uid string) bool { return uid == m.UID }
}

// takeBack waits until a Pod has a folder no more, and removes its Secret. Nothing is left to do
// where the Pod has gone, or somebody was faster.
func (s *session) takeBack(ctx context.Context, pod client.Pod, m grant.Mount) error {
	ctx, cancel := context.WithTimeout(ctx, returnTime)
	defer cancel()
	asked, err := s.operator.Own(ctx, pod, isEntryOf(m))
	if err == nil && !slices.Contains(grant.Decode(asked.Annotation).Targets(), m.Target) {
		_, _, err = s.follow(ctx, asked, []string{m.Target})
	}
	if errors.Is(err, client.ErrGone) || errors.Is(err, client.ErrEnding) || errors.Is(err, client.ErrNoGrant) {
		err = nil
	}
	gone := s.api.Secrets(pod.Namespace).Delete(ctx, m.Secret, metav1.DeleteOptions{})
	if apierrors.IsNotFound(gone) {
		gone = nil
	}
	return errors.Join(err, gone)
}
