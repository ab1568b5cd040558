package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"

	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// defaultPullWait is the default --timeout for granting an image, whose first pull can take minutes.
const defaultPullWait = 10 * time.Minute

// holderProgressInterval is longer than most holders take to start, so that a usual grant prints no progress.
const holderProgressInterval = 3 * time.Second

func isImage(m grant.Mount) bool { return m.Kind == grant.KindImage }

func hasHolder(m grant.Mount) bool {
	info, _ := m.Kind.Info()
	return info.Delivery == grant.DeliveryHolder
}

// looksLikeImage reports whether a source is more likely an image than a directory, such as
// "python:3.13" or "ghcr.io/acme/tools:v1", but not "home/users/urn:ada".
func looksLikeImage(source string) bool {
	_, err := grant.Clean(grant.Mount{Kind: grant.KindImage, Source: source, Target: "t", Mode: grant.ReadOnly})
	first, _, _ := strings.Cut(source, "/")
	return err == nil && strings.Contains(source, ":") && strings.ContainsAny(first, ".:")
}

// listHolders returns the holders for one of p's mounts, including those that are ending.
func (s *session) listHolders(ctx context.Context, p *corev1.Pod, m grant.Mount) ([]corev1.Pod, error) {
	key, ok := holder.KeyFor(podinfo.Read(p, s.names, grant.DefaultVolumeName), m.Kind, m.Source)
	if !ok {
		return nil, nil
	}
	pods, err := s.core.Pods(p.Namespace).List(ctx, metav1.ListOptions{LabelSelector: holder.Label + "=" + key.ID()})
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(pods.Items, func(h corev1.Pod) bool { return !podinfo.IsHolder(&h) }), nil
}

// startingHolders describes, by target, what the mounts of p that have no running holder are
// waiting for. It omits those about which it cannot find out.
func (s *session) startingHolders(ctx context.Context, p *corev1.Pod) map[string]string {
	if p.Spec.NodeName == "" || terminalState(p) != "" {
		return nil
	}
	found := map[string]string{}
	for _, m := range grant.Decode(p.Annotations[s.names.Mounts]).Mounts {
		holders, err := s.listHolders(ctx, p, m)
		if err != nil || !hasHolder(m) {
			continue
		}
		switch i := slices.IndexFunc(holders, func(h corev1.Pod) bool { return terminalState(&h) == "" }); {
		case i < 0:
			found[m.Target] = "waiting for the controller to create its holder Pod"
		case holders[i].Status.Phase != corev1.PodRunning:
			found[m.Target] = "its holder Pod " + holders[i].Name + " is starting: " + s.holderActivity(ctx, &holders[i], m)
		}
	}
	return found
}

// holderActivity returns the last message of kubelet about a starting holder, or else its next step.
func (s *session) holderActivity(ctx context.Context, h *corev1.Pod, m grant.Mount) string {
	if h.Spec.NodeName == "" {
		return "waiting for the scheduler"
	}
	var last corev1.Event
	if events, err := s.core.Events(h.Namespace).List(ctx, metav1.ListOptions{
		FieldSelector: fields.Set{"involvedObject.uid": string(h.UID), "source": "kubelet"}.String(),
	}); err == nil {
		for _, e := range events.Items {
			if !e.LastTimestamp.Before(&last.LastTimestamp) {
				last = e
			}
		}
	}
	next := "waiting for kubelet to mount the claim"
	if isImage(m) {
		next = "waiting for kubelet to pull the image"
	}
	return cmp.Or(cmdline.Sanitize(last.Message), next)
}

// holderProgress returns one "TARGET: REASON" for each of p's starting holders, sorted.
func (s *session) holderProgress(ctx context.Context, p *corev1.Pod) []string {
	var lines []string
	for target, reason := range s.startingHolders(ctx, p) {
		lines = append(lines, target+": "+reason)
	}
	slices.Sort(lines)
	return lines
}

// printHolderProgress prints each new line of holderProgress until stop is called.
func (s *session) printHolderProgress(ctx context.Context, errOut io.Writer, req client.Request) (stop func()) {
	if !slices.ContainsFunc(grant.Decode(req.Annotation).Mounts, hasHolder) {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		printed := map[string]bool{}
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(holderProgressInterval):
			}
			p, err := s.getPod(ctx, req.PodRef)
			if err != nil {
				continue // the wait reports it
			}
			for _, line := range s.holderProgress(ctx, p) {
				if !printed[line] && ctx.Err() == nil {
					printed[line] = true
					fmt.Fprintln(errOut, line)
				}
			}
		}
	}()
	return func() { cancel(); <-done }
}

// holderHint returns what to check after the message of one of the holders' codes.
func holderHint(code grant.Code) string {
	switch code {
	case grant.CodeVolumeRefused:
		return "`kubectl describe pvc` in the Pod's namespace shows the claims."
	case grant.CodePullFailed:
		return remedy(code)
	default:
		return "`kubectl describe pods -l " + holder.Label + "` in the Pod's namespace shows the holders."
	}
}

// claimNames lists the namespace's PersistentVolumeClaims for shell completion.
func (c *clusterFlags) claimNames(ctx context.Context) []string {
	s, err := c.connect()
	if err != nil {
		return nil
	}
	claims, err := s.core.PersistentVolumeClaims(s.namespace).List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil
	}
	var names []string
	for _, claim := range claims.Items {
		names = append(names, claim.Name)
	}
	return names
}
