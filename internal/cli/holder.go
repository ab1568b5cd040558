package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"

	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
	"github.com/datalayer/node-mounts/internal/contract/holder"
	"github.com/datalayer/node-mounts/internal/k8s/podinfo"
)

// defaultPullWait is the default --timeout for granting an image, whose first pull can take minutes.
const defaultPullWait = 10 * time.Minute

// progressInterval is longer than most holders take to start, so that a usual grant prints no progress.
const progressInterval = 3 * time.Second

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
	if grant.ImageDigest(key.Name) != "" { // The holder of a tag may serve it.
		onNode, err := s.core.Pods(p.Namespace).List(ctx, metav1.ListOptions{LabelSelector: holder.Label, FieldSelector: "spec.nodeName=" + key.Node})
		if err != nil {
			return nil, err
		}
		serving := slices.DeleteFunc(onNode.Items, func(h corev1.Pod) bool { return !podinfo.ReadHolder(&h).Serves(key, string(p.UID)) })
		pods.Items = slices.Concat(serving, pods.Items)
	}
	return slices.DeleteFunc(pods.Items, func(h corev1.Pod) bool { return !podinfo.IsHolder(&h) }), nil
}

// waitingTargets describes, by target, what p's mounts are waiting for: a workspace that is not open yet, or a holder
// that is not running. A target is left out if its holders cannot be listed.
func (s *session) waitingTargets(ctx context.Context, p *corev1.Pod) map[string]string {
	found := workspaceProgress(p, s.names)
	if p.Spec.NodeName == "" || terminalState(p) != "" {
		return found
	}
	for _, m := range grant.Decode(p.Annotations[s.names.Mounts]).Mounts {
		if !hasHolder(m) {
			continue
		}
		holders, err := s.listHolders(ctx, p, m)
		if err != nil {
			continue
		}
		i := slices.IndexFunc(holders, func(h corev1.Pod) bool { return terminalState(&h) == "" })
		switch {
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
	next := "waiting for kubelet to mount the claim"
	if m.Kind == grant.KindImage {
		next = "waiting for kubelet to pull the image"
	}
	return cmp.Or(s.lastEvent(ctx, h, fields.Set{"source": "kubelet"}, ""), next)
}

// events lists those Events about a Pod that have the fields in selector.
func (s *session) events(ctx context.Context, p *corev1.Pod, selector fields.Set) (*corev1.EventList, error) {
	selector["involvedObject.uid"] = string(p.UID)
	return s.core.Events(p.Namespace).List(ctx, metav1.ListOptions{FieldSelector: selector.String()})
}

// lastEvent returns the last message of those events that contains text, or "" if there is none or they cannot be listed.
func (s *session) lastEvent(ctx context.Context, p *corev1.Pod, selector fields.Set, text string) string {
	events, err := s.events(ctx, p, selector)
	if err != nil {
		return ""
	}
	var last corev1.Event
	for _, e := range events.Items {
		if strings.Contains(e.Message, text) && !e.LastTimestamp.Before(&last.LastTimestamp) {
			last = e
		}
	}
	return cmdline.Sanitize(last.Message)
}

// progressLines returns one "TARGET: REASON" for each of p's starting holders and waiting workspaces, sorted.
func (s *session) progressLines(ctx context.Context, p *corev1.Pod) []string {
	var lines []string
	for target, reason := range s.waitingTargets(ctx, p) {
		lines = append(lines, cmdline.Sanitize(target)+": "+reason)
	}
	slices.Sort(lines)
	if problem := podinfo.Problem(p.Status); problem != "" {
		lines = append(lines, problem)
	}
	return lines
}

// printProgress shows the wait on the progress line. Until stop is called, it also prints each new cause of the wait.
func (o *operation) printProgress(ctx context.Context) (stop func()) {
	o.progress.Show("waiting for the mounts of the Pod " + o.ref.Name)
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		printed := map[string]bool{}
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(progressInterval):
			}
			p, err := o.getPod(ctx, o.ref)
			if err != nil {
				continue // the wait reports it
			}
			for _, line := range o.progressLines(ctx, p) {
				if !printed[line] && ctx.Err() == nil {
					printed[line] = true
					fmt.Fprintln(o.errOut, line)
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
