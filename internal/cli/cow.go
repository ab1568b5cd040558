package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/datalayer/node-mounts/api/v1alpha1"
	"github.com/datalayer/node-mounts/client"
	"github.com/datalayer/node-mounts/grant"
	"github.com/datalayer/node-mounts/internal/cmdline"
)

var errManagedCopy = errors.New("is a copy-on-write mount of the PodMounts")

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

// withTargetHint adds advice to an error of client.CopyOnWriteMount.
func (s *session) withTargetHint(pod client.PodRef, err error) error {
	if _, missing := errors.AsType[*client.NotGrantedError](err); missing || errors.Is(err, client.ErrNotCopyOnWrite) {
		return cmdline.WithHint(err, "this needs a target that was granted with --mode cow: `node-mounts status "+s.podArgs(pod)+"` shows the modes")
	}
	return s.withReplaceHint(pod, err)
}

// keepChanges returns m as it must be written to keep the changes of the Pod's copy-on-write mount
// at its target, if there is one, or to discard them if reset is set. It refuses an edit after
// which the agent would unmount the changes.
func (s *session) keepChanges(p *corev1.Pod, m grant.Mount, reset bool) (grant.Mount, error) {
	old, _ := client.CopyOnWriteMount(p.Annotations[s.names.Mounts], m.Target) // the zero value if there is none
	if name := v1alpha1.OriginName(old.UID); name != "" {
		return m, s.managedCopyError(p.Namespace, name, m.Target)
	}
	if isCopyOnWrite(m) {
		explicit := m.ResetAt > old.ResetAt // from a file
		m.ResetAt = max(m.ResetAt, old.ResetAt)
		if reset {
			return m.Reset(time.Now()), nil
		}
		if explicit {
			return m, nil
		}
	}
	// A failed entry may be corrected: that is also how HAS_CHANGES is undone without a loss.
	failed := slices.ContainsFunc(summarize(p, s.names).Targets, func(t targetSummary) bool { return t.Target == m.Target && t.State == targetFailed })
	change := baseChange(old, m)
	if !isCopyOnWrite(old) || failed || change == "" {
		return m, nil
	}
	return m, s.baseChangeError(client.PodRef{Namespace: p.Namespace, Name: p.Name}, old, m, change)
}

// baseChangeError refuses to replace the copy-on-write mount old with m.
func (s *session) baseChangeError(pod client.PodRef, old, m grant.Mount, change string) error {
	hint := "`node-mounts revoke " + s.podArgs(pod) + " " + m.Target + "` discards the changes; or use another target"
	switch {
	case !isCopyOnWrite(m) && old.Base() == m.Base():
		hint = "add --mode cow to keep the changes; " + hint
	case isCopyOnWrite(m) && old.Source == m.Source && old.Revision != m.Revision:
		hint = "--revision " + old.Revision + " keeps the changes; add --reset to discard them and start from the new commit"
	case isCopyOnWrite(m) && old.Source == m.Source && old.Depth != m.Depth:
		hint = fmt.Sprintf("--depth %d keeps the changes; add --reset to discard them and start with the new depth", old.Depth)
	case isCopyOnWrite(m):
		hint = "add --reset to discard the changes and start from the new base; " + hint
	}
	return cmdline.WithHint(fmt.Errorf("%s is a copy-on-write mount, and this would change its %s; nothing was changed", m.Target, change), hint)
}

// managedCopyError refuses to change a copy of a PodMounts. Its controller would put a new, empty one in its place.
func (s *session) managedCopyError(namespace, podMounts, target string) error {
	return cmdline.WithHint(fmt.Errorf("%s %w %s; nothing was changed", target, errManagedCopy, podMounts),
		fmt.Sprintf("change or delete that object: `kubectl edit podmounts %s -n %s%s`; `node-mounts reset` discards only the changes", podMounts, namespace, s.clusterArgs))
}

// refuseManagedCopies returns an error if one of the targets is a copy of an existing PodMounts.
func (s *session) refuseManagedCopies(ctx context.Context, pod client.PodRef, current client.Request, targets []string) error {
	objects := s.podMountsByTarget(ctx, pod.Namespace, current.Annotation)
	for _, target := range targets {
		if _, err := client.CopyOnWriteMount(current.Annotation, target); err == nil && objects[target] != "" {
			return s.managedCopyError(pod.Namespace, objects[target], target)
		}
	}
	return nil
}

// refusePendingSnapshots returns an error if resetting the targets would lose changes that a snapshot is
// about to store.
func (s *session) refusePendingSnapshots(ctx context.Context, pod client.PodRef, targets []string) error {
	if len(targets) == 0 {
		return nil
	}
	var all v1alpha1.MountSnapshotList
	_ = s.listCustom(ctx, pod.Namespace, "mountsnapshots", &all) // they may be disabled, or hidden from this user
	for _, o := range all.Items {
		if o.Spec.Pod == pod.Name && slices.Contains(targets, o.Spec.Target) && o.ReadyCondition().Reason == v1alpha1.SnapshotInProgress && o.DeletionTimestamp == nil {
			return cmdline.WithHint(fmt.Errorf("the snapshot %s of %s is not stored yet; nothing was changed", o.Name, o.Spec.Target),
				fmt.Sprintf("wait for it with `kubectl wait --for=condition=Ready mountsnapshot/%s -n %s%s`, or delete it", o.Name, pod.Namespace, s.clusterArgs))
		}
	}
	return nil
}

// baseChange describes a difference between two entries that makes the changes in old unusable for
// m, or returns "".
func baseChange(old, m grant.Mount) string {
	switch {
	case old.Base() != m.Base() && !pinsImage(old, m):
		return fmt.Sprintf("base from %s to %s", old.Base(), m.Base())
	case !isCopyOnWrite(m):
		return fmt.Sprintf("mode to %s", m.Mode)
	case old.Snapshot != m.Snapshot:
		return fmt.Sprintf("snapshot from %q to %q", old.Snapshot, m.Snapshot)
	case old.Owner != m.Owner:
		return fmt.Sprintf("owner from %q to %q", old.Owner, m.Owner)
	}
	return ""
}

// pinsImage reports whether m names by its digest an image that may be that of old. Only the agent
// knows what old's tag resolved to, and it keeps the changes if that was another digest. A new tag
// does not count: it usually has other files.
func pinsImage(old, m grant.Mount) bool {
	return isImage(m) && grant.ImageDigest(m.Source) != "" && old.Base().SameContent(m.Base())
}

// noteLostChanges reports each copy-on-write mount that a write has revoked or given another mode.
func noteLostChanges(errOut io.Writer, req client.Request) {
	for _, m := range grant.Decode(req.Previous).Mounts {
		if !isCopyOnWrite(m) {
			continue
		}
		switch _, err := client.CopyOnWriteMount(req.Annotation, m.Target); {
		case errors.Is(err, client.ErrNotCopyOnWrite):
			fmt.Fprintf(errOut, "%s: its changes are hidden until it is granted with --mode cow again\n", m.Target)
		case err != nil:
			fmt.Fprintf(errOut, "%s: its changes are discarded\n", m.Target)
		}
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
